//! The usage history of this engine's disks: hourly samples for 90 days.
//!
//! In text form, each line has a disk's id, the Unix time and the bytes in use. Nothing depends on the history, so unreadable lines are
//! skipped. A disk's samples are limited by count, not by age, so a temporarily wrong clock does not expire them.

use std::collections::BTreeMap;
use std::fmt;

use cairn_api::control as api;
use cairn_api::ids::DiskId;

const HOUR_S: u64 = 3600;
const DAY_S: u64 = 24 * HOUR_S;
const KEPT_S: u64 = 90 * DAY_S;
const SAMPLES_MAX: usize = 90 * 24;
/// The growth trend covers the last week, and needs samples that span at least six hours.
const TREND_S: u64 = 7 * DAY_S;
const TREND_S_MIN: u64 = 6 * HOUR_S;

/// For each disk: samples of Unix time and used bytes, in the order in which they were taken.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct SpaceHistory(BTreeMap<DiskId, Vec<(u64, u64)>>);

impl SpaceHistory {
    pub(crate) fn parse(text: &str) -> Self {
        let mut history = Self::default();
        for line in text.lines() {
            let mut words = line.split(' ');
            let mut sample = || {
                Some((
                    words.next()?.parse().ok()?,
                    words.next()?.parse().ok()?,
                    words.next()?.parse().ok()?,
                ))
            };
            if let Some((disk, unix_s, used)) = sample() {
                history.0.entry(disk).or_default().push((unix_s, used));
            }
        }
        history
    }

    /// Takes a sample of each disk that is due for one, and says whether any was.
    pub(crate) fn note(&mut self, now_s: u64, used: &BTreeMap<DiskId, u64>) -> bool {
        let is_within =
            |samples: &[(u64, u64)], span_s: u64| samples.last().is_some_and(|(at, _)| at.abs_diff(now_s) < span_s);
        let mut is_changed = false;
        for (disk, bytes) in used {
            let samples: &mut Vec<(u64, u64)> = self.0.entry(*disk).or_default();
            if !is_within(samples, HOUR_S) {
                samples.push((now_s, *bytes));
                samples.drain(..samples.len().saturating_sub(SAMPLES_MAX));
                is_changed = true;
            }
        }
        if is_changed {
            self.0
                .retain(|disk, samples| used.contains_key(disk) || is_within(samples, KEPT_S));
        }
        is_changed
    }

    /// The age and used bytes of each sample of the last `span_s` seconds, newest first.
    fn within(&self, disk: DiskId, now_s: u64, span_s: u64) -> Vec<(u64, u64)> {
        let all = self.0.get(&disk).into_iter().flatten();
        let aged = all.filter_map(|(at, used)| Some((now_s.checked_sub(*at)?, *used)));
        let mut samples: Vec<(u64, u64)> = aged.filter(|(age_s, _)| *age_s <= span_s).collect();
        samples.sort_unstable();
        samples
    }

    /// Hourly samples for the last two days, and daily ones before that.
    pub(crate) fn samples(&self, disk: DiskId, now_s: u64) -> Vec<api::SpaceSample> {
        let mut samples: Vec<(u64, u64)> = self.within(disk, now_s, KEPT_S);
        samples.dedup_by(|older, newer| newer.0 > 2 * DAY_S && older.0 / DAY_S == newer.0 / DAY_S);
        let sample = |(s_ago, used_bytes): (u64, u64)| api::SpaceSample { s_ago, used_bytes };
        samples.into_iter().map(sample).collect()
    }

    /// A disk's growth in bytes per second, by a least-squares fit.
    pub(crate) fn growth(&self, disk: DiskId, now_s: u64) -> Option<f64> {
        let samples: Vec<(u64, u64)> = self.within(disk, now_s, TREND_S);
        if samples.last()?.0 - samples.first()?.0 < TREND_S_MIN {
            return None;
        }
        let mean_age: f64 = samples.iter().map(|(age_s, _)| *age_s as f64).sum::<f64>() / samples.len() as f64;
        let (mut covariance, mut variance): (f64, f64) = (0.0, 0.0);
        for (age_s, used) in &samples {
            let time: f64 = mean_age - *age_s as f64;
            covariance += time * (*used as f64 - samples[0].1 as f64);
            variance += time * time;
        }
        Some(covariance / variance)
    }
}

impl fmt::Display for SpaceHistory {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.iter().try_for_each(|(disk, samples)| {
            samples
                .iter()
                .try_for_each(|(at, used)| writeln!(f, "{disk} {at} {used}"))
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_history_is_bounded_has_a_trend_and_outlives_a_wrong_clock() {
        let (mut history, disk, begun_s) = (SpaceHistory::default(), DiskId::random(), 1_800_000_000);
        let note =
            |history: &mut SpaceHistory, at: u64| history.note(at, &BTreeMap::from([(disk, at.abs_diff(begun_s) * 3)]));
        assert!(note(&mut history, begun_s) && !note(&mut history, begun_s + 60));
        assert_eq!(history.growth(disk, begun_s + 60), None);
        let now_s: u64 = begun_s + 100 * DAY_S;
        (1..=2400).for_each(|hour| assert!(note(&mut history, begun_s + hour * HOUR_S)));
        assert!(note(&mut history, now_s * 2));
        assert_eq!(history.0[&disk].len(), SAMPLES_MAX);
        assert!((history.growth(disk, now_s).unwrap() - 3.0).abs() < 1e-6);
        let samples: Vec<api::SpaceSample> = history.samples(disk, now_s);
        assert_eq!((samples.len(), samples[1].s_ago), (49 + 88, HOUR_S));
        assert_eq!(SpaceHistory::parse(&format!("half a li\n{history}{disk} 17")), history);
    }
}
