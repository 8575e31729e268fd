//! Creates a backup: writes packs and layers, checks that all objects it needs exist, verifies a sample, sets object
//! locks, and commits by creating the manifest. The manifest is read back before success is reported.
//!
//! If the snapshot of an earlier backup still exists, the backup is incremental. Changed blocks are read from both snapshots, equal ones
//! are not stored, and the digest is updated from the difference. An attempt that finds a fault in the data that it reuses is abandoned,
//! and later attempts reuse less.
//!
//! A block that the volume has lost is taken from the previous backup if it has not changed since. Otherwise the
//! manifest lists it as lost, and each later backup reads it again, because a repair is not reported as a change.

mod attempt;
mod known;
mod packer;
mod plan;
mod source;
mod survey;

use crate::error::{Error, Result, if_intact, twice};
use crate::format::{BackupId, Generation, HEADER, Id, Manifest, Subject, check_name};
use crate::headers::copies;
use crate::mutation::Mutation;
use crate::repository::Repository;
use crate::store::{AHEAD, pipelined};
use attempt::Attempt;
pub use source::{Blocks, Change, Changes, Side, Source};

/// Data is locked for up to this much longer than its backup, so that the next backups need not extend the locks.
const LOCK_STEP_S: u64 = 30 * 86_400;

/// What is to be backed up.
#[derive(Clone, Default, Debug)]
pub struct Request {
    /// The volume's name.
    pub volume: String,
    /// The backup's name.
    pub name: String,
    /// The snapshot's size.
    pub size_bytes: u64,
    /// When the snapshot was taken.
    pub created_unix_s: u64,
    /// The description of the volume that goes into the manifest.
    pub subject: Subject,
    /// The backup of the [`Side::Base`] snapshot, and that snapshot's identity ([`Subject::snapshot`]).
    pub base: Option<(BackupId, String)>,
    /// The volume that this one is a clone of.
    pub origin: Option<String>,
    /// The end of the object lock that keeps anybody from deleting the backup.
    pub locked_until_unix_s: Option<u64>,
    /// Skips downloading the verification sample, unless the base backup turns out to be unusable.
    pub trusts_base: bool,
}

/// A backup that is committed.
#[derive(Clone, Debug)]
pub struct Committed {
    /// The backup's id.
    pub id: BackupId,
    /// The backup's manifest.
    pub manifest: Manifest,
    /// Faults that the backup met and worked around.
    pub warnings: Vec<String>,
}

/// Which stored data a backup attempt may reuse.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Reuse {
    /// All blocks of the base backup that did not change.
    Base,
    /// Only content with the same hash as blocks that the attempt has read from the volume.
    Content,
    Nothing,
}

impl Repository {
    /// Creates and commits a backup of `source`. `new_id` returns random ids.
    pub fn back_up(
        &self,
        request: &Request,
        source: &dyn Source,
        new_id: &mut dyn FnMut() -> Result<Id>,
    ) -> Result<Committed> {
        check_name("volume", &request.volume).and(check_name("backup", &request.name))?;
        self.keep_header()?;
        let volume: Option<&str> = Some(&request.volume);
        let before = self
            .backups(volume)?
            .into_iter()
            .chain(self.receipts(volume)?.into_keys());
        let sequence: u64 = before.map(|id| id.sequence).max().unwrap_or(0).saturating_add(1);
        let mut warnings: Vec<String> = Vec::new();
        let mut ways = [Reuse::Base, Reuse::Base, Reuse::Content, Reuse::Nothing]
            .into_iter()
            .peekable();
        while let Some(reuse) = ways.next() {
            let id = BackupId {
                volume: request.volume.clone(),
                sequence,
                created_unix_s: request.created_unix_s,
                name: request.name.clone(),
                size_bytes: request.size_bytes,
                session: new_id()?,
            };
            let attempt = Attempt::begin(self, request, &id, reuse)?;
            let locked = |mut manifest: Manifest| {
                self.lock_data(request, attempt.base.as_ref(), &mut manifest)
                    .map(|()| manifest)
            };
            match attempt.store(source).and_then(|stored| stored.map(locked).transpose()) {
                Ok(Some(manifest)) if self.commit(&id, &manifest)? => return Ok(Committed { id, manifest, warnings }),
                Ok(Some(_)) => warnings.push("a manifest was changed on its way to the store".to_owned()),
                Ok(None) => {
                    warnings.push("blocks differ that the volume did not report as changed".to_owned());
                    // Skip the second incremental attempt, whose sample might miss the differing blocks.
                    ways.next_if_eq(&Reuse::Base);
                }
                Err(Error::Damaged { .. }) if self.has_tombstone(&id)? => return Err(abandoned(&id)),
                Err(error @ Error::Damaged { .. }) => {
                    self.note_damage(&error, id.session)?;
                    warnings.push(format!("{error}; earlier backups that need it cannot be restored"));
                }
                Err(error) => return Err(error),
            }
            self.abandon_session(&id)?;
        }
        Err(Error::Failed(format!(
            "no backup of volume '{}' was made: {}",
            request.volume,
            warnings.join("; ")
        )))
    }

