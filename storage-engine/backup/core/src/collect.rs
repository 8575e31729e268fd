//! Garbage collection: a two-phase mark and sweep of the objects that no backup needs. It is safe with concurrent writers, other collectors
//! and crashes, and relies on no lock or clock for that.
//!
//! 1. A collector writes a *generation*: a list that *condemns* objects that no manifest references. These are only candidates.
//! 2. It lists the sessions. A session lists the generations after writing its own object, so at least one of the two sees the other:
//!    either the session avoids all condemned objects, or the collector waits for it. A session that is idle for too long gets a tombstone,
//!    and cannot commit.
//! 3. From then on, while the generation exists, no new manifest references a condemned object. The collector reads all manifests and
//!    pins, spares what they reference, checks that the generation still exists, and deletes the remaining objects and then the
//!    generation. One that is locked stays, and is finished again by each collection.
//!
//! An object that no manifest references after step 2 is never referenced again: a session reuses objects only from manifests and open
//! sessions, which it reads after it has begun. So a deletion may be delayed arbitrarily, and any collector can finish any generation.
//!
//! A listing may lack objects that are there. So whatever keeps data is written twice, in different folders (`receipts`, `pins`), and
//! nothing is deleted without a record that releases it (`evidence`).
//!
//! The store must not replay a creation after the object was created *and deleted* by someone else.

use std::collections::{BTreeMap, BTreeSet};

use crate::error::{Error, Result, if_intact, twice};
pub use crate::evidence::Collected;
use crate::evidence::{Evidence, Live};
use crate::format::{BackupId, Generation, Id, Manifest, ObjectId, Origin};
use crate::mutation::Mutation;
use crate::pins::Pin;
use crate::receipts::{deletion, receipt, unless_refused};
use crate::repository::{Repository, note};
use crate::sightings::IdleCheck;
use crate::store::{AHEAD, Object, pipelined};

/// The most packs, and the most layer parts, that one collection marks for deletion (6 TiB of packs). Every running
/// backup keeps that list in memory.
const CONDEMNED_MAX: usize = 200_000;
/// A restore's pin expires after this long, because the restore then counts as abandoned.
const HOLD_MAX_S: u64 = 30 * 86_400;

/// The parameters of one garbage collection.
#[derive(Clone, Copy, Debug)]
pub struct Collection {
    /// The collection's id, and the idle time after which an unfinished backup is abandoned.
    pub idle_check: IdleCheck,
    /// Whether an administrator has confirmed that all backups missing from the store were deleted.
    pub forgets_missing: bool,
}

impl Repository {
    /// Runs one garbage collection.
    pub fn collect(&self, collection: Collection) -> Result<Collected> {
        let mut report = Collected::default();
        self.keep_header()?;
        // A full store may refuse these writes, and must be collected nevertheless.
        unless_refused(self.write_receipts())?;
        self.revoke_deletions()?;
        self.end_abandoned(collection, &mut report)?;
        for id in self.missing(None)?.into_keys() {
            match collection.forgets_missing {
                true => self.forget(&id)?,
                false => report.missing.push(id.to_string()),
            }
        }
        // Read before the objects are listed, so the listing includes all that the deleted backups wrote.
        let mut deleted: BTreeSet<Id> = self.deletions()?;
        let mut unused = Generation {
            packs: self.scan("packs/", |object| ObjectId::parse(&object.key))?,
            layers: self.scan("layers/", |object| ObjectId::parse(&object.key))?,
        };
        // List sessions after objects, so each object's session is seen as open or has ended. Open sessions' objects
        // must be spared, because a session never checks whether its own are marked for deletion.
        let open: BTreeSet<Id> = self.sessions(None)?.0.iter().map(|open| open.id.session).collect();
        let mut left: Generation = unused.clone();
        // An empty listing does not show that the objects of a deleted backup are gone.
        let is_credible: bool = collection.forgets_missing || !left.packs.is_empty() && !left.layers.is_empty();
        unused.retain(|object| !open.contains(&object.0));
        let all: Option<Generation> = collection.forgets_missing.then(|| unused.clone());
        let Live {
            sessions: listed,
            writers,
        } = self.spare_listed(&mut unused)?;
        deleted.retain(|session| !listed.contains(session));
        all.map_or(Ok(()), |all| self.forget_strays(&all, &listed))?;
        self.spare_pinned(&mut unused)?;
        let evidence: Evidence = self.sift(&mut unused, listed, &mut report)?;
        self.condemn(collection.idle_check.id, unused)?;
        for generation in self.generations()? {
            self.finish(generation, &evidence, &mut left, &mut report)?;
        }
        let kept: BTreeSet<Id> = if is_credible {
            &left.sessions() | &writers
        } else {
            deleted.clone()
        };
        self.drop_deletions(&deleted, kept)?;
        self.drop_notes()?;
        self.drop_sightings()?;
        report.holds = self.pins()?.keys().map(ToString::to_string).collect();
        Ok(report)
    }

