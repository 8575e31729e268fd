//! The `SnapshotSchedule` controller: takes snapshots of PVCs on a cron schedule, and deletes those that no retention rule keeps.
//!
//! [`calendar`] and [`retention`] decide, [`claims`] calls Kubernetes, and [`group_snapshot`] takes the PVCs of a pod at one instant.
//! Runs that were missed while no operator ran are made up by a
//! single run. A snapshot's name is derived from PVC, schedule and time, so a retry after a crash creates no duplicate.

mod calendar;
mod claims;
mod group_snapshot;
mod metrics;
mod quota;
mod retention;
mod round;
mod snapshot;

use std::sync::Arc;
use std::time::Duration;

use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use k8s_openapi::jiff::{SignedDuration, Timestamp};
use kube::ResourceExt;
use kube::api::Api;
use kube::runtime::controller::{Action, Controller};
use kube::runtime::watcher;

pub(crate) use self::calendar::Calendar;
use self::claims::Claim;
use self::round::{Attempts, Due};
pub(crate) use self::snapshot::ScheduledSnapshot;
use crate::conditions::{Finding, conditions, ready, transitions};
use crate::context::{Context, Error, write_status};
use crate::crds::{SnapshotSchedule, SnapshotScheduleStatus};
use crate::{decoding, groups};

const MANAGER: &str = "cairn-operator-schedule";
/// The longest requeue interval. New PVCs and unfinished snapshots are polled, not watched.
const POLL_MAX: Duration = Duration::from_secs(60);
/// The requeue interval while new snapshots are not ready.
const POLL_MIN: Duration = Duration::from_secs(5);
/// How long a snapshot may take before it is reported as overdue.
const GRACE: SignedDuration = SignedDuration::from_mins(5);
/// Snapshots are dated by the API server, whose clock may be behind this one.
const SKEW: SignedDuration = SignedDuration::from_secs(30);

pub(crate) async fn run(context: Arc<Context>) {
    let schedules = Api::<SnapshotSchedule>::all(context.watching.clone());
    let controller = Controller::new(schedules, watcher::Config::default());
    let (port, store) = (context.metrics.clone(), controller.store());
    let _export = port.export("schedules", move || metrics::text(&store.state()));
    let attempts: Arc<Attempts> = Arc::default();
    decoding::drive(controller, context, move |schedule, context| {
        reconcile(schedule, context, Arc::clone(&attempts))
    })
    .await;
}

async fn reconcile(
    schedule: Arc<SnapshotSchedule>,
    context: Arc<Context>,
    attempts: Arc<Attempts>,
) -> Result<Action, Error> {
    let now = Timestamp::now();
    let old = schedule.status.clone().unwrap_or_default();
    let mut new = SnapshotScheduleStatus {
        observed_generation: schedule.metadata.generation.unwrap_or_default(),
        next: None,
        ..old.clone()
    };
    let (findings, pause) = match Calendar::new(&schedule.spec.schedule, schedule.spec.time_zone.as_deref()) {
        Ok(calendar) => carry_out(&context, &attempts, &schedule, &calendar, now, &mut new).await?,
        Err(problem) => (vec![Finding::bad("Ready", "ScheduleInvalid", problem)], POLL_MAX),
    };
    new.conditions = conditions(&old.conditions, &findings, new.observed_generation);
    write_status(&context.client, MANAGER, &*schedule, &new).await?;
    context
        .emit_events(&*schedule, &transitions(&old.conditions, &findings))
        .await;
    Ok(Action::requeue(pause))
}

