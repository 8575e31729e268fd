//! Applies sync rounds on the standby.
//!
//! Nothing is assumed about a volume's current content. It is first reset to a snapshot whose content is on record, and then gets the
//! difference from there. The same steps therefore resume after a crash, undo half a round, and take a former primary back.

use std::collections::{BTreeMap, BTreeSet};

use super::Replicator;
use super::difference::Difference;
use super::fencing::Tokens;
use super::records::{DIVERGED_PREFIX, Member, PARTIAL, Phase, Position, Record, Role, Round, Tenure, Work};
use super::rewrite::{Rewriter, digest_of_all, is_unchanged};
use super::site::{Holding, Mark, Site, VolumeState};
use crate::error::{Damage, Error, Result, if_intact, twice};
use crate::format::{Digest, Extent, Lost, Manifest};
use crate::mutation::Mutation;
use crate::repository::Repository;

/// The newest sync round that belongs to the current primary's history, not to one that a failover abandoned.
fn newest<'a>(role: &'a Role, records: &'a BTreeMap<String, Record>) -> Option<&'a Round> {
    let rounds = records.values().filter_map(Record::round).chain(&role.round);
    rounds
        .filter(|round| role.admits(round) || Mutation::OldEpochFollowed.is_on())
        .max_by_key(|round| round.number)
}

impl Replicator<'_> {
    pub(super) fn follow(self, role: &Role) -> Result<()> {
        let records: BTreeMap<String, Record> = self.journal.records()?;
        let own: Record = records.get(self.site.id()).cloned().unwrap_or_default();
        let (round, positions): (&Round, BTreeMap<String, Position>) = match (&own.work, newest(role, &records)) {
            // Finish a download in progress first, or newer rounds might keep it from ever ending.
            (Some(Work::Download(round, positions)), _) if role.admits(round) && !positions.is_empty() => {
                (round, positions.clone())
            }
            (_, Some(round))
                if own.round() != Some(round)
                    || role.phase_of(self.site.id()) == Some(Phase::Promoting)
                    || self.has_lost_round(role, &own, round)? =>
            {
                (round, BTreeMap::new())
            }
            _ => return self.write_missed_marks(role, &own),
        };
        self.download(role, &own, round, positions)
    }

    /// Whether a standby volume lacks the snapshot of its recorded round, as after a salvage, which may also have
    /// removed its fence.
    fn has_lost_round(self, role: &Role, own: &Record, round: &Round) -> Result<bool> {
        for volume in role.members_of(round) {
            if self.site.state(&volume)? != VolumeState::Outside
                && self.held(own, &volume)?.is_none()
                && self.site.mark(&volume)?.holding != Holding::Own
            {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Writes the marks that a worker missed by dying between saving a round and marking the volumes. A former
    /// primary's volume keeps its mark until its unsent writes are preserved.
    fn write_missed_marks(self, role: &Role, own: &Record) -> Result<()> {
        for volume in own.round().map(|round| role.members_of(round)).unwrap_or_default() {
            if self.site.state(&volume)? == VolumeState::Fenced && self.site.mark(&volume)?.holding != Holding::Own {
                self.mark(role, own, std::iter::once(&volume))?;
            }
        }
        Ok(())
    }

    /// Marks the volumes with the last complete round of the saved record, so that a release without the repository
    /// knows which snapshot to return to.
    fn mark<'v>(self, role: &Role, own: &Record, mut volumes: impl Iterator<Item = &'v String>) -> Result<()> {
        let mark = Mark {
            version: (role.epoch, own.sequence),
            holding: Holding::Standby(own.complete.as_ref().map(|(_, name)| name.clone())),
        };
        volumes.try_for_each(|volume| self.site.add_mark(volume, &mark))
    }

    /// Refuses a round that would put an encrypted volume's data on an unencrypted standby. The standby is not replaced
    /// automatically, because it has the last complete round, or a former primary's writes.
    fn require_encryption(self, round: &Round, volumes: &BTreeSet<String>) -> Result<()> {
        for volume in volumes.iter().filter(|volume| round.members[*volume].shape.encrypted) {
            if self.site.state(volume)? != VolumeState::Outside && !self.site.shape(volume)?.encrypted {
                return Err(Error::Locked(format!(
                    "volume '{volume}' is encrypted on the primary but not in this cluster, so no round is applied: clone it if you need its content, then run `cairn volume delete {volume} --force --snapshots` here to get an encrypted standby"
                )));
            }
        }
        Ok(())
    }

    /// Applies a sync round to this cluster's volumes. No other code writes another cluster's data to a volume.
    pub(super) fn download(
        self,
        role: &Role,
        own: &Record,
        round: &Round,
        positions: BTreeMap<String, Position>,
    ) -> Result<()> {
        let volumes: BTreeSet<String> = role.members_of(round);
        self.require_encryption(round, &volumes)?;
        let mut members: Vec<(&String, &Member)> = round
            .members
            .iter()
            .filter(|(volume, _)| volumes.contains(*volume))
            .collect();
        // Create the volumes that are likely to be refused first, so that a refusal leaves nothing behind.
        members.sort_by_cached_key(|(volume, member)| !self.site.may_refuse(volume, &member.shape));
        for (volume, member) in members {
            self.site.provide(volume, &member.shape, member.id()?.size_bytes)?;
        }
        let tokens: Tokens = self.fence(role, &volumes, true)?;
        // Check again: a volume may have been replaced under its name. From here on, the tokens prevent that.
        self.require_encryption(round, &volumes)?;
        for (volume, token) in &tokens {
            let before: Option<&Member> = own.round().and_then(|held| held.members.get(volume));
            self.site.configure(
                volume,
                *token,
                &round.members[volume].shape,
                before.map(|member| &member.shape),
            )?;
        }
        let mut download = Download {
            copy: self,
            role,
            round,
            tokens,
            record: own.clone(),
        };
        volumes.iter().try_for_each(|volume| download.preserve(volume))?;
        let is_new: bool = positions.is_empty() && own.round() != Some(round);
        download.record.work = Some(Work::Download(round.clone(), positions));
        self.save(&mut download.record)?;
        // The primary deletes a round only after recording the next and reading this record, so the newest one is safe.
        if is_new && newest(role, &self.journal.records()?) != Some(round) {
            return Err(self.journal.overtaken());
        }
        download.mark()?;
        download.finish()
    }
}

struct Download<'a> {
    copy: Replicator<'a>,
    role: &'a Role,
    round: &'a Round,
    tokens: Tokens,
    record: Record,
}