    fn end_abandoned(&self, collection: Collection, report: &mut Collected) -> Result<()> {
        for session in self.idle_sessions(None, collection.idle_check)? {
            if collection.forgets_missing || !self.may_have_committed(&session)? {
                self.abandon_session(&session.id)?;
                report.given_up.push(session.id.to_string());
            } else {
                report.missing.push(session.id.to_string());
            }
        }
        let (open, ended) = self.sessions(None)?;
        report.unfinished = open.iter().map(|session| session.id.to_string()).collect();
        self.delete_all(ended.iter().map(|id| id.key("sessions")))?;
        let idle_check = IdleCheck {
            limit_s: HOLD_MAX_S,
            ..collection.idle_check
        };
        for (pin, since_unix_s) in self.pins()? {
            if pin != Pin::of_sleep(&pin.backup) && self.is_abandoned(pin.id, 0, Some(since_unix_s), idle_check)? {
                self.delete_all(pin.keys().into_iter())?;
            }
        }
        Ok(())
    }

    fn condemn(&self, id: Id, mut unused: Generation) -> Result<()> {
        for earlier in self.generations()? {
            unused.remove(&self.generation(earlier)?.unwrap_or_default());
        }
        for objects in [&mut unused.packs, &mut unused.layers] {
            *objects = objects.iter().take(CONDEMNED_MAX).copied().collect();
        }
        if !unused.is_empty() {
            self.create_record(&format!("generations/{id}"), &unused, None)?;
        }
        Ok(())
    }

    /// Runs the sweep of one generation, and removes the objects that it deletes from `left`.
    fn finish(&self, id: Id, evidence: &Evidence, left: &mut Generation, report: &mut Collected) -> Result<()> {
        let Some(mut condemned) = self.generation(id)? else {
            return Ok(());
        };
        let must_wait: bool = self
            .sessions(None)?
            .0
            .iter()
            .any(|session| !session.generations.contains(&id));
        if must_wait && !Mutation::SessionNotAwaited.is_on() {
            report.waiting_bytes += self.bytes_of(&condemned)?;
            return Ok(());
        }
        if !Mutation::NothingPardoned.is_on() {
            self.spare_needed(&mut condemned)?;
        }
        // If another collector has finished this generation, new sessions may already use the objects that it spared.
        if !self.generations()?.contains(&id) {
            return Ok(());
        }
        // Check the evidence again: earlier releases mark objects for deletion without it.
        let objects = self.objects_of(&condemned)?.into_iter();
        let deletions = objects.filter(|object| evidence.releases(object)).map(|object| {
            let deletion = self.store.delete(&object.key);
            (object, deletion)
        });
        for (Object { key, bytes, .. }, deleted) in pipelined(deletions, AHEAD) {
            match deleted {
                Ok(()) => {
                    report.freed_bytes += bytes;
                    left.remove_key(&key);
                }
                Err(Error::Locked(_)) => report.locked_bytes += bytes,
                Err(error) => return Err(error),
            }
        }
        self.delete_unless_locked(&format!("generations/{id}")).map(drop)
    }

    /// Deletes the receipts of deleted backups, and then the deletion records that are not to be `kept` for objects that may be left.
    fn drop_deletions(&self, deleted: &BTreeSet<Id>, mut kept: BTreeSet<Id>) -> Result<()> {
        let receipts: BTreeMap<BackupId, Origin> = self.receipts(None)?;
        for (id, origin) in receipts.iter().filter(|(id, _)| deleted.contains(&id.session)) {
            if !self.delete_unless_locked(&receipt(id, origin))? {
                kept.insert(id.session);
            }
        }
        self.delete_all(deleted.difference(&kept).copied().map(deletion))
    }

    /// Deletes the verification and corruption notes whose backup or object is gone.
    fn drop_notes(&self) -> Result<()> {
        // No manifest is corrupt at this point, or the collection would have failed earlier.
        for key in self.noted_manifests()?.iter().map(BackupId::manifest) {
            let manifest: Option<Manifest> = if_intact(twice(|| self.read_manifest(&key)))?;
            if manifest.is_none_or(|own| own.lost.is_empty()) {
                self.delete_unless_locked(&note(&key))?;
            }
        }
        let notes: BTreeSet<(Id, u64, String)> = self.verifications(None)?;
        let backups = self.backups(None)?.into_iter().chain(self.receipts(None)?.into_keys());
        let mut kept: BTreeSet<Id> = backups.map(|id| id.session).collect();
        self.delete_all(
            notes
                .into_iter()
                .rev()
                .filter(|(session, ..)| !kept.remove(session))
                .map(|(.., key)| key),
        )?;
        self.drop_overruled_notes()?;
        let mut damaged: Generation = self.damaged()?;
        if damaged.is_empty() || !self.sessions(None)?.0.is_empty() {
            return Ok(());
        }
        self.spare_needed(&mut damaged)?;
        self.delete_all(damaged.keys().map(|key| note(&key)))
    }
}
