//! Marker objects (*notes*) that record verified backups and corrupt objects.
//!
//! A corruption note keeps later backups from reusing an object. It is only a hint: anybody with the store's
//! credentials can write one, and the object may have been recovered since. So nothing is refused until the object has
//! been reread, and a successful full read clears the note. The exception is a digest mismatch, which a single object
//! does not reveal. Its note is authenticated, and stays until a verification succeeds.

use std::collections::BTreeSet;

use bytes::Bytes;

use crate::error::{Damage, Error, Result, if_intact};
use crate::fetch::fetch;
use crate::format::{BackupId, Extent, Generation, Id, Manifest, ObjectId};
use crate::layers::read_part;
use crate::repository::{Repository, folder, note};
use crate::store::Object;

impl Repository {
    /// Session, time and key of each.
    pub(crate) fn verifications(&self, volume: Option<&str>) -> Result<BTreeSet<(Id, u64, String)>> {
        self.scan(&folder("verified", volume), |object: Object| {
            let (session, at) = object.key.rsplit('/').next()?.split_once('-')?;
            Some((Id::parse(session)?, at.parse().ok()?, object.key))
        })
    }

    /// Notes that all of a backup was read and found right. Objects that somebody has put back are not damaged any more.
    pub fn note_verified(&self, id: &BackupId, manifest: &Manifest, now_unix_s: u64) -> Result<()> {
        let key: String = format!("verified/{}/{}-{now_unix_s}", id.volume, id.session);
        self.store.create(&key, Bytes::new(), None).wait()?;
        for key in self.noted(manifest)? {
            // Another backup may need other frames of a pack.
            if if_intact(self.read_all(&key))?.is_some() {
                self.delete_unless_locked(&note(&key))?;
            }
        }
        Ok(())
    }

    /// Keeps later backups from using an object, if that is what the error is about.
    pub(crate) fn note_damage(&self, error: &Error, finder: Id) -> Result<()> {
        match error {
            Error::Damaged { key, how } if ObjectId::parse(key).is_some() => {
                self.check_presence()?;
                match *how {
                    Damage::WrongDigest => self.create_record(&note(key), &finder, None),
                    _ => self.store.create(&note(key), finder.to_string().into(), None).wait(),
                }
                .map(drop)
            }
            _ => Ok(()),
        }
    }

    pub(crate) fn damaged(&self) -> Result<Generation> {
        let keys: BTreeSet<String> = self.scan("damaged/", |object| Some(object.key))?;
        let below = |folder: &str| {
            keys.iter()
                .filter_map(|key| ObjectId::parse(key.strip_prefix(folder)?))
                .collect()
        };
        Ok(Generation {
            packs: below("damaged/packs/"),
            layers: below("damaged/layers/"),
        })
    }

    /// The backups whose manifests were once found damaged, or list lost blocks. Such a note only has the list read the manifest.
    pub(crate) fn noted_manifests(&self) -> Result<BTreeSet<BackupId>> {
        self.scan("damaged/backups/", |object: Object| {
            BackupId::parse(object.key.strip_prefix("damaged/")?)
        })
    }

    /// The keys of a backup's objects that are noted as damaged.
    pub fn noted(&self, manifest: &Manifest) -> Result<Vec<String>> {
        let damaged: Generation = self.damaged()?;
        let packs = manifest.pack_ids().filter(|pack| damaged.packs.contains(pack));
        let layers = manifest.layer_ids().filter(|part| damaged.layers.contains(part));
        Ok(packs.map(ObjectId::pack).chain(layers.map(ObjectId::layer)).collect())
    }

    /// Fails if an object of a backup is noted as damaged, and still is.
    pub(crate) fn check_notes(&self, manifest: &Manifest) -> Result<()> {
        self.noted(manifest)?.iter().try_for_each(|key| self.recheck(key))
    }

    /// Reads an object that is noted as damaged, and clears the note if it is not.
    pub(crate) fn recheck(&self, key: &str) -> Result<()> {
        self.read_all(key)?;
        if if_intact(self.record::<Id>(&note(key)).wait())?.flatten().is_some() {
            return Err(Error::Damaged {
                key: key.to_owned(),
                how: Damage::WrongDigest,
            });
        }
        // Who may not delete it reads the object again next time.
        let _ = self.store.delete(&note(key)).wait();
        Ok(())
    }

    /// Reads and authenticates all of a pack, or of a part of a layer.
    pub(crate) fn read_all(&self, key: &str) -> Result<()> {
        let object: ObjectId = ObjectId::parse(key).ok_or_else(|| Error::internal(format!("{key} holds no data")))?;
        if key != object.pack() {
            return read_part(self, object).map(drop);
        }
        let mut own: Vec<Extent> = self.footer(object)?.extents;
        own.retain(|extent| extent.pack() == Some(object));
        fetch(self, &own, |_, _| Ok(()))
    }
}
