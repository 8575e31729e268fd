//! Derives from the existing backups which ones a schedule has to create, verify and expire.
//!
//! A backup's name has its schedule, cluster and namespace ([`BackupOwner`]), so no schedule shows or expires another's backups.
//!
//! It also has the time for which the backup was due, and the members of a group share the name. If only some members
//! have that backup and it cannot be completed, all are backed up again under a later time, which then is the one that
//! each needs.
//!
//! A group is also backed up again when a PVC joins it after its backup, or two groups merge, because a restore takes
//! the newest backup of each. A PVC for each run of a job would then push out the history of the others. So `keep` is
//! applied twice: to all backups of a volume, and to the first good one after each scheduled time. What either keeps
//! stays, so a change of the schedule's times deletes nothing early.
//!
//! That first backup is the group's: a new member's own first backup does not count, or every join would keep one more
//! backup of all members.

#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use cairn_backup::{BackupId, Listed};
use k8s_openapi::api::core::v1::Pod;
use k8s_openapi::jiff::Timestamp;
use kube::ResourceExt as _;

use super::pod::time;
use super::subjects::Subjects;
use crate::backup_owner::{BackupOwner, ScheduledName};
use crate::claims::Claim;
use crate::crds::{BackupSchedule, Frequency};
use crate::groups::{self, Set};
use crate::schedule::{Calendar, ScheduledSnapshot};

const DAY_S: u64 = 86_400;
/// Tolerance for the verification interval, because weekly backups are not exactly a week apart.
const SLACK_S: u64 = 1800;

pub(super) struct Plan {
    pub(super) schedule: BackupSchedule,
    pub(super) calendar: Calendar,
    /// The selected PVCs, except those whose volume is asleep (archived).
    pub(super) claims: Vec<Claim>,
    sleepers: Vec<Claim>,
    /// The PVCs of `claims`, grouped by the pods that use them.
    groups: Vec<Vec<Claim>>,
    /// For each volume, the earliest time that the name of its next backup may have.
    earliest_unix_s: BTreeMap<String, u64>,
    /// The PVCs that began empty in place of one with backups, and wait for confirmation ([`Subjects::is_suspect`]).
    pub(super) suspects: Vec<String>,
    /// The volumes whose replicas may have diverged. Their new backups may be of the wrong version, so none expires.
    pub(super) differing: BTreeSet<String>,
    pub(super) subjects: Arc<Subjects>,
    pub(super) is_all_asleep: bool,
    /// The latest time at which backups were due.
    pub(super) due: Timestamp,
    now: Timestamp,
    owner: BackupOwner,
}

impl Plan {
    pub(super) fn new(
        schedule: &BackupSchedule,
        calendar: Calendar,
        mut claims: Vec<Claim>,
        (owner, subjects): (BackupOwner, Arc<Subjects>),
        now: Timestamp,
    ) -> Self {
        let namespace: String = schedule.namespace().unwrap_or_default();
        let suspects = claims.extract_if(.., |claim| subjects.is_suspect(&namespace, claim));
        let suspects: Vec<String> = suspects.map(|claim| claim.name).collect();
        let made: Timestamp = schedule.creation_timestamp().map_or(now, |time| time.0);
        // A whole group needs a new backup when a member joins, falls asleep or wakes.
        let joined = claims
            .iter()
            .filter(|_| schedule.spec.together)
            .map(|claim| claim.since);
        let times = joined.chain(calendar.due(made, now)).chain([made]);
        Self {
            due: times
                .filter(|time| !Calendar::is_ahead(*time, now))
                .max()
                .unwrap_or(now),
            now,
            owner,
            suspects,
            differing: BTreeSet::new(),
            sleepers: claims.iter().filter(|claim| claim.is_asleep).cloned().collect(),
            subjects,
            groups: (claims.iter().filter(|claim| !claim.is_asleep))
                .map(|claim| vec![claim.clone()])
                .collect(),
            earliest_unix_s: BTreeMap::new(),
            schedule: schedule.clone(),
            calendar,
            is_all_asleep: !claims.is_empty() && claims.iter().all(|claim| claim.is_asleep),
            claims: claims.into_iter().filter(|claim| !claim.is_asleep).collect(),
        }
    }

