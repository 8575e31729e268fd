//! What writes cost on a disk that the real garbage collector has aged. A synthetic layout would lack its zones.
//!
//! The disk is small, but the free pool, the log and the memory for maps have the proportions of 4 TiB. Random writes are paced, so that
//! collection keeps most of the pool, as it does in service. Long writes saturate the disk. All times are simulated.

use std::collections::BTreeMap;

use cairn_api::block::{BlockOp, Tag};
use cairn_api::units::BLOCK_BYTES;
use cairn_core::config::{Limits, MAP_BYTES_MAX, SpaceSettings};
use cairn_core::event::DeviceId;
use cairn_format::superblock::{Geometry, SEGMENT_SIZE_DEFAULT};
use cairn_history::rng::Rng;
use serde_json::{Value, json};

use super::layout::VOLUME;
use crate::solo::{Disk as _, DiskModel, Solo};

const LARGE_BYTES: u64 = 4 << 40;
const SEGMENT_BYTES: u64 = 8 << 20;
const SECOND: u64 = 1_000_000_000;
/// Requests that come at once.
const DEPTH: usize = 32;
/// Of random writes: with collection, they keep the disk half busy.
const BYTES_PER_S: u64 = 64 << 20;
/// Requests of 1 MiB would leave an eighth of each such short segment unused.
const LONG_BLOCKS: u64 = 32;
/// How often the volume is overwritten before anything is counted, after it was filled in random order.
const AGEINGS: u64 = 3;

/// Random writes.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Pattern {
    /// Of 4 KiB.
    Uniform,
    /// Of 8 KiB. Half are commits to a circular WAL. Of the others, four in five go to a fifth of the volume, in four parts.
    Database,
}

/// Totals of the disk and of its client.
#[derive(Clone, Copy)]
struct Totals {
    client: u64,
    written: u64,
    read: u64,
    requests: u64,
    nanos: u64,
}

impl Totals {
    fn since(self, before: Self) -> Self {
        Self {
            client: self.client - before.client,
            written: self.written - before.written,
            read: self.read - before.read,
            requests: self.requests - before.requests,
            nanos: self.nanos - before.nanos,
        }
    }

    fn per_byte(self, count: u64) -> f64 {
        (count as f64 / self.client as f64 * 100.0).round() / 100.0
    }
}

struct Client {
    solo: Solo,
    device: DeviceId,
    rng: Rng,
    /// Of the disk, and the part of it that is filled. The volume is larger.
    capacity: u64,
    blocks: u64,
    wal_at: u64,
    written: u64,
}

/// Ages a disk of so many segments with `pattern`, and returns what that costs. Long writes follow the uniform ones.
pub fn measure(pattern: Pattern, segments: u64, fill_percent: u64) -> Value {
    let geometry: Geometry = geometry(segments);
    let mut client: Client = Client::filled(Solo::new(geometry, limits(&geometry), DiskModel::FLASH), fill_percent);
    client.overwrite(pattern, AGEINGS * client.blocks);
    // A database's cold segments are collected in waves, about two overwrites apart.
    let counted: u64 = if pattern == Pattern::Database {
        2 * client.blocks
    } else {
        client.blocks / 2
    };
    let random: Totals = client.count(|client| client.overwrite(pattern, counted));
    if pattern == Pattern::Database {
        return json!({ "database_written": random.per_byte(random.written), "database_read": random.per_byte(random.read) });
    }

    client.rest();
    let (end, grown): (u64, u64) = (client.blocks, client.capacity / 40);
    let burst: Totals = client.count(|client| drop(client.write_in_order(end, grown)));
    client.trim(end, grown);
    client.overwrite(pattern, client.blocks / 4);

    client.rest();
    let (third, mut latencies): (u64, Vec<u64>) = (client.blocks / 3, Vec::new());
    let busy: Totals = client.count(|client| latencies = client.write_in_order(2 * third / 7, third));
    let refill: Totals = client.count(Client::rest);

    client.overwrite(pattern, client.blocks / 8);
    let mut stalls: Vec<u64> = Vec::new();
    let growth: Totals = client.count(|client| stalls = client.write_in_order(end, client.capacity / 12));
    json!({
        "uniform_written": random.per_byte(random.written),
        "uniform_read": random.per_byte(random.read),
        "burst_written": burst.per_byte(burst.written),
        "sequential_written": busy.per_byte(busy.written + refill.written),
        "sequential_read": busy.per_byte(busy.read + refill.read),
        "sequential_ios_per_mib": busy.per_byte((busy.requests + refill.requests) << 20),
        "sequential_mib_per_s": (busy.client >> 20) * SECOND / busy.nanos,
        "sequential_longest_ms": latencies.last().map(|nanos| nanos / 1_000_000),
        "growth_written": growth.per_byte(growth.written),
        "growth_mib_per_s": (growth.client >> 20) * SECOND / growth.nanos,
        "growth_longest_ms": stalls.last().map(|nanos| nanos / 1_000_000),
    })
}

fn geometry(segments: u64) -> Geometry {
    Geometry::for_device(segments * SEGMENT_BYTES, SEGMENT_BYTES).expect("a valid layout")
}

/// The limits of a 4 TiB disk, scaled to this one.
fn limits(geometry: &Geometry) -> Limits {
    let large: Geometry = Geometry::for_device(LARGE_BYTES, SEGMENT_SIZE_DEFAULT).expect("a valid layout");
    let low: u64 = SpaceSettings::default().free_segments_low(&large) as u64;
    let scaled: u64 = low * u64::from(geometry.segment_count) / u64::from(large.segment_count);
    let mut limits: Limits = super::limits(MAP_BYTES_MAX / (LARGE_BYTES / geometry.end()));
    // The margin above the reserve takes two segments on any disk.
    limits.space.free_segments_low = Some(u32::try_from(scaled + 2).expect("a segment count"));
    limits.space.window_segments_max = Some(4);
    limits
}

