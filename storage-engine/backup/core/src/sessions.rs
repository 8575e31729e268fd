//! Sessions: backups in progress. A session ends when its manifest's key is written, either by its commit or by anyone's tombstone.

use std::collections::BTreeSet;

use bytes::Bytes;

use crate::error::{Error, Result, if_intact};
use crate::format::{BackupId, Generation, Id, ObjectId, SessionRecord, TOMBSTONE};
use crate::mutation::Mutation;
use crate::repository::{Repository, folder};
use crate::sightings::IdleCheck;
use crate::store::{Object, Span};

/// A backup in progress, as of the last listing.
pub(crate) struct Session {
    pub(crate) id: BackupId,
    begun_unix_s: u64,
    leaves_receipt: bool,
    /// The garbage collections that the session knows of. It uses no object that they have marked for deletion.
    pub(crate) generations: BTreeSet<Id>,
}

impl Repository {
    /// Opens a session, and returns the objects that it must not reuse: those that are corrupt or marked for deletion.
    pub(crate) fn begin(&self, id: &BackupId) -> Result<Generation> {
        let mut avoided: Generation = self.damaged()?;
        let mut record = SessionRecord {
            generations: BTreeSet::new(),
            leaves_receipt: true,
        };
        self.avoid_condemned(&mut record.generations, &mut avoided)?;
        self.create_record(&id.key("sessions"), &record, None)?;
        // List again: a collector that started in between may not have seen this session.
        self.avoid_condemned(&mut record.generations, &mut avoided)?;
        Ok(avoided)
    }

    /// Adds the generations that are not `known` yet, and the objects that they mark for deletion to `avoided`.
    fn avoid_condemned(&self, known: &mut BTreeSet<Id>, avoided: &mut Generation) -> Result<()> {
        for id in &self.generations()? - &*known {
            if let Some(mut generation) = self.generation(id)? {
                known.insert(id);
                if !Mutation::CondemnedReused.is_on() {
                    avoided.packs.append(&mut generation.packs);
                    avoided.layers.append(&mut generation.layers);
                }
            }
        }
        Ok(())
    }

    pub(crate) fn generations(&self) -> Result<BTreeSet<Id>> {
        self.scan("generations/", |object| Id::parse(object.key.rsplit('/').next()?))
    }

    pub(crate) fn generation(&self, id: Id) -> Result<Option<Generation>> {
        self.record(&format!("generations/{id}"))
            .wait()
            .map_err(|error| match error {
                Error::Damaged { .. } => Error::Failed(format!(
                    "{error}; no backup needs it: delete it while no collection runs"
                )),
                error => error,
            })
    }

    /// The open sessions, and the ended ones whose session object still exists.
    pub(crate) fn sessions(&self, volume: Option<&str>) -> Result<(Vec<Session>, Vec<BackupId>)> {
        let all = self.scan(&folder("sessions", volume), |object: Object| {
            Some((BackupId::parse(&object.key)?, object.written_unix_s))
        })?;
        let mut closed: BTreeSet<BackupId> =
            self.scan(&folder("backups", volume), |object| BackupId::parse(&object.key))?;
        // Receipts count too: a committed backup whose manifest the listing omits must not get a tombstone.
        if all.iter().any(|(id, _)| !closed.contains(id)) {
            closed.extend(self.receipts(volume)?.into_keys());
        }
        let (mut open, mut ended): (Vec<Session>, Vec<BackupId>) = (Vec::new(), Vec::new());
        for (id, begun_unix_s) in all {
            if closed.contains(&id) {
                ended.push(id);
                continue;
            }
            // Read after listing the manifests: deleting a backup removes its session object first.
            let record: SessionRecord = match if_intact(self.record(&id.key("sessions")).wait())? {
                Some(Some(record)) => record,
                Some(None) => continue,
                None => SessionRecord::default(),
            };
            open.push(Session {
                id,
                begun_unix_s,
                leaves_receipt: record.leaves_receipt,
                generations: record.generations,
            });
        }
        Ok((open, ended))
    }

    /// A volume's backups that are being made, or were interrupted.
    pub fn unfinished(&self, volume: &str) -> Result<Vec<BackupId>> {
        self.open_sessions(Some(volume))
    }

    /// The unfinished backups of all volumes.
    pub fn all_unfinished(&self) -> Result<Vec<BackupId>> {
        self.open_sessions(None)
    }

    fn open_sessions(&self, volume: Option<&str>) -> Result<Vec<BackupId>> {
        Ok(self.sessions(volume)?.0.into_iter().map(|session| session.id).collect())
    }

    /// Abandons an unfinished backup by writing a tombstone under its manifest's key, unless it has committed.
    pub fn abandon_session(&self, id: &BackupId) -> Result<()> {
        if Mutation::NoTombstone.is_on() {
            return self.store.delete(&id.key("sessions")).wait();
        }
        let tombstone = Bytes::from_static(TOMBSTONE);
        self.store.create(&id.manifest(), tombstone, None).wait().map(drop)
    }

    /// Abandons a volume's unfinished backups that have been idle for the check's time limit.
    pub fn abandon_idle(&self, volume: &str, idle_check: IdleCheck) -> Result<()> {
        for session in self.idle_sessions(Some(volume), idle_check)? {
            if !self.may_have_committed(&session)? {
                self.abandon_session(&session.id)?;
            }
        }
        Ok(())
    }

    /// A volume's unfinished backups that have neither started nor stored a pack within the check's time limit.
    pub fn stalled(&self, volume: &str, idle_check: IdleCheck) -> Result<Vec<BackupId>> {
        let idle: Vec<Session> = self.idle_sessions(Some(volume), idle_check)?;
        Ok(idle.into_iter().map(|session| session.id).collect())
    }

    /// The open sessions of a volume, or of all, that have stored no pack within the check's time limit.
    pub(crate) fn idle_sessions(&self, volume: Option<&str>, idle_check: IdleCheck) -> Result<Vec<Session>> {
        let mut idle: Vec<Session> = Vec::new();
        for session in self.sessions(volume)?.0 {
            let packs: BTreeSet<(u64, String)> = self.scan(&format!("packs/{}/", session.id.session), |object| {
                Some((object.written_unix_s, object.key))
            })?;
            let since_unix_s: u64 = packs.last().map_or(session.begun_unix_s, |(time, _)| *time);
            if self.is_abandoned(session.id.session, packs.len(), Some(since_unix_s), idle_check)? {
                idle.push(session);
            }
        }
        Ok(idle)
    }

    /// Whether a session that looks open may have committed a manifest that the store fails to list. That concerns
    /// sessions of earlier releases, which write no receipt: if one has stored a layer, or has stored nothing (like a
    /// backup without changes) while its volume lists no backup at all.
    pub(crate) fn may_have_committed(&self, session: &Session) -> Result<bool> {
        let first = ObjectId(session.id.session, 0);
        let has = |key: String| Ok::<bool, Error>(self.store.read(&key, Span::At(0, 1)).wait()?.is_some());
        Ok(!session.leaves_receipt
            && (has(first.layer())? || !has(first.pack())? && self.backups(Some(&session.id.volume))?.is_empty()))
    }

    pub(crate) fn has_tombstone(&self, id: &BackupId) -> Result<bool> {
        Ok(self
            .store
            .read(&id.manifest(), Span::Whole)
            .wait()?
            .is_some_and(|bytes| bytes == TOMBSTONE))
    }
}
