//! Lost blocks where the simulation of them does not go: earlier releases, the disk's format, large losses and the meta group.

use std::collections::BTreeSet;
use std::ops::Range;
use std::time::Duration;

use bytes::Bytes;
use cairn_api::block::{BlockOp, BlockReply};
use cairn_api::ids::{GroupId, LogIndex, SnapshotId};
use cairn_api::units::{BLOCK_BYTES, BLOCK_SIZE, Lba};
use cairn_core::event::{
    Command, CommandReply, DamageCounts, DeviceId, GroupSpec, HistoryStep, Member, MemberChange, ScrubReport,
    ScrubRequest, ScrubStatus,
};
use cairn_core::map::Slot;
use cairn_sim::cluster::{Cluster, SECOND, Setup};

use crate::members::newcomer;

const VOLUME: GroupId = GroupId(2);

fn volume(setup: Setup) -> (Cluster, GroupSpec, DeviceId) {
    let mut cluster: Cluster = Cluster::new(setup);
    let spec: GroupSpec = cluster.spec(VOLUME, 8192, 3);
    cluster.create(&spec);
    let device: DeviceId = cluster.open(0, &spec);
    (cluster, spec, device)
}

fn write(cluster: &mut Cluster, device: DeviceId, blocks: Range<u64>) {
    let data: Bytes = vec![5; ((blocks.end - blocks.start) * BLOCK_BYTES) as usize].into();
    let offset: u64 = blocks.start * BLOCK_BYTES;
    assert_eq!(
        cluster.call(0, device, BlockOp::Write { offset, data }),
        Ok(BlockReply::Done)
    );
    cluster.run(Duration::from_secs(1));
}

fn rot(cluster: &mut Cluster, nodes: Range<usize>, lba: u64) {
    for node in &mut cluster.nodes[nodes] {
        let Slot::Data { block, .. } = node.core.as_ref().unwrap().map(VOLUME).unwrap().slot(Lba(lba)) else {
            panic!("nothing at block {lba}")
        };
        assert!(node.disk.rot(block.0 * BLOCK_BYTES));
    }
}

fn scrub(cluster: &mut Cluster, node: usize) -> DamageCounts {
    let bytes_per_s: Option<u64> = Some(1 << 30);
    run_pass(cluster, node, ScrubRequest::Begin { bytes_per_s })
        .unwrap()
        .damage
}

/// Returns the report of the last whole pass.
fn run_pass(cluster: &mut Cluster, node: usize, request: ScrubRequest) -> Option<ScrubReport> {
    cluster.command(node, Command::Scrub(request)).unwrap();
    for _ in 0..3000 {
        cluster.run(Duration::from_millis(100));
        if let Ok(CommandReply::Scrub(ScrubStatus {
            running: None, last, ..
        })) = cluster.command(node, Command::ScrubStatus)
        {
            return last.map(|(report, _)| report);
        }
    }
    panic!("the scrub does not end");
}

fn sole_replica() -> (Cluster, GroupSpec, DeviceId) {
    let mut cluster: Cluster = Cluster::new(Setup {
        nodes: 1,
        disk_bytes: 96 << 20,
        segment_bytes: 2 << 20,
        ..Setup::new(1)
    });
    let spec: GroupSpec = cluster.spec(VOLUME, 1024, 1);
    cluster.create(&spec);
    let device: DeviceId = cluster.open(0, &spec);
    write(&mut cluster, device, 0..8);
    (cluster, spec, device)
}

/// Where the first node has a block, in bytes.
fn place(cluster: &Cluster, lba: u64) -> u64 {
    match cluster.nodes[0]
        .core
        .as_ref()
        .unwrap()
        .map(VOLUME)
        .unwrap()
        .slot(Lba(lba))
    {
        Slot::Data { block, .. } => block.0 * BLOCK_BYTES,
        slot => panic!("{slot:?} at block {lba}"),
    }
}

