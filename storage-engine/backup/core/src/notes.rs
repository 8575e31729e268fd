//! Marker objects (*notes*) that record verified backups and corrupt objects.
//!
//! A corruption note keeps later backups from reusing an object. It is only a hint: anybody with the store's
//! credentials can write one, and the object may have been recovered since. So nothing is refused until the object has
//! been reread, and a successful full read clears the note. The exception is a digest mismatch, which a single object
//! does not reveal. Its note is authenticated, and stays until a verification succeeds.
//!
//! In a bucket with a default retention a note cannot be deleted. It is *amended* instead, by `NOTE.TIME-N`: an odd N
//! overrules it, the next even one renews it, and the highest counts. TIME is that of the note, so an amendment says
//! nothing about a later note of the same name.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;

use crate::error::{Damage, Error, Result, if_intact};
use crate::fetch::fetch;
use crate::format::{BackupId, Extent, Generation, Id, Manifest, ObjectId};
use crate::layers::read_part;
use crate::repository::{Repository, folder, note};
use crate::store::Object;

/// A marker object which says that a pack or layer part is corrupt.
struct Note {
    key: String,
    written_unix_s: u64,
    amendments: u32,
}

impl Note {
    const fn holds(&self) -> bool {
        self.amendments.is_multiple_of(2)
    }

    /// The key of the amendment with this number. Number 0 is the note itself.
    fn amendment(&self, number: u32) -> String {
        match number {
            0 => self.key.clone(),
            _ => format!("{}.{}-{number}", self.key, self.written_unix_s),
        }
    }
}

/// The corruption notes of packs and layers, by key. One listing serves a whole pass over the objects, thousands of
/// which may be corrupt.
pub(crate) struct Notes(BTreeMap<String, Note>);

impl Notes {
    fn about(&self, key: &str) -> Option<&Note> {
        self.0.get(&note(key))
    }

    pub(crate) fn damaged(&self) -> Generation {
        let below = |folder: &str| {
            self.0
                .values()
                .filter(|note| note.holds())
                .filter_map(|note| ObjectId::parse(note.key.strip_prefix(folder)?))
                .collect()
        };
        Generation {
            packs: below("damaged/packs/"),
            layers: below("damaged/layers/"),
        }
    }

    /// The keys of a backup's objects that are marked as corrupt.
    fn of(&self, manifest: &Manifest) -> Vec<String> {
        let damaged: Generation = self.damaged();
        let packs = manifest.pack_ids().filter(|pack| damaged.packs.contains(pack));
        let layers = manifest.layer_ids().filter(|part| damaged.layers.contains(part));
        packs.map(ObjectId::pack).chain(layers.map(ObjectId::layer)).collect()
    }
}

/// Splits an amendment's key into the note's key, the note's time, and the amendment's number.
fn parse_amendment(key: &str) -> Option<(&str, u64, u32)> {
    let (note, rest): (&str, &str) = key.rsplit_once('.')?;
    let (time, number): (&str, &str) = rest.split_once('-')?;
    Some((note, time.parse().ok()?, number.parse().ok()?))
}

impl Repository {
    /// The notes about packs and layers by their keys, and the amendments whose note is gone.
    fn notes(&self) -> Result<(BTreeMap<String, Note>, Vec<String>)> {
        let all: BTreeSet<(String, u64)> = self.scan("damaged/", |object| {
            (!object.key.starts_with("damaged/backups/")).then_some((object.key, object.written_unix_s))
        })?;
        let (mut notes, mut strays): (BTreeMap<String, Note>, Vec<String>) = Default::default();
        // A note sorts before its amendments.
        for (key, written_unix_s) in all {
            let Some((amended, time, number)) = parse_amendment(&key) else {
                notes.insert(
                    key.clone(),
                    Note {
                        key,
                        written_unix_s,
                        amendments: 0,
                    },
                );
                continue;
            };
            match notes.get_mut(amended).filter(|note| note.written_unix_s == time) {
                Some(note) => note.amendments = note.amendments.max(number),
                None => strays.push(key),
            }
        }
        Ok((notes, strays))
    }

    pub(crate) fn list_notes(&self) -> Result<Notes> {
        Ok(Notes(self.notes()?.0))
    }

    /// Deletes a note, or overrules it if it is locked.
    fn clear(&self, note: &Note) -> Result<()> {
        if !self.delete_unless_locked(&note.key)? && note.holds() {
            let next: String = note.amendment(note.amendments.saturating_add(1));
            self.store.create(&next, Bytes::new(), None).wait()?;
        }
        Ok(())
    }

