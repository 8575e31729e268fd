//! Lost blocks where the simulator's scenarios do not go: release 0.1.0, the disk's format, large losses and the meta group.

use std::collections::BTreeSet;
use std::ops::Range;
use std::time::Duration;

use bytes::Bytes;
use cairn_api::ids::{GroupId, LogIndex, SnapshotId};
use cairn_api::units::{BLOCK_BYTES, BLOCK_SIZE};
use cairn_core::Core;
use cairn_core::event::{
    Command, DamageCounts, DeviceId, Effect, Event, GroupSpec, HistoryStep, Member, MemberChange, ScrubReport,
    ScrubRequest, ScrubStatus,
};
use cairn_core::time::Timestamp;
use cairn_format::peer::{PeerMessage, WindowGrant};
use cairn_sim::cluster::{Cluster, SECOND, Setup, commands, disk_id, ops};

use crate::common::{VOLUME, read_blocks, scrub_status, with_device, write_blocks};
use crate::members::newcomer;

pub const FAST: Option<u64> = Some(1 << 30);
pub const SURFACE_SCAN: ScrubRequest = ScrubRequest::BeginSurface { bytes_per_s: FAST };

pub fn write(cluster: &mut Cluster, device: DeviceId, blocks: Range<u64>) {
    cluster.perform(0, device, write_blocks(blocks.start, blocks.end - blocks.start, 5));
    cluster.run(Duration::from_secs(1));
}

pub fn rot(cluster: &mut Cluster, nodes: Range<usize>, lba: u64) {
    nodes.for_each(|node| cluster.nodes[node].rot_block(VOLUME, lba));
}

pub fn scrub(cluster: &mut Cluster, node: usize) -> DamageCounts {
    let report: Option<ScrubReport> = run_pass(cluster, node, ScrubRequest::Begin { bytes_per_s: FAST });
    report.unwrap().damage
}

/// Returns the report of the last whole pass.
pub fn run_pass(cluster: &mut Cluster, node: usize, request: ScrubRequest) -> Option<ScrubReport> {
    cluster.demand(node, Command::Scrub(request));
    for _ in 0..3000 {
        cluster.run(Duration::from_millis(100));
        let status: ScrubStatus = scrub_status(cluster, node);
        if status.running.is_none() {
            return status.last.map(|(report, _)| report);
        }
    }
    panic!("the scrub does not end");
}

/// A volume with a replica on each of so many disks of 96 MiB.
pub fn on_small_disks(nodes: usize, blocks: u64) -> (Cluster, GroupSpec, DeviceId) {
    with_device(Setup::new(1).with_nodes(nodes).with_small_disks(96), blocks, nodes)
}

pub fn sole_replica() -> (Cluster, GroupSpec, DeviceId) {
    let (mut cluster, spec, device) = on_small_disks(1, 1024);
    write(&mut cluster, device, 0..8);
    (cluster, spec, device)
}

/// Where the first node has a block, in bytes.
pub fn place(cluster: &Cluster, lba: u64) -> u64 {
    cluster.nodes[0].place_of(VOLUME, lba)
}

/// Makes the sector under a block unreadable on the first node.
pub fn spoil(cluster: &mut Cluster, lba: u64) {
    let place: u64 = place(cluster, lba);
    cluster.nodes[0].disk.spoil(place);
}

pub fn is_readable(cluster: &mut Cluster, device: DeviceId, lba: u64) -> bool {
    cluster.call(0, device, read_blocks(lba, 1)).is_ok()
}

#[test]
fn a_revert_that_met_a_read_error_is_repaired_from_its_snapshot() {
    let (mut cluster, spec, device) = sole_replica();
    let (group, snapshot, target): (GroupId, SnapshotId, SnapshotId) = (VOLUME, SnapshotId(2), SnapshotId(1));
    cluster.demand(0, commands::create_snapshot(group, target));
    let unreadable: u64 = place(&cluster, 1);
    cluster.write(0, device, BLOCK_BYTES, vec![6; BLOCK_SIZE as usize]);
    cluster.close(0, device);
    cluster.run(Duration::from_secs(1));
    cluster.nodes[0].disk.spoil(unreadable);
    cluster.demand(0, commands::detach(&spec, true));
    cluster.demand(0, Command::History(group, HistoryStep::Revert { snapshot, target }));
    cluster.run(Duration::from_secs(6));
    let device: DeviceId = cluster.open(0, &spec);
    assert!(!is_readable(&mut cluster, device, 1));
    cluster.nodes[0].disk.clear_unreadable();
    cluster.run(Duration::from_secs(60));
    assert!(is_readable(&mut cluster, device, 1));
}

#[test]
fn a_requested_scrub_reads_what_the_periodic_one_has_passed() {
    const BLOCKS: u64 = 15_000;
    let (mut cluster, _, device) = on_small_disks(1, BLOCKS);
    let firsts = || (0..BLOCKS).step_by(250);
    firsts().for_each(|first| write(&mut cluster, device, first..first + 250));
    let is_under_way = |_| {
        cluster.run(Duration::from_millis(100));
        let running = scrub_status(&mut cluster, 0).running;
        running.is_some_and(|pass| pass.blocks > 250)
    };
    assert!((0..6000).any(is_under_way));
    firsts().for_each(|lba| rot(&mut cluster, 0..1, lba));
    assert_eq!(scrub(&mut cluster, 0).unrepairable, firsts().count() as u64);
}