fn is_readable(cluster: &mut Cluster, device: DeviceId, lba: u64) -> bool {
    let (offset, length): (u64, u32) = (lba * BLOCK_BYTES, BLOCK_SIZE);
    cluster.call(0, device, BlockOp::Read { offset, length }).is_ok()
}

#[test]
fn collection_does_not_give_up_a_block_for_read_errors_that_pass() {
    let (mut cluster, _, device) = sole_replica();
    let (corrupt, unreadable): (u64, u64) = (place(&cluster, 0), place(&cluster, 1));
    cluster.nodes[0].disk.flip(corrupt);
    cluster.nodes[0].disk.spoil(unreadable);
    // Each pass leaves some blocks behind, so that no segment empties without collection.
    for first in (8..408).step_by(2) {
        write(&mut cluster, device, first..first + 256);
    }
    assert_ne!(place(&cluster, 0), corrupt, "nothing was collected");
    cluster.nodes[0].disk.clear_unreadable();
    assert!(is_readable(&mut cluster, device, 1));
}

#[test]
fn a_revert_that_met_a_read_error_is_repaired_from_its_snapshot() {
    let (mut cluster, spec, device) = sole_replica();
    let (group, snapshot, target): (GroupId, SnapshotId, SnapshotId) = (VOLUME, SnapshotId(2), SnapshotId(1));
    cluster
        .command(
            0,
            Command::CreateSnapshot {
                group,
                snapshot: target,
            },
        )
        .unwrap();
    let unreadable: u64 = place(&cluster, 1);
    let other: BlockOp = BlockOp::Write {
        offset: BLOCK_BYTES,
        data: vec![6; BLOCK_SIZE as usize].into(),
    };
    assert_eq!(cluster.call(0, device, other), Ok(BlockReply::Done));
    cluster.close(0, device);
    cluster.run(Duration::from_secs(1));
    cluster.nodes[0].disk.spoil(unreadable);
    cluster
        .command(
            0,
            Command::Detach {
                spec: spec.clone(),
                force: true,
            },
        )
        .unwrap();
    cluster
        .command(0, Command::History(group, HistoryStep::Revert { snapshot, target }))
        .unwrap();
    cluster.run(Duration::from_secs(6));
    let device: DeviceId = cluster.open(0, &spec);
    assert!(!is_readable(&mut cluster, device, 1));
    cluster.nodes[0].disk.clear_unreadable();
    cluster.run(Duration::from_secs(60));
    assert!(is_readable(&mut cluster, device, 1));
}

#[test]
fn a_lost_block_is_not_counted_again_after_a_restart() {
    let (mut cluster, ..) = sole_replica();
    rot(&mut cluster, 0..1, 3);
    assert_eq!(scrub(&mut cluster, 0).found, 1);
    cluster.crash(0);
    cluster.start(0);
    cluster.await_recovery();
    cluster.run(Duration::from_secs(5));
    let damage: DamageCounts = cluster.status(0, VOLUME).damage;
    assert_eq!((damage.found, scrub(&mut cluster, 0).unrepairable), (0, 1));
}

#[test]
fn a_follower_of_an_earlier_release_is_sent_no_placeholder() {
    let (mut cluster, spec, device) = volume(Setup {
        ignores_grants: true,
        ..Setup::new(1)
    });
    cluster.crash(2);
    write(&mut cluster, device, 0..8);
    rot(&mut cluster, 0..2, 3);
    cluster.start(2);
    cluster.run(Duration::from_secs(40));
    assert!(cluster.status(2, VOLUME).last < cluster.status(0, VOLUME).last);
    cluster.setup.ignores_grants = false;
    cluster.quiesce(&spec);
    cluster.run(Duration::from_secs(1));
    assert_eq!(cluster.status(2, VOLUME).lost.blocks(), 1);
}

