//! The rate of background reads, such as a backup's: the rebuild throttle's AIMD, with a lower threshold and a lower minimum.
//!
//! The goal is that clients' 99th percentile stays within 1.2 times its baseline: at most 1% of their requests may be slower than
//! that. So close to the baseline, a single window exceeds 1% by chance all the time, and halving the rate for each would starve
//! harmless reads. Each kind of request therefore has a *credit*: it gains one for every hundred requests, and loses one for every slow
//! request. The rate is halved only when a window exceeds 1% and the credit is used up, and grows only while no credit is negative.
//! Over many windows, the share of slow requests is then at most 1%, unless even [`RATE_MIN`] is too much. A kind with fewer than
//! [`REQUESTS_MIN`] in a window earns as if it had that many, or one outlier of an almost idle client would hold reads back for minutes.
//!
//! Each halving is followed by a pause. Small reads leave no calm moment even at the minimum, and without calm requests
//! the baseline could not follow clients that have become slower for their own reasons.
//!
//! Until it is first halved, the rate doubles instead of growing by steps, so that a short backup is not spent on finding it.

use std::time::Duration;

use crate::time::Timestamp;

/// The minimum rate of background reads in bytes per second, apart from pauses, so that a backup always finishes.
const RATE_MIN: u64 = 1 << 20;
/// The initial rate in bytes per second, and its additive increase after each window without slow requests.
const RATE_STEP: u64 = 4 << 20;
/// The credit that a slow client request costs. Every request earns 1.
const SLOW_COST: i64 = 100;
/// The least credit that a window earns, which corresponds to 40 IOPS.
const REQUESTS_MIN: i64 = 10;
/// The pause of background reads after their rate is halved.
const PAUSE: Duration = Duration::from_millis(50);
/// The bounds of the credit: how many slow requests a quiet past excuses, and how many must be made up for.
const CREDIT_MAX: i64 = 32 * SLOW_COST;
const CREDIT_MIN: i64 = -8 * SLOW_COST;
/// After this long without background reads, the rate is reset.
const FORGOTTEN_AFTER: Duration = Duration::from_secs(5);

/// The recent latency record of one kind of client request.
#[derive(Clone, Copy, Debug, Default)]
struct Account {
    /// The latency above which a request counts as slow.
    threshold: Duration,
    /// The number of requests in this window, of which `slow` were slow.
    all: i64,
    slow: i64,
    credit: i64,
}

/// The adaptive rate of a disk's background reads, driven by its clients' latency.
#[derive(Debug)]
pub(super) struct BackgroundRate {
    accounts: [Account; 3],
    bytes_per_s: u64,
    was_halved: bool,
    window_bytes: u64,
    /// When the next background read may start.
    ready: Timestamp,
}

impl Default for BackgroundRate {
    fn default() -> Self {
        Self {
            accounts: [Account::default(); 3],
            bytes_per_s: RATE_STEP,
            was_halved: false,
            window_bytes: 0,
            ready: Timestamp::default(),
        }
    }
}

impl BackgroundRate {
    /// Records the latency of a client's request. `kind` is the index of its `Kind`.
    pub(super) fn served(&mut self, kind: usize, took: Duration) {
        let account: &mut Account = &mut self.accounts[kind];
        account.all += 1;
        account.slow += i64::from(took > account.threshold);
    }

    /// Sets the latency threshold from a kind's baseline, which its histogram rounds up. The threshold is below the
    /// goal, to allow for that rounding and for the slow requests that [`CREDIT_MIN`] forgives.
    pub(super) fn set_baseline(&mut self, kind: usize, p99: Duration) {
        self.accounts[kind].threshold = p99 * 9 / 8;
    }

