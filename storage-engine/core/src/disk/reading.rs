//! The scheduler of client reads: limits how much is in flight on the disk, and queues the rest fairly by group.
//!
//! A disk serves requests in its own order, and favours whoever has the most in flight. So it is given only a limited amount of client
//! reads at a time: enough to keep any disk busy, but few enough that one more block is read within a few milliseconds. The others wait
//! here, in the order that [`crate::fair`] chooses. Internal reads (old entries for a follower, repairs, scrubbing) have their own
//! limits and bypass this queue.

use std::ops::Range;

use cairn_api::ids::GroupId;
use cairn_api::units::BLOCK_BYTES;

use crate::disk::{ReadPurpose, Shared};
use crate::event::IoId;
use crate::fair::FairQueue;
use crate::pace::throttle::Kind;
use crate::ring::Ring;
use crate::time::Timestamp;

/// Bytes that the disk is asked for at once for clients, unless one read is longer: four of the longest.
const READ_BYTES_MAX: u64 = 4 << 20;

/// A read that waits for its turn.
#[derive(Debug)]
struct Waiting {
    offset: u64,
    length: u32,
    purpose: ReadPurpose,
}

/// Clients' reads of a disk.
#[derive(Debug)]
pub(crate) struct Reading {
    waiting: FairQueue<Waiting>,
    /// Length of each that the disk was asked for, and when.
    under_way: Ring<(u32, Timestamp)>,
    bytes: u64,
}

impl Reading {
    pub(crate) const fn new(is_fair: bool) -> Self {
        Self {
            waiting: FairQueue::new(!is_fair),
            under_way: Ring::new(),
            bytes: 0,
        }
    }

    /// Reads that wait.
    pub(crate) const fn waiting(&self) -> usize {
        self.waiting.len()
    }

    /// Whether one of those that wait is of blocks in this range of the disk.
    pub(crate) fn is_about(&self, blocks: &Range<u64>) -> bool {
        let range = blocks.start * BLOCK_BYTES..blocks.end * BLOCK_BYTES;
        self.waiting.iter().any(|waiting| range.contains(&waiting.offset))
    }

    /// The group is gone; nobody waits for what it wanted to read. What the disk was asked for still comes.
    pub(crate) fn forget(&mut self, group: GroupId) {
        self.waiting
            .forget(group, |waiting| waiting.purpose.group() == Some(group));
    }
}

impl Shared {
    /// Starts a read for a client, now or when it is its group's turn.
    pub(crate) fn read_for_client(&mut self, offset: u64, length: u32, purpose: ReadPurpose) {
        let waiting = Waiting {
            offset,
            length,
            purpose,
        };
        if self.reading.waiting.is_empty() && self.reading.bytes + u64::from(length) <= READ_BYTES_MAX {
            return self.start_read(waiting);
        }
        let group = waiting.purpose.group().unwrap_or_default();
        self.reading.waiting.push(group, waiting, u64::from(length), true);
        self.start_reads();
    }

    /// A read has ended; whether it was a client's or not.
    pub(crate) fn read_ended_on_disk(&mut self, io: IoId) {
        if let Some((length, since)) = self.reading.under_way.remove(io.0) {
            self.throttle.served(Kind::Read, since, self.now);
            self.reading.bytes -= u64::from(length);
            self.start_reads();
        } else {
            self.background.ended(io);
        }
    }

    fn start_reads(&mut self) {
        while let Some(next) = self.reading.waiting.peek() {
            let bytes = u64::from(next.length);
            if self.reading.bytes > 0 && self.reading.bytes + bytes > READ_BYTES_MAX {
                return;
            }
            let Some(next) = self.reading.waiting.pop() else { return };
            self.start_read(next);
        }
    }

    fn start_read(
        &mut self,
        Waiting {
            offset,
            length,
            purpose,
        }: Waiting,
    ) {
        self.read(offset, length, purpose);
        self.reading.under_way.insert(self.io.last().0, (length, self.now));
        self.reading.bytes += u64::from(length);
    }
}