    fn lock_data(&self, request: &Request, base: Option<&Manifest>, manifest: &mut Manifest) -> Result<()> {
        let Some(until) = request.locked_until_unix_s else {
            return Ok(());
        };
        let lasting: Option<&Manifest> =
            base.filter(|base| base.data_locked_until_unix_s >= until || Mutation::LockNotExtended.is_on());
        let step: u64 = (until.saturating_sub(request.created_unix_s) / 4).min(LOCK_STEP_S);
        manifest.locked_until_unix_s = until;
        manifest.data_locked_until_unix_s = lasting
            .map_or(u64::MAX, |base| base.data_locked_until_unix_s)
            .min(until + step);
        let mut unlocked = Generation::needed_by(manifest);
        if let Some(lasting) = lasting {
            unlocked.spare(lasting);
        }
        let keys = unlocked.keys().chain([HEADER.to_owned()]).chain(copies(&*self.store)?);
        pipelined(keys.map(|key| ((), self.store.lock(&key, until + step))), AHEAD).try_for_each(|((), locked)| locked)
    }

    /// Writes the manifest. False if it arrived corrupt and was deleted again. The session must not retry then: a
    /// garbage collector may have seen it end.
    fn commit(&self, id: &BackupId, manifest: &Manifest) -> Result<bool> {
        let key: String = id.manifest();
        let lock: Option<u64> = Some(manifest.locked_until_unix_s).filter(|until| *until > 0);
        // Reading the manifest back decides whether it was written, not the store's response.
        if_intact(self.create_record(&key, manifest, lock))?;
        if if_intact(twice(|| self.read_manifest(&key)))?.is_none() {
            if self.has_tombstone(id)? {
                return Err(abandoned(id));
            }
            if !self.has_manifest(id)? {
                return Err(lost(id));
            }
            return self.store.delete(&key).wait().map(|()| false).map_err(|error| match error {
                Error::Unavailable(_) => error,
                error => Error::Failed(format!(
                    "the manifest of backup {id} was changed on its way to the store, and cannot be removed ({error}): delete that backup, and make it again"
                )),
            });
        }
        if !self.write_receipt(id, manifest)? {
            return Err(lost(id));
        }
        let unfinished: Vec<BackupId> = self.unfinished(&id.volume).unwrap_or_default();
        for earlier in unfinished.iter().filter(|other| other.name == id.name) {
            // A failure is harmless: garbage collection then waits until that session expires.
            let _ = self.abandon_session(earlier);
        }
        Ok(true)
    }
}

fn abandoned(id: &BackupId) -> Error {
    Error::Conflict(format!(
        "backup {id} was abandoned meanwhile, by a collection or by another worker that made it: start it again"
    ))
}

fn lost(id: &BackupId) -> Error {
    Error::Unavailable(format!(
        "backup {id} was not saved: the store acknowledged its manifest, and does not have it"
    ))
}
