//! Holds: they pin a backup's data during a restore, even if the backup is deleted, because the new volume may already be in use.
//!
//! A *hold* is a copy of the manifest. It is valid if the backup still exists after the hold was written. A collector reads the holds after
//! the manifests, so it sees at least one of the two. Its *pin* is a second copy in another folder, for when a listing lacks the hold.

use std::collections::BTreeMap;
use std::fmt;

use crate::error::{Error, Result};
use crate::format::{BackupId, Id, Manifest};
use crate::repository::Repository;
use crate::store::Object;

/// A backup, and one restore's hold on it. As text it is the key of that object.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct Hold {
    /// What is held.
    pub backup: BackupId,
    /// A new one for each restore.
    pub id: Id,
}

impl Hold {
    /// Of its text.
    pub fn parse(key: &str) -> Option<Self> {
        let (backup, id) = key.rsplit_once('-')?;
        Some(Self {
            backup: BackupId::parse(backup)?,
            id: Id::parse(id)?,
        })
    }

    /// Those of its pin and of itself.
    pub(crate) fn keys(&self) -> [String; 2] {
        [format!("{}-{}", self.backup.key("pins"), self.id), self.to_string()]
    }

    /// That of a sleeping volume on its backup. It does not expire.
    pub fn of_sleep(backup: &BackupId) -> Self {
        Self {
            backup: backup.clone(),
            id: backup.session,
        }
    }
}

impl fmt::Display for Hold {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "{}-{}", self.backup.key("holds"), self.id)
    }
}

impl Repository {
    /// Takes a hold.
    pub fn hold(&self, hold: &Hold, manifest: &Manifest) -> Result<()> {
        for key in hold.keys().iter().rev() {
            self.create_record(key, manifest, None)?;
        }
        if self.backups(Some(&hold.backup.volume))?.contains(&hold.backup) {
            return Ok(());
        }
        self.release(hold)?;
        Err(Error::NotFound(format!("backup {} was deleted just now", hold.backup)))
    }

    /// The manifest of a backup that is held, or that is there still.
    pub fn held(&self, hold: &Hold) -> Result<Manifest> {
        self.manifest(&hold.backup)
            .or_else(|error| self.manifest_of_hold(hold)?.ok_or(error))
    }

    pub(crate) fn manifest_of_hold(&self, hold: &Hold) -> Result<Option<Manifest>> {
        let [pin, own]: [String; 2] = hold.keys();
        match self.record(&own).wait()? {
            None => self.record(&pin).wait(),
            found => Ok(found),
        }
    }

    /// Gives a hold up, if it is there.
    pub fn release(&self, hold: &Hold) -> Result<()> {
        hold.keys().iter().try_for_each(|key| self.store.delete(key).wait())
    }

    /// All, with the store's times of them.
    pub fn holds(&self) -> Result<BTreeMap<Hold, u64>> {
        let mut holds: BTreeMap<Hold, u64> = BTreeMap::new();
        for folder in ["holds/", "pins/"] {
            holds.extend(self.scan(folder, |object: Object| {
                Some((Hold::parse(&object.key)?, object.written_unix_s))
            })?);
        }
        Ok(holds)
    }
}
