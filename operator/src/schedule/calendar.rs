//! When it is time, and which snapshots may go.

use std::collections::BTreeSet;

use cronexpr::{Crontab, MakeTimestamp};
use jiff::tz::TimeZone;
use jiff::{SignedDuration, Timestamp, Zoned};

use super::snapshot::ScheduledSnapshot;
use crate::definitions::Keep;

const DAY: SignedDuration = SignedDuration::from_hours(24);
/// Names for schedules that many people have.
const NAMES: [(&str, &str); 6] = [
    ("@hourly", "0 * * * *"),
    ("@daily", "0 0 * * *"),
    ("@midnight", "0 0 * * *"),
    ("@weekly", "0 0 * * 0"),
    ("@monthly", "0 0 1 * *"),
    ("@yearly", "0 0 1 1 *"),
];

/// The period that a time is in: numbers that others of the same period have, too.
type Period = fn(&Zoned) -> [i16; 4];

/// A schedule in its time zone.
#[derive(Debug)]
pub(crate) struct Calendar {
    times: Crontab,
    zone: TimeZone,
}

impl Calendar {
    /// Reads what somebody has written.
    ///
    /// # Errors
    /// What is wrong with it, for people.
    pub(crate) fn new(schedule: &str, zone: Option<&str>) -> Result<Self, String> {
        let name = zone.filter(|name| !name.is_empty()).unwrap_or("UTC");
        let zone = TimeZone::get(name)
            .map_err(|_| format!("there is no time zone \"{name}\": write it as Europe/Berlin or Etc/UTC"))?;
        let written = schedule.trim();
        let known = NAMES.iter().find(|(name, _)| *name == written);
        let fields = known.map_or(written, |(_, fields)| fields);
        if fields.split_whitespace().count() != 5 {
            return Err(format!(
                "the schedule \"{schedule}\" has to have five fields: minute, hour, day of the month, month, day of the week; \"0 * * * *\" is every hour"
            ));
        }
        let times = cronexpr::parse_crontab(&format!("{fields} {name}"));
        let times = times.map_err(|error| format!("the schedule \"{schedule}\" is none: {error}"))?;
        Ok(Self { times, zone })
    }

    /// The last time after `since` that it was time, up to `now`.
    pub(crate) fn due(&self, since: Timestamp, now: Timestamp) -> Option<Timestamp> {
        // After a long pause only the last day is looked at, unless it was never time then.
        let yesterday = now.checked_sub(DAY).unwrap_or(since);
        [since.max(yesterday), since].into_iter().find_map(|begin| {
            let times = std::iter::successors(self.next(begin), |time| self.next(*time));
            times.take_while(|time| *time <= now).last()
        })
    }

    /// The next time after `now`.
    pub(crate) fn next(&self, now: Timestamp) -> Option<Timestamp> {
        let found = self.times.find_next(MakeTimestamp(now));
        found.ok().map(|time| time.timestamp())
    }

    fn here(&self, time: Timestamp) -> Zoned {
        time.to_zoned(self.zone.clone())
    }

