//! Recovery points and reverts on disks that fill up.

use std::ops::Range;
use std::time::Duration;

use cairn_api::ids::{GroupId, SnapshotId};
use cairn_core::event::{Command, CommandReply, DeviceId, GroupSpec, GroupStatus, HistoryStep};
use cairn_sim::cluster::{Cluster, SECOND, Setup, commands};

use crate::common::{VOLUME, with_volume};

/// Returns a tenth of a disk's capacity in MiB, too.
fn start() -> (Cluster, GroupSpec, u64) {
    let (mut cluster, spec) = with_volume(Setup::new(1).with_small_disks(96), 1 << 16, 3);
    let tenth: u64 = (cluster.space_of(0).capacity_bytes() >> 20) / 10;
    (cluster, spec, tenth)
}

fn write(cluster: &mut Cluster, node: usize, spec: &GroupSpec, mibs: Range<u64>, byte: u8) {
    let device: DeviceId = cluster.open(node, spec);
    for offset in (mibs.start << 20..mibs.end << 20).step_by(1 << 18) {
        let begun: u64 = cluster.now;
        cluster.write(node, device, offset, vec![byte; 1 << 18]);
        assert!(
            cluster.now - begun < SECOND,
            "a write waits for {} ns",
            cluster.now - begun
        );
        cluster.run(Duration::from_millis(30));
    }
    cluster.close(node, device);
    cluster.run(Duration::from_secs(1));
}

fn step(cluster: &mut Cluster, step: HistoryStep) -> bool {
    matches!(
        cluster.command(0, Command::History(VOLUME, step)).unwrap(),
        CommandReply::Committed(_)
    )
}

#[test]
fn the_oldest_points_of_an_idle_volume_yield_to_another_volume() {
    let (mut cluster, spec, tenth) = start();
    for round in 1..=7 {
        write(&mut cluster, 0, &spec, 0..tenth, round);
        assert!(step(&mut cluster, commands::take_point(round.into())));
    }
    assert!(!step(&mut cluster, commands::take_point(8)), "nothing has changed");
    assert!(!cluster.status(0, VOLUME).history.is_losing_points);
    let other = cluster.create_group_on(GroupId(3), 1 << 16, &[1]);
    write(&mut cluster, 1, &other, 0..5 * tenth, 9);
    let oldest: Option<u64> = cluster.status(0, VOLUME).history.oldest_point_unix_s;
    assert!(matches!(oldest, Some(2..=6)), "{oldest:?}");
    assert!(cluster.status(0, VOLUME).history.is_losing_points);
    cluster.run(Duration::from_secs(100));
    assert!(!cluster.status(0, VOLUME).history.is_losing_points, "the rest fits");
}

#[test]
fn points_stay_when_a_replica_returns_that_has_missed_more_overwrites_than_fit_its_disk() {
    let (mut cluster, spec, tenth) = start();
    write(&mut cluster, 0, &spec, 0..tenth, 1);
    assert!(step(&mut cluster, commands::take_point(1)));
    cluster.crash(2);
    for round in 2..=9 {
        write(&mut cluster, 0, &spec, 0..tenth, round);
    }
    cluster.recover(2);
    cluster.run(Duration::from_secs(10));
    assert_eq!(cluster.status(0, VOLUME).history.oldest_point_unix_s, Some(1));
}

#[test]
fn points_stay_when_a_replica_returns_to_a_disk_that_the_volume_has_outgrown() {
    let (mut cluster, spec, tenth) = start();
    write(&mut cluster, 0, &spec, 0..tenth, 1);
    assert!(step(&mut cluster, commands::take_point(1)));
    let other = cluster.create_group_on(GroupId(3), 1 << 16, &[2]);
    write(&mut cluster, 2, &other, 0..7 * tenth, 9);
    cluster.crash(2);
    write(&mut cluster, 0, &spec, tenth..7 * tenth, 2);
    cluster.recover(2);
    cluster.run(Duration::from_secs(10));
    assert_eq!(cluster.status(0, VOLUME).history.oldest_point_unix_s, Some(1));
}

#[test]
fn points_stay_on_an_empty_disk_to_which_many_volumes_write() {
    for node in [0, 1] {
        let (mut cluster, spec) = with_volume(Setup::new(1), 1 << 16, 3);
        write(&mut cluster, 0, &spec, 0..1, 1);
        assert!(step(&mut cluster, commands::take_point(1)));
        let open = |number: u64| {
            let other = cluster.create_group_on(GroupId(number), 1 << 16, &[node]);
            cluster.open(node, &other)
        };
        let devices: Vec<DeviceId> = (3..43).map(open).collect();
        for device in devices.iter().cycle().take(20 * devices.len()) {
            cluster.write(node, *device, 0, vec![2; 4096]);
            cluster.run(Duration::from_millis(5));
        }
        assert_eq!(cluster.status(0, VOLUME).history.oldest_point_unix_s, Some(1));
    }
}

#[test]
fn a_revert_that_fills_the_disk_says_so_and_can_be_cancelled() {
    let (mut cluster, spec, tenth) = start();
    write(&mut cluster, 0, &spec, 0..4 * tenth, 1);
    cluster.demand(0, commands::create_snapshot(VOLUME, SnapshotId(1)));
    write(&mut cluster, 0, &spec, 0..4 * tenth, 2);
    assert!(step(
        &mut cluster,
        HistoryStep::Revert {
            snapshot: SnapshotId(2),
            target: SnapshotId(1)
        }
    ));
    cluster.run(Duration::from_secs(10));
    assert_eq!(
        cluster.status(0, VOLUME).history.obstacle,
        Some("a disk of the volume is full")
    );
    assert!(step(&mut cluster, HistoryStep::Cancel));
    cluster.run(Duration::from_secs(30));
    let status: GroupStatus = cluster.status(0, VOLUME);
    assert!(status.holder.is_nobody(), "{status:?}");
    let device: DeviceId = cluster.open(0, &spec);
    for mib in 0..4 * tenth {
        cluster.assert_filled(0, device, mib << 20, 1 << 20, 2);
    }
}
