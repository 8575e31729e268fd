//! Retention: which snapshots or backups of a schedule may be deleted. Hours, days, weeks and months are those of its time zone.

use std::collections::{BTreeMap, BTreeSet};

use jiff::ZonedDateTime;
use k8s_openapi::jiff::Timestamp;

use super::calendar::Calendar;
use super::snapshot::ScheduledSnapshot;
use crate::crds::Keep;

/// Maps a time to a key that is equal for all times in the same hour, day, week or month.
type Period = fn(&ZonedDateTime) -> [i16; 4];

impl Calendar {
    /// The expired snapshots of all PVCs. A group snapshot is kept in full while any PVC keeps its member.
    pub(super) fn surplus<'a>(
        &self,
        all: &'a [ScheduledSnapshot],
        keep: &Keep,
        now: Timestamp,
    ) -> Vec<&'a ScheduledSnapshot> {
        let mut by_claim: BTreeMap<&str, Vec<&ScheduledSnapshot>> = BTreeMap::new();
        for snapshot in all {
            by_claim.entry(&snapshot.claim).or_default().push(snapshot);
        }
        let mut gone: Vec<&ScheduledSnapshot> = by_claim
            .into_values()
            .flat_map(|own| self.expired(own, keep, now))
            .collect();
        let names: BTreeSet<&String> = gone.iter().map(|snapshot| &snapshot.name).collect();
        let kept = all
            .iter()
            .filter(|snapshot| snapshot.is_good && !names.contains(&snapshot.name));
        let kept: BTreeSet<&String> = kept.filter_map(|snapshot| snapshot.instant.as_ref()).collect();
        gone.retain(|snapshot| !snapshot.is_good || snapshot.instant.as_ref().is_none_or(|own| !kept.contains(own)));
        gone
    }

    /// The PVCs for which retention will delete a ready snapshot once each has a new one.
    pub(super) fn replacing<'a>(
        &self,
        claims: &[&'a str],
        all: &[ScheduledSnapshot],
        keep: &Keep,
        now: Timestamp,
    ) -> Vec<&'a str> {
        let new = claims.iter().map(|claim| ScheduledSnapshot {
            claim: (*claim).to_owned(),
            at: now,
            is_good: true,
            is_cut: true,
            ..ScheduledSnapshot::default()
        });
        let after: Vec<ScheduledSnapshot> = new.chain(all.iter().cloned()).collect();
        let gone: Vec<&ScheduledSnapshot> = self.surplus(&after, keep, now);
        let loses = |claim: &&str| gone.iter().any(|own| own.is_good && own.claim == *claim);
        claims.iter().copied().filter(loses).collect()
    }

    /// The snapshots of one PVC that no retention rule keeps. Unready ones count towards no rule, and expire when there
    /// is a newer ready one. Those that failed before they were cut expire with any newer one. Those dated after `now`
    /// stay, and count towards no rule.
    pub(crate) fn expired<'a>(
        &self,
        mut snapshots: Vec<&'a ScheduledSnapshot>,
        keep: &Keep,
        now: Timestamp,
    ) -> Vec<&'a ScheduledSnapshot> {
        snapshots.retain(|snapshot| !Self::is_ahead(snapshot.at, now));
        snapshots.sort_by_key(|snapshot| std::cmp::Reverse(snapshot.at));
        let good: Vec<&ScheduledSnapshot> = snapshots.iter().copied().filter(|snapshot| snapshot.is_good).collect();
        let mut kept: BTreeSet<&str> = good
            .iter()
            .take(size(keep.latest).max(1))
            .map(|snapshot| snapshot.name.as_str())
            .collect();
        let periods: [(u32, Period); 4] = [
            (keep.hourly, |time| {
                let date = time.date();
                [date.year(), date.month().into(), date.day().into(), time.hour().into()]
            }),
            (keep.daily, |time| {
                let date = time.date();
                [date.year(), date.month().into(), date.day().into(), 0]
            }),
            (keep.weekly, |time| {
                let week = time.date().iso_week_date();
                [week.year(), week.week().into(), 0, 0]
            }),
            (keep.monthly, |time| [time.year(), time.month().into(), 0, 0]),
        ];
        for (count, period) in periods {
            let mut seen = BTreeSet::new();
            for snapshot in &good {
                if seen.len() == size(count) {
                    break;
                }
                if seen.insert(self.here(snapshot.at).as_ref().map(period)) {
                    kept.insert(&snapshot.name);
                }
            }
        }
        let [newest_good, newest]: [Option<Timestamp>; 2] = [&good, &snapshots].map(|all| Some(all.first()?.at));
        snapshots.retain(|snapshot| {
            let is_refused: bool = !snapshot.is_cut && snapshot.problem.is_some();
            let is_over = snapshot.is_good || Some(snapshot.at) < if is_refused { newest } else { newest_good };
            is_over && !kept.contains(snapshot.name.as_str())
        });
        snapshots
    }
}