    /// Adjusts the rate at the end of a measurement window.
    pub(super) fn end_window(&mut self, now: Timestamp, window: Duration) {
        let (mut is_too_slow, mut is_in_debt): (bool, bool) = (false, false);
        for account in &mut self.accounts {
            let balance: i64 = account.all.max(REQUESTS_MIN) - account.slow * SLOW_COST;
            (account.all, account.slow) = (0, 0);
            account.credit = (account.credit + balance).clamp(CREDIT_MIN, CREDIT_MAX);
            is_too_slow |= balance < 0 && account.credit < 0;
            is_in_debt |= account.credit < 0;
        }
        // Raise the rate only if at least half of it was used.
        let is_tried: bool = self.time_for(self.window_bytes) >= window / 2;
        let was_used: bool = std::mem::take(&mut self.window_bytes) > 0;
        if now.since(self.ready) >= FORGOTTEN_AFTER {
            self.accounts.iter_mut().for_each(|account| account.credit = 0);
            (self.bytes_per_s, self.was_halved) = (RATE_STEP, false);
        } else if is_too_slow {
            (self.bytes_per_s, self.was_halved) = ((self.bytes_per_s / 2).max(RATE_MIN), true);
            if was_used {
                self.ready = self.ready.max(now.after(PAUSE));
            }
        } else if is_tried && !is_in_debt {
            let step_max: u64 = if self.was_halved { RATE_STEP } else { u64::MAX };
            self.bytes_per_s += self.bytes_per_s.min(step_max);
        }
    }

    fn time_for(&self, bytes: u64) -> Duration {
        Duration::from_nanos(bytes.saturating_mul(1_000_000_000) / self.bytes_per_s)
    }

    pub(super) const fn ready(&self) -> Timestamp {
        self.ready
    }

    /// Charges a background read of `bytes` against the rate, while the disk has clients.
    pub(super) fn charge(&mut self, now: Timestamp, bytes: u64) {
        self.window_bytes += bytes;
        self.ready = self.ready.max(now).after(self.time_for(bytes));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const WINDOW: Duration = Duration::from_millis(250);

    /// Runs 400 windows of 250 requests, each slow with a chance per thousand that depends on the rate in MiB/s. The reader takes
    /// at most 512 MiB/s. Gives the mean rate, and the slow requests per thousand.
    fn run(slow_per_thousand: impl Fn(u64) -> u64) -> (u64, u64) {
        let mut rate = BackgroundRate::default();
        rate.set_baseline(0, Duration::from_millis(1));
        let (mut now, mut random, mut mib_sum, mut slow): (Timestamp, u64, u64, u64) = (Timestamp::default(), 1, 0, 0);
        for _ in 0..400 {
            let mib: u64 = (rate.bytes_per_s >> 20).min(512);
            rate.charge(now, (mib << 20) / 4);
            for _ in 0..250 {
                random = random.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
                let is_slow: bool = (random >> 33) % 1000 < slow_per_thousand(mib);
                rate.served(0, Duration::from_millis(if is_slow { 2 } else { 1 }));
                slow += u64::from(is_slow);
            }
            (now, mib_sum) = (now.after(WINDOW), mib_sum + mib);
            rate.end_window(now, WINDOW);
        }
        (mib_sum / 400, slow / 100)
    }

    #[test]
    fn slow_requests_that_happen_anyway_do_not_hold_reads_back() {
        let (mib, _): (u64, u64) = run(|_| 7);
        assert!(mib > 300, "{mib} MiB/s");
    }

    #[test]
    fn the_rate_settles_where_one_request_in_a_hundred_is_slow() {
        let (mib, slow): (u64, u64) = run(|mib| 2 + mib / 8);
        assert!((40..=72).contains(&mib) && slow <= 10, "{mib} MiB/s, {slow} slow");
    }

    #[test]
    fn an_almost_idle_client_is_forgiven_in_seconds() {
        let (mut rate, mut now): (BackgroundRate, Timestamp) = Default::default();
        rate.set_baseline(0, Duration::from_millis(1));
        for window in 0..20 {
            rate.charge(now, rate.bytes_per_s / 4);
            rate.served(0, Duration::from_millis(if window == 0 { 2 } else { 1 }));
            now = now.after(WINDOW);
            rate.end_window(now, WINDOW);
        }
        assert!(rate.bytes_per_s > 32 << 20, "{rate:?}");
    }

    #[test]
    fn reads_go_on_however_slow_clients_are() {
        assert_eq!(run(|_| 500).0, 1);
    }
}
