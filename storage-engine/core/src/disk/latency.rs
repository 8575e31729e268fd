//! Measures how the disk responds, so that a hung or slow one does not lead ([`crate::group`]'s `leader_transfer`).
//!
//! A busy disk must not be mistaken for a bad one: load follows leadership, so leadership would wander for ever. Neither measure
//! therefore grows with the length of the queue.
//!
//! - The **wait** is for how long one operation has been the oldest of its direction. On a busy disk the oldest operation changes all
//!   the time, however long each one has queued. Nor does an operation wait while older ones of the other direction complete.
//!   A disk is *stalled* when the wait reaches [`STALLED_AFTER`], and *hung* at
//!   [`HUNG_AFTER`].
//! - The **service time** is the time with any operation outstanding, divided by the work that was completed in it. It depends on the mix:
//!   where flushes are slow, a disk that mostly reads seems far faster than an equal one that only writes. So a disk offers itself as a
//!   successor with no better a figure than that of its writes alone.

use std::time::Duration;

use crate::event::{Effect, IoId};
use crate::ring::Ring;
use crate::time::Timestamp;

/// A disk is stalled once an operation waits this long: ten times the slowest usual flush of a healthy disk.
pub const STALLED_AFTER: Duration = Duration::from_secs(1);
/// After this wait the disk's replicas behave as if they were offline, so that no work piles up behind the disk.
pub(crate) const HUNG_AFTER: Duration = Duration::from_secs(10);
/// A wait is remembered for this long after it has ended, and at most twice as long.
const WAIT_REMEMBERED: Duration = Duration::from_secs(5);
/// The period of one sample of the service time.
const WINDOW: Duration = Duration::from_millis(500);
/// How many samples of the service time are kept, so that a single slow one does not count.
const SAMPLES: usize = 4;
/// An operation counts as one unit of work, plus one for each multiple of this length.
const UNIT_BYTES: u64 = 64 << 10;
/// A window with this many units of work measures the disk under load.
const LOADED_WORK_MIN: u64 = 128;
/// A long write may take as long as this many flushes. With at least `UNIT_TIME_MIN` for each unit of work, a flush of
/// 8 ms allows 4 MiB.
const FLUSHES_PER_WRITE: u32 = 5;
const UNIT_TIME_MIN: Duration = Duration::from_micros(625);
/// A read counts as this many writes, because it may have to seek, while the log is written sequentially.
const READ_WEIGHT: u64 = 10;
/// A disk that transferred its leaderships for being slow keeps reporting that service time for this long. As a
/// follower it serves no reads, and would seem fast at once.
const SLOWNESS_REMEMBERED: Duration = Duration::from_secs(300);
/// How much longer a slow service time is reported if the disk has not become faster.
const SLOWNESS_REMEMBERED_MAX: Duration = Duration::from_secs(3600);

/// The outstanding operations of one direction, with the work of each.
#[derive(Debug, Default)]
struct Outstanding {
    work: Ring<u64>,
    /// When the oldest outstanding operation became the oldest.
    oldest_since: Timestamp,
}

impl Outstanding {
    fn wait(&self, now: Timestamp) -> Duration {
        if self.work.is_empty() {
            Duration::ZERO
        } else {
            now.since(self.oldest_since)
        }
    }
}

/// Samples a service time.
#[derive(Debug, Default)]
struct Service {
    /// In the current window: the busy time up to `counted_to`, and the work that was completed.
    busy: Duration,
    counted_to: Timestamp,
    work: u64,
    window_end: Timestamp,
    /// Service times of the last windows in which anything was completed.
    samples: [Duration; SAMPLES],
    /// The minimum and maximum of `samples`, cached because every group asks for them.
    best: Duration,
    worst: Duration,
    /// The latest sample that was taken under load.
    loaded: Duration,
}

impl Service {
    fn ended(&mut self, work: u64, now: Timestamp) {
        self.busy += now.since(std::mem::replace(&mut self.counted_to, now));
        self.work += work;
    }

    fn tick(&mut self, now: Timestamp) {
        if now >= self.window_end && self.work > 0 {
            self.samples.rotate_right(1);
            self.samples[0] = self.busy / u32::try_from(self.work).unwrap_or(u32::MAX);
            self.best = self.samples.into_iter().min().unwrap_or_default();
            self.worst = self.samples.into_iter().max().unwrap_or_default();
            if self.work >= LOADED_WORK_MIN {
                self.loaded = self.samples[0];
            }
            (self.busy, self.work, self.window_end) = (Duration::ZERO, 0, now.after(WINDOW));
        }
    }
}

