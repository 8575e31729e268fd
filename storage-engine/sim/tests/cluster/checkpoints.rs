//! Recovery from an intact or corrupt checkpoint: the rows of the recovery table that concern checkpoints.

use std::time::Duration;

use bytes::Bytes;
use cairn_api::ids::{GroupId, LogIndex};
use cairn_api::units::BLOCK_BYTES;
use cairn_core::event::{Command, DeviceId, GroupSpec};
use cairn_core::log::recovery::Row;
use cairn_format::anchor::{ANCHOR_OFFSETS, Anchor};
use cairn_sim::cluster::{Cluster, SECOND, Setup, commands, ops};

use crate::common::{VOLUME, checkpoint, with_device, write_blocks};

const BLOCKS: u64 = 4096;

/// One node with a volume that was written, and checkpoints of it, as many as asked for; it is stopped.
fn stopped_after(checkpoints: usize) -> (Cluster, GroupSpec) {
    let (mut cluster, spec, device) = with_device(Setup::new(31).with_nodes(1).with_small_disks(128), BLOCKS, 1);
    for round in 0..=checkpoints {
        for place in 0..64 {
            cluster.perform(0, device, write_blocks(place * 16, 16, round as u8 + 1));
        }
        if round < checkpoints {
            checkpoint(&mut cluster);
        }
    }
    cluster.run(Duration::from_secs(1));
    cluster.crash(0);
    (cluster, spec)
}

/// Every free segment of a disk that was filled once holds old frames. They are no reason to search it.
#[test]
fn a_start_does_not_read_the_free_space_of_an_old_disk() {
    let read_at_start = |rounds: usize| -> u64 {
        let (mut cluster, spec) = stopped_after(rounds);
        let before: u64 = cluster.nodes[0].disk.bytes_read;
        cluster.recover(0);
        let bytes: u64 = cluster.nodes[0].disk.bytes_read - before;
        cluster.crash(0);
        assert_whole(&mut cluster, &spec, u8::try_from(rounds).unwrap() + 1);
        bytes
    };
    let (new, old): (u64, u64) = (read_at_start(2), read_at_start(40));
    println!("a start reads {new} bytes of a new disk and {old} of an old one");
    assert!(old <= new + (6 << 20), "{old} bytes against {new}");
}

/// An anchor is on its way when the power fails, and reaches the media when the node serves again. Then the power fails in the middle of
/// the next checkpoint.
#[test]
fn an_anchor_that_lands_late_names_nothing_that_was_written_over() {
    for moment in 0..12 {
        let (mut cluster, spec) = stopped_after(1);
        cluster.recover(0);
        cluster.start_command(0, Command::Checkpoint);
        let is_written = cluster.run_until(Duration::from_secs(1), |cluster| {
            let disk = &cluster.nodes[0].disk;
            ANCHOR_OFFSETS.into_iter().any(|offset| disk.is_writing(offset))
        });
        assert!(is_written, "no anchor is written");
        cluster.nodes[0].disk.hold_back();
        cluster.restart(0);
        cluster.nodes[0].disk.land();
        let device = cluster.open(0, &spec);
        cluster.write(0, device, (BLOCKS - 1) * BLOCK_BYTES, vec![3; BLOCK_BYTES as usize]);
        cluster.start_command(0, Command::Checkpoint);
        cluster.run(Duration::from_micros(100 * moment));
        cluster.crash(0);
        assert_whole(&mut cluster, &spec, 2);
    }
}

fn anchor(cluster: &Cluster, place: usize) -> Anchor {
    let bytes = cluster.nodes[0].disk.read(ANCHOR_OFFSETS[place], 4096).unwrap();
    Anchor::decode(&bytes).unwrap()
}

/// The place of the anchor that rules.
fn newest(cluster: &Cluster) -> usize {
    let [first, second] = [0, 1].map(|place| anchor(cluster, place).generation);
    assert_eq!(first.abs_diff(second), 1, "they are written in turn");
    usize::from(second > first)
}

/// Starts the node: everything that was acknowledged is there.
fn assert_whole(cluster: &mut Cluster, spec: &GroupSpec, value: u8) {
    cluster.recover(0);
    let device = cluster.open(0, spec);
    for place in 0..64 {
        cluster.assert_filled(0, device, place * 16 * BLOCK_BYTES, 16 * BLOCK_BYTES as u32, value);
    }
}

fn met(cluster: &Cluster, row: Row) -> bool {
    cluster.rows.of(row) > 0
}

/// Starts the node, which refuses its disk; gives the reason.
#[track_caller]
fn assert_refused(cluster: &mut Cluster, words: &str) {
    cluster.start(0);
    cluster.run(Duration::from_secs(2));
    let reason = cluster.nodes[0].failure.as_ref().expect("the disk is refused");
    assert!(reason.contains(words), "{reason}");
}

