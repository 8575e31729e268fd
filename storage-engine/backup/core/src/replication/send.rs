//! Sends the primary's sync rounds. A round is recorded before its snapshots are taken, so the next worker resumes it.

use std::collections::BTreeSet;

use super::Replicator;
use super::records::{Member, Phase, Record, Role, Round, Shape, Work, name_of, number_of};
use super::rewrite::is_unchanged;
use super::site::Snapshot;
use crate::backup::{Committed, Request};
use crate::error::{Error, Result, if_intact};
use crate::format::{BackupId, Figures, Manifest, Subject};
use crate::repository::Repository;

/// A verification sample is downloaded only in a volume's first changed round of each period of this length, and in the
/// first after a failover. Fixed periods need no state, so the limit also applies to workers that send one round each.
const SAMPLE_PERIOD_S: u64 = 6 * 3600;

/// A volume's backup, its statistics, and the size of the lost blocks that it lacks.
type Uploaded = (BackupId, Figures, u64);

impl Replicator<'_> {
    pub(super) fn save(self, record: &mut Record) -> Result<()> {
        self.journal.save(self.site.id(), self.site.new_id()?, record)
    }

    pub(super) fn new_name(self, role: &Role, record: &Record) -> Result<String> {
        Ok(name_of((role.epoch, record.sequence), self.site.new_id()?))
    }

    /// Deletes the copy's snapshots of a volume that are older than the saved record and not named in it.
    pub(super) fn prune(self, role: &Role, record: &Record, volume: &str) -> Result<()> {
        let is_obsolete = |name: &&String| {
            !record.names(name) && number_of(name).is_some_and(|number| number < (role.epoch, record.sequence))
        };
        self.site
            .snapshots(volume)?
            .keys()
            .filter(is_obsolete)
            .try_for_each(|name| self.site.delete_snapshot(volume, name))
    }

    /// Reads this cluster's record, then confirms the role: a worker with an outdated role must not replace what its
    /// successor has recorded.
    pub(super) fn own_record(self, role: &Role) -> Result<Record> {
        let record: Record = self.journal.records()?.remove(self.site.id()).unwrap_or_default();
        self.journal.confirm(role).map(|()| record)
    }

    pub(super) fn send(self, role: &Role) -> Result<Round> {
        let volumes: &BTreeSet<String> = &role.settings.volumes;
        volumes.iter().try_for_each(|volume| self.require_member(volume))?;
        let mut record: Record = self.own_record(role)?;
        let name: String = match &record.work {
            Some(Work::Upload(name)) if number_of(name).is_some_and(|(epoch, _)| epoch == role.epoch) => name.clone(),
            _ => self.new_name(role, &record)?,
        };
        record.work = Some(Work::Upload(name.clone()));
        self.save(&mut record)?;
        let sent: Result<Round> = self.upload_all(role, &record, &name);
        match &sent {
            Ok(round) => record.complete = Some((round.clone(), name)),
            // Somebody may have deleted one of the snapshots.
            Err(Error::Conflict(_) | Error::NotFound(_)) => {}
            Err(_) => return sent,
        }
        record.work = None;
        self.save(&mut record)?;
        volumes
            .iter()
            .try_for_each(|volume| self.prune(role, &record, volume))?;
        let round: Round = sent?;
        // Another worker may yet hand an earlier round of this demotion over. The next primary deletes them.
        if role.phase != Phase::Demoting {
            self.journal.expire(&round)?;
        }
        Ok(round)
    }

    fn upload_all(self, role: &Role, record: &Record, name: &str) -> Result<Round> {
        // A demotion does not unfence the volumes, so it has to make the checks that unfencing would.
        if role.phase == Phase::Demoting {
            for volume in &role.settings.volumes {
                self.require_promoted(role, volume)?;
                self.require_whole(role, volume)?;
            }
        }
        self.site.cut(&role.settings.volumes, name)?;
        let mut round = Round {
            number: number_of(name).unwrap_or_default(),
            unix_s: 0,
            changed_bytes: 0,
            stored_bytes: 0,
            members: [].into(),
        };
        for volume in &role.settings.volumes {
            let snapshot: Snapshot = self
                .site
                .snapshots(volume)?
                .remove(name)
                .ok_or_else(|| self.journal.overtaken())?;
            let mut shape: Shape = self.site.shape(volume)?;
            // Keep the previous round's notes, since a new primary may not have all of them yet.
            let earlier = record
                .round()
                .and_then(|round| round.members.get(volume))
                .map(|member| member.shape.notes.clone());
            shape.notes = earlier.into_iter().flatten().chain(shape.notes).collect();
            let request = Request {
                volume: self.journal.series(volume),
                name: name.to_owned(),
                size_bytes: snapshot.size_bytes,
                created_unix_s: snapshot.unix_s,
                subject: Subject {
                    cluster: self.site.id().to_owned(),
                    snapshot: snapshot.identity,
                    replicas: shape.replicas,
                    encrypted: shape.encrypted,
                    labels: shape.notes.clone(),
                    together: Vec::new(),
                },
                origin: Some(volume.clone()),
                ..Request::default()
            };
            let held: Option<(&Member, &str)> = self.held(record, volume)?;
            let (id, figures, lost_bytes): Uploaded = self.upload(held, volume, request)?;
            round.unix_s = snapshot.unix_s;
            round.changed_bytes += figures.changed_bytes;
            round.stored_bytes += figures.stored_bytes;
            round.members.insert(
                volume.clone(),
                Member {
                    backup: id.manifest(),
                    lineage: held.map_or(round.number, |(member, _)| member.lineage),
                    shape,
                    lost_bytes,
                },
            );
        }
        Ok(round)
    }

    /// A volume's part of the last complete round, if its snapshot still exists.
    pub(super) fn held<'r>(self, record: &'r Record, volume: &str) -> Result<Option<(&'r Member, &'r str)>> {
        let Some((round, name)) = &record.complete else {
            return Ok(None);
        };
        Ok(round
            .members
            .get(volume)
            .zip(self.site.snapshots(volume)?.contains_key(name).then_some(name.as_str())))
    }

    /// Backs up one volume incrementally from the last complete round, whichever cluster sent that.
    fn upload(self, held: Option<(&Member, &str)>, volume: &str, mut request: Request) -> Result<Uploaded> {
        let repository: &Repository = &self.journal.repository;
        if let Some((member, snapshot)) = held
            && let Some(manifest) = if_intact(repository.manifest(&member.id()?))?
        {
            let id: BackupId = member.id()?;
            if id.size_bytes == request.size_bytes
                && manifest.lost.is_empty()
                && is_unchanged(self.site, volume, Some(snapshot), &request.name)?
                && repository.noted(&manifest)?.is_empty()
            {
                return Ok((id, Figures::default(), 0));
            }
            request.trusts_base = manifest.subject.cluster == request.subject.cluster
                && id.created_unix_s / SAMPLE_PERIOD_S == request.created_unix_s / SAMPLE_PERIOD_S;
            request.base = Some((id, manifest.subject.snapshot));
        }
        for id in repository
            .backups(Some(&request.volume))?
            .into_iter()
            .filter(|id| id.name == request.name)
        {
            let done: Option<Manifest> = if_intact(repository.manifest(&id))?;
            if let Some(done) = done.filter(|done| done.subject.snapshot == request.subject.snapshot) {
                return Ok((id, done.figures, done.lost.bytes()));
            }
        }
        let source = self
            .site
            .source(volume, held.map(|(_, snapshot)| snapshot), &request.name)?;
        let Committed { id, manifest, .. } = repository.back_up(&request, &*source, &mut || self.site.new_id())?;
        Ok((id, manifest.figures, manifest.lost.bytes()))
    }
}
