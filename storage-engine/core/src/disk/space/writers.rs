//! Tracks the groups that write to a disk, and gives each a share of its free space.

use std::collections::BTreeMap;
use std::time::Duration;

use cairn_api::ids::GroupId;
use cairn_format::entry::ENTRY_BLOCKS_MAX;

use crate::time::Timestamp;

/// A group counts as a writer for this long after its last write.
const WRITES_WITHIN: Duration = Duration::from_secs(1);

/// The byte counts decay by this fraction (1/n) with each tick, so they cover about 0.4 s.
const DECAY_PART: u64 = 8;

/// Writes of at least this length are taken for parts of a sequential stream.
const LONG_BYTES: u64 = 64 << 10;
/// Long writes count as a stream only above this decayed byte count, which is about 2.5 MiB/s.
const STREAM_BYTES_MIN: u64 = 1 << 20;

/// What a group has written lately.
#[derive(Debug, Default)]
struct Activity {
    at: Timestamp,
    bytes: u64,
    /// A bit for each recent tick in which the group wrote.
    ticks: u16,
}

/// The groups that write to a disk. Each gets a share of its free space.
#[derive(Debug, Default)]
pub(crate) struct Writers {
    latest: BTreeMap<GroupId, Activity>,
    /// The decayed byte count of all groups, at the last tick.
    bytes: u64,
    /// The decayed byte counts of all groups, for long writes and for short ones.
    long_bytes: u64,
    short_bytes: u64,
    long_at: Timestamp,
    /// All bytes since the start, and the time of the last.
    total: (u64, Timestamp),
}

impl Writers {
    /// Records that a group writes `bytes` of payload to the disk.
    pub(crate) fn wrote(&mut self, group: GroupId, bytes: u64, now: Timestamp) {
        let own: &mut Activity = self.latest.entry(group).or_default();
        (own.at, own.bytes, own.ticks) = (now, own.bytes + bytes, own.ticks | 1);
        self.total = (self.total.0 + bytes, now);
        if bytes >= LONG_BYTES {
            (self.long_bytes, self.long_at) = (self.long_bytes + bytes, now);
        } else {
            self.short_bytes += bytes;
        }
    }

    /// The bytes of payload that were written since the start, and when the last were.
    pub(crate) const fn total(&self) -> (u64, Timestamp) {
        self.total
    }

    pub(crate) fn tick(&mut self, now: Timestamp) {
        self.short_bytes -= self.short_bytes.div_ceil(DECAY_PART);
        self.long_bytes -= self.long_bytes / DECAY_PART;
        if now.since(self.long_at) >= WRITES_WITHIN {
            self.long_bytes = 0;
        }
        self.bytes = 0;
        self.latest.retain(|_, latest| {
            self.bytes += latest.bytes;
            (latest.bytes, latest.ticks) = (latest.bytes - latest.bytes / DECAY_PART, latest.ticks << 1);
            now.since(latest.at) < WRITES_WITHIN
        });
    }

    /// The write throughput of all groups together. `tick` is the length of a tick.
    pub(crate) fn bytes_per_s(&self, tick: Duration) -> u64 {
        u64::try_from(u128::from(self.bytes / DECAY_PART) * 1_000_000 / tick.as_micros().max(1)).unwrap_or(u64::MAX)
    }

    /// Whether most bytes have lately come in long writes.
    pub(crate) const fn is_streaming(&self) -> bool {
        self.long_bytes > self.short_bytes && self.long_bytes >= STREAM_BYTES_MIN
    }

    /// The groups that have lately written at most half as much as the average one.
    pub(crate) fn light_groups(&self) -> Vec<GroupId> {
        let mean: u64 = self.latest.values().map(|own| own.bytes).sum::<u64>() / self.latest.len().max(1) as u64;
        let light = self.latest.iter().filter(|(_, own)| own.bytes <= mean / 2);
        light.map(|(group, _)| *group).collect()
    }

    /// Whether a volume writes often and little, so that its latency matters more than the others' throughput.
    pub(crate) fn has_database(&self) -> bool {
        const TICKS_MIN: u32 = 5;
        const BYTES_MAX: u64 = 1 << 20;
        self.latest
            .range(GroupId::FIRST_VOLUME..)
            .any(|(_, own)| own.ticks.count_ones() >= TICKS_MIN && own.bytes < BYTES_MAX)
    }

    /// Into how many shares free space is divided: one for each writer, and one for a group that starts writing before
    /// the others learn of it.
    pub(crate) fn shares(&self) -> u64 {
        self.latest.len().max(1) as u64 + 1
    }

    /// One group's share of `blocks` free blocks. A sole writer gets at least the longest entry, if that much is free.
    /// Garbage collection stops at that point ([`crate::capacity::needed_segments`]), so on a small disk the write
    /// would wait in vain for twice as much.
    pub(crate) fn share_of_free(&self, blocks: u64) -> u64 {
        let alone: u64 = if self.latest.len() > 1 {
            0
        } else {
            u64::from(ENTRY_BLOCKS_MAX)
        };
        (blocks / self.shares()).max(blocks.min(alone))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(millis: u64) -> Timestamp {
        Timestamp::from_nanos(millis * 1_000_000)
    }

    #[test]
    fn a_trickle_is_no_stream_and_a_small_neighbour_of_a_stream_is_light() {
        let mut writers = Writers::default();
        for tick in 0..100 {
            if tick % 10 == 0 {
                writers.wrote(GroupId(2), 128 << 10, at(50 * tick));
            }
            writers.tick(at(50 * tick));
            assert!(!writers.is_streaming() && writers.light_groups().is_empty());
        }
        writers.wrote(GroupId(3), 4 << 20, at(5000));
        assert_eq!(
            (writers.is_streaming(), writers.light_groups()),
            (true, vec![GroupId(2)])
        );
        writers.tick(at(6000));
        assert!(!writers.is_streaming());
    }

    #[test]
    fn a_share_for_each_that_writes_and_one_for_the_next() {
        let mut writers = Writers::default();
        assert_eq!(writers.shares(), 2);
        writers.wrote(GroupId(1), 4096, at(0));
        writers.wrote(GroupId(2), 4096, at(600));
        assert_eq!((writers.shares(), writers.share_of_free(300)), (3, 100));
        writers.tick(at(1100));
        assert_eq!(writers.shares(), 2);
        assert_eq!([100, 300, 600].map(|free| writers.share_of_free(free)), [100, 256, 300]);
    }
}