    /// Deletes the corruption notes that an amendment overrules, and the amendments whose note is gone.
    pub(crate) fn drop_overruled_notes(&self) -> Result<()> {
        let (notes, strays): (BTreeMap<String, Note>, Vec<String>) = self.notes()?;
        let overruled = notes.into_values().filter(|note| !note.holds());
        self.delete_all(overruled.map(|note| note.key).chain(strays))
    }

    /// The backup's session, the time and the object key of each recorded verification.
    pub(crate) fn verifications(&self, volume: Option<&str>) -> Result<BTreeSet<(Id, u64, String)>> {
        self.scan(&folder("verified", volume), |object: Object| {
            let (session, at) = object.key.rsplit('/').next()?.split_once('-')?;
            Some((Id::parse(session)?, at.parse().ok()?, object.key))
        })
    }

    /// Records that a backup was fully verified, and clears the corruption notes of its objects that are intact again.
    pub fn note_verified(&self, id: &BackupId, manifest: &Manifest, now_unix_s: u64) -> Result<()> {
        let key = format!("verified/{}/{}-{now_unix_s}", id.volume, id.session);
        self.store.create(&key, Bytes::new(), None).wait()?;
        let notes: Notes = self.list_notes()?;
        for key in notes.of(manifest) {
            // Read the whole object first: another backup may need other frames of a pack.
            if let Some(note) = notes.about(&key)
                && if_intact(self.read_all(&key))?.is_some()
            {
                self.clear(note)?;
            }
        }
        Ok(())
    }

    /// If the error reports a corrupt pack or layer part, marks that object so that later backups do not reuse it.
    pub(crate) fn note_damage(&self, error: &Error, finder: Id) -> Result<()> {
        match error {
            Error::Damaged { key, .. } if ObjectId::parse(key).is_some() => {
                self.add_note(&self.list_notes()?, error, finder)
            }
            _ => Ok(()),
        }
    }

    /// Like `note_damage`, for a caller that has already listed the notes.
    pub(crate) fn add_note(&self, notes: &Notes, error: &Error, finder: Id) -> Result<()> {
        match error {
            Error::Damaged { key, how } if ObjectId::parse(key).is_some() => {
                self.check_presence()?;
                let overruled: Option<&Note> = notes.about(key).filter(|note| !note.holds());
                let own: String =
                    overruled.map_or_else(|| note(key), |note| note.amendment(note.amendments.saturating_add(1)));
                match *how {
                    Damage::WrongDigest => self.create_record(&own, &finder, None),
                    _ => self.store.create(&own, finder.to_string().into(), None).wait(),
                }
                .map(drop)
            }
            _ => Ok(()),
        }
    }

    pub(crate) fn damaged(&self) -> Result<Generation> {
        Ok(self.list_notes()?.damaged())
    }

    /// The backups whose manifests were once found corrupt, or list lost blocks. Such a note only makes a listing of
    /// backups read the manifest.
    pub(crate) fn noted_manifests(&self) -> Result<BTreeSet<BackupId>> {
        self.scan("damaged/backups/", |object: Object| {
            BackupId::parse(object.key.strip_prefix("damaged/")?)
        })
    }

    /// The keys of a backup's objects that are marked as corrupt.
    pub fn noted(&self, manifest: &Manifest) -> Result<Vec<String>> {
        Ok(self.list_notes()?.of(manifest))
    }

    /// Fails if an object of a backup is marked as corrupt, and rereading it confirms that.
    pub(crate) fn check_notes(&self, manifest: &Manifest) -> Result<()> {
        let notes: Notes = self.list_notes()?;
        notes.of(manifest).iter().try_for_each(|key| self.recheck(&notes, key))
    }

    /// Rereads an object that is marked as corrupt, and clears the note if the object is intact.
    pub(crate) fn recheck(&self, notes: &Notes, key: &str) -> Result<()> {
        self.read_all(key)?;
        let Some(note) = notes.about(key) else { return Ok(()) };
        if if_intact(self.record::<Id>(&note.amendment(note.amendments)).wait())?
            .flatten()
            .is_some()
        {
            return Err(Error::Damaged {
                key: key.to_owned(),
                how: Damage::WrongDigest,
            });
        }
        // Without permission to delete the note, the object is merely reread next time.
        let _ = self.clear(note);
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