#[derive(Debug, Default)]
pub(crate) struct Latency {
    reads: Outstanding,
    writes: Outstanding,
    /// The longest wait that ended in this period of [`WAIT_REMEMBERED`], and in the one before.
    waits: [Duration; 2],
    period_end: Timestamp,
    /// The service time of all operations, and of writes alone.
    service: Service,
    write_service: Service,
    /// The service time at which the disk transferred its leaderships, and until when that is remembered.
    slowness: Option<(Duration, Timestamp)>,
    /// The duration of the last small write to the idle disk, and the id of such a write in flight.
    flush_time: Duration,
    flush_sample: Option<IoId>,
}

impl Latency {
    /// Notes the disk operations among effects that have just been emitted.
    pub(crate) fn begun(&mut self, effects: &[Effect], now: Timestamp) {
        for effect in effects {
            match effect {
                Effect::Read { io, length, .. } => {
                    self.begin(false, *io, (1 + u64::from(*length) / UNIT_BYTES) * READ_WEIGHT, now);
                }
                Effect::Write { io, buffers, .. } => {
                    let bytes: u64 = buffers.iter().map(|buffer| buffer.len() as u64).sum();
                    self.begin(true, *io, 1 + bytes / UNIT_BYTES, now);
                }
                _ => {}
            }
        }
    }

    const fn direction(&mut self, is_write: bool) -> &mut Outstanding {
        if is_write { &mut self.writes } else { &mut self.reads }
    }

    fn begin(&mut self, is_write: bool, io: IoId, work: u64, now: Timestamp) {
        if self.reads.work.is_empty() && self.writes.work.is_empty() {
            self.service.counted_to = now;
            self.flush_sample = (is_write && work == 1).then_some(io);
        }
        if is_write && self.writes.work.is_empty() {
            self.write_service.counted_to = now;
        }
        let outstanding: &mut Outstanding = self.direction(is_write);
        if outstanding.work.is_empty() {
            outstanding.oldest_since = now;
        }
        outstanding.work.insert(io.0, work);
    }

    /// Records that an operation has completed, successfully or not.
    pub(crate) fn ended(&mut self, is_write: bool, io: IoId, now: Timestamp) {
        let outstanding: &mut Outstanding = self.direction(is_write);
        let was_oldest: bool = outstanding.work.first() == Some(io.0);
        let Some(work) = outstanding.work.remove(io.0) else {
            return;
        };
        if was_oldest {
            let wait: Duration = now.since(std::mem::replace(&mut outstanding.oldest_since, now));
            self.waits[0] = self.waits[0].max(wait);
            if self.flush_sample == Some(io) {
                self.flush_time = wait;
            }
            let other: &mut Outstanding = self.direction(!is_write);
            if wait < STALLED_AFTER && other.work.first() > Some(io.0) {
                other.oldest_since = now;
            }
        }
        self.service.ended(work, now);
        if is_write {
            self.write_service.ended(work, now);
        }
    }

    pub(crate) fn tick(&mut self, now: Timestamp) {
        if now >= self.period_end {
            (self.waits, self.period_end) = ([Duration::ZERO, self.waits[0]], now.after(WAIT_REMEMBERED));
        }
        self.service.tick(now);
        self.write_service.tick(now);
        let present: Duration = self.steady_service_time();
        self.slowness.take_if(|(then, until)| {
            now >= *until && (present < *then / 4 || now.since(*until) >= SLOWNESS_REMEMBERED_MAX)
        });
    }

    /// How long a write must be so that the disk does not spend most of its time on flushes. A longer one only delays small writes.
    pub(crate) fn efficient_write_bytes(&self) -> u64 {
        let units: u128 =
            (self.flush_time * FLUSHES_PER_WRITE).as_nanos() / self.write_service.loaded.max(UNIT_TIME_MIN).as_nanos();
        u64::try_from(units * u128::from(UNIT_BYTES)).unwrap_or(u64::MAX)
    }

    /// For how long the oldest read or write has been the oldest of its direction.
    pub(crate) fn wait(&self, now: Timestamp) -> Duration {
        self.reads.wait(now).max(self.writes.wait(now))
    }

    /// The longest wait of the last seconds.
    pub(crate) fn recent_wait(&self, now: Timestamp) -> Duration {
        self.wait(now).max(self.waits[0]).max(self.waits[1])
    }

