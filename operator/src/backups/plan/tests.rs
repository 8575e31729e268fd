//! Plans of a nightly schedule, against lists of backups.

use serde_json::json;

use super::*;
use crate::backups::subjects::Subject;
use crate::hash::hash;

/// A nightly schedule for two claims together, on a day after its creation.
fn plan(cluster: &str, day: u64) -> Plan {
    let schedule = json!({"metadata": {"name": "nightly", "namespace": "shop", "creationTimestamp": time(0)}, "spec": {"schedule": "", "target": "s3", "together": true, "keep": {"latest": 2}}});
    let claims: [Claim; 2] = ["a", "b"].map(|volume| Claim {
        name: volume.to_owned(),
        volume: volume.to_owned(),
        ..Claim::default()
    });
    Plan::new(
        &serde_json::from_value(schedule).unwrap(),
        Calendar::new("@daily", None).unwrap(),
        claims.into(),
        (BackupOwner::new(cluster, "shop", 0), Arc::default()),
        time(day * DAY_S + 60).0,
    )
}

/// Those of all days up to one, of which the first was verified.
fn backups(volume: &str, last: u64) -> Vec<Listed> {
    let id = |day: u64| BackupId {
        volume: volume.to_owned(),
        sequence: day,
        created_unix_s: day * DAY_S,
        name: plan("here", day).name(day * DAY_S),
        size_bytes: 0,
        session: Default::default(),
    };
    (0..=last)
        .map(|day| Listed {
            id: id(day),
            verified_unix_s: (day == 0).then_some(1),
            is_damaged: false,
            lost_bytes: 0,
        })
        .collect()
}

/// The backups of both claims.
fn both(last: u64) -> Vec<Listed> {
    [backups("a", last), backups("b", last)].concat()
}

/// Derives a plan again after its inputs were changed.
fn replanned(plan: Plan) -> Plan {
    let known = (plan.owner, plan.subjects);
    Plan::new(&plan.schedule, plan.calendar, plan.claims, known, plan.now)
}

fn days(ids: &[&BackupId]) -> Vec<u64> {
    ids.iter().map(|id| id.sequence).collect()
}

#[test]
fn only_its_own_expire_and_neither_the_last_verified_one_nor_half_a_group() {
    let mut all: Vec<Listed> = both(4);
    assert_eq!(days(&plan("here", 4).expired(&all)), [1, 2, 1, 2]);
    assert!(plan("elsewhere", 4).own(&all).is_empty());
    all[4].is_damaged = true;
    assert_eq!(
        days(&plan("here", 4).expired(&all)),
        [1, 1],
        "a damaged one does not count, and its substitute stays whole"
    );
    let mut short: Plan = plan("here", 4);
    (short.schedule.spec.keep.latest, all[8].is_damaged) = (1, true);
    assert_eq!(days(&short.expired(&all)), [1, 1], "only day 2 is intact for both");
    all.pop();
    assert_eq!(
        (plan("here", 4).lacking(&all).len(), plan("here", 4).expired(&all).len()),
        (1, 0)
    );
}

#[test]
fn a_schedule_that_is_named_like_its_backups_adds_none_to_them() {
    let (plan, mut all): (Plan, Vec<Listed>) = (plan("here", 4), backups("a", 4));
    for backup in &mut all {
        backup.id.name = BackupOwner::new("here", "ci", 0).backup_name(&plan.name(0), backup.id.created_unix_s);
    }
    assert!(plan.own(&all).is_empty());
}

#[test]
fn backups_that_are_noted_as_damaged_stay_for_their_term() {
    let (mut plan, mut all): (Plan, Vec<Listed>) = (plan("here", 6), backups("a", 6));
    (plan.schedule.spec.together, plan.schedule.spec.keep.daily) = (false, 4);
    all[1..6].iter_mut().for_each(|backup| backup.is_damaged = true);
    assert_eq!(days(&plan.expired(&all)), [1, 2]);
}

#[test]
fn backups_that_lack_blocks_push_no_complete_one_out() {
    let (mut plan, mut all): (Plan, Vec<Listed>) = (plan("here", 6), backups("a", 6));
    plan.schedule.spec.together = false;
    all[3..].iter_mut().for_each(|backup| backup.lost_bytes = 4096);
    assert_eq!(days(&plan.expired(&all)), [3, 4]);
    assert_eq!(plan.newest(&all, "a", false), Some(&all[2].id));
    assert_eq!(plan.flawed(&all).len(), 1);
}

#[test]
fn nothing_of_a_volume_or_its_group_expires_while_its_replicas_differ() {
    let (mut plan, all): (Plan, Vec<Listed>) = (plan("here", 4), both(4));
    plan.differing.insert("a".to_owned());
    assert!(plan.expired(&all).is_empty());
    plan.schedule.spec.together = false;
    assert_eq!(plan.expired(&all), [&all[6].id, &all[7].id]);
}