#[test]
fn a_disk_has_the_earlier_format_again_when_its_loss_is_overwritten_with_the_same_bytes() {
    let (mut cluster, _, device) = volume(Setup::new(2));
    write(&mut cluster, device, 0..8);
    rot(&mut cluster, 0..3, 3);
    assert_eq!(
        [scrub(&mut cluster, 0).unrepairable, scrub(&mut cluster, 0).unrepairable],
        [1, 1]
    );
    assert_eq!(cluster.last_table(0).unwrap().lost.len(), 1);
    write(&mut cluster, device, 3..4);
    cluster.run(Duration::from_secs(3));
    assert!(cluster.status(0, VOLUME).lost.is_empty());
    assert_eq!(cluster.last_table(0).unwrap().lost, []);
}

#[test]
fn a_dead_member_is_waited_for_once_and_not_for_each_lost_block() {
    let (mut cluster, spec, device) = volume(Setup::new(3));
    cluster.crash(2);
    (0..20).for_each(|part| write(&mut cluster, device, part * 256..(part + 1) * 256));
    // More than the disk remembers at a time.
    (0..5000).for_each(|lba| rot(&mut cluster, 0..1, lba));
    let leads_here = |cluster: &Cluster| cluster.leader(VOLUME) == Some(0);
    assert!(cluster.run_until(Duration::from_secs(10), leads_here));
    cluster.crash(1);
    cluster.start(2);
    let begun: u64 = cluster.now;
    cluster.quiesce(&spec);
    assert!(
        cluster.now - begun < 45 * SECOND,
        "{} s",
        (cluster.now - begun) / SECOND
    );
    cluster.run(Duration::from_secs(1));
    assert_eq!(cluster.status(2, VOLUME).lost.blocks(), 5000);
    cluster.start(1);
    cluster.run(Duration::from_secs(30));
    for node in 0..3 {
        assert!(cluster.status(node, VOLUME).lost.is_empty(), "node {node}");
        cluster.check_applied_is_durable(node, VOLUME);
    }
}

#[test]
fn a_scrub_repairs_the_commands_of_the_meta_group() {
    let mut cluster: Cluster = Cluster::new(Setup::new(4));
    let group: GroupId = GroupId::META;
    cluster.create(&cluster.spec(group, 0, 3));
    let leader: usize = cluster.await_leader(group, Duration::from_secs(10));
    let (applied, data): (LogIndex, Bytes) = (LogIndex(0), vec![0xA7; BLOCK_SIZE as usize].into());
    cluster.command(leader, Command::StartApply { group, applied }).unwrap();
    cluster
        .command(
            leader,
            Command::Propose {
                group,
                data: data.clone(),
            },
        )
        .unwrap();
    cluster.run(Duration::from_secs(1));
    let node = &mut cluster.nodes[leader];
    let mut offsets = (node.config.geometry.segment_offset(0)..).step_by(BLOCK_SIZE as usize);
    let offset: u64 = offsets
        .find(|offset| node.disk.read(*offset, BLOCK_SIZE).unwrap() == data)
        .unwrap();
    node.disk.rot(offset);
    assert_eq!(scrub(&mut cluster, leader).repaired, 1);
    assert_eq!(cluster.nodes[leader].disk.read(offset, BLOCK_SIZE).unwrap(), data);
}

