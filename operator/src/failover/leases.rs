//! Measures the age of each kubelet's heartbeat (its node lease) on the operator's own clock.
//!
//! A lease's renewal time comes from the kubelet's clock, which may be minutes off, so it is only compared with its previous value: the age
//! is the time since the operator last saw it change. A lease that has not been seen to change proves little, because the operator may have
//! just started or the API server may have been down. Its age starts later: when the watch reports the renewal of another lease, which
//! shows that kubelets can write, or else after [`FIRST_RENEWAL`].
//!
//! A watch reports renewals, but can stall without an error. That a lease has *not* changed is therefore concluded only from reading it,
//! which is done before each decision about its node.

use std::collections::BTreeMap;
use std::time::Duration;

use k8s_openapi::jiff::Timestamp;
use tokio::time::Instant;

/// How long after its first sighting an unchanged lease starts to age. Kubelets renew every 10 s, and retry within
/// seconds once the API server is back.
const FIRST_RENEWAL: Duration = Duration::from_secs(28);
/// After a longer gap between reads, which happen every second, the ages of all leases start over.
const PAUSE_MAX: Duration = Duration::from_secs(30);

#[derive(Default)]
pub(super) struct Leases {
    /// For each node, its lease's last renewal time, and the local time from which its age counts.
    seen: BTreeMap<String, (Timestamp, Instant)>,
    read: Option<Instant>,
}

impl Leases {
    /// Records that the API server was reachable at `now`, with the renewal times of any leases that were read.
    pub(super) fn note(&mut self, leases: impl IntoIterator<Item = (String, Timestamp)>, now: Instant) {
        if self.read.is_none_or(|read| now.duration_since(read) > PAUSE_MAX) {
            for (_, since) in self.seen.values_mut() {
                *since = now + FIRST_RENEWAL;
            }
        }
        self.read = Some(now);
        for (name, renewed) in leases {
            let seen: &mut (Timestamp, Instant) = self.seen.entry(name).or_insert((renewed, now + FIRST_RENEWAL));
            if seen.0 != renewed {
                *seen = (renewed, now);
            }
        }
    }

    pub(super) fn forget(&mut self, name: &str) {
        self.seen.remove(name);
    }

    /// Records the renewal time of one lease that a watch has reported at `now`.
    pub(super) fn note_one(&mut self, name: String, renewed: Timestamp, now: Instant) {
        let seen: &mut (Timestamp, Instant) = self.seen.entry(name).or_insert((renewed, now + FIRST_RENEWAL));
        if seen.0 == renewed {
            return;
        }
        *seen = (renewed, now);
        for (_, since) in self.seen.values_mut() {
            *since = now.min(*since);
        }
    }

    /// Records that the API server was unreachable. Kubelets may not have reached it either, so ages start over.
    pub(super) fn interrupt(&mut self) {
        self.read = None;
    }

    /// The time since a node's lease was last seen to change; zero if no lease is known.
    pub(super) fn age(&self, name: &str, now: Instant) -> Duration {
        let since = self.seen.get(name).map(|(_, since)| *since);
        since.map_or(Duration::ZERO, |since| now.saturating_duration_since(since))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_lease_is_as_old_as_the_last_change_that_was_seen_whatever_clock_it_was_written_by() {
        let mut leases = Leases::default();
        let start = Instant::now();
        let mut at = |second: u64, renewed_s: i64| {
            let now = start + Duration::from_secs(second);
            leases.note([("a".to_owned(), Timestamp::from_second(renewed_s).unwrap())], now);
            leases.age("a", now).as_secs()
        };
        // The kubelet's clock is years behind.
        assert_eq!(at(0, 1000), 0);
        assert_eq!(at(5, 1010), 0);
        assert_eq!(at(15, 1010), 10, "silent since its last renewal");
        assert_eq!(at(16, 1000), 0, "its clock was put back");
        assert_eq!(at(100, 1000), 0, "nobody looked meanwhile");
        assert_eq!(at(114, 1000), 0);
        assert_eq!(at(128, 1000), 0);
        assert_eq!(at(142, 1000), 14, "it had time enough for a renewal");
        assert_eq!(leases.age("b", start), Duration::ZERO);
    }

    #[test]
    fn silence_counts_only_while_other_kubelets_can_write() {
        let (mut leases, start) = (Leases::default(), Instant::now());
        let at = |second: u64| start + Duration::from_secs(second);
        let stamp = |second: i64| Timestamp::from_second(second).unwrap();
        let list = |b: i64| [("a".to_owned(), stamp(0)), ("b".to_owned(), stamp(b))];
        leases.note(list(0), at(0));
        leases.note_one("b".to_owned(), stamp(0), at(1));
        leases.note_one("b".to_owned(), stamp(10), at(3));
        leases.note(list(10), at(8));
        assert_eq!(["a", "b"].map(|name| leases.age(name, at(8)).as_secs()), [5, 5]);
        leases.interrupt();
        leases.note([], at(20));
        leases.note(list(10), at(21));
        assert_eq!(leases.age("a", at(25)), Duration::ZERO, "the API server was away");
    }
}