impl Client {
    fn filled(mut solo: Solo, fill_percent: u64) -> Self {
        let capacity: u64 = solo.space().capacity_blocks;
        solo.create_volume(VOLUME, 2 * capacity);
        let mut client: Self = Self {
            device: solo.open(VOLUME, 2 * capacity),
            solo,
            rng: Rng::new(1),
            capacity,
            blocks: (capacity * fill_percent / 100).next_multiple_of(512),
            wal_at: 0,
            written: 0,
        };
        let mut order: Vec<u64> = (0..client.blocks).collect();
        for last in (1..order.len()).rev() {
            order.swap(last, client.rng.pick(last + 1));
        }
        order.chunks(DEPTH).for_each(|batch| client.write_together(batch, 1));
        client
    }

    fn totals(&self) -> Totals {
        Totals {
            client: self.written,
            written: self.solo.disk().written().total(),
            read: self.solo.disk().read_bytes(),
            requests: self.solo.disk().requests(),
            nanos: self.solo.now(),
        }
    }

    fn count(&mut self, work: impl FnOnce(&mut Self)) -> Totals {
        let before: Totals = self.totals();
        work(self);
        self.totals().since(before)
    }

    fn submit(&mut self, lba: u64, blocks: u64) -> Tag {
        let bytes: u64 = blocks * BLOCK_BYTES;
        self.written += bytes;
        let write: BlockOp = BlockOp::Write {
            offset: lba * BLOCK_BYTES,
            data: self.solo.payload().of(bytes.try_into().expect("a short write")),
        };
        self.solo.submit(self.device, write)
    }

    /// Writes so many blocks at each address, at the pace of random writes.
    fn write_together(&mut self, addresses: &[u64], blocks: u64) {
        let end: u64 = self.solo.now() + addresses.len() as u64 * blocks * BLOCK_BYTES * SECOND / BYTES_PER_S;
        for lba in addresses {
            self.submit(*lba, blocks);
        }
        for _ in addresses {
            self.solo.take();
        }
        self.solo.rest_until(end);
    }

    fn overwrite(&mut self, pattern: Pattern, blocks: u64) {
        let (end, wal): (u64, u64) = (self.written + blocks * BLOCK_BYTES, self.blocks / 100 * 2);
        let twentieth: u64 = (self.blocks - wal) / 20;
        while self.written < end {
            if pattern == Pattern::Uniform {
                let addresses: [u64; DEPTH] = std::array::from_fn(|_| self.rng.below(self.blocks));
                self.write_together(&addresses, 1);
                continue;
            }
            for _ in 0..DEPTH {
                self.wal_at = (self.wal_at + 2) % wal;
                self.write_together(&[self.wal_at], 2);
            }
            let pages: [u64; DEPTH] = std::array::from_fn(|_| {
                let cold: u64 = if self.rng.chance(80) { 0 } else { self.rng.between(1, 4) };
                wal + ((self.rng.below(4) * 5 + cold) * twentieth + self.rng.below(twentieth)) / 2 * 2
            });
            self.write_together(&pages, 2);
        }
    }

    /// Returns the latencies in nanoseconds, sorted.
    fn write_in_order(&mut self, first: u64, blocks: u64) -> Vec<u64> {
        let (mut next, mut latencies): (u64, Vec<u64>) = (first, Vec::new());
        let mut submitted: BTreeMap<Tag, u64> = BTreeMap::new();
        while next < first + blocks || !submitted.is_empty() {
            while next < first + blocks && submitted.len() < DEPTH {
                submitted.insert(
                    self.submit(next, LONG_BLOCKS.min(first + blocks - next)),
                    self.solo.now(),
                );
                next += LONG_BLOCKS;
            }
            let since: u64 = submitted.remove(&self.solo.take()).expect("a write that was submitted");
            latencies.push(self.solo.now() - since);
        }
        latencies.sort_unstable();
        latencies
    }

    fn trim(&mut self, first: u64, blocks: u64) {
        let (offset, length): (u64, u64) = (first * BLOCK_BYTES, blocks * BLOCK_BYTES);
        self.solo.submit(self.device, BlockOp::Trim { offset, length });
        self.solo.take();
    }

    /// Waits until the disk has been still for three seconds.
    fn rest(&mut self) {
        while self
            .count(|client| client.solo.rest_until(client.solo.now() + 3 * SECOND))
            .requests
            > 0
        {}
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A small disk has about as many zones as its pool has segments.
    #[test]
    fn growth_is_not_stalled_when_many_heads_fill_up_together() {
        let slow: DiskModel = DiskModel {
            bytes_per_s: 250 << 20,
            ..DiskModel::FLASH
        };
        let mut client: Client = Client::filled(Solo::new(geometry(256), Limits::default(), slow), 80);
        client.overwrite(Pattern::Uniform, client.blocks / 2);
        client.rest();
        let latencies: Vec<u64> = client.write_in_order(client.blocks, client.capacity / 7);
        let longest_ms: u64 = latencies.last().unwrap() / 1_000_000;
        // It is over 500 ms if the heads take segments of the reserve.
        assert!(longest_ms < 300, "{longest_ms} ms");
    }
}
