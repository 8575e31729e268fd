//! The adaptive rebuild throttle: limits a disk's rebuild traffic, in and out together, by AIMD on its clients' latency.
//!
//! # Additive increase, multiplicative decrease
//! A disk without clients has no limit. One with clients starts at [`RATE_MIN`], and evaluates their latencies every [`WINDOW`]. If
//! more than 1% of the requests of any [`Kind`] took over 1.5 times the baseline's 99th percentile, the rate is halved, but not below
//! the minimum. Otherwise it grows by [`RATE_STEP`], provided that at least half of it was used. Latency oscillates around that
//! threshold, so the threshold is well below the doubling that must not be exceeded.
//!
//! # The baseline
//! It consists of *calm* requests: those with no rebuild traffic during or shortly before them. Without a rebuild, all requests are
//! calm. But a rebuild takes hours, and workloads change. If clients slow down for their own reasons, the rate falls. At a low rate
//! there are pauses between portions, requests in those pauses are calm, and the baseline follows them. It never follows the latency
//! that the rebuild itself causes.
//!
//! # Background reads
//! They have their own rate ([`super::background`]), by the same baseline. They are not clients, and no request beside
//! them is calm. Their threshold is the lower one, so they yield to a rebuild, too.

use std::collections::VecDeque;
use std::time::Duration;

use cairn_api::ids::GroupId;

use super::background::BackgroundRate;
use super::histogram::Histogram;
use crate::time::Timestamp;

/// The minimum rebuild rate in bytes per second, whatever the clients' latency: a degraded volume endangers them too.
const RATE_MIN: u64 = 8 << 20;
/// The rate's increase after a window without slow requests, in bytes per second: it reaches 100 MiB/s in six seconds.
const RATE_STEP: u64 = 4 << 20;
/// The measurement window, long enough for some hundred requests of one client.
const WINDOW: Duration = Duration::from_millis(250);
/// A disk counts as having no clients when no request has completed for this long.
const IDLE_AFTER: Duration = Duration::from_secs(1);
/// After this long without rebuild traffic, the next rebuild starts at the minimum rate again.
const FORGOTTEN_AFTER: Duration = Duration::from_secs(5);
/// This long after rebuild or background I/O starts, it is assumed to no longer affect client requests.
const CALM_AFTER: Duration = Duration::from_millis(10);

/// The kinds of client I/O whose latencies are tracked separately.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Kind {
    /// A read of this disk.
    Read,
    /// A voter's write of log entries to this disk.
    Append,
    /// A write that is led here, until a quorum has it. This includes the network.
    Commit,
}

#[derive(Debug, Default)]
struct Latencies {
    calm: Histogram,
    /// The latency above which a request counts as slow. It is 0 until there is a baseline, so all requests count.
    mark: Duration,
    /// The number of requests in this window, of which `slow` were slow.
    all: u64,
    slow: u64,
}

/// Limits a disk's rebuild traffic by AIMD on the latency of its clients.
#[derive(Debug, Default)]
pub(crate) struct Throttle {
    latencies: [Latencies; 3],
    /// The current rate above [`RATE_MIN`], in bytes per second.
    rate_gained: u64,
    window_end: Timestamp,
    /// The rebuild bytes that were charged in this window.
    window_bytes: u64,
    /// When the disk becomes idle, unless another client request completes.
    idle_from: Timestamp,
    calm_from: Timestamp,
    ready: Timestamp,
    /// When the live volumes become idle. Reads of snapshots do not count.
    volumes_idle_from: Timestamp,
    /// The groups that wait for the throttle, in order of arrival.
    waiting: VecDeque<GroupId>,
    /// The time of the last rebuild traffic.
    moved_at: Timestamp,
    background: BackgroundRate,
}

impl Throttle {
    /// Records the latency of a client's request that has completed.
    pub(crate) fn served(&mut self, kind: Kind, since: Timestamp, now: Timestamp) {
        let (latencies, took): (&mut Latencies, Duration) = (&mut self.latencies[kind as usize], now.since(since));
        if since >= self.calm_from {
            latencies.calm.add(took);
        }
        latencies.all += 1;
        latencies.slow += u64::from(took > latencies.mark);
        self.background.served(kind as usize, took);
        self.idle_from = now.after(IDLE_AFTER);
        if !matches!(kind, Kind::Read) {
            self.volumes_idle_from = self.idle_from;
        }
    }

    /// Records that a client reads a live volume, not a snapshot.
    pub(crate) fn volume_read(&mut self, now: Timestamp) {
        self.volumes_idle_from = now.after(IDLE_AFTER);
    }

    pub(crate) fn are_volumes_used(&self, now: Timestamp) -> bool {
        now < self.volumes_idle_from
    }

    pub(crate) fn has_clients(&self, now: Timestamp) -> bool {
        now < self.idle_from
    }

    pub(crate) const fn rate(&self) -> u64 {
        RATE_MIN + self.rate_gained
    }

    /// Adjusts the rates and the latency thresholds at the end of each measurement window.
    pub(crate) fn tick(&mut self, now: Timestamp) {
        if now < self.window_end {
            return;
        }
        self.window_end = now.after(WINDOW);
        let is_too_slow: bool = self.latencies.iter().any(|kind| kind.slow * 100 > kind.all);
        // Raise the rate only if at least half of it was used.
        let is_tried: bool = self.time_for(self.window_bytes) >= WINDOW / 2;
        if now.since(self.moved_at) >= FORGOTTEN_AFTER {
            self.rate_gained = 0;
        } else if is_too_slow {
            self.rate_gained = (self.rate() / 2).saturating_sub(RATE_MIN);
        } else if is_tried {
            self.rate_gained += RATE_STEP;
        }
        self.window_bytes = 0;
        self.background.end_window(now, WINDOW);
        for (number, kind) in self.latencies.iter_mut().enumerate().filter(|(_, kind)| kind.all > 0) {
            let baseline: Duration = kind.calm.p99().unwrap_or_default();
            (kind.mark, kind.all, kind.slow) = (baseline * 3 / 2, 0, 0);
            self.background.set_baseline(number, baseline);
        }
    }