/// Takes the snapshots that are due and deletes expired ones. Returns the findings and the requeue interval.
async fn carry_out(
    context: &Context,
    attempts: &Attempts,
    schedule: &SnapshotSchedule,
    calendar: &Calendar,
    now: Timestamp,
    status: &mut SnapshotScheduleStatus,
) -> Result<(Vec<Finding>, Duration), Error> {
    let (namespace, name) = (schedule.namespace().unwrap_or_default(), schedule.name_any());
    let spec = &schedule.spec;
    let Some(mut taken) = claims::taken(context, &namespace, &name).await? else {
        let remedy =
            "the VolumeSnapshot API is missing: install its CRDs and a snapshot controller, then `helm upgrade` Cairn";
        let finding = Finding::bad("Ready", "NoSnapshots", remedy);
        return Ok((vec![finding], POLL_MAX));
    };
    let claims = claims::find(context, &namespace, &spec.claims).await?;
    let made = schedule.creation_timestamp().map_or(now, |time| time.0);
    let since = status.last_scheduled.as_ref().map_or(made, |time| time.0);
    let due = calendar.due(since, now).filter(|_| !spec.suspend);
    let mut failure: Option<anyhow::Error> = None;
    let names: Vec<&str> = claims.iter().map(|claim| claim.name.as_str()).collect();
    if let Some(last) = due {
        let due: Due<'_> = Due {
            claims: &claims,
            taken: &taken,
            replacing: calendar.replacing(&names, &taken, &spec.keep, now),
            first: calendar.next(since).unwrap_or(last),
            last,
        };
        failure = Box::pin(attempts.take(context, schedule, &due)).await.err();
        if failure.is_none() {
            status.last_scheduled = Some(Time(last));
        }
        taken = claims::taken(context, &namespace, &name).await?.unwrap_or_default();
    }
    failure = failure.or(Box::pin(clear(context, schedule, calendar, &taken)).await.err());
    let hook: Option<Finding> = context.hooks.failure(&namespace, &names).await.unwrap_or_else(|error| {
        failure.get_or_insert(error);
        None
    });
    let too_large: Option<Finding> = groups::too_large(&context.client, &namespace, &names).await?;
    status.claims = count(claims.len());
    status.snapshots = count(taken.len());
    status.next = calendar.next(now).filter(|_| !spec.suspend).map(Time);
    let asked = status.last_scheduled.as_ref().map(|time| time.0);
    status.last_success = asked.and_then(|asked| last_success(&claims, &taken, asked));
    let first_due: Option<Timestamp> = served_until(schedule, status).and_then(|since| calendar.next(since));
    let (recent, is_all_ready) = recent(&claims, &taken, asked, first_due, now);
    let pause = if is_all_ready && failure.is_none() {
        POLL_MAX
    } else {
        POLL_MIN
    };
    let recent: Finding = failure.map_or(recent, |error| Finding::bad("Recent", "Failed", format!("{error:#}")));
    let good: Finding = hook
        .or(too_large)
        .unwrap_or_else(|| outlook(status.next.as_ref(), spec.suspend));
    let until = status.next.as_ref().map(|next| next.0.duration_since(now));
    let until = until
        .and_then(|until| Duration::try_from(until).ok())
        .unwrap_or(POLL_MAX);
    Ok((
        vec![ready(std::slice::from_ref(&recent), good), recent],
        pause.min(until),
    ))
}

fn outlook(next: Option<&Time>, is_suspended: bool) -> Finding {
    match (next, is_suspended) {
        (_, true) => Finding::underway("Ready", "Suspended", "no snapshots are made while spec.suspend is true"),
        (Some(next), _) => Finding::good(
            "Ready",
            "Scheduled",
            format!("the next snapshots are made at {}", next.0),
        ),
        (None, _) => Finding::bad(
            "Ready",
            "NeverDue",
            "there is no day and time that the schedule matches",
        ),
    }
}