#[test]
fn a_restore_is_due_a_week_after_the_last_one() {
    assert_eq!(
        days(&plan("here", 7).unverified(&[backups("a", 6), backups("b", 7)].concat())),
        [7]
    );
    assert_eq!(days(&plan("here", 1).unverified(&backups("a", 1)[1..])), [1]);
}

#[test]
fn a_group_is_backed_up_again_when_a_member_falls_asleep_or_wakes() {
    let all: Vec<Listed> = both(4);
    for (asleep, lacking) in [([false, true], 1), ([false, false], 2), ([true, true], 0)] {
        let mut before = plan("here", 4);
        [before.claims[0].is_asleep, before.claims[1].is_asleep] = asleep;
        before.claims[1].since = before.now;
        let after = replanned(before);
        assert_eq!(
            (after.lacking(&all).len(), after.is_all_asleep),
            (lacking, lacking == 0)
        );
    }
}

#[test]
fn no_schedule_that_the_schema_accepts_panics_hangs_or_expires_the_newest_backup() {
    crate::decoding::extremes::survives(|schedules: &[BackupSchedule]| {
        let all: Vec<Listed> = both(9);
        for schedule in schedules {
            let (mut schedule, usual): (BackupSchedule, Plan) = (schedule.clone(), plan("here", 9));
            schedule.metadata = usual.schedule.metadata;
            let calendar: Calendar =
                Calendar::new(&schedule.spec.schedule, schedule.spec.time_zone.as_deref()).unwrap_or(usual.calendar);
            let known = (usual.owner, usual.subjects);
            let plan = Plan::new(&schedule, calendar, usual.claims, known, usual.now);
            assert!(!days(&plan.expired(&all)).contains(&9));
            assert!(days(&plan.unverified(&all)).iter().all(|day| *day == 9));
        }
    });
}

fn pod() -> Pod {
    let volumes = ["a", "b"].map(|claim| json!({"name": claim, "persistentVolumeClaim": {"claimName": claim}}));
    serde_json::from_value(json!({"spec": {"containers": [], "volumes": volumes}})).unwrap()
}

/// The same without `together`, for the claims of one pod.
fn plan_of_pod(day: u64) -> Plan {
    let mut plan: Plan = plan("here", day);
    plan.schedule.spec.together = false;
    plan.group(&[pod()], &[]);
    plan
}

fn subject(together: &[&str]) -> Subject {
    Subject {
        together: together.iter().map(|volume| (*volume).to_owned()).collect(),
        ..Subject::default()
    }
}

/// That of day 4, on which `a` was backed up with these volumes.
fn plan_after(together: &[&str], all: &[Listed]) -> Plan {
    let mut plan = plan_of_pod(4);
    plan.subjects = Subjects::with(&all[4].id, subject(together)).into();
    plan.group(&[pod()], all);
    plan
}

#[test]
fn a_newcomer_has_its_whole_group_backed_up_once() {
    let all = backups("a", 4);
    let mut plan = plan_after(&["a"], &all);
    assert_eq!((plan.groups().len(), plan.lacking(&all).len()), (1, 2));
    assert_eq!(plan.instant(&all, &plan.claims), 4 * DAY_S + 1);

    let [a, b] = ["a", "b"].map(|volume| extra(volume, 1));
    let together = subject(&["a", "b"]);
    plan.subjects = Subjects::with(&a.id, together.clone()).and(&b.id, together).into();
    let mut all = [all, vec![a]].concat();
    plan.group(&[pod()], &all);
    assert_eq!(plan.lacking(&all).len(), 1, "the instant is completed");
    all.push(b);
    plan.group(&[pod()], &all);
    assert!(plan.lacking(&all).is_empty());
}

#[test]
fn claims_that_were_backed_up_apart_get_one_instant_when_a_pod_joins_them() {
    let (mut plan, all) = (plan_of_pod(4), both(4));
    plan.subjects = Subjects::with(&all[4].id, Subject::default())
        .and(&all[9].id, Subject::default())
        .into();
    plan.group(&[], &all);
    assert!(plan.lacking(&all).is_empty());
    plan.group(&[pod()], &all);
    assert_eq!(plan.lacking(&all).len(), 2);
}

/// A backup so many seconds after that of day 4.
fn extra(volume: &str, seconds: u64) -> Listed {
    let mut backup: Listed = backups(volume, 4).pop().unwrap();
    backup.id.sequence += seconds;
    backup.id.created_unix_s += seconds;
    backup.id.name = plan("here", 4).name(backup.id.created_unix_s);
    backup
}