    pub(crate) fn is_stalled(&self, now: Timestamp) -> bool {
        self.wait(now) >= STALLED_AFTER
    }

    /// Whether writes hang, so that nothing becomes durable.
    pub(crate) fn are_writes_hung(&self, now: Timestamp) -> bool {
        self.writes.wait(now) >= HUNG_AFTER
    }

    /// The lowest of the last service times: a disk is slow only if it is slow all the time.
    pub(crate) const fn steady_service_time(&self) -> Duration {
        self.service.best
    }

    /// The highest of the recent service times: what a leader should expect if this disk succeeds it.
    pub(crate) fn worst_service_time(&self) -> Duration {
        let remembered: Duration = self.slowness.map_or(Duration::ZERO, |(then, _)| then);
        self.service.worst.max(self.write_service.worst).max(remembered)
    }

    /// Records that the disk transfers its leaderships because it is slow.
    pub(crate) fn note_slow(&mut self, now: Timestamp) {
        self.slowness = Some((self.steady_service_time(), now.after(SLOWNESS_REMEMBERED)));
    }

    /// Whether the disk should not ask for leadership.
    pub(crate) fn is_suspect(&self, now: Timestamp) -> bool {
        self.slowness.is_some() || self.recent_wait(now) >= STALLED_AFTER
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(millis: u64) -> Timestamp {
        Timestamp::from_nanos(millis * 1_000_000)
    }

    #[test]
    fn a_long_queue_is_neither_a_stall_nor_slowness() {
        let mut latency = Latency::default();
        (0..5000).for_each(|io| latency.begin(true, IoId(io), 1, at(0)));
        for io in 0..4999 {
            latency.ended(true, IoId(io), at(io + 1));
            latency.tick(at(io + 1));
        }
        assert_eq!(latency.recent_wait(at(4999)), Duration::from_millis(1));
        assert_eq!(latency.worst_service_time(), Duration::from_millis(1));
    }

    #[test]
    fn a_slow_flush_asks_for_long_writes_only_if_the_disk_is_fast_otherwise() {
        for (millis_per_mib, expected_mib) in [(8, 4), (33, 1)] {
            let mut latency = Latency {
                flush_time: Duration::from_millis(8),
                ..Latency::default()
            };
            (1..=20).for_each(|io| latency.begin(true, IoId(io), 17, at(0)));
            (1..=20).for_each(|io| latency.ended(true, IoId(io), at(millis_per_mib * io)));
            latency.tick(at(1000));
            assert_eq!(latency.efficient_write_bytes() >> 20, expected_mib);
        }
    }

    #[test]
    fn a_write_behind_a_long_queue_of_reads_is_no_stall() {
        let mut latency = Latency::default();
        (0..=500).for_each(|io| latency.begin(io == 500, IoId(io), 1, at(0)));
        (0..500).for_each(|io| latency.ended(false, IoId(io), at(6 * io)));
        assert!(!latency.is_stalled(at(3000)) && latency.is_stalled(at(4000)));
    }

    #[test]
    fn quick_reads_do_not_hide_slow_writes_from_a_leader() {
        let mut latency = Latency::default();
        for io in 0..3000 {
            let (is_write, begun): (bool, Timestamp) = (io % 50 == 0, at(io * 5));
            latency.begin(is_write, IoId(io), if is_write { 1 } else { READ_WEIGHT }, begun);
            latency.ended(is_write, IoId(io), at(io * 5 + if is_write { 4 } else { 1 }));
            latency.tick(at(io * 5 + 4));
        }
        assert!(latency.steady_service_time() < Duration::from_micros(200));
        assert_eq!(latency.worst_service_time(), Duration::from_millis(4));
    }

    #[test]
    fn one_operation_that_hangs_is_a_stall_while_others_complete() {
        let mut latency = Latency::default();
        latency.begin(false, IoId(0), 1, at(0));
        for io in 1..12_000 {
            latency.begin(io % 2 == 0, IoId(io), 1, at(io));
            latency.ended(io % 2 == 0, IoId(io), at(io));
        }
        assert!(latency.is_stalled(at(12_000)) && !latency.are_writes_hung(at(12_000)));
        latency.ended(false, IoId(0), at(12_000));
        assert!(!latency.is_stalled(at(12_000)) && latency.is_suspect(at(12_000)));
        [13_000, 18_000].into_iter().for_each(|millis| latency.tick(at(millis)));
        assert!(!latency.is_suspect(at(18_000)));
    }
}
