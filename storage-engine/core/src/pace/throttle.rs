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
//! They have their own rate ([`super::background`]), by the same baseline. They are not clients, and no request beside them is calm.
//! Their threshold is the lower one, so they give way to a rebuild, too.

use std::collections::VecDeque;
use std::time::Duration;

use cairn_api::ids::GroupId;

use super::background::BackgroundRate;
use super::histogram::Histogram;
use crate::time::Timestamp;

/// Bytes a second that are moved whatever clients feel: a volume that lacks a replica is a danger to them, too.
const RATE_MIN: u64 = 8 << 20;
/// Bytes a second more after a window that nobody felt: 100 MiB/s are reached in six seconds.
const RATE_STEP: u64 = 4 << 20;
/// Long enough for some hundred requests of one client.
const WINDOW: Duration = Duration::from_millis(250);
/// A disk has no clients when no request has ended for so long.
const IDLE_AFTER: Duration = Duration::from_secs(1);
/// When nothing was moved for so long, the next rebuild begins slowly again.
const FORGOTTEN_AFTER: Duration = Duration::from_secs(5);
/// So long after it was begun a portion is in nobody's way any more.
const CALM_AFTER: Duration = Duration::from_millis(10);

/// What clients wait for. Each has latencies of its own.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Kind {
    /// A read of this disk.
    Read,
    /// A voter's entries on their way to this disk.
    Append,
    /// A write that is led here, on its way to a majority: the network is in it.
    Commit,
}

#[derive(Debug, Default)]
struct Latencies {
    calm: Histogram,
    /// What takes longer is slow; everything is while nothing was calm.
    mark: Duration,
    /// Requests of this window, and the slow ones among them.
    all: u64,
    slow: u64,
}

/// See the module.
#[derive(Debug, Default)]
pub(crate) struct Throttle {
    latencies: [Latencies; 3],
    /// Bytes a second beyond [`RATE_MIN`].
    rate_gained: u64,
    window_end: Timestamp,
    /// Bytes that were paid for in this window.
    window_bytes: u64,
    /// From when on the disk has no clients, requests are calm, and more may be moved.
    idle_from: Timestamp,
    calm_from: Timestamp,
    ready: Timestamp,
    /// From when on its only clients are readers of snapshots.
    volumes_idle_from: Timestamp,
    /// In the order in which they came.
    waiting: VecDeque<GroupId>,
    /// When a rebuild last moved anything.
    moved_at: Timestamp,
    background: BackgroundRate,
}

impl Throttle {
    /// A client's request has ended.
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

    /// A client reads a volume itself, not a snapshot.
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

    /// Time passes.
    pub(crate) fn tick(&mut self, now: Timestamp) {
        if now < self.window_end {
            return;
        }
        self.window_end = now.after(WINDOW);
        let is_felt: bool = self.latencies.iter().any(|kind| kind.slow * 100 > kind.all);
        // A rate of which less than half is used has not been tried.
        let is_tried: bool = self.time_for(self.window_bytes) >= WINDOW / 2;
        if now.since(self.moved_at) >= FORGOTTEN_AFTER {
            self.rate_gained = 0;
        } else if is_felt {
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

    /// Whether the group may move something now. If not, [`Self::take_due`] names it when it may ask again.
    pub(crate) fn admits(&mut self, group: GroupId, now: Timestamp) -> bool {
        if now < self.ready && !self.waiting.contains(&group) {
            self.waiting.push_back(group);
        }
        now >= self.ready
    }

    /// Something is moved, of which so many bytes are paid for with time.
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

    /// One of so many bytes starts.
    pub(crate) fn background_read(&mut self, now: Timestamp, bytes: u64) {
        self.calm_from = now.after(CALM_AFTER);
        if self.has_clients(now) {
            self.background.charge(now, bytes);
        }
    }

    /// Whose turn it is.
    pub(crate) fn take_due(&mut self, now: Timestamp) -> Option<GroupId> {
        if now >= self.ready {
            self.waiting.pop_front()
        } else {
            None
        }
    }

    /// When it is somebody's.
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
        let mut throttle: Throttle = Throttle::default();
        let takes_us = |rate: u64| -> u64 { if rate > 60 { 900 } else { 300 } };
        run(&mut throttle, 0..5, takes_us);
        for second in 5..60 {
            assert!((30..=64).contains(&run(&mut throttle, second..second + 1, takes_us)));
        }
    }

    #[test]
    fn clients_that_become_slower_by_themselves_do_not_hold_a_rebuild_back_for_long() {
        let mut throttle: Throttle = Throttle::default();
        assert!(run(&mut throttle, 0..8, |_| 100) > 100);
        assert!(run(&mut throttle, 8..9, |_| 900) < 32);
        assert!(run(&mut throttle, 9..18, |_| 900) > 100);
    }

    #[test]
    fn small_background_reads_leave_calm_moments_in_which_the_baseline_follows_clients() {
        let mut throttle: Throttle = Throttle::default();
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
