//! Garbage collection beside corrupt and unreadable blocks: it has to go on, and must never replace an unreadable block.

use std::ops::Range;
use std::time::Duration;

use cairn_api::block::{BlockError, BlockOp, BlockReply};
use cairn_api::units::{BLOCK_BYTES, BLOCK_SIZE};
use cairn_core::event::{Command, DamageCounts, DeviceId, ScrubRequest, SpaceStatus};
use cairn_sim::cluster::{Cluster, SECOND, ops};

use crate::bad_sectors::overwrite;
use crate::common::write_blocks;
use crate::lost_blocks::{is_readable, on_small_disks, place, scrub, sole_replica, spoil, write};

fn spoil_segments(cluster: &mut Cluster, segments: Range<u32>) {
    let geometry = cluster.nodes[0].config.geometry;
    (geometry.segment_offset(segments.start)..geometry.segment_offset(segments.end))
        .step_by(BLOCK_SIZE as usize)
        .for_each(|offset| cluster.nodes[0].disk.spoil(offset));
}

#[test]
fn a_block_is_not_replaced_for_read_errors_that_pass() {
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
fn an_unreadable_block_is_kept_for_as_long_as_no_write_needs_its_segment() {
    let (mut cluster, _, device) = sole_replica();
    spoil(&mut cluster, 1);
    // Collection meets the block again and again, for over three hours.
    for first in (8..408).step_by(2).cycle().take(1200) {
        write(&mut cluster, device, first..first + 256);
        cluster.run(Duration::from_secs(10));
    }
    cluster.nodes[0].disk.clear_unreadable();
    cluster.run(Duration::from_secs(310));
    assert!(is_readable(&mut cluster, device, 1));
}

/// Each victim costs the space of its other blocks, and frees nothing until its last block has moved.
#[test]
fn a_bad_block_in_every_segment_does_not_stop_collection() {
    const BLOCKS: u64 = 15_000;
    const STRIDE: u64 = 250;
    for (nodes, is_readable) in [(1, true), (3, true), (3, false)] {
        let (mut cluster, _, device) = on_small_disks(nodes, BLOCKS);
        let strides = || (0..BLOCKS).step_by(STRIDE as usize);
        strides().for_each(|first| write(&mut cluster, device, first..first + STRIDE));
        let places: Vec<u64> = strides().map(|first| place(&cluster, first)).collect();
        for &place in &places {
            match is_readable {
                true => cluster.nodes[0].disk.flip(place),
                false => cluster.nodes[0].disk.spoil(place),
            }
        }
        // A third of every segment at a time, so that each victim has much to move.
        let began: u64 = cluster.now;
        for (part, first) in (0..12).flat_map(|part| strides().map(move |first| (part % 3, first))) {
            let write: BlockOp = write_blocks(first + 1 + part * 83, 83, 6);
            let reply = cluster.call_within(0, device, write, Duration::from_secs(45));
            assert_eq!(
                reply,
                Some(Ok(BlockReply::Done)),
                "{nodes} {is_readable}: {}",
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

/// A sole replica of so many MiB fills its disk. The first block of each is never overwritten.
const PINNED_MIBS: u64 = 59;

fn pinning_blocks() -> impl Iterator<Item = u64> {
    (0..PINNED_MIBS).map(|mib| mib * 256)
}

/// Overwrites all other blocks twice, a third of each MiB at a time. Returns the first reply that is no success.
fn overwrite_the_rest(cluster: &mut Cluster, device: DeviceId) -> Option<Result<BlockReply, BlockError>> {
    let parts = (0..6).flat_map(|part| pinning_blocks().map(move |first| first + 1 + part % 3 * 85));
    let mut replies = parts.map(|first| {
        let reply = cluster.call_within(0, device, write_blocks(first, 85, 6), Duration::from_secs(100));
        reply.expect("a write neither succeeds nor fails")
    });
    replies.find(|reply| *reply != Ok(BlockReply::Done))
}

/// The first block of each of so many MiB is unreadable.
fn with_pinned_segments(mibs: usize) -> (Cluster, DeviceId) {
    let (mut cluster, _, device) = on_small_disks(1, PINNED_MIBS * 256);
    overwrite(&mut cluster, device, PINNED_MIBS * 256);
    for lba in pinning_blocks().take(mibs) {
        spoil(&mut cluster, lba);
    }
    (cluster, device)
}

fn filled_by_pinned_segments() -> (Cluster, DeviceId) {
    let (mut cluster, device) = with_pinned_segments(usize::MAX);
    assert_eq!(overwrite_the_rest(&mut cluster, device), Some(Err(BlockError::NoSpace)));
    let space: SpaceStatus = cluster.space_of(0);
    // The meta group, which deletes snapshots and volumes, may use half of the reserve.
    assert!(
        space.pinned_blocks > 0 && space.free + space.dead >= space.reserve / 2,
        "{space:?}"
    );
    (cluster, device)
}

#[test]
fn writes_fail_rather_than_replace_unreadable_last_copies() {
    let (mut cluster, device) = filled_by_pinned_segments();
    cluster.run(Duration::from_secs(3700));
    assert_eq!(overwrite_the_rest(&mut cluster, device), Some(Err(BlockError::NoSpace)));
    cluster.nodes[0].disk.clear_unreadable();
    cluster.run(Duration::from_secs(20));
    assert_eq!(overwrite_the_rest(&mut cluster, device), None);
    assert!(pinning_blocks().all(|lba| is_readable(&mut cluster, device, lba)));
}

#[test]
fn a_trim_of_unreadable_blocks_frees_a_disk_that_they_have_filled() {
    let (mut cluster, device) = filled_by_pinned_segments();
    for lba in pinning_blocks() {
        cluster.perform(0, device, ops::trim(lba * BLOCK_BYTES, BLOCK_BYTES));
    }
    cluster.run(Duration::from_secs(20));
    assert_eq!(overwrite_the_rest(&mut cluster, device), None);
    assert_eq!(cluster.space_of(0).pinned_blocks, 0);
}

#[test]
fn a_few_pinned_segments_do_not_stop_the_collection_of_others() {
    let (mut cluster, device) = with_pinned_segments(3);
    assert_eq!(overwrite_the_rest(&mut cluster, device), None);
    cluster.nodes[0].disk.clear_unreadable();
    assert!(pinning_blocks().all(|lba| is_readable(&mut cluster, device, lba)));
}

#[test]
fn sectors_that_do_not_take_a_repair_fail_the_scrub_and_do_not_stop_collection() {
    const BLOCKS: u64 = 15_000;
    let (mut cluster, _, device) = on_small_disks(3, BLOCKS);
    let firsts = || (0..BLOCKS).step_by(250);
    firsts().for_each(|first| write(&mut cluster, device, first..first + 250));
    let places: Vec<u64> = firsts().map(|first| place(&cluster, first)).collect();
    places.iter().for_each(|place| cluster.nodes[0].disk.spoil(*place));
    cluster.nodes[0].disk.is_out_of_spares = true;
    let damage: DamageCounts = scrub(&mut cluster, 0);
    assert_eq!((damage.repaired, damage.unrepairable), (0, places.len() as u64));
    assert_eq!(cluster.nodes[0].is_startable, Some(false));
    for first in firsts().cycle().take(120) {
        let reply = cluster.call_within(0, device, write_blocks(first + 1, 249, 6), Duration::from_secs(20));
        assert_eq!(reply, Some(Ok(BlockReply::Done)), "{}", cluster.describe_space());
    }
    assert!(firsts().all(|lba| is_readable(&mut cluster, device, lba)));
}

#[test]
fn a_segment_with_one_known_bad_sector_is_wholly_readable_once_it_is_free() {
    const BLOCKS: u64 = 2048;
    let (mut cluster, _, device) = on_small_disks(1, BLOCKS);
    cluster.demand(0, Command::Scrub(ScrubRequest::Stop));
    overwrite(&mut cluster, device, BLOCKS);
    let geometry = cluster.nodes[0].config.geometry;
    let segment: u32 = geometry.segment_of(place(&cluster, 1024)).unwrap();
    spoil_segments(&mut cluster, segment..segment + 1);
    assert!(!is_readable(&mut cluster, device, 1024));
    let offset: u64 = geometry.segment_offset(segment);
    let readable = |cluster: &Cluster| {
        let offsets = (offset..geometry.segment_end(segment)).step_by(BLOCK_SIZE as usize);
        offsets
            .filter(|at| cluster.nodes[0].disk.read(*at, BLOCK_SIZE).is_ok())
            .count()
    };
    // The log has not come round to it by then.
    (0..3).for_each(|_| overwrite(&mut cluster, device, BLOCKS));
    assert_eq!(readable(&cluster), 512);
}

/// A sole replica whose segments each keep a few live blocks, the cold ones.
struct Churn {
    cluster: Cluster,
    device: DeviceId,
    cold: Range<u64>,
}

impl Churn {
    /// No read succeeds from some time on, and a write has waited for so long when this returns.
    fn stalled_by_outage(stall: Duration) -> Self {
        let (cluster, _, device) = sole_replica();
        let mut churn: Self = Self {
            cluster,
            device,
            cold: 128..128,
        };
        assert!((0..250).all(|_| churn.step(stall)));
        churn.cluster.nodes[0].disk.read_errors_percent = 100;
        assert!(
            (0..300).any(|_| !churn.step(stall)),
            "no write had to wait for collection"
        );
        churn
    }

    fn step(&mut self, timeout: Duration) -> bool {
        let is_written: bool = [(0, 100), (self.cold.end, 1)].into_iter().all(|(first, blocks)| {
            let write: BlockOp = write_blocks(first, blocks, 6);
            self.cluster.call_within(0, self.device, write, timeout) == Some(Ok(BlockReply::Done))
        });
        self.cold.end += u64::from(is_written);
        is_written
    }

    /// From now on, only the cold blocks are unreadable.
    fn spoil_cold_blocks(&mut self) {
        for lba in self.cold.clone() {
            spoil(&mut self.cluster, lba);
        }
        self.cluster.nodes[0].disk.read_errors_percent = 0;
    }

    fn end_errors_and_check(&mut self) {
        self.cluster.nodes[0].disk.read_errors_percent = 0;
        self.cluster.nodes[0].disk.clear_unreadable();
        self.cluster.run(Duration::from_secs(20));
        let failing = self
            .cold
            .clone()
            .filter(|lba| !is_readable(&mut self.cluster, self.device, *lba));
        assert_eq!(failing.count(), 0);
        assert!(self.step(Duration::from_secs(10)));
    }
}

#[test]
fn blocks_that_come_back_long_after_the_rest_of_the_drive_are_kept() {
    let mut churn: Churn = Churn::stalled_by_outage(Duration::from_secs(50));
    churn.spoil_cold_blocks();
    churn.step(Duration::from_secs(100));
    churn.end_errors_and_check();
}

#[test]
fn wholly_unreadable_segments_are_kept_until_they_come_back() {
    let (mut cluster, spec, device) = on_small_disks(1, PINNED_MIBS * 256);
    overwrite(&mut cluster, device, PINNED_MIBS * 256);
    spoil_segments(&mut cluster, 2..16);
    cluster.nodes[0].disk.is_out_of_spares = true;
    for pause_s in [3700, 0] {
        assert_eq!(overwrite_the_rest(&mut cluster, device), Some(Err(BlockError::NoSpace)));
        cluster.run(Duration::from_secs(pause_s));
    }
    cluster.nodes[0].disk.clear_unreadable();
    cluster.run(Duration::from_secs(20));
    assert_eq!(overwrite_the_rest(&mut cluster, device), None);
    cluster.restart(0);
    assert_eq!(cluster.nodes[0].failure, None);
    let device: DeviceId = cluster.open(0, &spec);
    assert!(pinning_blocks().all(|lba| is_readable(&mut cluster, device, lba)));
}
