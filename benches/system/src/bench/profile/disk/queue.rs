//! When a modelled disk completes each request.
//!
//! The disk serves one request at a time, in order of arrival. Engines only make durable writes, so each write waits
//! for a flush. Consecutive writes share one, if they arrive before it begins.

use std::collections::VecDeque;
use std::time::{Duration, Instant};

use crate::bench::profile::caps::{DiskCaps, KIB, MIB, mib};

/// A longer request counts as several operations, as on cloud disks.
const OPERATION_BYTES: u64 = 256 * KIB;
/// A shorter jump stays on its track, and costs no seek.
const TRACK_BYTES: u64 = MIB;

#[derive(Debug, Clone, Copy)]
pub(super) struct Request {
    pub(super) arrived: Instant,
    pub(super) offset: u64,
    pub(super) bytes: u64,
    pub(super) is_write: bool,
}

/// Requests in progress, each with a reply of type `T`.
pub(super) struct Queue<T> {
    pub(super) caps: DiskCaps,
    busy_until: Instant,
    head_offset: u64,
    unflushed: Vec<T>,
    scheduled: VecDeque<(Instant, T)>,
}

impl<T> Queue<T> {
    pub(super) fn new(now: Instant) -> Self {
        Self {
            caps: DiskCaps::default(),
            busy_until: now,
            head_offset: 0,
            unflushed: Vec::new(),
            scheduled: VecDeque::new(),
        }
    }

    pub(super) fn submit(&mut self, request: Request, reply: T) {
        if !request.is_write || request.arrived > self.busy_until {
            self.flush();
        }
        let operations: f64 = request.bytes.div_ceil(OPERATION_BYTES) as f64;
        let by_count: f64 = self.caps.iops.map_or(0.0, |iops| operations / iops);
        let by_size: f64 = self.caps.mib_per_s.map_or(0.0, |rate| mib(request.bytes) / rate);
        self.busy_until = self.busy_until.max(request.arrived) + Duration::from_secs_f64(by_count.max(by_size));
        if request.offset.abs_diff(self.head_offset) > TRACK_BYTES {
            self.busy_until += self.caps.seek;
        }
        self.head_offset = request.offset + request.bytes;
        if request.is_write && !self.caps.flush.is_zero() {
            self.unflushed.push(reply);
        } else {
            self.scheduled.push_back((self.busy_until + self.caps.latency, reply));
        }
    }

    fn flush(&mut self) {
        if !self.unflushed.is_empty() {
            self.busy_until += self.caps.flush;
            let due: Instant = self.busy_until + self.caps.latency;
            self.scheduled
                .extend(self.unflushed.drain(..).map(|reply| (due, reply)));
        }
    }

    /// When the next request completes, unless more arrive.
    pub(super) fn next_due(&self) -> Option<Instant> {
        let flushed: Instant = self.busy_until + self.caps.flush + self.caps.latency;
        let scheduled: Option<Instant> = self.scheduled.front().map(|(due, _)| *due);
        scheduled.or((!self.unflushed.is_empty()).then_some(flushed))
    }

    /// The reply of a request that has completed by `now`.
    pub(super) fn complete(&mut self, now: Instant) -> Option<T> {
        if self.next_due()? > now {
            return None;
        }
        if self.scheduled.is_empty() {
            self.flush();
        }
        self.scheduled.pop_front().map(|(_, reply)| reply)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::bench::profile::caps::Profile;

    /// The millisecond in which each write completes. A write is its millisecond of arrival, offset and size.
    fn completions(profile: Profile, writes: &[(u64, u64, u64)]) -> Vec<u128> {
        let start: Instant = Instant::now();
        let mut queue: Queue<()> = Queue::new(start);
        queue.caps = profile.disk();
        for &(ms, offset, bytes) in writes {
            let arrived: Instant = start + Duration::from_millis(ms);
            queue.submit(
                Request {
                    arrived,
                    offset,
                    bytes,
                    is_write: true,
                },
                (),
            );
        }
        Vec::from_iter(std::iter::from_fn(|| {
            let due: Instant = queue.next_due()?;
            queue.complete(due).map(|()| (due - start).as_millis())
        }))
    }

    #[test]
    fn a_cloud_disk_is_limited_by_operations_and_by_bytes() {
        assert_eq!(completions(Profile::Cloud, &[(0, 0, 4096); 300])[299], 100);
        assert_eq!(completions(Profile::Cloud, &[(0, 0, MIB); 2]), [8, 16]);
    }

    #[test]
    fn writes_share_a_flush_that_has_not_begun() {
        let writes: [(u64, u64, u64); 3] = [(0, 0, 4096), (0, 4096, 4096), (1, 100 * MIB, 4096)];
        assert_eq!(completions(Profile::Hdd, &writes), [10, 10, 26]);
    }
}
