//! A histogram of recent latencies, accurate to 1/32 of their value.

use std::time::Duration;

/// The number of buckets for each doubling of latency.
const STEPS: u32 = 32;
/// Counts are halved at this many samples, so the last few thousand decide: dozens above the 99th percentile.
const SAMPLES_MAX: u32 = 4096;

/// A log-linear histogram of latencies, in which old samples decay.
#[derive(Debug, Default)]
pub(super) struct Histogram {
    /// The sample count of each bucket, up to the highest one that is not empty.
    counts: Vec<u32>,
    samples: u32,
}

impl Histogram {
    pub(super) fn add(&mut self, took: Duration) {
        let micros: u32 = u32::try_from(took.as_micros()).unwrap_or(u32::MAX).max(STEPS);
        let shift: u32 = (micros / STEPS).ilog2();
        let bucket: usize = (shift * STEPS + (micros >> shift) - STEPS) as usize;
        if bucket >= self.counts.len() {
            self.counts.resize(bucket + 1, 0);
        }
        self.counts[bucket] += 1;
        self.samples += 1;
        if self.samples >= SAMPLES_MAX {
            self.counts.iter_mut().for_each(|count| *count /= 2);
            self.samples = self.counts.iter().sum();
            while self.counts.pop_if(|count| *count == 0).is_some() {}
        }
    }

    /// The 99th percentile, rounded up; `None` without samples.
    pub(super) fn p99(&self) -> Option<Duration> {
        let mut above: u32 = 0;
        let bucket: usize = self.counts.iter().rposition(|count| {
            above += count;
            above > self.samples / 100
        })?;
        let (shift, step): (usize, usize) = (bucket / STEPS as usize, bucket % STEPS as usize);
        Some(Duration::from_micros((u64::from(STEPS) + step as u64 + 1) << shift))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_percentile_is_close_passes_over_outliers_and_forgets() {
        let mut histogram = Histogram::default();
        assert_eq!(histogram.p99(), None);
        for took in [3_000_000, 70_000, 1023, 1024, 33].map(Duration::from_micros) {
            (0..8 * SAMPLES_MAX).for_each(|_| histogram.add(took));
            histogram.add(Duration::MAX);
            histogram.add(Duration::ZERO);
            let found: Duration = histogram.p99().unwrap();
            assert!(took < found && found <= took * 33 / 32, "{found:?} for {took:?}");
        }
    }
}
