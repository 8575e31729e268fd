//! The read scheduler: limits what is in flight on the disk, and queues the rest fairly by group.
//!
//! A disk serves requests in its own order, and favours whoever has the most in flight. So it is given only a limited amount of reads at
//! a time: enough to keep it busy, but few enough that another read or a write does not wait long. The limit is in bytes, and in a queue
//! depth that follows the measured latency, because a disk that seeks takes seconds for 4 MiB of single blocks. The others wait here, in
//! the order that [`crate::fair`] chooses. Reads for a replica that catches up have a lane beside that of the volume's clients. Repairs
//! and scrubbing have their own limits and bypass this queue.

use std::ops::Range;
use std::time::Duration;

use cairn_api::ids::GroupId;
use cairn_api::units::BLOCK_BYTES;

use crate::disk::{DiskContext, ReadPurpose};
use crate::event::IoId;
use crate::fair::FairQueue;
use crate::pace::throttle::Kind;
use crate::ring::Ring;
use crate::time::Timestamp;

/// The limit on bytes of reads in flight: four reads of the greatest length. A single read may exceed it.
const READ_BYTES_MAX: u64 = 4 << 20;
/// The queue depth shrinks by one with each read that takes longer, and grows by one with each faster read while others wait.
const LATENCY_TARGET: Duration = Duration::from_millis(50);
/// The bounds of the queue depth. A hard disk serves the minimum within the latency target, and the maximum saturates
/// an SSD.
const DEPTH_MIN: usize = 8;
const DEPTH_AT_START: usize = 64;
const DEPTH_MAX: usize = 256;

/// The fair queue's lane for reads for a group's lagging replicas. No real group has such an id.
const fn replica_lane(group: GroupId) -> GroupId {
    GroupId(!group.0)
}

/// A read that waits for its turn.
#[derive(Debug)]
struct Waiting {
    offset: u64,
    length: u32,
    purpose: ReadPurpose,
}

/// A read in flight.
#[derive(Debug)]
struct Started {
    offset: u64,
    length: u32,
    is_for_client: bool,
    since: Timestamp,
}

impl Waiting {
    const fn is_for_client(&self) -> bool {
        !matches!(
            self.purpose,
            ReadPurpose::JointFetch { .. } | ReadPurpose::Outbox { .. } | ReadPurpose::CatchUp { .. }
        )
    }
}

/// The scheduled reads of a disk.
#[derive(Debug)]
pub(crate) struct Reading {
    waiting: FairQueue<Waiting>,
    under_way: Ring<Started>,
    depth: usize,
    bytes: u64,
}

impl Reading {
    pub(crate) const fn new(is_fair: bool) -> Self {
        Self {
            waiting: FairQueue::new(!is_fair),
            under_way: Ring::new(),
            depth: DEPTH_AT_START,
            bytes: 0,
        }
    }

    fn admits(&self, length: u32) -> bool {
        self.bytes == 0 || (self.bytes + u64::from(length) <= READ_BYTES_MAX && self.under_way.len() < self.depth)
    }

    /// How many reads are queued.
    pub(crate) const fn waiting(&self) -> usize {
        self.waiting.len()
    }

    /// Whether a queued or started read is in this range of disk blocks. A queued read may start after its segment was
    /// retired, so comparing I/O ids does not keep the segment from being reused.
    pub(crate) fn refers_to(&self, blocks: &Range<u64>) -> bool {
        let range = blocks.start * BLOCK_BYTES..blocks.end * BLOCK_BYTES;
        self.waiting.iter().any(|waiting| range.contains(&waiting.offset))
            || self.under_way.values().any(|started| range.contains(&started.offset))
    }

    /// Drops the queued reads of a group that has left the disk. Its reads in flight still complete.
    pub(crate) fn forget(&mut self, group: GroupId) {
        for lane in [group, replica_lane(group)] {
            self.waiting
                .forget(lane, |waiting| waiting.purpose.group() == Some(group));
        }
    }
}

impl DiskContext {
    /// Starts a read, now or when it is its group's turn.
    pub(crate) fn read_in_turn(&mut self, offset: u64, length: u32, purpose: ReadPurpose) {
        let waiting = Waiting {
            offset,
            length,
            purpose,
        };
        if self.reading.waiting.is_empty() && self.reading.admits(length) {
            return self.start_read(waiting);
        }
        let group = waiting.purpose.group().unwrap_or_default();
        let lane: GroupId = if waiting.is_for_client() {
            group
        } else {
            replica_lane(group)
        };
        self.reading.waiting.push(lane, waiting, u64::from(length), true);
        self.start_reads();
    }

    /// Accounts for a completed disk read of any kind, adapts the queue depth, and starts queued reads.
    pub(crate) fn read_ended_on_disk(&mut self, io: IoId) {
        if let Some(Started {
            length,
            is_for_client,
            since,
            ..
        }) = self.reading.under_way.remove(io.0)
        {
            if is_for_client {
                self.throttle.served(Kind::Read, since, self.now);
            }
            if self.now > since.after(LATENCY_TARGET) {
                self.reading.depth = (self.reading.depth - 1).max(DEPTH_MIN);
            } else if !self.reading.waiting.is_empty() && self.reading.under_way.len() + 1 >= self.reading.depth {
                self.reading.depth = (self.reading.depth + 1).min(DEPTH_MAX);
            }
            self.reading.bytes -= u64::from(length);
            self.start_reads();
        } else {
            self.background.ended(io);
        }
    }

    fn start_reads(&mut self) {
        while let Some(next) = self.reading.waiting.peek() {
            let length: u32 = next.length;
            if !self.reading.admits(length) {
                return;
            }
            let Some(next) = self.reading.waiting.pop() else { return };
            self.start_read(next);
        }
    }

    fn start_read(&mut self, read: Waiting) {
        let begun = Started {
            offset: read.offset,
            length: read.length,
            is_for_client: read.is_for_client(),
            since: self.now,
        };
        self.read(read.offset, read.length, read.purpose);
        self.reading.under_way.insert(self.io.last().0, begun);
        self.reading.bytes += u64::from(read.length);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_read_in_flight_keeps_its_segment() {
        let mut reading = Reading::new(true);
        reading.under_way.insert(
            1,
            Started {
                offset: 600 * BLOCK_BYTES,
                length: 4096,
                is_for_client: false,
                since: Timestamp::default(),
            },
        );
        assert!(reading.refers_to(&(512..1024)) && !reading.refers_to(&(0..512)));
    }
}