#[test]
fn a_lost_block_is_not_counted_again_after_a_restart() {
    let (mut cluster, ..) = sole_replica();
    rot(&mut cluster, 0..1, 3);
    assert_eq!(scrub(&mut cluster, 0).found, 1);
    cluster.restart(0);
    cluster.run(Duration::from_secs(5));
    let damage: DamageCounts = cluster.status(0, VOLUME).damage;
    assert_eq!((damage.found, scrub(&mut cluster, 0).unrepairable), (0, 1));
}

#[test]
fn a_follower_that_has_missed_a_lost_block_gets_its_placeholder() {
    let (mut cluster, spec, device) = with_device(Setup::new(1), 8192, 3);
    cluster.crash(2);
    write(&mut cluster, device, 0..8);
    rot(&mut cluster, 0..2, 3);
    cluster.start(2);
    cluster.run(Duration::from_secs(40));
    cluster.quiesce(&spec);
    cluster.run(Duration::from_secs(1));
    assert_eq!(cluster.status(2, VOLUME).lost.blocks(), 1);
}

/// A leader of release 0.1.0 asks this before it sends a placeholder. The encoding of every grant has the announcement.
#[test]
fn a_core_that_is_asked_for_a_grant_announces_that_it_takes_placeholders() {
    let (mut cluster, ..) = with_device(Setup::new(1), 8192, 3);
    cluster.run(Duration::from_secs(1));
    let question = WindowGrant {
        window_bytes: 1 << 20,
        wants_answer: true,
    };
    let event: Event = Event::Peer {
        from: disk_id(1),
        messages: vec![PeerMessage::Grant(question)],
    };
    let now: Timestamp = cluster.nodes[0].clock.read(cluster.now);
    let (core, mut effects): (&mut Core, Vec<Effect>) = (cluster.nodes[0].core.as_mut().unwrap(), Vec::new());
    core.handle(now, event, &mut effects);
    core.poll(now, &mut effects);
    let answers = effects.iter().filter_map(|effect| match effect {
        Effect::Send {
            to,
            message: PeerMessage::Grant(grant),
        } => Some((*to, grant.wants_answer)),
        _ => None,
    });
    assert_eq!(Vec::from_iter(answers), [(disk_id(1), false)]);
}

#[test]
fn a_disk_has_the_earlier_format_again_when_its_loss_is_overwritten_with_the_same_bytes() {
    let (mut cluster, _, device) = with_device(Setup::new(2), 8192, 3);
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
    let (mut cluster, spec, device) = with_device(Setup::new(3), 8192, 3);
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
    cluster.create_group(group, 0, 3);
    let leader: usize = cluster.await_leader(group, Duration::from_secs(10));
    let (applied, data): (LogIndex, Bytes) = (LogIndex(0), vec![0xA7; BLOCK_SIZE as usize].into());
    cluster.demand(leader, Command::StartApply { group, applied });
    cluster.demand(leader, commands::propose(data.clone()));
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

#[test]
fn a_bad_sector_in_the_last_free_segments_does_not_fail_the_disk_and_is_cleared_later() {
    const BLOCKS: u64 = 15_104;
    let (mut cluster, _, device) = on_small_disks(1, BLOCKS);
    let firsts = || (0..BLOCKS).step_by(256);
    firsts().for_each(|first| write(&mut cluster, device, first..first + 256));
    // Collection waits for these blocks, so the overwrites use up the free segments.
    firsts().for_each(|first| spoil(&mut cluster, first + 255));
    let mut parts = (0..6).flat_map(|part| firsts().map(move |first| first + part % 3 * 85));
    let has_stalled: bool = parts.any(|first| {
        let reply = cluster.call_within(0, device, write_blocks(first, 85, 6), Duration::from_secs(2));
        reply.is_none()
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
    // A checkpoint may free a segment meanwhile, for which a bad one is exchanged.
    assert!([lost, lost + 1].contains(&damage.unrepairable), "{damage:?}");
    assert_eq!(cluster.nodes[0].is_startable, Some(true));
    run_pass(&mut cluster, 0, SURFACE_SCAN);
    cluster.perform(0, device, ops::trim(0, BLOCKS * BLOCK_BYTES));
    cluster.run(Duration::from_secs(20));
    let is_bad = |segment: &u32| {
        let last: u64 = geometry.segment_end(*segment) - BLOCK_BYTES;
        cluster.nodes[0].disk.read(last, BLOCK_SIZE).is_err()
    };
    // The open segments of checkpoints and of collection may be left.
    let bad: Vec<u32> = (0..geometry.segment_count).filter(is_bad).collect();
    assert!(bad.len() <= 2, "{bad:?}");
}

/// The leader waits 20 s for the member that is down before it sends a placeholder.
#[test]
fn a_learner_that_waits_at_a_corrupt_block_is_not_promoted() {
    let (mut cluster, spec, device) = with_device(Setup::new(1).with_nodes(4), 8192, 3);
    write(&mut cluster, device, 0..8);
    cluster.crash(2);
    rot(&mut cluster, 0..2, 3);
    let leads_here = |cluster: &Cluster| cluster.leader(VOLUME) == Some(0);
    assert!(cluster.run_until(Duration::from_secs(10), leads_here));
    let learner: Member = newcomer(4, 3);
    cluster.make_replica(3, &spec, learner.replica).unwrap();
    let change = |change: MemberChange| Command::ChangeMembers { group: VOLUME, change };
    cluster.demand(0, change(MemberChange::AddLearner(learner)));
    for _ in 0..30 {
        cluster.run(Duration::from_millis(300));
        assert!(
            cluster
                .command(0, change(MemberChange::Promote(learner.replica)))
                .is_err()
        );
    }
    assert!(cluster.status(3, VOLUME).last < cluster.status(0, VOLUME).last);
    write(&mut cluster, device, 8..16);
}
