//! Decides which objects a collector may delete: those that nothing needs, and that something *releases*.
//!
//! An object is released if the end of its session is on record: by a tombstone, a manifest or a deletion record. Any
//! other unreferenced object is a *stray*: its backup was deleted by an earlier release, or the store fails to list it.
//! Such a backup may need any older object, so older objects stay as well, until an administrator confirms that the
//! backup is gone.

use std::collections::BTreeSet;

use serde::Serialize;

use crate::error::{Error, Result, if_intact};
use crate::format::{BackupId, Generation, Id, Manifest, ObjectId, TOMBSTONE};
use crate::mutation::Mutation;
use crate::receipts::{deletion, receipt};
use crate::repository::Repository;
use crate::store::{AHEAD, Object, Span, pipelined};

/// Objects written up to this long after a stray object are kept with it, because a copied repository's objects have
/// timestamps in any order.
const STRAY_MARGIN_S: u64 = 86_400;

/// The backups whose manifests were read.
#[derive(Default)]
pub(crate) struct Live {
    /// The sessions that committed these backups.
    pub(crate) sessions: BTreeSet<Id>,
    /// The sessions that wrote the objects which these backups need.
    pub(crate) writers: BTreeSet<Id>,
}

/// The records that allow unreferenced objects to be deleted.
pub(crate) struct Evidence {
    ended: BTreeSet<Id>,
    /// When the newest stray object was written, by the store's clock. This time can only prevent deletions.
    stray_unix_s: Option<u64>,
}

impl Evidence {
    fn accounts_for(&self, key: &str) -> bool {
        Mutation::StraysDeleted.is_on() || ObjectId::parse(key).is_some_and(|object| self.ended.contains(&object.0))
    }

    pub(crate) fn releases(&self, object: &Object) -> bool {
        let is_later = |stray: u64| object.written_unix_s > stray.saturating_add(STRAY_MARGIN_S);
        self.accounts_for(&object.key) && self.stray_unix_s.is_none_or(is_later)
    }
}

fn unreadable(id: &BackupId, error: Error) -> Error {
    match error {
        Error::Damaged { .. } => Error::Failed(format!(
            "nothing is collected: {error}; recover a copy of it, or delete backup {id}"
        )),
        error => error,
    }
}

impl Repository {
    /// Removes from `condemned` the objects that a backup or a restore needs.
    pub(crate) fn spare_needed(&self, condemned: &mut Generation) -> Result<()> {
        let listed: BTreeSet<Id> = self.spare_listed(condemned)?.sessions;
        self.spare_pinned(condemned)?;
        self.spare_missing(condemned, &listed)
    }

    /// Removes from `condemned` the objects that manifests reference. Fails for an unreadable manifest, which may
    /// reference anything.
    pub(crate) fn spare_listed(&self, condemned: &mut Generation) -> Result<Live> {
        for id in self.tombstones()? {
            if !self.has_tombstone(&id)? {
                self.record::<Manifest>(&id.manifest())
                    .wait()
                    .map_err(|error| unreadable(&id, error))?;
            }
        }
        let (mut backups, mut live): (BTreeSet<BackupId>, Live) = (self.backups(None)?, Live::default());
        backups.append(&mut self.unlisted(&backups)?);
        for (id, read) in self.read_manifests(backups.iter()) {
            let read: Result<Option<Manifest>> = match read {
                // Reread the manifest, which also records the corruption.
                Err(Error::Damaged { .. }) => self.manifest(id).map(Some),
                read => read,
            };
            match read.map_err(|error| unreadable(id, error))? {
                Some(manifest) => {
                    condemned.spare(&manifest);
                    live.sessions.insert(id.session);
                    live.writers
                        .extend(manifest.pack_ids().chain(manifest.layer_ids()).map(|object| object.0));
                }
                None if self.backups(Some(&id.volume))?.contains(id) => {
                    return Err(unreadable(id, Error::missing(&id.manifest())));
                }
                None => {}
            }
        }
        Ok(live)
    }

    /// The backups that have a receipt and a readable manifest, but that the listing of manifests omits.
    fn unlisted(&self, listed: &BTreeSet<BackupId>) -> Result<BTreeSet<BackupId>> {
        let others = self.receipts(None)?.into_keys().filter(|id| !listed.contains(id));
        let reads = others.map(|id| {
            let read = self.store.read(&id.manifest(), Span::At(0, TOMBSTONE.len() as u64));
            (id, read)
        });
        let mut found: BTreeSet<BackupId> = BTreeSet::new();
        for (id, read) in pipelined(reads, AHEAD) {
            found.extend(read?.filter(|start| start != TOMBSTONE).map(|_| id));
        }
        Ok(found)
    }

    pub(crate) fn spare_pinned(&self, condemned: &mut Generation) -> Result<()> {
        for pin in self.pins()?.keys().filter(|_| !Mutation::HoldIgnored.is_on()) {
            if let Some(manifest) = self.manifest_of_pin(pin)? {
                condemned.spare(&manifest);
            }
        }
        Ok(())
    }