#[test]
fn a_start_begins_at_the_last_checkpoint() {
    let (mut cluster, spec) = stopped_after(3);
    assert!(anchor(&cluster, newest(&cluster)).generation >= 3);
    assert_whole(&mut cluster, &spec, 4);
    assert!(met(&cluster, Row::Checkpoint) && !met(&cluster, Row::OneAnchor));
    let summary = cluster.nodes[0].recovered.clone().unwrap();
    assert!(
        summary.segments < 5,
        "the log behind the checkpoint, not the whole: {summary:?}"
    );
}

#[test]
fn one_anchor_is_enough() {
    for place in [0, 1] {
        for is_damaged in [true, false] {
            let (mut cluster, spec) = stopped_after(3);
            let disk = &mut cluster.nodes[0].disk;
            if is_damaged {
                disk.rot(ANCHOR_OFFSETS[place] + 100);
            } else {
                disk.spoil(ANCHOR_OFFSETS[place]);
            }
            assert_whole(&mut cluster, &spec, 4);
            assert!(met(&cluster, Row::OneAnchor), "anchor {place}");
        }
    }
}

#[test]
fn a_damaged_checkpoint_is_lost_and_never_taken_for_an_empty_disk() {
    let (mut cluster, _) = stopped_after(2);
    for offset in ANCHOR_OFFSETS {
        cluster.nodes[0].disk.rot(offset + 100);
    }
    assert_refused(&mut cluster, "no anchor left");
    assert!(met(&cluster, Row::CheckpointDamaged));

    let (mut cluster, _) = stopped_after(2);
    let table = anchor(&cluster, newest(&cluster)).checkpoint.unwrap().table;
    cluster.nodes[0].disk.rot(table.block * BLOCK_BYTES + 200);
    assert_refused(&mut cluster, "has lost a part of its last checkpoint");

    // A page, which is in the chunk before the table, of a checkpoint that may not be the last.
    let (mut cluster, _) = stopped_after(2);
    let last: usize = newest(&cluster);
    let table = anchor(&cluster, last).checkpoint.unwrap().table;
    cluster.nodes[0].disk.rot(ANCHOR_OFFSETS[1 - last]);
    cluster.nodes[0].disk.rot((table.block - 1) * BLOCK_BYTES + 90);
    assert_refused(&mut cluster, "has lost a part of its last checkpoint");
}

#[test]
fn a_checkpoint_that_cannot_be_read_is_tried_again() {
    let (mut cluster, spec) = stopped_after(2);
    let table = anchor(&cluster, newest(&cluster)).checkpoint.unwrap().table;
    cluster.nodes[0].disk.spoil(table.block * BLOCK_BYTES);
    assert_refused(&mut cluster, "Start the engine again");
    assert!(met(&cluster, Row::CheckpointUnreadable) && !met(&cluster, Row::CheckpointDamaged));
    cluster.nodes[0].disk.clear_unreadable();
    assert_whole(&mut cluster, &spec, 3);
}

/// The table says what was free; what has been written since is not to be lost for it.
#[test]
fn an_older_checkpoint_is_used_whole_or_not_at_all() {
    let (mut cluster, spec) = stopped_after(2);
    // Without the last checkpoint's anchor the one before rules, and the log behind it is all there.
    let last = newest(&cluster);
    cluster.nodes[0].disk.rot(ANCHOR_OFFSETS[last] + 100);
    assert_whole(&mut cluster, &spec, 3);
}

/// Starts the node and writes until the first frame of a segment is on its way, for `takes` nanoseconds. Gives the segment's offset.
fn begin_segment(cluster: &mut Cluster, spec: &GroupSpec, takes: u64) -> (DeviceId, u64) {
    assert_whole(cluster, spec, 1);
    // The first checkpoint begins a segment of its own, whose header vouches, too.
    checkpoint(cluster);
    let device: DeviceId = cluster.open(0, spec);
    let geometry = cluster.nodes[0].config.geometry;
    let begun = |cluster: &Cluster| -> Option<u64> {
        let mut offsets = (0..geometry.segment_count).map(|segment| geometry.segment_offset(segment));
        offsets.find(|offset| cluster.nodes[0].disk.is_writing(*offset))
    };
    cluster.nodes[0].write_latency = Some((takes, takes));
    while begun(cluster).is_none() {
        cluster.submit(0, device, ops::write(0, vec![1; 1 << 20]));
        cluster.run_until(Duration::from_secs(1), |cluster| begun(cluster).is_some());
    }
    cluster.nodes[0].write_latency = None;
    (device, begun(cluster).unwrap())
}

/// The checkpoint does not call the segment free, so that nobody looks for frames there. It may have applied what is in it, or nothing of it.
#[test]
fn a_checkpoint_vouches_for_a_segment_that_was_begun_before_it() {
    for pause in [Duration::ZERO, Duration::from_secs(1)] {
        let (mut cluster, spec) = stopped_after(0);
        let (device, header) = begin_segment(&mut cluster, &spec, SECOND / 20);
        cluster.run(pause);
        cluster.execute(0, Command::Checkpoint);
        cluster.write(0, device, 0, vec![9; BLOCK_BYTES as usize]);
        cluster.run(Duration::from_secs(1));
        cluster.crash(0);
        cluster.nodes[0].disk.rot(header);
        assert_refused(&mut cluster, "has lost data");
        assert!(met(&cluster, Row::LostByCheckpoint));
    }
}