/// Each victim costs the space of its other blocks, and frees nothing until its last block has moved.
#[test]
fn a_bad_block_in_every_segment_does_not_stop_collection() {
    const BLOCKS: u64 = 15_000;
    const STRIDE: u64 = 250;
    // The last is a scratch: so many segments are wholly unreadable as well.
    for (nodes, is_readable, scratched) in [(1, true, 0), (1, false, 0), (3, true, 0), (3, false, 0), (1, false, 5)] {
        let mut cluster: Cluster = Cluster::new(Setup {
            nodes,
            disk_bytes: 96 << 20,
            segment_bytes: 2 << 20,
            ..Setup::new(1)
        });
        let spec: GroupSpec = cluster.spec(VOLUME, BLOCKS, nodes);
        cluster.create(&spec);
        let device: DeviceId = cluster.open(0, &spec);
        let strides = || (0..BLOCKS).step_by(STRIDE as usize);
        strides().for_each(|first| write(&mut cluster, device, first..first + STRIDE));
        let places: Vec<u64> = strides().map(|first| place(&cluster, first)).collect();
        for &place in &places {
            match is_readable {
                true => cluster.nodes[0].disk.flip(place),
                false => cluster.nodes[0].disk.spoil(place),
            }
        }
        let geometry = cluster.nodes[0].config.geometry;
        let scratch: Range<u64> = geometry.segment_offset(2)..geometry.segment_offset(2 + scratched);
        scratch
            .step_by(BLOCK_SIZE as usize)
            .for_each(|offset| cluster.nodes[0].disk.spoil(offset));
        // A third of every segment at a time, so that each victim has much to move.
        let began: u64 = cluster.now;
        for (part, first) in (0..12).flat_map(|part| strides().map(move |first| (part % 3, first))) {
            let (offset, data): (u64, Bytes) = ((first + 1 + part * 83) * BLOCK_BYTES, vec![6; 83 << 12].into());
            let reply = cluster.call_within(0, device, BlockOp::Write { offset, data }, Duration::from_secs(45));
            assert_eq!(
                reply,
                Some(Ok(BlockReply::Done)),
                "{nodes} {is_readable} {scratched}: {}",
                cluster.describe_space()
            );
        }
        assert!(cluster.now - began < 120 * SECOND, "each segment is waited for");
        let failing: usize = strides()
            .filter(|lba| !self::is_readable(&mut cluster, device, *lba))
            .count();
        assert_eq!(failing, if nodes == 1 { strides().count() } else { 0 });
        // A start searches free segments, and would refuse the disk.
        let disk = &cluster.nodes[0].disk;
        let unreadable = places.iter().filter(|place| disk.read(**place, BLOCK_SIZE).is_err());
        let kept: Vec<u64> = strides().map(|lba| place(&cluster, lba)).collect();
        assert_eq!(unreadable.filter(|place| !kept.contains(place)).count(), 0, "{nodes}");
    }
}

#[test]
fn collection_gives_up_no_block_just_after_an_outage_of_the_drive() {
    outlast_outage(|cluster, lbas| {
        // The drive comes back, but for these blocks only some seconds later.
        for lba in lbas {
            let place: u64 = place(cluster, lba);
            cluster.nodes[0].disk.spoil(place);
        }
        cluster.nodes[0].disk.read_errors_percent = 0;
        cluster.run(Duration::from_secs(8));
    });
}

#[test]
fn collection_gives_up_no_block_however_long_the_whole_drive_fails_to_read() {
    outlast_outage(|cluster, _| cluster.run(Duration::from_secs(3700)));
}

/// No read succeeds until a write has waited for 50 s. Then `meanwhile` gets the blocks that collection needs, and all errors end.
fn outlast_outage(meanwhile: impl FnOnce(&mut Cluster, Range<u64>)) {
    const COLD: u64 = 512;
    let (mut cluster, _, device) = sole_replica();
    // Each segment keeps a few live blocks.
    let step = |cluster: &mut Cluster, number: u64| {
        [(0, 100), (COLD + number, 1)].into_iter().all(|(first, blocks)| {
            let (offset, data): (u64, Bytes) = (first * BLOCK_BYTES, vec![6; blocks << 12].into());
            let reply = cluster.call_within(0, device, BlockOp::Write { offset, data }, Duration::from_secs(50));
            reply == Some(Ok(BlockReply::Done))
        })
    };
    assert!((0..250).all(|number| step(&mut cluster, number)));
    cluster.nodes[0].disk.read_errors_percent = 100;
    let stalled: Option<u64> = (250..512).find(|number| !step(&mut cluster, *number));
    let written: u64 = stalled.expect("writers never had to wait for collection");
    meanwhile(&mut cluster, COLD..COLD + written);
    cluster.nodes[0].disk.read_errors_percent = 0;
    cluster.nodes[0].disk.clear_unreadable();
    cluster.run(Duration::from_secs(20));
    assert!((COLD..COLD + written).all(|lba| is_readable(&mut cluster, device, lba)));
    assert!(step(&mut cluster, written));
}

