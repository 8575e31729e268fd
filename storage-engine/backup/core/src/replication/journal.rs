//! Reads and writes a copy's objects: `copies/NAME/roles/EPOCH` and `copies/NAME/sites/CLUSTER/SEQUENCE`.
//!
//! Roles are never deleted, so a conditional creation decides each epoch once, and the current role is found without trusting a listing.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use serde::Serialize;
use serde::de::IgnoredAny;

use super::records::{Phase, Record, Role, Round, Tenure, number_of};
use crate::error::{Error, Result};
use crate::format::{BackupId, Id, check_name};
use crate::mutation::Mutation;
use crate::repository::Repository;

/// How often a listing is tried, since a record may be replaced between being listed and being read.
const LISTINGS_MAX: usize = 4;

/// The state of one copy (replication group) in a repository: its roles, and each cluster's progress record.
pub struct Journal {
    /// The repository through which the clusters replicate.
    pub repository: Repository,
    /// The copy's name.
    pub name: String,
    /// An epoch that is known to exist.
    epoch: AtomicU64,
    has_advanced: AtomicBool,
}

impl Journal {
    /// Opens the journal of the copy with this name, which need not exist yet.
    pub fn new(repository: Repository, name: &str) -> Result<Self> {
        check_name("copy", name)?;
        Ok(Self {
            repository,
            name: name.to_owned(),
            epoch: AtomicU64::new(0),
            has_advanced: AtomicBool::new(false),
        })
    }

    /// Whether a role was written through this journal.
    pub fn has_advanced(&self) -> bool {
        self.has_advanced.load(Ordering::Relaxed)
    }

    /// The names of all copies, also of deleted ones.
    pub fn names(repository: &Repository) -> Result<BTreeSet<String>> {
        repository.scan("copies/", |object| object.key.split('/').nth(1).map(str::to_owned))
    }

    fn key(&self, rest: &str, number: u64) -> String {
        format!("copies/{}/{rest}/{number:012}", self.name)
    }

    /// The parent folder (`roles` or a cluster's id) and the number of each of the copy's objects.
    fn list(&self) -> Result<BTreeSet<(String, u64)>> {
        self.repository.scan(&format!("copies/{}/", self.name), |object| {
            let mut parts = object.key.rsplit('/');
            let number: u64 = parts.next()?.parse().ok()?;
            Some((parts.next()?.to_owned(), number))
        })
    }

    /// The current role, also of a deleted copy.
    pub fn last_role(&self) -> Result<Option<Role>> {
        let mut epoch: u64 = self.epoch.load(Ordering::Relaxed);
        if epoch == 0 {
            epoch = self
                .list()?
                .into_iter()
                .rfind(|(folder, _)| folder == "roles")
                .map_or(0, |(_, epoch)| epoch);
        }
        while self
            .repository
            .record::<IgnoredAny>(&self.key("roles", epoch + 1))
            .wait()?
            .is_some()
        {
            epoch += 1;
        }
        if epoch == 0 {
            return self.repository.check_presence().map(|()| None);
        }
        self.epoch.fetch_max(epoch, Ordering::Relaxed);
        // Reading an existing role also proves that the store does not answer "not found" to everything.
        let key: String = self.key("roles", epoch);
        self.repository
            .record(&key)
            .wait()?
            .ok_or_else(|| Error::missing(&key))
            .map(Some)
    }

    /// The current role.
    pub fn role(&self) -> Result<Role> {
        self.living(self.last_role()?)
    }

    /// The role of the previous epoch.
    pub(super) fn role_before(&self, role: &Role) -> Result<Option<Role>> {
        self.repository.record(&self.key("roles", role.epoch - 1)).wait()
    }

    pub(super) fn living(&self, role: Option<Role>) -> Result<Role> {
        match role {
            Some(role) if role.phase != Phase::Deleted => Ok(role),
            Some(_) => Err(Error::NotFound(format!(
                "copy '{}' was deleted: `cairn copy release` frees its standby volumes",
                self.name
            ))),
            None => Err(Error::NotFound(format!(
                "there is no copy '{}' at this target: create it in the primary cluster",
                self.name
            ))),
        }
    }

    pub(super) fn overtaken(&self) -> Error {
        Error::Conflict(format!(
            "another worker has changed copy '{}' meanwhile: try again",
            self.name
        ))
    }

    pub(super) fn confirm(&self, role: &Role) -> Result<()> {
        self.last_role()?
            .is_some_and(|last| last.epoch == role.epoch)
            .then_some(())
            .ok_or_else(|| self.overtaken())
    }

    fn create(&self, key: &str, record: &impl Serialize) -> Result<()> {
        if !self.repository.create_record(key, record, None)? {
            return Err(self.overtaken());
        }
        let lost = || Error::Unavailable(format!("the store acknowledged {key}, and does not have it"));
        self.repository
            .record::<IgnoredAny>(key)
            .wait()?
            .map(drop)
            .ok_or_else(lost)
    }