impl Download<'_> {
    /// Saves what clients wrote to a former primary in a snapshot, unless the other cluster has had that content.
    fn preserve(&mut self, volume: &str) -> Result<()> {
        let (site, role) = (self.copy.site, self.role);
        let tenure: Option<&Tenure> = role.tenures.get(site.id());
        let lineage: (u64, u64) = self.round.members[volume].lineage;
        let preserved: Option<u64> = self
            .record
            .preserved
            .get(volume)
            .filter(|own| own.1 == lineage)
            .map(|own| own.0);
        // The mark is checked too, because the record does not describe a volume that was undeleted since.
        if (preserved > tenure.map(|own| own.epoch) && site.mark(volume)?.holding != Holding::Own)
            || Mutation::DivergenceDropped.is_on()
        {
            return Ok(());
        }
        let name = format!("{DIVERGED_PREFIX}{}-{:.8}", role.epoch, self.record.writer.to_string());
        site.cut(&[volume.to_owned()].into(), &name)?;
        if self.equals_round(volume, &name)? {
            site.delete_snapshot(volume, &name)?;
        }
        self.record.preserved.insert(volume.to_owned(), (role.epoch, lineage));
        Ok(())
    }

    /// Whether a snapshot equals the round that this cluster handed over, or the one that it is about to apply. An
    /// earlier round does not count: if the primary volume was replaced by one of the same name, this snapshot may be
    /// all that is left of it.
    fn equals_round(&self, volume: &str, snapshot: &str) -> Result<bool> {
        let site: &dyn Site = self.copy.site;
        let handed_over: Option<(u64, u64)> = self.role.tenures.get(site.id()).and_then(|own| own.handed_over);
        let own: Option<&Round> = self.record.round().filter(|round| Some(round.number) == handed_over);
        let next: &Member = &self.round.members[volume];
        let common: Option<&Member> = own
            .and_then(|round| round.members.get(volume))
            .filter(|member| member.lineage == next.lineage);
        let held: Option<&str> = self.copy.held(&self.record, volume)?.map(|(_, name)| name);
        if is_unchanged(site, volume, common.and(held), snapshot)? {
            return Ok(true);
        }
        if common.and(held).is_some() {
            return Ok(false);
        }
        // The round's snapshot is gone, so read the whole volume and compare digests.
        let repository: &Repository = &self.copy.journal.repository;
        let digest: Digest = digest_of_all(site, repository, volume, snapshot)?;
        for member in common.into_iter().chain([next]) {
            let manifest: Option<Manifest> = if_intact(repository.manifest(&member.id()?))?;
            if manifest.is_some_and(|own| own.digest == digest && own.lost.is_empty()) {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Marks the volumes as standbys. This must precede the first write, and the deletion of older snapshots.
    fn mark(&self) -> Result<()> {
        self.copy.mark(self.role, &self.record, self.tokens.keys())
    }

    fn finish(&mut self) -> Result<()> {
        let volumes: BTreeSet<String> = self.tokens.keys().cloned().collect();
        for volume in &volumes {
            let member: &Member = &self.round.members[volume];
            if let Err(error) = self.update(volume, member) {
                if matches!(error, Error::Damaged { .. }) {
                    // Mark the object as corrupt, so that the primary's next round avoids it.
                    self.copy.journal.repository.note_damage(&error, member.id()?.session)?;
                    self.record.work = None;
                    self.copy.save(&mut self.record)?;
                }
                return Err(error);
            }
        }

        self.record.complete = Some((self.round.clone(), self.cut(&volumes, "")?));
        (self.record.work, self.record.obstacle) = (None, None);
        self.record.preserved.retain(|volume, _| volumes.contains(volume));
        self.copy.save(&mut self.record)?;
        self.mark()?;
        volumes
            .iter()
            .try_for_each(|volume| self.copy.prune(self.role, &self.record, volume))
    }

    /// Takes a group snapshot, and confirms with the fencing tokens that no other worker has written to the volumes.
    fn cut(&self, volumes: &BTreeSet<String>, suffix: &str) -> Result<String> {
        let name: String = self.copy.new_name(self.role, &self.record)? + suffix;
        self.copy.site.cut(volumes, &name)?;
        volumes
            .iter()
            .try_for_each(|volume| self.copy.site.confirm(volume, self.tokens[volume]))?;
        Ok(name)
    }

    fn position(&self, volume: &str) -> Result<Position> {
        if let Some(Work::Download(_, positions)) = &self.record.work
            && let Some(
                position @ Position {
                    snapshot: Some(name), ..
                },
            ) = positions.get(volume)
            && self.copy.site.snapshots(volume)?.contains_key(name)
        {
            return Ok(position.clone());
        }
        let (base, snapshot) = self
            .copy
            .held(&self.record, volume)?
            .map(|(member, name)| (member.backup.clone(), name.to_owned()))
            .unzip();
        Ok(Position {
            snapshot,
            base,
            ..Position::default()
        })
    }

    fn update(&mut self, volume: &str, member: &Member) -> Result<()> {
        let from: Position = self.position(volume)?;
        if from.base.as_ref() == Some(&member.backup) {
            return self.reset(volume, &from);
        }
        let target: Manifest = self.copy.journal.repository.manifest(&member.id()?)?;
        let has_base: bool = from.base.is_some();
        match self.write(volume, &target, from) {
            Err(Error::Damaged { key, how })
                if has_base && (how == Damage::WrongDigest || target.keys().all(|own| own != key)) =>
            {
                self.write(volume, &target, Position::default())
            }
            written => written,
        }
    }

    fn reset(&self, volume: &str, to: &Position) -> Result<()> {
        let present: String = self.cut(&[volume.to_owned()].into(), PARTIAL)?;
        self.copy.prune(self.role, &self.record, volume)?;
        Rewriter::new(self.copy.site, volume, self.tokens[volume]).reset(to.snapshot.as_deref(), &present)
    }

    fn write(&mut self, volume: &str, target: &Manifest, mut at: Position) -> Result<()> {
        let repository: &Repository = &self.copy.journal.repository;
        let base: Option<Manifest> = at
            .base
            .as_ref()
            .map(|key| twice(|| repository.read_manifest(key)))
            .transpose()?;
        self.reset(volume, &at)?;
        let mut difference = Difference::new(
            repository,
            base.as_ref().map_or(&[], |base| &base.layers),
            &target.layers,
        );
        let mut rewriter = Rewriter::new(self.copy.site, volume, self.tokens[volume]);
        // Layers represent lost blocks as zeros. So the base's lost blocks are zeroed first, and the target's are
        // marked after all other writes. Blocks that both lack stay untouched: a former primary may have them intact,
        // or have the checksums to repair them.
        let lacking: Lost = base.as_ref().map(|base| base.lost.clone()).unwrap_or_default();
        let spared: Lost = base
            .as_ref()
            .map(|base| base.lost_in_common(target))
            .unwrap_or_default();
        if at.chunk == 0 {
            rewriter.zero(lacking.without(&spared).ranges().into_iter().map(Ok))?;
        }
        loop {
            let extents: Vec<Extent> = spared.beside(&difference.window(&mut at.chunk)?).collect();
            if let Some(before) = at.snapshot.as_deref().filter(|_| base.is_some()) {
                at.added
                    .subtract(rewriter.digest_of(repository, before, lacking.beside(&extents))?);
            }
            rewriter.apply(repository, &extents, &mut at.added)?;
            if difference.peek()?.is_none() {
                break;
            }
            at.snapshot = Some(self.cut(&[volume.to_owned()].into(), PARTIAL)?);
            if let Some(Work::Download(_, positions)) = &mut self.record.work {
                positions.insert(volume.to_owned(), at.clone());
            }
            self.copy.save(&mut self.record)?;
            self.copy.prune(self.role, &self.record, volume)?;
        }
        rewriter.mark_lost(&target.lost.without(&spared))?;
        at.added.add(base.map(|base| base.digest).unwrap_or_default());
        let key: String = target
            .layers
            .first()
            .map(|layer| layer.first.layer())
            .unwrap_or_default();
        (at.added == target.digest).then_some(()).ok_or(Error::Damaged {
            key,
            how: Damage::WrongDigest,
        })
    }
}
