//! QoS: enforces a volume's IOPS and throughput limits with token buckets. Requests wait here, in order, before they start.
//!
//! There is one bucket for each limit. It fills at the limit's rate, up to the burst size. A request starts when every bucket has
//! enough tokens, and consumes them. So no interval admits more than the burst plus the rate times its length. A request that costs
//! more than the burst is admitted too: while it is first in the queue, the bucket may fill up to its cost. It waits for its own cost
//! and no longer, and the rate still holds.
//!
//! The queue is FIFO. Otherwise a stream of small requests could starve a large one. Its length is bounded by the clients' queue depth.
//!
//! Levels are counted in billionths of a token, so a rate per second times nanoseconds needs no rounding. Time is the core's clock. The
//! moment at which the next request can start is the gateway's deadline, so no polling is needed.
//!
//! Limits apply to what a client asks for. A request is charged once, on arrival: splitting, read-modify-write and resending after a
//! failover cost nothing extra. FLUSH is free and bypasses the queue.

use std::collections::VecDeque;

use cairn_api::block::{BlockOp, Tag};
use cairn_api::limits::VolumeLimits;

use crate::event::DeviceId;
use crate::time::Timestamp;

/// One token. Bucket levels are counted in billionths of a token, to avoid rounding.
const UNIT: u128 = 1_000_000_000;
/// An IOPS bucket holds at least one token, or an idle volume's first request would have to wait.
const REQUESTS_HELD_MIN: u128 = UNIT;

/// The tokens that a request takes from the IOPS bucket and the throughput bucket.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
struct Cost {
    requests: u64,
    bytes: u64,
}

impl Cost {
    fn of(op: &BlockOp) -> Self {
        // An operation without payload costs one request and no bytes, however long its range is.
        let bytes: u64 = op.payload_bytes();
        let requests = u64::from(!matches!(op, BlockOp::Flush));
        Self { requests, bytes }
    }
}

#[derive(Debug)]
struct Bucket {
    /// The refill rate in tokens per second.
    rate: u64,
    level: u128,
    held_max: u128,
    filled_at: Timestamp,
}

impl Bucket {
    fn new(now: Timestamp, rate: u64, burst_ms: u32, held_min: u128) -> Self {
        let held_max = (u128::from(rate) * u128::from(burst_ms) * 1_000_000).max(held_min);
        Self {
            rate,
            level: held_max,
            held_max,
            filled_at: now,
        }
    }

    /// Refills the bucket for the elapsed time, up to its burst size or to `wanted`, whichever is larger.
    fn fill(&mut self, now: Timestamp, wanted: u128) {
        let nanos = now.since(self.filled_at).as_nanos();
        let gained = u128::from(self.rate) * nanos;
        self.level = self.level.saturating_add(gained).min(self.held_max.max(wanted));
        self.filled_at = self.filled_at.max(now);
    }

    /// The nanoseconds until the bucket's level reaches `wanted`, rounded up; 0 if it has.
    #[allow(
        clippy::cast_possible_truncation,
        reason = "a request of 32 MiB at the least rate takes 32 s"
    )]
    fn wait_nanos(&self, wanted: u128) -> u64 {
        wanted.saturating_sub(self.level).div_ceil(u128::from(self.rate)) as u64
    }

    /// Carries this bucket's level over to its replacement, up to the new burst size.
    fn succeed(&self, mut new: Self) -> Self {
        new.level = self.level.min(new.held_max);
        new
    }
}

/// A client's request that has not been started yet.
#[derive(Debug)]
pub(super) struct Held {
    pub(super) device: DeviceId,
    pub(super) tag: Tag,
    pub(super) op: BlockOp,
    pub(super) since: Timestamp,
}

/// A volume's QoS limits, and the requests that wait for them.
#[derive(Debug, Default)]
pub(super) struct Limiter {
    limits: VolumeLimits,
    requests: Option<Bucket>,
    bytes: Option<Bucket>,
    held: VecDeque<Held>,
    /// When the first waiting request can start.
    due: Option<Timestamp>,
}

impl Limiter {
    /// Changes the limits, also for the requests that are waiting.
    pub(super) fn set(&mut self, now: Timestamp, limits: VolumeLimits) {
        if limits == self.limits {
            return;
        }
        for bucket in [&mut self.requests, &mut self.bytes].into_iter().flatten() {
            bucket.fill(now, 0);
        }
        let renew = |old: &Option<Bucket>, rate: Option<u64>, held_min| {
            let new = Bucket::new(now, rate?, limits.burst_ms, held_min);
            Some(match old {
                Some(old) => old.succeed(new),
                None => new,
            })
        };
        self.requests = renew(&self.requests, limits.iops, REQUESTS_HELD_MIN);
        self.bytes = renew(&self.bytes, limits.bytes_per_s, 0);
        self.limits = limits;
    }