/// Deletes the snapshots that no retention rule keeps.
async fn clear(
    context: &Context,
    schedule: &SnapshotSchedule,
    calendar: &Calendar,
    taken: &[ScheduledSnapshot],
) -> anyhow::Result<()> {
    let (namespace, spec) = (schedule.namespace().unwrap_or_default(), &schedule.spec);
    if spec.suspend || calendar.surplus(taken, &spec.keep, Timestamp::now()).is_empty() {
        return Ok(());
    }
    let verified: Vec<ScheduledSnapshot> = claims::verified(context, &namespace, &schedule.name_any()).await?;
    for gone in calendar.surplus(&verified, &spec.keep, Timestamp::now()) {
        claims::delete(context, &namespace, &gone.name).await?;
    }
    Ok(())
}

/// The oldest of the latest ready snapshots of the PVCs that existed at `asked`. For a PVC without one, its creation
/// counts.
fn last_success(claims: &[Claim], taken: &[ScheduledSnapshot], asked: Timestamp) -> Option<Time> {
    let had_a_chance = claims.iter().filter(|claim| claim.since <= asked);
    had_a_chance
        .map(|claim| last_good(claim, taken).unwrap_or(claim.since))
        .min()
        .map(Time)
}

fn count(length: usize) -> i64 {
    i64::try_from(length).unwrap_or(i64::MAX)
}

/// When a PVC's newest ready snapshot was taken.
fn last_good(claim: &Claim, taken: &[ScheduledSnapshot]) -> Option<Timestamp> {
    let good = taken
        .iter()
        .filter(|snapshot| snapshot.is_good && snapshot.claim == claim.name);
    let now = Timestamp::now();
    good.map(|snapshot| snapshot.at)
        .filter(|at| !Calendar::is_ahead(*at, now))
        .max()
}

/// The time up to which every PVC has its scheduled snapshots. `None` if the schedule is suspended.
fn served_until(schedule: &SnapshotSchedule, status: &SnapshotScheduleStatus) -> Option<Timestamp> {
    let last: Option<&Time> = status.last_success.as_ref().or(status.last_scheduled.as_ref());
    let done: Option<Timestamp> = last.and_then(|last| last.0.checked_add(SKEW).ok());
    done.max(schedule.creation_timestamp().map(|made| made.0))
        .filter(|_| !schedule.spec.suspend)
}

