//! Garbage collection beside corrupt and unreadable blocks: it has to go on, and must not replace a block whose read errors pass.

use std::ops::Range;
use std::time::Duration;

use bytes::Bytes;
use cairn_api::block::{BlockOp, BlockReply};
use cairn_api::units::{BLOCK_BYTES, BLOCK_SIZE};
use cairn_core::event::{Command, DamageCounts, DeviceId, ScrubRequest};
use cairn_sim::cluster::{Cluster, SECOND};

use crate::lost_blocks::{is_readable, on_small_disks, place, scrub, sole_replica, write};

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
    let unreadable: u64 = place(&cluster, 1);
    cluster.nodes[0].disk.spoil(unreadable);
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
    // In the last case, five segments are wholly unreadable as well.
    for (nodes, is_readable, unreadable_segments) in
        [(1, true, 0), (1, false, 0), (3, true, 0), (3, false, 0), (1, false, 5)]
    {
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
        spoil_segments(&mut cluster, 2..2 + unreadable_segments);
        // A third of every segment at a time, so that each victim has much to move.
        let began: u64 = cluster.now;
        for (part, first) in (0..12).flat_map(|part| strides().map(move |first| (part % 3, first))) {
            let (offset, data): (u64, Bytes) = ((first + 1 + part * 83) * BLOCK_BYTES, vec![6; 83 << 12].into());
            let reply = cluster.call_within(0, device, BlockOp::Write { offset, data }, Duration::from_secs(45));
            assert_eq!(
                reply,
                Some(Ok(BlockReply::Done)),
                "{nodes} {is_readable} {unreadable_segments}: {}",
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
        let (offset, data): (u64, Bytes) = ((first + 1) * BLOCK_BYTES, vec![6; 249 << 12].into());
        let reply = cluster.call_within(0, device, BlockOp::Write { offset, data }, Duration::from_secs(20));
        assert_eq!(reply, Some(Ok(BlockReply::Done)), "{}", cluster.describe_space());
    }
    assert!(firsts().all(|lba| is_readable(&mut cluster, device, lba)));
}

#[test]
fn a_segment_with_one_known_bad_sector_is_wholly_readable_once_it_is_free() {
    const BLOCKS: u64 = 2048;
    let (mut cluster, _, device) = on_small_disks(1, BLOCKS);
    cluster.command(0, Command::Scrub(ScrubRequest::Stop)).unwrap();
    let overwrite = |cluster: &mut Cluster| {
        (0..BLOCKS)
            .step_by(256)
            .for_each(|first| write(cluster, device, first..first + 256));
    };
    overwrite(&mut cluster);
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
    (0..3).for_each(|_| overwrite(&mut cluster));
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
        churn.until_stalled(stall, |_| {});
        churn
    }

    fn step(&mut self, patience: Duration) -> bool {
        let is_written: bool = [(0, 100), (self.cold.end, 1)].into_iter().all(|(first, blocks)| {
            let (offset, data): (u64, Bytes) = (first * BLOCK_BYTES, vec![6; blocks << 12].into());
            let write: BlockOp = BlockOp::Write { offset, data };
            self.cluster.call_within(0, self.device, write, patience) == Some(Ok(BlockReply::Done))
        });
        self.cold.end += u64::from(is_written);
        is_written
    }

    fn until_stalled(&mut self, stall: Duration, before_each_step: impl Fn(&mut Self)) {
        let has_stalled: bool = (0..300).any(|_| {
            before_each_step(self);
            !self.step(stall)
        });
        assert!(has_stalled, "no write had to wait for collection");
    }

    /// From now on, only the cold blocks are unreadable.
    fn spoil_cold_blocks(&mut self) {
        for lba in self.cold.clone() {
            let place: u64 = place(&self.cluster, lba);
            self.cluster.nodes[0].disk.spoil(place);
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
fn the_time_of_an_outage_does_not_count_against_blocks_that_come_back_last() {
    for outage_s in [0, 3700] {
        let mut churn: Churn = Churn::stalled_by_outage(Duration::from_secs(50));
        churn.cluster.run(Duration::from_secs(outage_s));
        churn.spoil_cold_blocks();
        churn.step(Duration::from_secs(25));
        churn.end_errors_and_check();
    }
}

#[test]
fn an_outage_does_not_shorten_the_wait_for_later_read_errors() {
    let mut churn: Churn = Churn::stalled_by_outage(Duration::from_secs(35));
    churn.end_errors_and_check();
    churn.cluster.run(Duration::from_secs(12));
    churn.until_stalled(Duration::from_secs(20), Churn::spoil_cold_blocks);
    churn.end_errors_and_check();
}

#[test]
fn an_outage_whose_reads_fail_slowly_does_not_count_either() {
    let mut churn: Churn = Churn::stalled_by_outage(Duration::from_secs(1));
    churn.spoil_cold_blocks();
    churn.step(Duration::from_secs(4));
    churn.cluster.nodes[0].disk.read_errors_percent = 100;
    for _ in 0..100 {
        churn.cluster.nodes[0].reads_stalled_until = churn.cluster.now + SECOND * 3 / 10;
        churn.cluster.run(Duration::from_micros(300_001));
    }
    churn.cluster.nodes[0].disk.read_errors_percent = 0;
    churn.step(Duration::from_secs(8));
    churn.end_errors_and_check();
}

#[test]
fn wholly_unreadable_segments_are_kept_for_an_hour_and_then_collected() {
    const BLOCKS: u64 = 15_104;
    for (outage_s, comes_back) in [(120, true), (3700, false)] {
        let (mut cluster, spec, mut device) = on_small_disks(1, BLOCKS);
        let firsts = || (0..BLOCKS).step_by(256);
        firsts().for_each(|first| write(&mut cluster, device, first..first + 256));
        let places: Vec<u64> = firsts().map(|first| place(&cluster, first)).collect();
        spoil_segments(&mut cluster, 2..16);
        cluster.nodes[0].disk.is_out_of_spares = comes_back;
        let is_spoiled = |place: &&u64| cluster.nodes[0].disk.read(**place, BLOCK_SIZE).is_err();
        let spoiled: usize = places.iter().filter(is_spoiled).count();
        // The first block of each MiB stays where it is.
        let overwrite = |cluster: &mut Cluster| {
            firsts().cycle().take(150).all(|first| {
                let (offset, data): (u64, Bytes) = ((first + 1) * BLOCK_BYTES, vec![6; 255 << 12].into());
                let reply = cluster.call_within(0, device, BlockOp::Write { offset, data }, Duration::from_secs(45));
                reply == Some(Ok(BlockReply::Done))
            })
        };
        assert!(!overwrite(&mut cluster), "collection does not need these segments");
        cluster.run(Duration::from_secs(outage_s));
        if comes_back {
            cluster.nodes[0].disk.clear_unreadable();
        }
        assert!(overwrite(&mut cluster), "{}", cluster.describe_space());
        cluster.crash(0);
        cluster.start(0);
        cluster.await_recovery();
        assert_eq!(cluster.nodes[0].failure, None, "{outage_s}");
        device = cluster.open(0, &spec);
        let failing: usize = firsts().filter(|lba| !is_readable(&mut cluster, device, *lba)).count();
        assert_eq!(failing, if comes_back { 0 } else { spoiled });
    }
}
