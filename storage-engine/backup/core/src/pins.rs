//! Pins keep a backup's data during a restore, even if the backup is deleted, because the new volume may already be in use.
//!
//! A pin is a copy of the manifest in `holds/`. It is valid if the backup still exists after the pin was written. A collector reads the
//! pins after the manifests, so it sees at least one of the two. A second copy is in `pins/`, for when a listing lacks the first.

use std::collections::BTreeMap;
use std::fmt;

use crate::error::{Error, Result};
use crate::format::{BackupId, Id, Manifest};
use crate::repository::Repository;
use crate::store::Object;

/// A pin that protects a backup's data for one restore. Its text form is the key of the pin's object.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct Pin {
    /// The pinned backup.
    pub backup: BackupId,
    /// A random id, unique to the restore.
    pub id: Id,
}

impl Pin {
    /// Parses the key of a pin's object.
    pub fn parse(key: &str) -> Option<Self> {
        let (backup, id) = key.rsplit_once('-')?;
        Some(Self {
            backup: BackupId::parse(backup)?,
            id: Id::parse(id)?,
        })
    }

    /// The keys of the pin's two objects: the second copy in `pins/`, and the main one in `holds/`.
    pub(crate) fn keys(&self) -> [String; 2] {
        [format!("{}-{}", self.backup.key("pins"), self.id), self.to_string()]
    }

    /// The pin of a sleeping (archived) volume on its backup. It does not expire.
    pub fn of_sleep(backup: &BackupId) -> Self {
        Self {
            backup: backup.clone(),
            id: backup.session,
        }
    }
}

impl fmt::Display for Pin {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "{}-{}", self.backup.key("holds"), self.id)
    }
}

impl Repository {
    /// Pins a backup.
    pub fn pin(&self, pin: &Pin, manifest: &Manifest) -> Result<()> {
        for key in pin.keys().iter().rev() {
            self.create_record(key, manifest, None)?;
        }
        if self.backups(Some(&pin.backup.volume))?.contains(&pin.backup) {
            return Ok(());
        }
        self.release(pin)?;
        Err(Error::NotFound(format!("backup {} was deleted just now", pin.backup)))
    }

    /// The manifest of a pinned backup. If the backup was deleted, it comes from the pin.
    pub fn pinned(&self, pin: &Pin) -> Result<Manifest> {
        self.manifest(&pin.backup)
            .or_else(|error| self.manifest_of_pin(pin)?.ok_or(error))
    }

    pub(crate) fn manifest_of_pin(&self, pin: &Pin) -> Result<Option<Manifest>> {
        let [second, own]: [String; 2] = pin.keys();
        match self.record(&own).wait()? {
            None => self.record(&second).wait(),
            found => Ok(found),
        }
    }

    /// Removes a pin, if it is there.
    pub fn release(&self, pin: &Pin) -> Result<()> {
        pin.keys().iter().try_for_each(|key| self.store.delete(key).wait())
    }

    /// All pins, each with its creation time by the store's clock.
    pub fn pins(&self) -> Result<BTreeMap<Pin, u64>> {
        let mut pins: BTreeMap<Pin, u64> = BTreeMap::new();
        for folder in ["holds/", "pins/"] {
            pins.extend(self.scan(folder, |object: Object| {
                Some((Pin::parse(&object.key)?, object.written_unix_s))
            })?);
        }
        Ok(pins)
    }
}