#[test]
fn a_start_after_a_stop_meets_no_bad_sector_wherever_the_log_has_got_to() {
    let (mut cluster, spec, mut device) = sole_replica();
    let geometry = cluster.nodes[0].config.geometry;
    for segment in 0..geometry.segment_count {
        cluster.nodes[0]
            .disk
            .spoil(geometry.segment_end(segment) - 64 * BLOCK_BYTES);
    }
    for round in 0..20 {
        (0..=round % 7).for_each(|_| write(&mut cluster, device, 8..208));
        assert_eq!(run_pass(&mut cluster, 0, ScrubRequest::BeforeStop), None);
        cluster.crash(0);
        cluster.start(0);
        cluster.await_recovery();
        assert_eq!(cluster.nodes[0].failure, None, "round {round}");
        device = cluster.open(0, &spec);
        assert!(is_readable(&mut cluster, device, 0), "round {round}");
    }
}

#[test]
fn a_bad_sector_in_the_last_free_segments_fails_the_scrub_and_not_the_disk() {
    const BLOCKS: u64 = 15_104;
    let mut cluster: Cluster = Cluster::new(Setup {
        nodes: 1,
        disk_bytes: 96 << 20,
        segment_bytes: 2 << 20,
        ..Setup::new(1)
    });
    let spec: GroupSpec = cluster.spec(VOLUME, BLOCKS, 1);
    cluster.create(&spec);
    let device: DeviceId = cluster.open(0, &spec);
    let firsts = || (0..BLOCKS).step_by(256);
    firsts().for_each(|first| write(&mut cluster, device, first..first + 256));
    // Collection waits for these blocks, so the overwrites use up the free segments.
    firsts().for_each(|first| {
        let place: u64 = place(&cluster, first + 255);
        cluster.nodes[0].disk.spoil(place);
    });
    let mut parts = (0..6).flat_map(|part| firsts().map(move |first| first + part % 3 * 85));
    let has_stalled: bool = parts.any(|first| {
        let (offset, data): (u64, Bytes) = (first * BLOCK_BYTES, vec![6; 85 << 12].into());
        let patience: Duration = Duration::from_secs(2);
        cluster
            .call_within(0, device, BlockOp::Write { offset, data }, patience)
            .is_none()
    });
    assert!(has_stalled);
    let geometry = cluster.nodes[0].config.geometry;
    let used: BTreeSet<u64> = (0..BLOCKS).map(|lba| place(&cluster, lba)).collect();
    for segment in 0..geometry.segment_count {
        let (first, end): (u64, u64) = (geometry.segment_offset(segment), geometry.segment_end(segment));
        if used.range(first..end).next().is_none() {
            cluster.nodes[0].disk.spoil(end - BLOCK_BYTES);
        }
    }
    let lost: u64 = firsts().count() as u64;
    let damage: DamageCounts = scrub(&mut cluster, 0);
    assert_eq!(
        (damage.unrepairable, cluster.nodes[0].is_startable),
        (lost + 1, Some(true)),
        "{}",
        cluster.describe_space()
    );
}

#[test]
fn a_learner_that_waits_at_a_placeholder_is_not_promoted() {
    let mut cluster: Cluster = Cluster::new(Setup {
        ignores_grants: true,
        ..Setup::new(1)
    });
    let spec: GroupSpec = cluster.spec(VOLUME, 64, 1);
    cluster.create(&spec);
    let device: DeviceId = cluster.open(0, &spec);
    write(&mut cluster, device, 0..8);
    rot(&mut cluster, 0..1, 3);
    let learner: Member = newcomer(2, 1);
    cluster.make_replica(1, &spec, learner.replica).unwrap();
    let change = |change: MemberChange| Command::ChangeMembers { group: VOLUME, change };
    cluster.command(0, change(MemberChange::AddLearner(learner))).unwrap();
    for _ in 0..100 {
        cluster.run(Duration::from_millis(300));
        assert!(
            cluster
                .command(0, change(MemberChange::Promote(learner.replica)))
                .is_err()
        );
    }
    write(&mut cluster, device, 8..16);
}