    /// The snapshots of one claim that nothing asks to be kept. Those that are not good yet, or never become so, count for nothing, and
    /// go when there is a newer good one.
    pub(crate) fn expired<'a>(
        &self,
        mut snapshots: Vec<&'a ScheduledSnapshot>,
        keep: &Keep,
    ) -> Vec<&'a ScheduledSnapshot> {
        snapshots.sort_by_key(|snapshot| std::cmp::Reverse(snapshot.at));
        let good: Vec<&ScheduledSnapshot> = snapshots.iter().copied().filter(|snapshot| snapshot.is_good).collect();
        let Some(newest) = good.first() else { return Vec::new() };
        let mut kept: BTreeSet<&str> = BTreeSet::from([newest.name.as_str()]);
        kept.extend(
            good.iter()
                .take(size(keep.latest))
                .map(|snapshot| snapshot.name.as_str()),
        );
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
                if seen.insert(period(&self.here(snapshot.at))) {
                    kept.insert(&snapshot.name);
                }
            }
        }
        let newest_at = newest.at;
        snapshots.retain(|snapshot| {
            let is_over = snapshot.is_good || snapshot.at < newest_at;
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

    #[test]
    fn times_are_those_of_the_place() {
        let berlin = Calendar::new("30 2 * * *", Some("Europe/Berlin")).unwrap();
        let now = at("2026-07-01T12:00:00Z");
        assert_eq!(
            berlin.due(at("2026-01-01T00:00:00Z"), now),
            Some(at("2026-07-01T00:30:00Z"))
        );
        assert_eq!(berlin.due(at("2026-07-01T00:30:00Z"), now), None, "done already");
        assert_eq!(berlin.next(now), Some(at("2026-07-02T00:30:00Z")));
        let hourly = Calendar::new(" @hourly ", None).unwrap();
        assert_eq!(hourly.due(at("2026-07-01T11:00:00Z"), now), Some(now), "it is time now");
        assert_eq!(hourly.next(now), Some(at("2026-07-01T13:00:00Z")));
        let yearly = Calendar::new("0 0 1 1 *", None).unwrap();
        let new_year = at("2026-01-01T00:00:00Z");
        assert_eq!(
            yearly.due(at("2025-06-01T00:00:00Z"), now),
            Some(new_year),
            "missed for months"
        );
    }

    #[test]
    fn what_is_no_schedule_is_refused_with_what_is() {
        for (schedule, zone, words) in [
            ("hourly", None, "is every hour"),
            ("61 * * * *", None, "\"61 * * * *\" is none"),
            ("0 0 * * * *", None, "has to have five fields"),
            ("0 * * * *", Some("Berlin"), "no time zone \"Berlin\""),
        ] {
            let refused = Calendar::new(schedule, zone).unwrap_err();
            assert!(refused.contains(words), "{refused}");
        }
    }

    fn taken(at: Timestamp, is_good: bool) -> ScheduledSnapshot {
        ScheduledSnapshot {
            name: at.to_string(),
            claim: "data".to_owned(),
            at,
            is_good,
            problem: None,
        }
    }

    fn left(snapshots: &[ScheduledSnapshot], keep: &Keep) -> Vec<String> {
        let calendar = Calendar::new("0 * * * *", None).unwrap();
        let expired = calendar.expired(snapshots.iter().collect(), keep);
        let is_left = |snapshot: &&ScheduledSnapshot| !expired.iter().any(|gone| gone.name == snapshot.name);
        let left = snapshots.iter().filter(is_left);
        left.map(|snapshot| snapshot.name[..13].to_owned()).collect()
    }

    #[test]
    fn the_last_one_of_each_period_is_kept() {
        let begin = at("2026-11-01T00:30:00Z").as_second();
        let hour = |hour: i64| Timestamp::from_second(begin + hour * 3600).unwrap();
        let snapshots: Vec<ScheduledSnapshot> = (0..24 * 30).map(|number| taken(hour(number), true)).collect();
        let none = Keep {
            latest: 0,
            ..Keep::default()
        };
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
    fn one_that_failed_takes_nobodys_place_and_goes_with_the_next_good_one() {
        let times = ["2026-11-01T00:00:00Z", "2026-11-01T01:00:00Z", "2026-11-01T02:00:00Z"].map(at);
        let keep = Keep {
            latest: 1,
            ..Keep::default()
        };
        let [first, second, third] = times;
        let snapshots = [taken(first, true), taken(second, false), taken(third, false)];
        assert_eq!(left(&snapshots, &keep).len(), 3, "nothing newer is good");
        let snapshots = [taken(first, true), taken(second, false), taken(third, true)];
        assert_eq!(left(&snapshots, &keep), ["2026-11-01T02"]);
        assert_eq!(left(&snapshots[1..2], &keep).len(), 1);
    }
}
