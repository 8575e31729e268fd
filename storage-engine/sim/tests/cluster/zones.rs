//! Long writes on an aged disk: address zones, the burst pool and its end, and discards.

use std::collections::VecDeque;
use std::ops::Range;
use std::time::Duration;

use bytes::Bytes;
use cairn_api::block::{BlockOp, BlockReply, Tag};
use cairn_api::ids::GroupId;
use cairn_core::config::SpaceSettings;
use cairn_core::event::{DeviceId, GroupSpec, IoId};
use cairn_format::anchor::ANCHOR_OFFSETS;
use cairn_format::segment::{HeadKind, SegmentHeader};
use cairn_format::superblock::Geometry;
use cairn_history::rng::Rng;
use cairn_sim::cluster::{Cluster, MILLISECOND, Setup, ops};
use cairn_sim::disk::SimDisk;

/// The unit of all writes. Long ones have four.
const SLOT_BYTES: u64 = 32 << 10;
const SEGMENT_BYTES: u64 = 2 << 20;
const DEPTH: usize = 8;

/// One node with one volume, and the byte that fills each of its slots.
struct Aged {
    cluster: Cluster,
    spec: GroupSpec,
    device: DeviceId,
    values: Vec<u8>,
    /// The slots that ageing has filled: 80% of the capacity.
    filled: u64,
    rng: Rng,
}

impl Aged {
    fn new(segments: u64, space: SpaceSettings) -> Self {
        let mut setup: Setup = Setup::new(78).with_nodes(1).with_disk_rate(200 << 20);
        (setup.disk_bytes, setup.segment_bytes) = (segments * SEGMENT_BYTES, SEGMENT_BYTES);
        (setup.limits.space, setup.limits.scrub.bytes_per_s) = (space, 0);
        let mut cluster: Cluster = Cluster::new(setup);
        cluster.await_recovery();
        let slots: u64 = cluster.space_of(0).capacity_blocks * 4096 / SLOT_BYTES;
        let spec = cluster.create_group(GroupId::FIRST_VOLUME, slots * SLOT_BYTES / 4096, 1);
        let mut aged: Self = Self {
            device: cluster.open(0, &spec),
            cluster,
            spec,
            values: vec![0; slots.try_into().unwrap()],
            filled: slots / 5 * 4,
            rng: Rng::new(1),
        };
        let mut order: Vec<u64> = (0..aged.filled).collect();
        order.sort_by_cached_key(|_| aged.rng.draw());
        aged.write(order, 1);
        aged.overwrite(aged.filled);
        aged
    }

    fn overwrite(&mut self, count: u64) {
        let slots: Vec<u64> = (0..count).map(|_| self.rng.below(self.filled)).collect();
        self.write(slots, 1);
    }

    fn write_in_order(&mut self, slots: Range<u64>) -> u64 {
        self.write((slots.start..slots.end - 3).step_by(4).collect(), 4)
    }

    /// Writes so many slots from each of these on. Returns the longest latency.
    fn write(&mut self, firsts: Vec<u64>, length: u64) -> u64 {
        let (mut in_flight, mut longest): (VecDeque<(Tag, u64)>, u64) = (VecDeque::new(), 0);
        let mut firsts = firsts.into_iter();
        loop {
            for first in firsts.by_ref().take(DEPTH - in_flight.len()) {
                let value: u8 = self.rng.between(1, 255).try_into().unwrap();
                self.values[first.try_into().unwrap()..(first + length).try_into().unwrap()].fill(value);
                let data: Bytes = vec![value; (length * SLOT_BYTES).try_into().unwrap()].into();
                let offset: u64 = first * SLOT_BYTES;
                let tag: Tag = self.cluster.submit(0, self.device, BlockOp::Write { offset, data });
                in_flight.push_back((tag, self.cluster.now));
            }
            let Some((tag, since)) = in_flight.pop_front() else {
                return longest;
            };
            let reply = loop {
                match self.cluster.take_reply(0, self.device, tag) {
                    Some(reply) => break reply,
                    None => _ = self.cluster.step(),
                }
            };
            assert_eq!(reply, Ok(BlockReply::Done));
            longest = longest.max(self.cluster.now - since);
        }
    }

    fn rest(&mut self) {
        self.cluster.run(Duration::from_secs(4));
    }

    /// The blocks that garbage collection moves during the work.
    fn moved_by(&mut self, work: impl FnOnce(&mut Self)) -> u64 {
        let before: u64 = self.cluster.space.moved;
        work(self);
        self.cluster.space.moved - before
    }

    fn restart(&mut self) {
        self.cluster.restart(0);
        self.device = self.cluster.open(0, &self.spec);
    }

    /// The first block of a segment, if it can be read.
    fn header_of(&self, segment: u32) -> Option<Bytes> {
        let node = &self.cluster.nodes[0];
        node.disk.read(node.config.geometry.segment_offset(segment), 4096).ok()
    }