fn size(count: u32) -> usize {
    usize::try_from(count).unwrap_or(usize::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(text: &str) -> Timestamp {
        text.parse().unwrap()
    }

    fn taken(at: Timestamp, is_good: bool) -> ScheduledSnapshot {
        ScheduledSnapshot {
            name: at.to_string(),
            claim: "data".to_owned(),
            at,
            is_good,
            is_cut: is_good,
            ..ScheduledSnapshot::default()
        }
    }

    fn newest(latest: u32) -> Keep {
        Keep {
            latest,
            ..Keep::default()
        }
    }

    fn left(snapshots: &[ScheduledSnapshot], keep: &Keep) -> Vec<String> {
        let calendar = Calendar::new("0 * * * *", None).unwrap();
        let expired = calendar.expired(snapshots.iter().collect(), keep, at("2027-01-01T00:00:00Z"));
        let is_left = |snapshot: &&ScheduledSnapshot| !expired.iter().any(|gone| gone.name == snapshot.name);
        let left = snapshots.iter().filter(is_left);
        left.map(|snapshot| snapshot.name[..13].to_owned()).collect()
    }

    #[test]
    fn the_last_one_of_each_period_is_kept() {
        let begin = at("2026-11-01T00:30:00Z").as_second();
        let hour = |hour: i64| Timestamp::from_second(begin + hour * 3600).unwrap();
        let snapshots: Vec<ScheduledSnapshot> = (0..24 * 30).map(|number| taken(hour(number), true)).collect();
        let none = newest(0);
        assert_eq!(left(&snapshots, &none), ["2026-11-30T23"], "the newest good one");
        let keep = Keep {
            hourly: 2,
            daily: 3,
            weekly: 2,
            monthly: 5,
            ..none
        };
        // The 30th is a Monday, so that the week before ended on the 29th.
        let wanted = ["2026-11-28T23", "2026-11-29T23", "2026-11-30T22", "2026-11-30T23"];
        assert_eq!(left(&snapshots, &keep), wanted);
    }

    #[test]
    fn one_from_a_clock_that_was_ahead_takes_nobodys_place() {
        let times = ["2026-11-01T00:00:00Z", "2026-11-01T01:00:00Z", "2036-11-01T02:00:00Z"];
        let keep = newest(1);
        let snapshots: [ScheduledSnapshot; 3] = times.map(|time| taken(at(time), true));
        assert_eq!(left(&snapshots, &keep), ["2026-11-01T01", "2036-11-01T02"]);
    }

    #[test]
    fn one_that_failed_takes_nobodys_place_and_goes_with_the_next_good_one() {
        let times = ["2026-11-01T00:00:00Z", "2026-11-01T01:00:00Z", "2026-11-01T02:00:00Z"].map(at);
        let keep = newest(1);
        let [first, second, third] = times;
        let snapshots = [taken(first, true), taken(second, false), taken(third, false)];
        assert_eq!(left(&snapshots, &keep).len(), 3, "nothing newer is good");
        let snapshots = [taken(first, true), taken(second, false), taken(third, true)];
        assert_eq!(left(&snapshots, &keep), ["2026-11-01T02"]);
        assert_eq!(left(&snapshots[1..2], &keep).len(), 1);
    }

    #[test]
    fn refused_ones_do_not_pile_up() {
        let refused = |hour: u8| ScheduledSnapshot {
            problem: Some("quota".to_owned()),
            ..taken(at(&format!("2026-11-01T0{hour}:00:00Z")), false)
        };
        let all: [ScheduledSnapshot; 4] = [
            taken(at("2026-11-01T00:00:00Z"), true),
            refused(1),
            refused(2),
            refused(3),
        ];
        assert_eq!(left(&all, &Keep::default()), ["2026-11-01T00", "2026-11-01T03"]);
        assert_eq!(left(&all[1..], &Keep::default()), ["2026-11-01T03"]);
    }

    #[test]
    fn a_group_snapshot_stays_whole_while_one_claim_keeps_it() {
        let member = |(claim, hour, is_good): (&str, u8, bool)| ScheduledSnapshot {
            name: format!("{claim}-{hour}"),
            claim: claim.to_owned(),
            instant: Some(hour.to_string()),
            ..taken(at(&format!("2026-11-01T0{hour}:00:00Z")), is_good)
        };
        let (calendar, now) = (Calendar::new("@hourly", None).unwrap(), at("2026-11-02T00:00:00Z"));
        let keep = newest(1);
        for (is_good, gone) in [(true, 2), (false, 0)] {
            let all = [
                ("data", 1, true),
                ("wal", 1, true),
                ("data", 2, true),
                ("wal", 2, is_good),
            ]
            .map(member);
            assert_eq!(calendar.surplus(&all, &keep, now).len(), gone);
        }
    }

    #[test]
    fn a_claim_replaces_a_snapshot_once_it_has_all_that_it_keeps() {
        let all = [taken(at("2026-11-01T00:00:00Z"), true)];
        let (calendar, now) = (Calendar::new("@hourly", None).unwrap(), at("2026-11-02T00:00:00Z"));
        let replacing = |latest: u32| calendar.replacing(&["data", "new"], &all, &newest(latest), now);
        assert_eq!([1, 2].map(replacing), [vec!["data"], vec![]]);
    }
}