#[test]
fn backups_between_two_scheduled_times_push_no_scheduled_one_out() {
    let mut plan: Plan = plan("here", 4);
    plan.schedule.spec.together = false;
    let all: Vec<Listed> = [backups("a", 4), [1, 2, 3].map(|seconds| extra("a", seconds)).into()].concat();
    assert_eq!(days(&plan.expired(&all)), [1, 2, 5]);
}

#[test]
fn newcomers_add_no_scheduled_instant_to_their_group() {
    // Six PVCs join, of which the first few existed at the scheduled time.
    let kept = |existing: u64| {
        let (mut plan, mut all): (Plan, Vec<Listed>) = (plan("here", 4), backups("a", 4));
        all.extend((1..=6).map(|seconds| extra("a", seconds)));
        plan.claims.truncate(1);
        for joined in 1..=6 {
            let volume = format!("b{joined}");
            all.extend((joined..=6).map(|seconds| extra(&volume, seconds)));
            let since: Timestamp = time(if joined <= existing { 0 } else { 4 * DAY_S + joined }).0;
            plan.claims.push(Claim {
                volume,
                since,
                ..Claim::default()
            });
        }
        let expired: Vec<&BackupId> = plan.expired(&all);
        let ids = all.iter().map(|backup| &backup.id);
        days(&Vec::from_iter(
            ids.filter(|id| id.volume == "a" && !expired.contains(id)),
        ))
    };
    assert_eq!(kept(0), [0, 3, 4, 9, 10], "one verified, two scheduled and two latest");
    assert_eq!(kept(6), kept(0));
    assert_eq!(kept(2), [0, 3, 4, 6, 9, 10], "and the first that has all that existed");
}

#[test]
fn a_member_that_an_instant_lacks_is_no_newcomer() {
    assert_eq!(plan_after(&["a", "b"], &backups("a", 4)).groups().len(), 1);
}

#[test]
fn a_new_claim_without_a_pod_has_no_backup_of_a_time_before_it_existed() {
    let mut plan = plan_of_pod(4);
    plan.claims[1].since = plan.now;
    plan.group(&[], &[]);
    assert_eq!(plan.instant(&[], &plan.claims[1..]), 4 * DAY_S + 60);
}

#[test]
fn the_claims_of_a_pod_share_their_instants_without_together() {
    let (plan, mut all) = (plan_of_pod(4), [backups("a", 4), backups("b", 3)].concat());
    assert_eq!(plan.groups().len(), 1);
    assert!(plan.expired(&all).is_empty(), "the last instant is not whole");
    let later: u64 = plan.instant_after(plan.instant(&all, &plan.claims));
    all[8].id.name = plan.name(later);
    assert_eq!(plan.lacking(&all)[0].volume, "a", "one member has a later instant");
    all[4].id.name = plan.name(later);
    assert!(plan.lacking(&all).is_empty());
}

#[test]
fn claims_stay_a_group_while_their_pod_is_away() {
    let (mut plan, all) = (plan_of_pod(4), backups("a", 3));
    plan.group(&[], &all);
    assert_eq!(plan.groups().len(), 2);
    plan.subjects = Subjects::with(&all[3].id, subject(&["a", "b"])).into();
    plan.group(&[], &all);
    assert_eq!(plan.groups().len(), 1);
}

#[test]
fn the_rest_of_a_pods_claims_is_backed_up_again_when_one_falls_asleep() {
    let (mut usual, all) = (plan_of_pod(4), backups("a", 4));
    (usual.claims[1].is_asleep, usual.claims[1].since) = (true, usual.now);
    usual.subjects = Subjects::with(&all[4].id, subject(&["a", "b"])).into();
    assert_eq!(replanned(usual).lacking(&all).len(), 1);
}

#[test]
fn a_weak_hash_counts_only_with_the_namespace_in_the_manifest() {
    let (mut plan, mut all) = (plan("here", 0), backups("a", 0));
    all[0].id.name = format!("nightly-{}-19700101-000000", hash("here/shop"));
    for (namespace, count) in [("shop", 1), ("colliding", 0)] {
        let noted = Subject {
            namespace: namespace.to_owned(),
            ..Subject::default()
        };
        plan.subjects = Subjects::with(&all[0].id, noted).into();
        assert_eq!(plan.own(&all).len(), count);
    }
}

#[test]
fn a_backup_replaces_one_that_retention_can_delete() {
    let replaces = |last: u64, lock_days: u32| {
        let mut plan: Plan = plan_of_pod(last + 1);
        plan.schedule.spec.lock_days = lock_days;
        plan.replaces(&both(last), &plan.claims)
    };
    assert_eq!([replaces(0, 0), replaces(1, 0), replaces(1, 30)], [false, true, false]);
}