    pub(super) const fn is_limited(&self) -> bool {
        self.requests.is_some() || self.bytes.is_some()
    }

    /// Takes a request's tokens if the buckets have enough. Otherwise returns when they will.
    fn take(&mut self, now: Timestamp, op: &BlockOp) -> Result<(), Timestamp> {
        let cost = Cost::of(op);
        let mut wait_nanos = 0;
        let mut buckets = [
            (self.requests.as_mut(), u128::from(cost.requests) * UNIT),
            (self.bytes.as_mut(), u128::from(cost.bytes) * UNIT),
        ];
        for (bucket, wanted) in &mut buckets {
            if let Some(bucket) = bucket {
                bucket.fill(now, *wanted);
                wait_nanos = wait_nanos.max(bucket.wait_nanos(*wanted));
            }
        }
        if wait_nanos > 0 {
            return Err(now.after(std::time::Duration::from_nanos(wait_nanos)));
        }
        for (bucket, wanted) in buckets {
            if let Some(bucket) = bucket {
                bucket.level -= wanted;
            }
        }
        Ok(())
    }

    /// Returns a new request if it may start now, and queues it otherwise.
    pub(super) fn admit(&mut self, held: Held) -> Option<Held> {
        if matches!(held.op, BlockOp::Flush) {
            return Some(held);
        }
        if self.held.is_empty() {
            match self.take(held.since, &held.op) {
                Ok(()) => return Some(held),
                Err(due) => self.due = Some(due),
            }
        }
        self.held.push_back(held);
        None
    }

    /// Takes the first queued request, if it may start now.
    pub(super) fn release(&mut self, now: Timestamp) -> Option<Held> {
        let Some(next) = self.held.pop_front() else {
            self.due = None;
            return None;
        };
        match self.take(now, &next.op) {
            Ok(()) => Some(next),
            Err(due) => {
                self.due = Some(due);
                self.held.push_front(next);
                None
            }
        }
    }

    /// Drops the queued requests of a closed device. They were never started, and need no reply.
    pub(super) fn forget(&mut self, device: DeviceId) {
        self.held.retain(|held| held.device != device);
    }

    /// The number of queued requests.
    pub(super) fn waiting(&self) -> usize {
        self.held.len()
    }