#[test]
fn a_checkpoint_vouches_for_no_frame_that_is_under_way() {
    let (mut cluster, spec) = stopped_after(0);
    begin_segment(&mut cluster, &spec, SECOND / 20);
    cluster.execute(0, Command::Checkpoint);
    cluster.run(Duration::from_millis(25));
    cluster.nodes[0].disk.hold_back();
    cluster.crash(0);
    assert_whole(&mut cluster, &spec, 1);
}

/// One node with a meta group, whose commands somebody applies.
fn with_meta(seed: u64, disk_mib: u64) -> Cluster {
    let mut cluster = Cluster::new(Setup::new(seed).with_nodes(1).with_small_disks(disk_mib));
    cluster.create_group(GroupId::META, 0, 1);
    apply_from_the_first(&mut cluster, 0);
    cluster
}

fn apply_from_the_first(cluster: &mut Cluster, node: usize) {
    cluster.execute(node, commands::start_apply(LogIndex(0)));
}

/// The node loses power; it leads the meta group and a volume again, and applies all commands once more.
fn restart_with_meta(cluster: &mut Cluster, volume: GroupId) {
    cluster.restart(0);
    apply_from_the_first(cluster, 0);
    cluster.await_leader(GroupId::META, Duration::from_secs(10));
    cluster.await_leader(volume, Duration::from_secs(10));
    cluster.run(Duration::from_secs(1));
}

#[test]
fn commands_of_the_meta_group_outlive_checkpoints_and_restarts() {
    let mut cluster = with_meta(32, 128);
    cluster.await_leader(GroupId::META, Duration::from_secs(10));
    for round in 0..3_u8 {
        for i in 0..4 {
            cluster.commit(0, commands::propose(vec![16 * round + i; 6000]));
        }
        let volume = cluster.create_group(GroupId(2 + u64::from(round)), BLOCKS, 1);
        let device = cluster.open(0, &volume);
        for place in 0..256 {
            cluster.perform(0, device, write_blocks(place % 128 * 16, 16, round + 1));
        }
        for _ in 0..3 {
            checkpoint(&mut cluster);
        }
        let before = cluster.status(0, GroupId::META);
        restart_with_meta(&mut cluster, volume.group);
        assert!(cluster.status(0, GroupId::META).applied >= before.applied);
    }
}

/// Commands are kept for good, and their place in the log comes to be used again.
#[test]
fn the_log_comes_round_to_where_commands_were() {
    let mut cluster = with_meta(33, 48);
    let volume = cluster.create_group(VOLUME, 512, 1);
    let mut device = cluster.open(0, &volume);
    let mut wanted = Vec::new();
    for round in 0..100_u8 {
        let data = Bytes::from(vec![round; 100 + 50 * usize::from(round)]);
        wanted.push(data.clone());
        cluster.commit(0, commands::propose(data));
        for place in 0..32 {
            cluster.perform(0, device, write_blocks(place * 16, 16, round));
        }
        if round % 50 == 49 {
            restart_with_meta(&mut cluster, VOLUME);
            let applied = cluster.nodes[0].applied.iter().map(|(_, _, data)| data.clone());
            assert_eq!(applied.collect::<Vec<_>>(), wanted, "round {round}");
            device = cluster.open(0, &volume);
        }
    }
}

/// A follower of the meta group lacks commands that wait to be sent to it, while their payload is moved and the segments that it was
/// in are used again.
#[test]
fn commands_are_sent_from_where_they_were_moved_to() {
    let mut setup = Setup::new(34).with_small_disks(64);
    setup.limits.space.free_segments_low = Some(12);
    let mut cluster = Cluster::new(setup);
    let meta = cluster.create_group(GroupId::META, 0, 3);
    let leader = cluster.leader(GroupId::META).unwrap();
    apply_from_the_first(&mut cluster, leader);
    let behind = (leader + 1) % 3;
    let volume = cluster.create_group_on(VOLUME, 8192, &[leader]);
    let device = cluster.open(leader, &volume);
    let write = |cluster: &mut Cluster, offset: u64| {
        cluster.write(leader, device, offset, vec![1; 1 << 20]);
    };
    cluster.isolate(behind);
    for round in 0..12_u8 {
        for _ in 0..10 {
            cluster.commit(leader, commands::propose(vec![round; 100_000]));
        }
        write(&mut cluster, 0);
    }
    cluster.heal();
    // Whatever the leader sends takes long from here on, so that it holds back what is next.
    cluster.clog(leader, behind, Some((5 * SECOND, 5 * SECOND)));
    cluster.run(Duration::from_millis(5_600));
    // Room becomes scarce, and what is garbage is collected.
    for megabyte in 0..16 {
        write(&mut cluster, megabyte << 20);
        cluster.run(Duration::from_millis(100));
    }
    cluster.clog(leader, behind, None);
    cluster.quiesce(&meta);
}