    /// The first segment whose discard is under way.
    fn discarding(&self) -> Option<u32> {
        let node = &self.cluster.nodes[0];
        let geometry: Geometry = node.config.geometry;
        (0..geometry.segment_count).find(|segment| node.disk.is_writing(geometry.segment_end(*segment) - 1))
    }

    /// The segment in which the log ends.
    fn log_segment(&self) -> u32 {
        let geometry: Geometry = self.cluster.nodes[0].config.geometry;
        let headers = (0..geometry.segment_count).filter_map(|segment| {
            let block: Bytes = self.header_of(segment)?;
            SegmentHeader::decode(&block)
                .ok()
                .filter(|header| header.head == HeadKind::Hot)
        });
        headers.max_by_key(|header| header.first_sequence).unwrap().segment
    }

    fn verify(&mut self) {
        for (slot, value) in (0..).zip(&self.values) {
            self.cluster
                .assert_filled(0, self.device, slot * SLOT_BYTES, SLOT_BYTES as u32, *value);
        }
    }
}

fn with_discards() -> SpaceSettings {
    SpaceSettings {
        discards: true,
        ..SpaceSettings::default()
    }
}

#[test]
fn zones_halve_what_a_sequential_overwrite_makes_collection_move_also_after_a_restart() {
    let [mixed, zoned]: [u64; 2] = [Some(1), None].map(|zones| {
        let mut aged: Aged = Aged::new(
            192,
            SpaceSettings {
                zones,
                ..SpaceSettings::default()
            },
        );
        aged.restart();
        aged.rest();
        let moved: u64 = aged.moved_by(|aged| {
            aged.write_in_order(0..aged.filled / 2);
            aged.rest();
        });
        aged.verify();
        moved
    });
    assert!(zoned * 2 < mixed, "{zoned} blocks with zones, {mixed} without");
}

#[test]
fn a_burst_spends_the_pool_which_slows_writers_near_its_end_and_fills_again_when_idle() {
    let mut aged: Aged = Aged::new(256, SpaceSettings::default());
    aged.rest();
    // The pool has 18 segments, and collection leaves long writes alone down to 10.
    let (end, burst): (u64, u64) = (aged.filled, 7 * SEGMENT_BYTES / SLOT_BYTES);
    assert_eq!(aged.moved_by(|aged| _ = aged.write_in_order(end..end + burst)), 0);

    let longest: u64 = aged.write_in_order(end + burst..end + 4 * burst);
    // Eight writes take 5 ms on an idle disk, and up to 170 if they are refused at the end of the pool.
    assert!(longest < 120 * MILLISECOND, "{longest}");
    aged.rest();
    let last: u64 = end + 4 * burst;
    assert_eq!(aged.moved_by(|aged| _ = aged.write_in_order(last..last + burst)), 0);
    aged.verify();
}

#[test]
fn a_short_write_does_not_wait_with_a_bulk_writer_that_is_slowed() {
    let mut aged: Aged = Aged::new(256, SpaceSettings::default());
    let spec = aged.cluster.create_group(GroupId::FIRST_VOLUME.next(), 256, 1);
    let database: DeviceId = aged.cluster.open(0, &spec);
    let (end, mebibyte): (u64, u64) = (aged.filled + 16 * SEGMENT_BYTES / SLOT_BYTES, (1 << 20) / SLOT_BYTES);
    aged.write_in_order(aged.filled..end);
    let (mut commits, bulk_writes): (u64, u64) = (0, 24);
    let write = |offset: u64, bytes: usize| ops::write(offset, vec![1; bytes]);
    let mut in_flight: VecDeque<Tag> = VecDeque::new();
    for number in 0..bulk_writes {
        let bulk: BlockOp = write((end + number * mebibyte / 2) * SLOT_BYTES, 512 << 10);
        in_flight.push_back(aged.cluster.submit(0, aged.device, bulk));
        while in_flight.len() > 2 {
            aged.cluster.perform(0, database, write(0, 4096));
            commits += 1;
            in_flight.retain(|tag| aged.cluster.take_reply(0, aged.device, *tag).is_none());
        }
    }
    assert!(commits > 3 * bulk_writes, "{commits}");
}

#[test]
fn a_burst_of_writes_uses_the_spare_segments() {
    let mut aged: Aged = Aged::new(512, SpaceSettings::default());
    aged.rest();
    let filled: u64 = aged.filled;
    let free = (0..48).map(|number| {
        let first: u64 = filled + number * 64;
        aged.write_in_order(first..first + 64);
        aged.cluster.space_of(0).free
    });
    // The reserve and the spare segments are 15, and the margin is 8.
    let least: u32 = free.min().unwrap();
    assert!(least < 23, "{least}");
}

