//! Parses a cron schedule with its time zone, and computes when it is due.
//!
//! Tenants choose the schedule, the zone and the recorded times, so every search is bounded. cronexpr only ever sees UTC: it loops
//! for ever where clocks go back by half an hour.

use std::time::Duration;

use cronexpr::{Crontab, MakeTimestamp};
use jiff::ZonedDateTime;
use jiff::tz::{Offset, TimeZone};
use k8s_openapi::jiff::{SignedDuration, Timestamp};

/// How far a search for a scheduled time goes: from one leap day to the next.
const HORIZON: SignedDuration = SignedDuration::from_hours(24 * (4 * 365 + 1));
const SECOND: SignedDuration = SignedDuration::from_secs(1);
/// How far the clocks of two machines may differ.
const SKEW_MAX: SignedDuration = SignedDuration::from_mins(10);
/// The shorthand schedules that cron knows, with their five-field forms.
const NAMES: [(&str, &str); 6] = [
    ("@hourly", "0 * * * *"),
    ("@daily", "0 0 * * *"),
    ("@midnight", "0 0 * * *"),
    ("@weekly", "0 0 * * 0"),
    ("@monthly", "0 0 1 * *"),
    ("@yearly", "0 0 1 1 *"),
];

#[derive(Debug)]
pub(crate) struct Calendar {
    times: Crontab,
    zone: TimeZone,
}

impl Calendar {
    /// Whether a recorded time is in the future, because the clock that recorded it was ahead. Nothing waits for such a
    /// time.
    pub(crate) fn is_ahead(time: Timestamp, now: Timestamp) -> bool {
        time.duration_since(now) > SKEW_MAX
    }

    /// Parses a cron schedule and its time zone. The error is a message for the user.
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
        let times = cronexpr::parse_crontab(&format!("{fields} UTC"));
        let times = times.map_err(|error| format!("the schedule \"{schedule}\" is invalid: {error}"))?;
        Ok(Self { times, zone })
    }

    /// The latest scheduled time after `since` and up to `now`.
    pub(crate) fn due(&self, since: Timestamp, now: Timestamp) -> Option<Timestamp> {
        let since: Timestamp = if Self::is_ahead(since, now) {
            Timestamp::UNIX_EPOCH
        } else {
            since
        };
        let after = |time: Timestamp| self.next(time).filter(|next| *next <= now);
        // Binary search: `last` is a scheduled time, and there is none between `end` and `now`.
        let (mut last, mut end): (Timestamp, Timestamp) = (after(since.max(now.checked_sub(HORIZON).ok()?))?, now);
        while end.duration_since(last) >= SECOND {
            let middle: Timestamp = last + end.duration_since(last) / 2;
            match after(middle) {
                Some(later) => last = later,
                None => end = middle,
            }
        }
        Some(last)
    }

    /// The next scheduled time after `now`. A local time that daylight saving skips does not count, and one that it
    /// repeats counts twice.
    pub(crate) fn next(&self, now: Timestamp) -> Option<Timestamp> {
        // cronexpr panics near the end of the range of timestamps.
        now.checked_add(HORIZON * 3).ok()?;
        let [now, end]: [jiff::Timestamp; 2] = [for_cron(now)?, for_cron(now + HORIZON)?];
        let (mut from, mut offset): (jiff::Timestamp, Offset) = (now, self.zone.to_offset(now));
        let mut changes = self.zone.following(now);
        while from <= end {
            let shift: jiff::SignedDuration = offset.duration_since(Offset::UTC);
            let local: ZonedDateTime = self
                .times
                .find_next(MakeTimestamp(from.checked_add(shift).ok()?))
                .ok()?;
            let found: jiff::Timestamp = local.timestamp().checked_sub(shift).ok()?;
            match changes.next().filter(|change| change.timestamp() <= found) {
                Some(change) => (from, offset) = (change.timestamp() - Duration::from_secs(1), change.offset()),
                None => return Timestamp::from_nanosecond(found.as_nanosecond()).ok(),
            }
        }
        None
    }

    pub(super) fn here(&self, time: Timestamp) -> Option<ZonedDateTime> {
        Some(for_cron(time)?.to_zoned_datetime(self.zone.clone()))
    }
}

/// Converts a timestamp, because Kubernetes' types and cronexpr use different major versions of jiff.
fn for_cron(time: Timestamp) -> Option<jiff::Timestamp> {
    jiff::Timestamp::from_nanosecond(time.as_nanosecond()).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_schedule_goes_on_after_its_clock_was_ahead() {
        let (calendar, now) = (Calendar::new("@daily", None).unwrap(), at("2026-11-02T08:00:00Z"));
        assert_eq!(
            calendar.due(at("2036-01-01T00:00:00Z"), now),
            Some(at("2026-11-02T00:00:00Z"))
        );
        assert_eq!(calendar.due(at("2026-11-02T08:00:30Z"), now), None);
    }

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
            ("61 * * * *", None, "\"61 * * * *\" is invalid"),
            ("0 0 * * * *", None, "has to have five fields"),
            ("0 * * * *", Some("Berlin"), "no time zone \"Berlin\""),
        ] {
            let refused = Calendar::new(schedule, zone).unwrap_err();
            assert!(refused.contains(words), "{refused}");
        }
    }

    #[test]
    fn a_schedule_follows_the_changes_of_the_clocks() {
        for (schedule, zone, now, next) in [
            ("30 2 * * *", "Europe/Berlin", "03-28T12:00", "03-30T00:30"),
            ("0 3 * * *", "Europe/Berlin", "03-28T12:00", "03-29T01:00"),
            ("30 2 * * *", "Europe/Berlin", "10-25T00:30", "10-25T01:30"),
            ("0 12 * * *", "Australia/Lord_Howe", "04-04T12:00", "04-05T01:30"),
        ] {
            let [now, next]: [Timestamp; 2] = [now, next].map(|time| at(&format!("2026-{time}:00Z")));
            let calendar: Calendar = Calendar::new(schedule, Some(zone)).unwrap();
            assert_eq!(
                [calendar.next(now), calendar.due(Timestamp::UNIX_EPOCH, next)],
                [Some(next); 2]
            );
        }
    }
}