/// The condition `Recent`: whether each PVC that existed at `asked` has the snapshot that was requested then. The flag
/// is true if none is outstanding.
fn recent(
    claims: &[Claim],
    taken: &[ScheduledSnapshot],
    asked: Option<Timestamp>,
    first_due: Option<Timestamp>,
    now: Timestamp,
) -> (Finding, bool) {
    // All good states share one reason, so that routine snapshots cause no events.
    let good = |message: String| Finding::good("Recent", "AsScheduled", message);
    let Some(asked) = asked else {
        return (
            good("no snapshot has been due since this schedule was created".to_owned()),
            true,
        );
    };
    let lacks = |claim: &&Claim| {
        claim.since <= asked && last_good(claim, taken).is_none_or(|last| asked.duration_since(last) > SKEW)
    };
    let missing: Vec<&Claim> = claims.iter().filter(lacks).collect();
    let Some(first) = missing.first() else {
        return (good(format!("every PVC has its snapshot of {asked}")), true);
    };
    if now.duration_since(first_due.unwrap_or(asked).min(asked)) < GRACE {
        let message = format!("{} snapshots of {asked} are being made", missing.len());
        return (good(message), false);
    }
    let problem = taken
        .iter()
        .filter(|snapshot| snapshot.claim == first.name && snapshot.at >= asked)
        .find_map(|snapshot| snapshot.problem.as_deref());
    let problem =
        problem.unwrap_or("the snapshot controller reports no status for it: check that the controller is running");
    let message = format!(
        "{} PVCs have no snapshot of {asked}, the first is {}: {problem}",
        missing.len(),
        first.name
    );
    (Finding::bad("Recent", "Overdue", message), false)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use kube::api::ListParams;
    use kube::core::{Request, Selector};

    use super::*;
    use crate::crds::SnapshotScheduleSpec;

    fn at(time: &str) -> Timestamp {
        format!("2026-12-{time}Z").parse().unwrap()
    }

    /// Of a schedule that was made on Tuesday the 1st.
    fn due(times: &str, last_success: Option<&str>, suspend: bool) -> Option<Timestamp> {
        let spec = SnapshotScheduleSpec {
            schedule: times.to_owned(),
            suspend,
            ..SnapshotScheduleSpec::default()
        };
        let mut schedule = SnapshotSchedule::new("s", spec);
        schedule.metadata.creation_timestamp = Some(Time(at("01T12:00:00")));
        let status = SnapshotScheduleStatus {
            last_success: last_success.map(|last| Time(at(last))),
            ..SnapshotScheduleStatus::default()
        };
        metrics::first_due(&schedule, &status)
    }

    #[test]
    fn a_schedule_is_late_by_its_own_times() {
        for (times, last_success, expected, why) in [
            ("@weekly", None, "06T00:00:00", "it has never run"),
            ("@weekly", Some("06T00:00:01"), "13T00:00:00", "it has run once"),
            ("@weekly", Some("05T23:59:59"), "13T00:00:00", "dated by a slow clock"),
            ("@hourly", Some("01T03:00:00"), "01T13:00:00", "an older claim"),
        ] {
            assert_eq!(due(times, last_success, false), Some(at(expected)), "{why}");
        }
        assert_eq!(due("@hourly", Some("02T03:00:00"), true), None);
        assert_eq!(due("often", None, false), Some(at("01T12:00:00")));
    }

    #[test]
    fn snapshots_that_fail_each_minute_are_overdue_although_the_newest_is_young() {
        let claims: [Claim; 1] = [Claim {
            name: "data".to_owned(),
            uid: String::new(),
            since: at("01T03:00:00"),
        }];
        let first: Option<Timestamp> = due("* * * * *", Some("01T03:00:00"), false);
        let reason = |now: &str| recent(&claims, &[], Some(at(now)), first, at(now)).0.reason;
        assert_eq!(
            [reason("01T12:05:00"), reason("01T12:06:00")],
            ["AsScheduled", "Overdue"]
        );
    }

    #[test]
    fn no_schedule_that_the_schema_accepts_panics_or_hangs() {
        decoding::extremes::survives(|all: &[SnapshotSchedule]| {
            let now: Timestamp = at("01T12:00:00");
            let times: Vec<Timestamp> = all
                .iter()
                .filter_map(|own| Some(own.status.as_ref()?.last_scheduled.as_ref()?.0))
                .collect();
            let taken: Vec<ScheduledSnapshot> = times
                .iter()
                .map(|at| ScheduledSnapshot {
                    name: at.to_string(),
                    at: *at,
                    is_good: true,
                    is_cut: true,
                    ..ScheduledSnapshot::default()
                })
                .collect();
            let texts: BTreeSet<&str> = all.iter().map(|own| own.spec.schedule.as_str()).collect();
            let zones: BTreeSet<Option<&str>> = all.iter().map(|own| own.spec.time_zone.as_deref()).collect();
            let calendars = texts
                .iter()
                .flat_map(|text| zones.iter().flat_map(|zone| Calendar::new(text, *zone)));
            for calendar in calendars {
                for time in &times {
                    assert!(calendar.next(*time).is_none_or(|next| next > *time));
                    assert!(calendar.due(*time, now).is_none_or(|due| due <= now));
                }
            }
            let daily: Calendar = Calendar::new("@daily", None).unwrap();
            for mut schedule in all.iter().cloned() {
                assert!(daily.expired(taken.iter().collect(), &schedule.spec.keep, now).len() < taken.len());
                if let Ok(selector) = Selector::try_from(schedule.spec.claims.clone()) {
                    Request::new("/claims")
                        .list(&ListParams::default().labels_from(&selector))
                        .unwrap();
                }
                schedule.spec.schedule = "@daily".to_owned();
                metrics::text(&[schedule.into()]);
            }
        });
    }
}