    fn spare_missing(&self, condemned: &mut Generation, listed: &BTreeSet<Id>) -> Result<()> {
        let mut receipts = self.receipts(None)?;
        receipts.retain(|id, _| !listed.contains(&id.session) && !Mutation::ReceiptIgnored.is_on());
        if receipts.is_empty() {
            return Ok(());
        }
        let deleted: BTreeSet<Id> = self.deletions()?;
        for (id, origin) in receipts.iter().filter(|(id, _)| !deleted.contains(&id.session)) {
            let read: Result<Option<Generation>> = self.record(&receipt(id, origin)).wait();
            condemned.remove(&read.map_err(|error| unreadable(id, error))?.unwrap_or_default());
        }
        Ok(())
    }

    /// Reduces `unused`, the objects that no listed backup needs, to those that may be deleted.
    pub(crate) fn sift(
        &self,
        unused: &mut Generation,
        listed: BTreeSet<Id>,
        report: &mut Collected,
    ) -> Result<Evidence> {
        let mut kept: Generation = unused.clone();
        self.spare_missing(unused, &listed)?;
        let mut evidence: Evidence = self.evidence(listed, unused)?;
        // List the objects after reading the deletion records: another collector deletes the objects first.
        let objects: Vec<Object> = self.objects_of(unused)?;
        let strays = objects.iter().filter(|object| !evidence.accounts_for(&object.key));
        evidence.stray_unix_s = strays.map(|stray| stray.written_unix_s).max();
        for object in objects.iter().filter(|object| !evidence.releases(object)) {
            unused.remove_key(&object.key);
        }
        kept.remove(unused);
        report.unaccounted_bytes = self.bytes_of(&kept)?;
        Ok(evidence)
    }

    /// Finds out which of the sessions that wrote `objects` are on record as ended.
    fn evidence(&self, mut ended: BTreeSet<Id>, objects: &Generation) -> Result<Evidence> {
        ended.extend(self.tombstones()?.iter().map(|id| id.session));
        let others: BTreeSet<Id> = &objects.sessions() - &ended;
        let reads = others
            .into_iter()
            .map(|session| (session, self.record::<Id>(&deletion(session))));
        for (session, read) in pipelined(reads, AHEAD) {
            ended.extend(if_intact(read)?.flatten().map(|_| session));
        }
        Ok(Evidence {
            ended,
            stray_unix_s: None,
        })
    }

    /// Writes a deletion record for each session of `objects` whose end is not on record, even if other backups still
    /// need all of its remaining objects.
    pub(crate) fn forget_strays(&self, objects: &Generation, listed: &BTreeSet<Id>) -> Result<()> {
        let Evidence { ended, .. } = self.evidence(listed.clone(), objects)?;
        objects.sessions().difference(&ended).try_for_each(|session| {
            // A corrupt deletion record may exist already.
            self.delete_unless_locked(&deletion(*session))?;
            self.record_deletion(*session)
        })
    }

    /// The backups that have a tombstone in place of a manifest, recognized by the object's size.
    fn tombstones(&self) -> Result<BTreeSet<BackupId>> {
        self.scan("backups/", |object: Object| {
            BackupId::parse(&object.key).filter(|_| object.bytes == TOMBSTONE.len() as u64)
        })
    }

    /// Lists the objects of a generation that exist in the store.
    pub(crate) fn objects_of(&self, generation: &Generation) -> Result<Vec<Object>> {
        let mut found: Vec<Object> = Vec::new();
        for (folder, meant) in [("packs/", &generation.packs), ("layers/", &generation.layers)] {
            if !meant.is_empty() {
                self.store.list(folder, &mut |object: Object| {
                    found.extend(generation.contains_key(&object.key).then_some(object));
                    Ok(())
                })?;
            }
        }
        Ok(found)
    }

    pub(crate) fn bytes_of(&self, generation: &Generation) -> Result<u64> {
        Ok(self.objects_of(generation)?.iter().map(|object| object.bytes).sum())
    }
}

/// The result of a garbage collection.
#[derive(Clone, PartialEq, Eq, Default, Debug, Serialize)]
pub struct Collected {
    /// The size of the deleted objects.
    pub freed_bytes: u64,
    /// The size of unreferenced objects that an object lock still protects.
    pub locked_bytes: u64,
    /// The size of unreferenced objects that an unfinished backup may still use.
    pub waiting_bytes: u64,
    /// The size of unreferenced objects that a missing backup (neither listed nor known to be deleted) may need.
    pub unaccounted_bytes: u64,
    /// The missing backups whose names are known, as `VOLUME@NAME`.
    pub missing: Vec<String>,
    /// Unfinished backups.
    pub unfinished: Vec<String>,
    /// Unfinished backups that were abandoned for being idle too long, and can never commit.
    pub given_up: Vec<String>,
    /// The keys of the pins with which unfinished restores protect their backups' data.
    pub holds: Vec<String>,
}