    /// The volumes that were in the same group backup as this PVC's latest backup.
    fn last_group(&self, all: &[Listed], claim: &Claim) -> Option<&[String]> {
        Some(&self.subjects.of(&self.of(all, &claim.volume).pop()?.id)?.together)
    }

    /// Groups the PVCs by the pods that use them.
    pub(super) fn group(&mut self, pods: &[Pod], all: &[Listed]) {
        let last_group = |claim: &Claim| {
            let together: &[String] = self.last_group(all, claim)?;
            let members = self.claims.iter().filter(|other| together.contains(&other.volume));
            Some(members.map(|other| other.name.as_str()).collect())
        };
        let earlier: Vec<Vec<&str>> = self.claims.iter().filter_map(last_group).collect();
        let found: Vec<Vec<&Claim>> = groups::split(pods, &earlier, &self.claims, |claim| &claim.name);
        let found: Vec<Vec<Claim>> = found
            .into_iter()
            .map(|group| group.into_iter().cloned().collect())
            .collect();
        self.earliest_unix_s.clear();
        for group in &found {
            let unix_s: u64 = self.earliest(all, group);
            self.earliest_unix_s
                .extend(group.iter().map(|claim| (claim.volume.clone(), unix_s)));
        }
        self.groups = found;
    }

    /// The earliest time for a group's next backup: after backups that covered only part of the group, and not before
    /// the arrival of a PVC that has no backup yet.
    fn earliest(&self, all: &[Listed], group: &[Claim]) -> u64 {
        let parts: Vec<Set> = self.served_parts(all, group);
        let is_divided: bool = parts.iter().any(|part| part.len() < group.len());
        (0..group.len())
            .filter(|place| !parts.iter().any(|part| part.contains(place)))
            .map(|place| group[place].since)
            .filter(|since| !Calendar::is_ahead(*since, self.now))
            .map(|since| since.as_second().cast_unsigned())
            .chain(is_divided.then(|| self.instant(all, group) + 1))
            .max()
            .unwrap_or(0)
    }

    /// The subsets of a group that were backed up together since the schedule was due, even if incompletely.
    fn served_parts(&self, all: &[Listed], group: &[Claim]) -> Vec<Set> {
        let due_s: u64 = self.due.as_second().cast_unsigned();
        let served = group
            .iter()
            .filter(|claim| self.times(all, claim).iter().any(|unix_s| *unix_s >= due_s));
        groups::join(served.map(|claim| {
            // Without the backup's manifest, any other member may have been meant to be in the same group backup.
            let together: Option<&[String]> = self.last_group(all, claim);
            let is_with = |volume: &String| *volume == claim.volume || together.is_none_or(|own| own.contains(volume));
            (0..group.len())
                .filter(|place| is_with(&group[*place].volume))
                .collect()
        }))
    }

    /// The times in the names of a PVC's backups, except those in the future.
    fn times(&self, all: &[Listed], claim: &Claim) -> Vec<u64> {
        self.of(all, &claim.volume)
            .into_iter()
            .filter_map(|backup| Some(ScheduledName::parse(&backup.id.name)?.due_unix_s))
            .filter(|unix_s| !Calendar::is_ahead(time(*unix_s).0, self.now))
            .collect()
    }

    /// The groups of PVCs that each get one crash-consistent group backup.
    pub(super) fn groups(&self) -> Vec<&[Claim]> {
        match self.schedule.spec.together {
            true => vec![&self.claims],
            false => self.groups.iter().map(Vec::as_slice).collect(),
        }
    }

    /// The name of this schedule's backups for the given time.
    pub(super) fn name(&self, unix_s: u64) -> String {
        self.owner.backup_name(&self.schedule.name_any(), unix_s)
    }

