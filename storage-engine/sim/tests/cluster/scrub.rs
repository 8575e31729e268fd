//! Scrubbing: its coverage, its rate, and what ends a pass.

use std::time::Duration;

use cairn_api::ids::GroupId;
use cairn_api::units::BLOCK_BYTES;
use cairn_core::config::ScrubSettings;
use cairn_core::event::{Command, DamageCounts, ScrubReport, ScrubRequest};
use cairn_sim::cluster::{Cluster, Setup, commands};

use crate::common::{scrub_status, write_blocks};

const SIZES: [u64; 3] = [600, 3000, 40];
/// In all volumes together.
const WRITTEN: u64 = 16 + 1024 + 40;

fn volume(number: usize) -> GroupId {
    GroupId(GroupId::FIRST_VOLUME.get() + number as u64)
}

/// Three volumes on three nodes, of which some blocks are written, here and there.
fn cluster_with(scrub: ScrubSettings) -> Cluster {
    let mut setup = Setup::new(5);
    setup.limits.scrub = scrub;
    let mut cluster = Cluster::new(setup);
    for (number, blocks) in SIZES.into_iter().enumerate() {
        let spec = cluster.create_group(volume(number), blocks, 3);
        let device = cluster.open(0, &spec);
        let places: &[(u64, u64)] = match number {
            0 => &[(7, 8), (300, 8)],
            1 => &[(0, 256), (1000, 256), (1256, 256), (2700, 256)],
            _ => &[(0, 40)],
        };
        for (first, count) in places {
            cluster.perform(0, device, write_blocks(*first, *count, number as u8 + 1));
        }
        cluster.close(0, device);
    }
    // Long enough for every follower to have applied it, and for the log to have vouched for it.
    cluster.run(Duration::from_secs(1));
    cluster
}

/// No pass begins automatically.
fn quiet() -> Cluster {
    cluster_with(ScrubSettings {
        bytes_per_s: 0,
        ..ScrubSettings::default()
    })
}

fn begin(cluster: &mut Cluster, node: usize, bytes_per_s: u64) {
    cluster.execute(node, commands::scrub(Some(bytes_per_s)));
}

/// Waits until no pass goes on, and tells of the last.
fn finished(cluster: &mut Cluster, node: usize) -> ScrubReport {
    for _ in 0..600 {
        let status = scrub_status(cluster, node);
        if status.running.is_none() {
            return status.last.expect("no pass has ended").0;
        }
        cluster.run(Duration::from_millis(100));
    }
    panic!("the pass does not end: {:?}", scrub_status(cluster, node));
}

fn pass(cluster: &mut Cluster, node: usize, bytes_per_s: u64) -> ScrubReport {
    begin(cluster, node, bytes_per_s);
    finished(cluster, node)
}

#[test]
fn a_pass_reads_every_block_once_wherever_it_begins() {
    let mut cluster = quiet();
    // Each begins at another place, drawn at random.
    for _ in 0..24 {
        for node in 0..3 {
            let report = pass(&mut cluster, node, 1 << 30);
            // The stretch in which it began may be read from its middle, and then whole.
            assert!((WRITTEN..WRITTEN + 64).contains(&report.blocks), "{report:?}");
            assert_eq!(report.damage, DamageCounts::default());
        }
    }
}

/// What is read beside the data: 64 KiB at each long frame that [`quiet`] leaves in the log, the anchors, each segment's header,
/// about three segments that a start would search or that come next, and 1 MiB more for the start's walk through the log.
const LOG_BLOCKS: u64 = 7 * 16 + 2 + 255 + 3 * 1023 + 256;

#[test]
fn the_pace_is_kept() {
    let mut cluster = quiet();
    for mib_per_s in [1, 2] {
        let report = pass(&mut cluster, 1, mib_per_s << 20);
        let expected = (report.blocks + LOG_BLOCKS) as f64 * BLOCK_BYTES as f64 / (mib_per_s << 20) as f64;
        let took = report.took.as_secs_f64();
        assert!((took / expected - 1.0).abs() < 0.05, "{took} s instead of {expected} s");
    }
}

#[test]
fn rot_is_repaired_though_nobody_reads() {
    let mut cluster = quiet();
    for (number, lba) in [(0, 9), (1, 255), (1, 1256), (2, 39)] {
        cluster.nodes[2].rot_block(volume(number), lba);
    }
    let report = pass(&mut cluster, 2, 1 << 30);
    assert_eq!((report.damage.found, report.damage.unrepairable), (4, 0));
    cluster.run(Duration::from_secs(1));
    let again = pass(&mut cluster, 2, 1 << 30);
    assert_eq!(again.damage, DamageCounts::default(), "it was written back");
}

