//! Receipts and deletion records: they tell a backup that was deleted from one that the store fails to show.
//!
//! A *receipt* is written after a commit, in a different folder from the manifest, and names all objects that the
//! backup needs. A *deletion record* is written before a manifest is deleted. A backup with a receipt, no manifest and
//! no deletion record is *missing*, and keeps its data. An existing manifest overrides a deletion record, since the
//! deletion may have been refused, or the manifest put back. A collector that sees both revokes the record.
//!
//! Earlier releases write neither. The receipts of their backups are written by each collection, and before each deletion record, since
//! that releases objects which they may share. What those releases delete afterwards counts as missing.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;

use crate::error::{Error, Result, if_intact};
use crate::format::{BackupId, Generation, Id, Manifest, Origin, TOMBSTONE};
use crate::pins::Pin;
use crate::repository::{Repository, folder, note};
use crate::store::{Object, Span};

/// The key of a backup's receipt. It includes the origin, so that listing backups needs to read no manifest.
pub(crate) fn receipt(id: &BackupId, origin: &Origin) -> String {
    format!(
        "receipts/{}/{}/{}-{}-{}",
        id.volume,
        origin.cluster,
        origin.volume_id,
        origin.snapshot_id,
        id.stem()
    )
}

fn parse(key: &str) -> Option<(BackupId, Origin)> {
    let [_, volume, cluster, rest]: [&str; 4] = key.split('/').collect::<Vec<&str>>().try_into().ok()?;
    let mut parts = rest.splitn(3, '-');
    let origin = Origin {
        cluster: cluster.to_owned(),
        volume_id: parts.next()?.parse().ok()?,
        snapshot_id: parts.next()?.parse().ok()?,
    };
    let id: BackupId = BackupId::parse(&format!("backups/{volume}/{}", parts.next()?))?;
    (receipt(&id, &origin) == key).then_some((id, origin))
}

/// The key of a deletion record.
pub(crate) fn deletion(session: Id) -> String {
    format!("deleted/{session}")
}

/// Ignores the failure of an optional write, which a full or read-only store may refuse.
pub(crate) fn unless_refused(written: Result<()>) -> Result<()> {
    match written {
        Err(Error::Failed(_)) => Ok(()),
        written => written,
    }
}

impl Repository {
    pub(crate) fn receipts(&self, volume: Option<&str>) -> Result<BTreeMap<BackupId, Origin>> {
        let found = self.scan(&folder("receipts", volume), |object: Object| parse(&object.key))?;
        Ok(found.into_iter().collect())
    }

    /// The sessions that have a deletion record.
    pub(crate) fn deletions(&self) -> Result<BTreeSet<Id>> {
        self.scan("deleted/", |object: Object| Id::parse(object.key.rsplit('/').next()?))
    }

    /// Whether a backup's manifest exists, by reading it instead of trusting a listing. A "not found" is retried once.
    pub(crate) fn has_manifest(&self, id: &BackupId) -> Result<bool> {
        let start = || {
            self.store
                .read(&id.manifest(), Span::At(0, TOMBSTONE.len() as u64))
                .wait()
        };
        Ok(match start()? {
            None => start()?,
            found => found,
        }
        .is_some_and(|bytes| bytes != TOMBSTONE))
    }

    /// Writes the receipt that proves a backup's commit. False if the manifest is gone by then.
    pub(crate) fn write_receipt(&self, id: &BackupId, manifest: &Manifest) -> Result<bool> {
        let key: String = receipt(id, &Origin::of(&manifest.subject));
        // A listing reads a manifest with a receipt only if it has a note, and must report the lost blocks.
        if !manifest.lost.is_empty() {
            self.store.create(&note(&id.manifest()), Bytes::new(), None).wait()?;
        }
        self.create_record(&key, &Generation::needed_by(manifest), None)?;
        if self.has_manifest(id)? {
            return Ok(true);
        }
        // The backup may have been deleted and collected meanwhile, and its receipt would report it missing forever.
        self.delete_unless_locked(&key).map(|_| false)
    }

    /// Writes the receipts that earlier releases and killed workers have not.
    pub(crate) fn write_receipts(&self) -> Result<()> {
        let known: BTreeMap<BackupId, Origin> = self.receipts(None)?;
        for id in self.backups(None)?.iter().filter(|id| !known.contains_key(id)) {
            if let Some(manifest) = if_intact(self.manifest(id))? {
                self.write_receipt(id, &manifest)?;
            }
        }
        Ok(())
    }

