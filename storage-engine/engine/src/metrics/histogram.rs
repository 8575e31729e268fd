//! Latency histograms: one that many threads feed without a lock, and a plain one with the same buckets.

use std::sync::atomic::{AtomicU64, Ordering};

/// Upper bounds in nanoseconds, in steps of 1, 2 and 5 from 1 us to 10 s: fine enough to tell 250 us from 500, few enough to scrape.
pub(crate) const BOUNDS_NS: [u64; 22] = [
    1_000,
    2_000,
    5_000,
    10_000,
    20_000,
    50_000,
    100_000,
    200_000,
    500_000,
    1_000_000,
    2_000_000,
    5_000_000,
    10_000_000,
    20_000_000,
    50_000_000,
    100_000_000,
    200_000_000,
    500_000_000,
    1_000_000_000,
    2_000_000_000,
    5_000_000_000,
    10_000_000_000,
];

/// The index of a duration's bucket; `BOUNDS_NS.len()` beyond the last bound.
fn bucket(nanos: u64) -> usize {
    BOUNDS_NS.partition_point(|bound| *bound < nanos)
}

/// The number of requests in each bucket.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(crate) struct Latencies([u64; BOUNDS_NS.len() + 1]);

impl Latencies {
    pub(super) fn observe(&mut self, nanos: u64) {
        self.0[bucket(nanos)] += 1;
    }

    /// Combines each bucket with that of `other`, to form a sum or a difference.
    pub(super) fn with(self, other: Self, join: fn(u64, u64) -> u64) -> Self {
        Self(std::array::from_fn(|index| join(self.0[index], other.0[index])))
    }

    /// The 99th percentile, interpolated linearly within its bucket, and at most the last bound. None without requests.
    pub(super) fn p99_seconds(&self) -> Option<f64> {
        let mut rank: f64 = self.0.iter().sum::<u64>() as f64 * 0.99;
        let mut lower: f64 = 0.0;
        for (count, bound) in self.0.iter().zip(BOUNDS_NS) {
            let (count, upper): (f64, f64) = (*count as f64, bound as f64 / 1e9);
            if count > 0.0 && rank <= count {
                return Some(lower + (upper - lower) * rank / count);
            }
            (rank, lower) = (rank - count, upper);
        }
        (rank > 0.0).then_some(lower)
    }
}

/// The latency histogram of one stage of a request, which threads update without a lock.
#[derive(Debug, Default)]
pub struct StageHistogram {
    buckets: [AtomicU64; BOUNDS_NS.len()],
    beyond: AtomicU64,
    sum_ns: AtomicU64,
}

impl StageHistogram {
    /// Counts one duration: two relaxed additions.
    pub fn observe(&self, nanos: u64) {
        self.buckets
            .get(bucket(nanos))
            .unwrap_or(&self.beyond)
            .fetch_add(1, Ordering::Relaxed);
        self.sum_ns.fetch_add(nanos, Ordering::Relaxed);
    }

    /// The sum in seconds, the count, and each bound in seconds with the count of its own bucket.
    ///
    /// The encoder adds the buckets up, so the counts here are not cumulative. The count is the buckets' own sum, so that a
    /// scrape in the middle of an observation is consistent in itself.
    #[allow(
        clippy::cast_precision_loss,
        reason = "a sum of nanoseconds is exact to 2^53, which is 104 days"
    )]
    pub(crate) fn snapshot(&self) -> (f64, u64, Vec<(f64, u64)>) {
        let mut buckets: Vec<(f64, u64)> = BOUNDS_NS
            .iter()
            .zip(&self.buckets)
            .map(|(bound, count)| (*bound as f64 / 1e9, count.load(Ordering::Relaxed)))
            .collect();
        buckets.push((f64::INFINITY, self.beyond.load(Ordering::Relaxed)));
        let count = buckets.iter().map(|(_, count)| count).sum();
        (self.sum_ns.load(Ordering::Relaxed) as f64 / 1e9, count, buckets)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_percentile_ignores_the_slowest_hundredth_and_no_more() {
        let p99_ms = |groups: &[(usize, u64)]| -> Option<f64> {
            let mut latencies = Latencies::default();
            for (count, ms) in groups {
                (0..*count).for_each(|_| latencies.observe(ms * 1_000_000));
            }
            latencies.p99_seconds().map(|seconds| (seconds * 1e3).round())
        };
        assert_eq!(p99_ms(&[]), None);
        assert_eq!(p99_ms(&[(995, 2), (5, 150)]), Some(2.0));
        assert_eq!(p99_ms(&[(980, 2), (20, 150)]), Some(150.0));
        assert_eq!(p99_ms(&[(1, 60_000)]), Some(10_000.0));
    }

    #[test]
    fn each_duration_falls_into_the_bucket_whose_bound_it_does_not_exceed() {
        let histogram = StageHistogram::default();
        for nanos in [0, 1_000, 1_001, 300_000, 99_000_000_000] {
            histogram.observe(nanos);
        }
        let (sum, count, buckets) = histogram.snapshot();
        assert_eq!(count, 5);
        assert!(
            buckets[22].0.is_infinite(),
            "without that bound Prometheus tells no quantile"
        );
        assert!((sum - 99.000_302_001).abs() < 1e-6, "{sum}");
        assert_eq!((buckets[0].1, buckets[1].1, buckets[8].1, buckets[22].1), (2, 1, 1, 1));
    }
}