    fn time_for(&self, bytes: u64) -> Duration {
        Duration::from_nanos(bytes.saturating_mul(1_000_000_000) / self.rate())
    }

    /// Whether the group may send or request rebuild data now. If not, [`Self::take_due`] returns it when it may retry.
    pub(crate) fn admits(&mut self, group: GroupId, now: Timestamp) -> bool {
        if now < self.ready && !self.waiting.contains(&group) {
            self.waiting.push_back(group);
        }
        now >= self.ready
    }

    /// Records rebuild traffic, and charges `bytes` of it against the rate if the disk has clients.
    pub(crate) fn moved(&mut self, now: Timestamp, bytes: u64) {
        (self.moved_at, self.calm_from) = (now, now.after(CALM_AFTER));
        if bytes > 0 && self.has_clients(now) {
            self.window_bytes += bytes;
            self.ready = self.ready.max(now).after(self.time_for(bytes));
        }
    }

    /// When the next background read may start.
    pub(crate) const fn background_ready(&self) -> Timestamp {
        self.background.ready()
    }

    /// Records the start of a background read, and charges it against its rate if the disk has clients.
    pub(crate) fn background_read(&mut self, now: Timestamp, bytes: u64) {
        self.calm_from = now.after(CALM_AFTER);
        if self.has_clients(now) {
            self.background.charge(now, bytes);
        }
    }

    /// Takes the next waiting group, if the rate allows more rebuild traffic.
    pub(crate) fn take_due(&mut self, now: Timestamp) -> Option<GroupId> {
        if now >= self.ready {
            self.waiting.pop_front()
        } else {
            None
        }
    }

    /// When the next waiting group may continue, if there is one.
    pub(crate) fn next_deadline(&self) -> Option<Timestamp> {
        (!self.waiting.is_empty()).then_some(self.ready)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: u64 = 1 << 20;

    /// A request begins each millisecond, and takes so many microseconds at a rate. Gives the rate at the end, in MiB/s.
    fn run(throttle: &mut Throttle, seconds: std::ops::Range<u64>, takes_us: impl Fn(u64) -> u64) -> u64 {
        for millis in seconds.start * 1000..seconds.end * 1000 {
            let since: Timestamp = Timestamp::from_nanos(millis * 1_000_000);
            let now: Timestamp = since.after(Duration::from_micros(takes_us(throttle.rate() / MIB)));
            throttle.served(Kind::Append, since, now);
            throttle.tick(now);
            if throttle.admits(GroupId(2), now) {
                throttle.moved(now, MIB / 4);
            }
        }
        throttle.rate() / MIB
    }

    #[test]
    fn the_rate_stays_around_what_clients_begin_to_feel() {
        let mut throttle = Throttle::default();
        let takes_us = |rate: u64| -> u64 { if rate > 60 { 900 } else { 300 } };
        run(&mut throttle, 0..5, takes_us);
        for second in 5..60 {
            assert!((30..=64).contains(&run(&mut throttle, second..second + 1, takes_us)));
        }
    }

    #[test]
    fn clients_that_become_slower_for_other_reasons_do_not_hold_a_rebuild_back_for_long() {
        let mut throttle = Throttle::default();
        assert!(run(&mut throttle, 0..8, |_| 100) > 100);
        assert!(run(&mut throttle, 8..9, |_| 900) < 32);
        assert!(run(&mut throttle, 9..18, |_| 900) > 100);
    }

    #[test]
    fn small_background_reads_leave_calm_moments_in_which_the_baseline_follows_clients() {
        let mut throttle = Throttle::default();
        let mut last_second_bytes: u64 = 0;
        for step in 0..200_000 {
            let since: Timestamp = Timestamp::from_nanos(step * 100_000);
            let now: Timestamp = since.after(Duration::from_micros(if step < 20_000 { 100 } else { 900 }));
            throttle.served(Kind::Append, since, now);
            throttle.tick(now);
            if now >= throttle.background_ready() {
                throttle.background_read(now, 4096);
                last_second_bytes += 4096 * u64::from(step >= 190_000);
            }
        }
        assert!(last_second_bytes > 16 * MIB, "{last_second_bytes}");
    }

    #[test]
    fn groups_wait_only_for_clients_and_take_turns() {
        let (mut throttle, now): (Throttle, Timestamp) = (Throttle::default(), Timestamp::from_nanos(1));
        throttle.moved(now, 1000 * MIB);
        assert!(throttle.admits(GroupId(9), now));
        throttle.served(Kind::Read, now, now);
        throttle.moved(now, MIB);
        assert!([9, 3, 9].into_iter().all(|group| !throttle.admits(GroupId(group), now)));
        let due: Timestamp = now.after(Duration::from_millis(125));
        assert_eq!((throttle.take_due(now), throttle.next_deadline()), (None, Some(due)));
        assert_eq!(
            [(); 3].map(|()| throttle.take_due(due)),
            [Some(GroupId(9)), Some(GroupId(3)), None]
        );
    }
}