#[test]
fn freed_segments_are_discarded_but_for_their_headers_and_either_anchor_is_still_enough() {
    let mut aged: Aged = Aged::new(64, with_discards());
    for anchor in ANCHOR_OFFSETS {
        aged.overwrite(aged.filled / 4);
        let (before, length): (u64, u64) = (aged.cluster.nodes[0].disk.bytes_discarded, aged.filled * SLOT_BYTES);
        aged.cluster.perform(0, aged.device, ops::trim(0, length));
        aged.values.fill(0);
        // A restart interrupts them.
        aged.cluster.run_until(Duration::from_secs(30), |cluster| {
            cluster.nodes[0].disk.bytes_discarded > before + length / 8
        });
        aged.restart();
        aged.cluster.run(Duration::from_secs(30));
        let discarded: u64 = aged.cluster.nodes[0].disk.bytes_discarded - before;
        assert!(discarded > length * 3 / 4, "{discarded} of {length}");
        aged.cluster.nodes[0].disk.rot(anchor + 100);
        aged.restart();
        aged.verify();
        aged.write_in_order(0..aged.filled);
    }
    let geometry: Geometry = aged.cluster.nodes[0].config.geometry;
    for segment in 0..geometry.segment_count {
        let header: Bytes = aged.header_of(segment).unwrap();
        assert!(SegmentHeader::decode(&header).is_ok(), "segment {segment}");
    }
}

#[test]
fn discards_that_block_the_device_for_seconds_still_leave_clients_most_of_its_time() {
    let mut aged: Aged = Aged::new(64, with_discards());
    aged.cluster.setup.discard_latency = (8000 * MILLISECOND, 8000 * MILLISECOND);
    let length: u64 = aged.filled * SLOT_BYTES;
    aged.cluster.perform(0, aged.device, ops::trim(SLOT_BYTES, length));
    let (mut blocked, samples): (u32, u32) = (0, 3000);
    for _ in 0..samples {
        if aged.discarding().is_some() {
            blocked += 1;
        } else {
            aged.cluster.read(0, aged.device, 0, 4096);
        }
        aged.cluster.run(Duration::from_millis(100));
    }
    // A tenth, and the last discard, whose pause is not over.
    assert!((samples / 20..samples / 7).contains(&blocked), "{blocked} of {samples}");
}

#[test]
fn the_log_passes_over_a_hung_discard_and_a_start_still_notices_a_lost_header_write_behind_it() {
    // With so long a log, nothing else causes a checkpoint.
    let discards: SpaceSettings = SpaceSettings {
        window_segments_max: Some(96),
        ..with_discards()
    };
    let mut aged: Aged = Aged::new(96, discards);
    let geometry: Geometry = aged.cluster.nodes[0].config.geometry;
    let (hour, length): (u64, u64) = (3_600_000 * MILLISECOND, aged.filled * SLOT_BYTES);
    aged.cluster.setup.discard_latency = (1000 * hour, 1000 * hour);
    aged.cluster.perform(0, aged.device, ops::trim(0, length));
    aged.cluster.run(Duration::from_secs(30));
    let hung: u32 = aged.discarding().unwrap();
    let ahead = |aged: &Aged| (hung + geometry.segment_count - aged.log_segment()) % geometry.segment_count;
    let header_of = |segment: u32| aged.header_of(segment).unwrap();
    let old_headers: Vec<Bytes> = (0..geometry.segment_count).map(header_of).collect();
    let mut before: u32 = ahead(&aged);
    while ahead(&aged) <= before {
        before = ahead(&aged);
        aged.write((0..4).collect(), 1);
    }
    aged.write((0..16).collect(), 1);

    let lost: u32 = aged.log_segment();
    aged.cluster.crash(0);
    let disk: &mut SimDisk = &mut aged.cluster.nodes[0].disk;
    disk.submit(
        IoId(0),
        geometry.segment_offset(lost),
        vec![old_headers[lost as usize].clone()],
    );
    disk.complete_all(&mut aged.rng);
    disk.was_harmed = true;
    aged.cluster.start(0);
    aged.cluster.run(Duration::from_secs(2));
    assert!(
        aged.cluster.nodes[0].failure.is_some(),
        "acknowledged writes were dropped in silence"
    );
}

#[test]
fn a_disk_that_fills_up_shrinks_its_pool_and_so_moves_less() {
    let moved_when_full = |mut aged: Aged| {
        let full: u64 = aged.filled * 6 / 5 / 4 * 4;
        aged.write_in_order(aged.filled..full);
        aged.filled = full;
        aged.rest();
        let moved: u64 = aged.moved_by(|aged| {
            for _ in 0..8 {
                aged.overwrite(128);
                aged.rest();
            }
        });
        aged.verify();
        moved
    };
    let aged: Aged = Aged::new(256, SpaceSettings::default());
    let whole_pool: usize = SpaceSettings::default().free_segments_low(&aged.cluster.nodes[0].config.geometry);
    let fixed_pool: SpaceSettings = SpaceSettings {
        free_segments_low: Some(whole_pool.try_into().unwrap()),
        ..SpaceSettings::default()
    };
    let [shrunk, fixed]: [u64; 2] = [aged, Aged::new(256, fixed_pool)].map(moved_when_full);
    assert!(
        shrunk * 4 < fixed * 3,
        "{shrunk} blocks with the smaller pool, {fixed} without"
    );
}