    /// Writes a changed role under the next epoch.
    pub(super) fn advance(&self, mut role: Role) -> Result<()> {
        role.epoch += 1;
        if role.phase != Phase::Promoting {
            role.tenures.insert(
                role.site.clone(),
                Tenure {
                    epoch: role.epoch,
                    handed_over: None,
                    volumes: role.settings.volumes.clone(),
                },
            );
        }
        self.create(&self.key("roles", role.epoch), &role)?;
        self.has_advanced.store(true, Ordering::Relaxed);
        Ok(())
    }

    /// Each cluster's latest record.
    pub(super) fn records(&self) -> Result<BTreeMap<String, Record>> {
        for _ in 0..LISTINGS_MAX {
            let mut latest: BTreeMap<String, u64> = self.list()?.into_iter().collect();
            let is_plausible: bool = latest.remove("roles").is_some();
            let read = |(site, sequence): (String, u64)| {
                Ok(self
                    .repository
                    .record(&self.key(&format!("sites/{site}"), sequence))
                    .wait()?
                    .map(|record| (site, record)))
            };
            let records: Option<BTreeMap<String, Record>> = latest.into_iter().map(read).collect::<Result<_>>()?;
            if let Some(records) = records.filter(|_| is_plausible) {
                return Ok(records);
            }
        }
        Err(Error::Unavailable(format!(
            "the store's listing of copy '{}' is incomplete",
            self.name
        )))
    }

    /// Each cluster's last complete round.
    pub fn rounds(&self) -> Result<BTreeMap<String, Round>> {
        Ok(self
            .records()?
            .into_iter()
            .filter_map(|(site, record)| Some((site, record.complete?.0)))
            .collect())
    }

    /// Writes a cluster's record under its next sequence number. Fails if another worker has replaced it meanwhile.
    pub(super) fn save(&self, site: &str, writer: Id, record: &mut Record) -> Result<()> {
        let folder = format!("sites/{site}");
        (record.sequence, record.writer) = (record.sequence + 1, writer);
        self.create(&self.key(&folder, record.sequence), record)?;
        let own: Vec<u64> = self
            .list()?
            .into_iter()
            .filter(|(owner, _)| owner == site)
            .map(|(_, sequence)| sequence)
            .collect();
        // Creation alone proves nothing: an old sequence number is free again once its record was deleted.
        if own.last() != Some(&record.sequence) {
            return Err(self.overtaken());
        }
        self.repository
            .delete_all(own.iter().rev().skip(1).map(|sequence| self.key(&folder, *sequence)))
    }

    fn series_prefix(&self) -> String {
        format!(
            "copy-{:.12}.",
            Id(self.repository.key.hash(self.name.as_bytes())).to_string()
        )
    }

    /// The volume name of a member's backups, which keeps them apart from its ordinary ones.
    pub(super) fn series(&self, volume: &str) -> String {
        let plain = format!("{}{volume}", self.series_prefix());
        match check_name("volume", &plain) {
            Ok(()) => plain,
            Err(_) => format!(
                "{}{}",
                self.series_prefix(),
                Id(self.repository.key.hash(volume.as_bytes()))
            ),
        }
    }

    fn backups_before(&self, number: (u64, u64)) -> Result<BTreeSet<BackupId>> {
        let (mut all, prefix): (BTreeSet<BackupId>, String) = (self.repository.backups(None)?, self.series_prefix());
        all.retain(|id| id.volume.starts_with(&prefix) && number_of(&id.name).is_some_and(|own| own < number));
        Ok(all)
    }

    /// Deletes the backups of rounds before `newest`, except those that a cluster has applied or is transferring.
    pub(super) fn expire(&self, newest: &Round) -> Result<()> {
        let earlier: BTreeSet<BackupId> = self.backups_before(newest.number)?;
        let mut records: BTreeMap<String, Record> = self.records()?;
        records.retain(|_, _| !Mutation::CommonRoundDeleted.is_on());
        let rounds = records.values().flat_map(Record::rounds).chain([newest]);
        let needed: BTreeSet<&String> = rounds
            .flat_map(|round| round.members.values())
            .map(|member| &member.backup)
            .collect();
        let is_uploading = |id: &BackupId| records.values().any(|record| record.names(&id.name));
        self.delete(
            earlier
                .iter()
                .filter(|id| !needed.contains(&id.manifest()) && !is_uploading(id)),
        )
    }

    /// Deletes all that a deleted copy has left, except for its roles.
    pub(super) fn clear(&self, role: &Role) -> Result<()> {
        let records = self.list()?.into_iter().filter(|(folder, _)| folder != "roles");
        self.repository
            .delete_all(records.map(|(site, sequence)| self.key(&format!("sites/{site}"), sequence)))?;
        self.delete(self.backups_before((role.epoch + 1, 0))?.iter())
    }

    fn delete<'a>(&self, mut backups: impl Iterator<Item = &'a BackupId>) -> Result<()> {
        let mut delete = self.repository.deleter();
        backups.try_for_each(|id| match delete(id) {
            Err(Error::Locked(_)) => Ok(()),
            deleted => deleted,
        })
    }
}