    /// The time for which every member of a group needs a backup. A member that falls asleep gets a newer backup, so
    /// the others then need one without it.
    pub(super) fn instant(&self, all: &[Listed], group: &[Claim]) -> u64 {
        let times = group.iter().flat_map(|claim| self.times(all, claim));
        let earliest = group.iter().filter_map(|claim| self.earliest_unix_s.get(&claim.volume));
        let earlier = group.iter().filter_map(|claim| self.last_group(all, claim)).flatten();
        let departed = earlier.filter_map(|volume| self.sleepers.iter().find(|claim| claim.volume == *volume));
        departed
            .filter(|claim| !Calendar::is_ahead(claim.since, self.now))
            .map(|claim| claim.since.as_second().cast_unsigned())
            .chain(times)
            .chain(earliest.copied())
            .fold(self.due.as_second().cast_unsigned(), u64::max)
    }

    /// A later time to back a group up for, when its backup for `unix_s` cannot be completed.
    pub(super) fn instant_after(&self, unix_s: u64) -> u64 {
        self.now.as_second().cast_unsigned().max(unix_s + 1)
    }

    pub(super) fn own<'a>(&self, all: &'a [Listed]) -> Vec<&'a Listed> {
        let (schedule, namespace): (String, String) =
            (self.schedule.name_any(), self.schedule.namespace().unwrap_or_default());
        let is_proved = |id: &BackupId| {
            ScheduledName::parse(&id.name).is_some_and(|name| !name.is_weak())
                || self
                    .subjects
                    .of(id)
                    .is_some_and(|subject| subject.namespace == namespace)
        };
        all.iter()
            .filter(|backup| self.owner.schedule_of(&backup.id.name) == Some(&schedule) && is_proved(&backup.id))
            .collect()
    }

    /// This schedule's backups of one volume, oldest first.
    fn of<'a>(&self, all: &'a [Listed], volume: &str) -> Vec<&'a Listed> {
        let rest: &[Listed] = &all[all.partition_point(|backup| backup.id.volume.as_str() < volume)..];
        self.own(&rest[..rest.partition_point(|backup| backup.id.volume == volume)])
    }

    pub(super) fn newest<'a>(&self, all: &'a [Listed], volume: &str, must_be_verified: bool) -> Option<&'a BackupId> {
        let is_good = |backup: &&Listed| backup.is_good() && (!must_be_verified || backup.verified_unix_s.is_some());
        let is_past = |backup: &&Listed| !Calendar::is_ahead(time(backup.id.created_unix_s).0, self.now);
        self.of(all, volume)
            .into_iter()
            .filter(is_past)
            .rfind(is_good)
            .map(|backup| &backup.id)
    }

    /// The PVCs that lack the backup that is due.
    pub(super) fn lacking(&self, all: &[Listed]) -> Vec<&Claim> {
        self.groups()
            .into_iter()
            .flat_map(|group| self.lacking_in(all, group))
            .collect()
    }

    /// The PVCs of one group that lack the backup that is due.
    pub(super) fn lacking_in<'a>(&self, all: &[Listed], group: &'a [Claim]) -> Vec<&'a Claim> {
        let time: String = cairn_backup::name_at(self.instant(all, group));
        let lacks = |claim: &&Claim| {
            self.of(all, &claim.volume)
                .iter()
                .all(|backup| !backup.id.name.ends_with(&time))
        };
        group.iter().filter(lacks).collect()
    }

    /// Whether retention will delete a backup of every member of the group, once each has a new, verified one.
    pub(super) fn replaces(&self, all: &[Listed], group: &[Claim]) -> bool {
        let now_s: u64 = self.now.as_second().cast_unsigned();
        let with_next = |claim: &Claim| {
            let own: Vec<&Listed> = self.of(all, &claim.volume);
            let next: Option<Listed> = own.last().map(|last| Listed {
                id: BackupId {
                    sequence: u64::MAX,
                    created_unix_s: now_s,
                    name: self.name(now_s),
                    ..last.id.clone()
                },
                verified_unix_s: Some(now_s),
                is_damaged: false,
                lost_bytes: 0,
            });
            own.into_iter().cloned().chain(next)
        };
        let mut after: Vec<Listed> = group.iter().flat_map(with_next).collect();
        after.sort_by(|one, other| one.id.cmp(&other.id));
        let lock_s: u64 = u64::from(self.schedule.spec.lock_days) * DAY_S;
        let mut gone: Vec<&BackupId> = self.expired(&after);
        gone.retain(|id| id.created_unix_s.saturating_add(lock_s) <= now_s);
        group
            .iter()
            .all(|claim| gone.iter().any(|id| id.volume == claim.volume))
    }

    /// The PVCs whose last backup is corrupt or lacks blocks, each with that backup.
    pub(super) fn flawed<'a>(&self, all: &'a [Listed]) -> Vec<(&Claim, &'a Listed)> {
        let lasts = (self.claims.iter()).filter_map(|claim| Some((claim, self.of(all, &claim.volume).pop()?)));
        lasts.filter(|(_, backup)| !backup.is_good()).collect()
    }

    /// The backups that are due for verification by a test restore.
    pub(super) fn unverified<'a>(&self, all: &'a [Listed]) -> Vec<&'a BackupId> {
        let days: u64 = match self.schedule.spec.verify.restore {
            Frequency::Always => 0,
            Frequency::Daily => 1,
            Frequency::Weekly => 7,
            Frequency::Monthly => 30,
            Frequency::Never => return Vec::new(),
        };
        let is_due = |newest: &&BackupId| {
            let proved: Option<&BackupId> = self.newest(all, &newest.volume, true);
            proved.is_none_or(|proved| {
                proved != *newest && proved.created_unix_s.abs_diff(newest.created_unix_s) + SLACK_S >= days * DAY_S
            })
        };
        self.claims
            .iter()
            .filter_map(|claim| self.newest(all, &claim.volume, false))
            .filter(is_due)
            .collect()
    }

    /// The backups that no retention rule keeps. No backup of a group expires before its next group backup is complete.
    ///
    /// A backup may be wrongly marked as corrupt, so the mark never shortens its retention. Neither a corrupt backup
    /// nor one that lacks blocks counts in place of a good one.
    pub(super) fn expired<'a>(&self, all: &'a [Listed]) -> Vec<&'a BackupId> {
        let mut expired: Vec<&BackupId> = Vec::new();
        let joins: BTreeSet<&BackupId> = self
            .groups()
            .into_iter()
            .flat_map(|group| self.joins(all, group))
            .collect();
        for backups in self.own(all).chunk_by(|one, next| one.id.volume == next.id.volume) {
            let mut unneeded: BTreeSet<String> = self.beyond_keep(backups, false);
            // Unlike corruption, missing blocks are certain, and may recur every night for months, so such backups can
            // expire.
            let incomplete = backups.iter().filter(|backup| backup.lost_bytes > 0);
            unneeded.extend(incomplete.map(|backup| backup.id.name.clone()));
            let mut scheduled: Vec<&Listed> = self.first_of_each_time(backups);
            scheduled.retain(|backup| !joins.contains(&backup.id));
            let outdated: BTreeSet<String> = self.beyond_keep(&scheduled, false);
            for backup in scheduled.iter().filter(|backup| !outdated.contains(&backup.id.name)) {
                unneeded.remove(&backup.id.name);
            }
            let names: BTreeSet<String> = &self.beyond_keep(backups, true) & &unneeded;
            let spared: [Option<&BackupId>; 2] =
                [false, true].map(|verified| self.newest(all, &backups[0].id.volume, verified));
            expired.extend(
                backups
                    .iter()
                    .map(|backup| &backup.id)
                    .filter(|id| names.contains(&id.name) && !spared.contains(&Some(id))),
            );
        }
        expired.retain(|id| !self.differing.contains(&id.volume));
        let is_one_group: bool = self.schedule.spec.together;
        for group in self
            .groups()
            .into_iter()
            .filter(|group| is_one_group || group.len() > 1)
        {
            let is_whole: bool = self.lacking_in(all, group).is_empty();
            let kept: BTreeSet<&String> = self.kept_instants(all, group, &expired.iter().copied().collect());
            let is_member = |id: &BackupId| is_one_group || group.iter().any(|claim| claim.volume == id.volume);
            expired.retain(|id| !is_member(id) || is_whole && !kept.contains(&id.name));
        }
        expired
    }

    /// The backups that are a member's first after a scheduled time, but that retention does not count for that time.
    ///
    /// The group's first backup counts. It may lack a PVC that existed then, for example after a failure, so the backup
    /// in which the last such PVC caught up counts too.
    fn joins<'a>(&self, all: &'a [Listed], group: &[Claim]) -> Vec<&'a BackupId> {
        let mut firsts: Vec<(u64, u64, &BackupId)> = Vec::new();
        for claim in group {
            let since_s: u64 = claim.since.as_second().cast_unsigned();
            let own: Vec<&Listed> = self.first_of_each_time(&self.of(all, &claim.volume));
            firsts.extend(
                own.into_iter().filter_map(|backup| {
                    Some((ScheduledName::parse(&backup.id.name)?.due_unix_s, since_s, &backup.id))
                }),
            );
        }
        firsts.sort_unstable();
        let next = |due_s: u64| self.calendar.next(time(due_s).0);
        let mut joins: Vec<&BackupId> = Vec::new();
        for of_one_time in firsts.chunk_by(|one, other| next(one.0) == next(other.0)) {
            let first_s: u64 = of_one_time[0].0;
            let caught_up_s: u64 = of_one_time
                .iter()
                .rfind(|(due_s, since_s, _)| *since_s <= first_s || since_s > due_s)
                .map_or(first_s, |last| last.0);
            let others = of_one_time
                .iter()
                .filter(|one| ![first_s, caught_up_s].contains(&one.0));
            joins.extend(others.map(|one| one.2));
        }
        joins
    }

    /// Of the good backups of one volume, the first after each scheduled time.
    fn first_of_each_time<'a>(&self, backups: &[&'a Listed]) -> Vec<&'a Listed> {
        let (mut firsts, mut next): (Vec<&Listed>, Option<Timestamp>) = (Vec::new(), Some(Timestamp::MIN));
        for backup in backups.iter().copied().filter(|backup| backup.is_good()) {
            let due: Option<Timestamp> = ScheduledName::parse(&backup.id.name).map(|name| time(name.due_unix_s).0);
            let is_first = |due: &Timestamp| next.is_some_and(|next| *due >= next);
            if let Some(due) = due.filter(|due| is_first(due) && !Calendar::is_ahead(*due, self.now)) {
                firsts.push(backup);
                next = self.calendar.next(due);
            }
        }
        firsts
    }

    /// The names of the group backups that are kept for all members: those that any member keeps, and the last one that
    /// is intact for all.
    fn kept_instants<'a>(
        &self,
        all: &'a [Listed],
        group: &[Claim],
        expired: &BTreeSet<&BackupId>,
    ) -> BTreeSet<&'a String> {
        let members: Vec<Vec<&Listed>> = group.iter().map(|claim| self.of(all, &claim.volume)).collect();
        let is_intact = |one: &&&Listed| {
            members
                .iter()
                .all(|own| own.iter().any(|other| other.id.name == one.id.name && other.is_good()))
        };
        let last_intact: Option<&&Listed> = members.first().and_then(|own| own.iter().rfind(is_intact));
        let kept = members.iter().flatten().filter(|backup| !expired.contains(&backup.id));
        kept.chain(last_intact).map(|backup| &backup.id.name).collect()
    }

    /// The names of the backups of one volume that the schedule's `keep` rules do not retain.
    fn beyond_keep(&self, backups: &[&Listed], counts_damaged: bool) -> BTreeSet<String> {
        let dated = |backup: &&Listed| ScheduledSnapshot {
            name: backup.id.name.clone(),
            at: time(backup.id.created_unix_s).0,
            is_good: counts_damaged || backup.is_good(),
            is_cut: true,
            ..ScheduledSnapshot::default()
        };
        let dates: Vec<ScheduledSnapshot> = backups.iter().map(dated).collect();
        let gone: Vec<&ScheduledSnapshot> =
            self.calendar
                .expired(dates.iter().collect(), &self.schedule.spec.keep, self.now);
        gone.into_iter().map(|gone| gone.name.clone()).collect()
    }
}