    /// Deletes the deletion records of backups that still exist. Such a record would release a backup's data as soon as
    /// a listing omitted its manifest.
    ///
    /// The deletion may be in progress. So both the deleter and this function write the record again once the manifest
    /// is gone, and the later write prevails.
    pub(crate) fn revoke_deletions(&self) -> Result<()> {
        let deleted: BTreeSet<Id> = self.deletions()?;
        if deleted.is_empty() {
            return Ok(());
        }
        for id in self.backups(None)?.iter().filter(|id| deleted.contains(&id.session)) {
            if self.has_manifest(id)? && self.delete_unless_locked(&deletion(id.session))? && !self.has_manifest(id)? {
                self.record_deletion(id.session)?;
            }
        }
        Ok(())
    }

    /// The backups of a volume, or of all, that were committed, and that are neither listed nor known to be deleted.
    pub fn missing(&self, volume: Option<&str>) -> Result<BTreeMap<BackupId, Origin>> {
        let mut missing: BTreeMap<BackupId, Origin> = self.receipts(volume)?;
        let listed: BTreeSet<BackupId> = self.backups(volume)?;
        missing.retain(|id, _| !listed.contains(id));
        self.undeleted(volume, missing)
    }

    /// Filters backups that have a receipt but no manifest down to those without a deletion record.
    pub(crate) fn undeleted(
        &self,
        volume: Option<&str>,
        mut missing: BTreeMap<BackupId, Origin>,
    ) -> Result<BTreeMap<BackupId, Origin>> {
        if !missing.is_empty() {
            // In this order: a collector deletes the receipt before the deletion record.
            let (deleted, left) = (self.deletions()?, self.receipts(volume)?);
            missing.retain(|id, _| !deleted.contains(&id.session) && left.contains_key(id));
        }
        Ok(missing)
    }

    pub(crate) fn record_deletion(&self, session: Id) -> Result<()> {
        self.create_record(&deletion(session), &session, None).map(drop)
    }

    /// Records that a missing backup is deleted. If its manifest exists after all, the backup stays valid.
    pub(crate) fn forget(&self, id: &BackupId) -> Result<()> {
        self.delete_unless_locked(&id.key("sessions"))?;
        self.record_deletion(id.session)
    }

    /// Deletes a backup, even a missing one. Garbage collection ([`crate::collect`]) frees its space later.
    pub fn delete(&self, id: &BackupId) -> Result<()> {
        self.deleter()(id)
    }

    /// Deletes backups one after another as [`Self::delete`] does, but lists the repository for unwritten receipts only once.
    pub fn deleter(&self) -> impl FnMut(&BackupId) -> Result<()> {
        let mut has_receipts: bool = false;
        move |id| {
            match id.is_of_sleep() {
            true => Err(Error::Locked(
                "it may be the only copy of a sleeping volume: once that is woken or deleted, `cairn backup collect --keep-woken` deletes it"
                    .to_owned(),
            )),
            false => self.delete_one(id, &mut has_receipts),
        }
        }
    }

    /// Deletes the backup in which a volume was archived (sleep). The caller guarantees that no volume needs it.
    pub fn delete_after_sleep(&self, id: &BackupId) -> Result<()> {
        self.release(&Pin::of_sleep(id))?;
        self.delete_one(id, &mut false)
    }

    fn delete_one(&self, id: &BackupId, has_receipts: &mut bool) -> Result<()> {
        // Delete the session object first, or the session would look open again once its manifest is gone.
        self.store.delete(&id.key("sessions")).wait()?;
        let mut record = || {
            if !*has_receipts {
                self.write_receipts()?;
                *has_receipts = true;
            }
            self.record_deletion(id.session)
        };
        let is_recorded: bool = match record() {
            // A full store may have space for the record once the manifest is gone.
            Err(Error::Failed(_)) => false,
            written => written.map(|()| true)?,
        };
        match self.store.delete(&id.manifest()).wait() {
            // Rewrite the record, which a collector may have revoked. If a full store refuses, either the first record
            // remains or the backup counts as missing.
            Ok(()) if is_recorded => unless_refused(self.record_deletion(id.session)),
            Ok(()) => record(),
            // The deletion may have taken effect, so its record stays.
            Err(error @ Error::Unavailable(_)) => Err(error),
            Err(refusal) => {
                // If this fails, the manifest still overrides the deletion record.
                let _ = self.store.delete(&deletion(id.session)).wait();
                Err(refusal)
            }
        }
    }
}