#[test]
fn what_nobody_has_is_counted_and_passed_over() {
    let mut cluster = quiet();
    (0..3).for_each(|node| cluster.nodes[node].rot_block(volume(1), 1300));
    let report = pass(&mut cluster, 0, 1 << 30);
    assert_eq!((report.damage.found, report.damage.unrepairable), (1, 1));
    assert!(report.blocks >= WRITTEN, "the rest was read all the same");
}

#[test]
fn a_pass_waits_for_a_peer_that_is_away() {
    let mut cluster = quiet();
    cluster.nodes[0].rot_block(volume(2), 3);
    cluster.crash(1);
    cluster.crash(2);
    begin(&mut cluster, 0, 1 << 30);
    cluster.run(Duration::from_secs(5));
    assert!(
        scrub_status(&mut cluster, 0).running.is_some(),
        "somebody may come back who has it"
    );
    cluster.start(1);
    let report = finished(&mut cluster, 0);
    assert_eq!((report.damage.found, report.damage.unrepairable), (1, 0));
}

#[test]
fn passes_begin_automatically_and_can_be_stopped() {
    let every = Duration::from_secs(20);
    let mut cluster = cluster_with(ScrubSettings {
        bytes_per_s: 1 << 20,
        every,
    });
    cluster.run(Duration::from_secs(20));
    let first = scrub_status(&mut cluster, 0);
    assert!(first.running.is_some(), "{first:?}");
    cluster.execute(0, Command::Scrub(ScrubRequest::Stop));
    let stopped = scrub_status(&mut cluster, 0);
    assert_eq!((stopped.running, stopped.last), (None, None));
    assert!(
        stopped
            .next_in
            .is_some_and(|next| next > Duration::ZERO && next < every)
    );
    cluster.run(every);
    let again = scrub_status(&mut cluster, 0);
    assert!(again.running.is_some() || again.last.is_some(), "{again:?}");
    // What was being read for the first one is nobody's: the next one is whole.
    assert!(pass(&mut cluster, 0, 1 << 30).blocks >= WRITTEN);
}

#[test]
fn a_volume_that_goes_takes_nothing_of_the_pass_with_it() {
    let mut cluster = quiet();
    cluster.nodes[0].rot_block(volume(1), 100);
    cluster.crash(1);
    cluster.crash(2);
    begin(&mut cluster, 0, 1 << 30);
    // In the middle of a repair that cannot end.
    cluster.run(Duration::from_secs(2));
    assert!(scrub_status(&mut cluster, 0).running.is_some());
    cluster.execute(0, Command::DropGroup(volume(1)));
    let report = finished(&mut cluster, 0);
    assert!(report.blocks < WRITTEN, "{report:?}");
}

#[test]
fn single_blocks_count_for_more_than_they_are() {
    let mut cluster = quiet();
    let number = SIZES.len();
    let spec = cluster.create_group(volume(number), 800, 3);
    let device = cluster.open(0, &spec);
    let singles = 400;
    for at in 0..singles {
        cluster.write(0, device, 2 * at * BLOCK_BYTES, vec![9; BLOCK_BYTES as usize]);
    }
    cluster.close(0, device);
    cluster.run(Duration::from_secs(1));
    // Next to each other in the order of the pass; nobody has the second one.
    cluster.nodes[2].rot_block(volume(number), 100);
    (0..3).for_each(|node| cluster.nodes[node].rot_block(volume(number), 102));
    cluster.nodes[2].rot_block(volume(number), 106);
    let report = pass(&mut cluster, 2, 1 << 20);
    assert_eq!((report.damage.found, report.damage.unrepairable), (3, 1));
    assert!(
        (WRITTEN + singles..WRITTEN + singles + 64).contains(&report.blocks),
        "{report:?}"
    );
    // Each single block is also read twice with the log, where it has a header of its own.
    let expected = ((WRITTEN + LOG_BLOCKS + singles * (4 + 2 * 2)) * BLOCK_BYTES) as f64 / f64::from(1 << 20);
    let took = report.took.as_secs_f64();
    assert!((took / expected - 1.0).abs() < 0.1, "{took} s instead of {expected} s");
}
