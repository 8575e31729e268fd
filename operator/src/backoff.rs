//! Slows down the polling of a problem that persists, such as a dead node, so that it costs no more requests than a healthy cluster.
//!
//! The pause is a quarter of the time for which the state has not changed. Waiting for anything thus takes at most a quarter longer.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant};

/// A subject that is not polled for this long restarts at the shortest pause. This exceeds every pause.
const FORGOTTEN_AFTER: Duration = Duration::from_secs(60);

struct Streak {
    state: String,
    since: Instant,
    asked: Instant,
}

#[derive(Default)]
pub(crate) struct Backoff(Mutex<BTreeMap<String, Streak>>);

impl Backoff {
    /// The pause before the next poll of `subject`, whose current state is `state`.
    pub(crate) fn pause(&self, subject: &str, state: &str, range: RangeInclusive<Duration>, now: Instant) -> Duration {
        let mut streaks = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        streaks.retain(|_, streak| now.duration_since(streak.asked) < FORGOTTEN_AFTER);
        let known: Option<&Streak> = streaks.get(subject).filter(|streak| streak.state == state);
        let since: Instant = known.map_or(now, |streak| streak.since);
        let streak = Streak {
            state: state.to_owned(),
            since,
            asked: now,
        };
        streaks.insert(subject.to_owned(), streak);
        (now.duration_since(since) / 4).clamp(*range.start(), *range.end())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_hour_of_one_problem_costs_about_as_many_looks_as_a_healthy_hour() {
        let (backoff, start): (Backoff, Instant) = (Backoff::default(), Instant::now());
        let (soon, later): (Duration, Duration) = (Duration::from_secs(2), Duration::from_secs(20));
        let (mut now, mut polls): (Instant, u32) = (start, 0);
        while now < start + Duration::from_secs(3600) {
            now += backoff.pause("a", "degraded", soon..=later, now);
            polls += 1;
        }
        assert!((180..200).contains(&polls), "{polls}");
        assert_eq!(backoff.pause("b", "degraded", soon..=later, now), soon);
        assert_eq!(backoff.pause("a", "degraded", soon..=later, now), later);
        assert_eq!(backoff.pause("a", "unavailable", soon..=later, now), soon);
        assert_eq!(
            backoff.pause("a", "unavailable", soon..=later, now + FORGOTTEN_AFTER),
            soon
        );
    }
}