    /// When the first queued request can start.
    pub(super) fn due(&self) -> Option<Timestamp> {
        self.due.filter(|_| !self.held.is_empty())
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use proptest::prelude::*;

    use super::*;

    const SECOND: u64 = 1_000_000_000;

    fn limits(iops: Option<u64>, bytes_per_s: Option<u64>, burst_ms: u32) -> VolumeLimits {
        VolumeLimits {
            iops,
            bytes_per_s,
            burst_ms,
        }
    }

    fn limited(iops: Option<u64>, bytes_per_s: Option<u64>, burst_ms: u32) -> Limiter {
        let mut limiter = Limiter::default();
        limiter.set(Timestamp::from_nanos(0), limits(iops, bytes_per_s, burst_ms));
        limiter
    }

    fn read(length: u32, tag: u64, at: u64) -> Held {
        Held {
            device: DeviceId(1),
            tag: Tag(tag),
            op: BlockOp::Read { offset: 0, length },
            since: Timestamp::from_nanos(at),
        }
    }

    /// A client that always has `depth` requests under way, each done as soon as it goes: when which request went.
    fn run(limiter: &mut Limiter, lengths: impl Iterator<Item = u32>, depth: usize, end: u64) -> Vec<(u64, u64, u32)> {
        let (mut now, mut gone) = (limiter.due().map_or(0, Timestamp::as_nanos), Vec::new());
        for (tag, length) in (0..).zip(lengths) {
            while limiter.waiting() >= depth {
                now = now.max(limiter.due().unwrap().as_nanos());
                let before = gone.len();
                while let Some(held) = limiter.release(Timestamp::from_nanos(now)) {
                    let BlockOp::Read { length, .. } = held.op else {
                        unreachable!()
                    };
                    gone.push((now, held.tag.0, length));
                }
                assert!(gone.len() > before, "nothing went at the time that was named");
            }
            if now > end {
                break;
            }
            if let Some(held) = limiter.admit(read(length, tag, now)) {
                gone.push((now, held.tag.0, length));
            }
        }
        gone.retain(|(at, ..)| *at <= end);
        gone
    }

    #[test]
    fn ten_seconds_of_requests_are_what_was_allowed() {
        for (iops, burst_ms) in [(10, 0), (100, 100), (1000, 100), (33_333, 100), (1000, 0), (1000, 2000)] {
            let mut limiter = limited(Some(iops), None, burst_ms);
            let gone = run(&mut limiter, std::iter::repeat(4096), 32, 10 * SECOND).len() as u64;
            let allowed = iops * 10 + (iops * u64::from(burst_ms) / 1000).max(1);
            assert!(
                gone == allowed || gone + 1 == allowed,
                "{iops} a second: {gone}, not {allowed}"
            );
        }
    }

    #[test]
    fn ten_seconds_of_bytes_are_what_was_allowed_whatever_the_requests() {
        for length in [512, 4096, 1 << 20, 8 << 20] {
            let mut limiter = limited(None, Some(50 << 20), 100);
            let gone = run(&mut limiter, std::iter::repeat(length), 16, 10 * SECOND).len() as u64 * u64::from(length);
            let allowed = (500 << 20) + (5 << 20);
            assert!(
                gone <= allowed && gone + 2 * u64::from(length) > allowed,
                "{length}: {gone} bytes"
            );
        }
    }

    #[test]
    fn large_requests_wait_for_their_own_cost_and_small_ones_behind_them_wait_too() {
        let mut limiter = limited(None, Some(1 << 20), 0);
        let lengths = [1 << 20, 4096, 4096, 2 << 20, 512];
        let gone = run(
            &mut limiter,
            lengths.into_iter().chain(std::iter::repeat(512)),
            4,
            4 * SECOND,
        );
        let order: Vec<u64> = gone.iter().map(|(_, tag, _)| *tag).collect();
        assert!(order.is_sorted(), "{order:?}");
        let large = gone.iter().find(|(_, tag, _)| *tag == 3).unwrap().0;
        let before = u64::from(lengths[0] + lengths[1] + lengths[2] + lengths[3]);
        assert_eq!(large, (before * SECOND).div_ceil(1 << 20));
    }

    #[test]
    fn a_change_holds_at_once_for_those_that_wait() {
        let mut limiter = limited(Some(10), None, 0);
        let at = Timestamp::from_nanos;
        assert!(
            limiter.admit(read(512, 1, 0)).is_some(),
            "an idle volume serves one at once"
        );
        assert!(limiter.admit(read(512, 2, 0)).is_none());
        assert_eq!(limiter.due(), Some(at(SECOND / 10)));
        limiter.set(at(1000), limits(Some(1000), None, 0));
        assert!(limiter.release(at(1000)).is_none());
        assert!(
            limiter.due().unwrap() < at(SECOND / 500),
            "the new rate counts from the change on"
        );
        limiter.set(at(2000), limits(None, None, 0));
        assert_eq!(limiter.release(at(2000)).unwrap().tag, Tag(2));
        assert_eq!(limiter.due(), None);
    }

    #[test]
    fn flush_is_free_and_what_has_no_payload_costs_no_bytes() {
        let mut limiter = limited(Some(10), Some(1 << 20), 0);
        let ask = |limiter: &mut Limiter, op| {
            let held = Held { op, ..read(0, 9, 0) };
            limiter.admit(held).is_some()
        };
        let zeroes = BlockOp::WriteZeroes {
            offset: 0,
            length: 1 << 40,
            no_hole: false,
        };
        assert!(ask(&mut limiter, zeroes), "the first request of an idle volume");
        assert!(!ask(&mut limiter, BlockOp::Trim { offset: 0, length: 512 }));
        assert!(ask(&mut limiter, BlockOp::Flush), "even while others wait");
        let write = BlockOp::Write {
            offset: 1,
            data: Bytes::from_static(&[0; 700]),
        };
        assert_eq!(
            Cost::of(&write),
            Cost {
                requests: 1,
                bytes: 700
            }
        );
    }

    proptest! {
        /// In no stretch of time passes more than the burst and what the rate makes of that stretch, except that one request
        /// may be larger than the burst.
        #[test]
        fn no_stretch_of_time_sees_more_than_is_allowed(
            lengths in prop::collection::vec(1_u32..3_000_000, 20..120), rate in 1_u64 << 20..1 << 26, burst_ms in 0_u32..500
        ) {
            let mut limiter = limited(None, Some(rate), burst_ms);
            let gone = run(&mut limiter, lengths.into_iter(), 8, u64::MAX / 2);
            for (first, (from, ..)) in gone.iter().enumerate() {
                let (mut bytes, mut largest) = (0_u128, 0_u128);
                for (to, _, length) in &gone[first..] {
                    bytes += u128::from(*length);
                    largest = largest.max(u128::from(*length));
                    let burst = (u128::from(rate) * u128::from(burst_ms) / 1000).max(largest);
                    let allowed = burst + u128::from(rate) * u128::from(to - from) / 1_000_000_000 + 1;
                    prop_assert!(bytes <= allowed, "{bytes} of {allowed} bytes from {from} to {to}");
                }
            }
        }
    }
}
