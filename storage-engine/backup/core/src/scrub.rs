//! Scrubbing: verifies the packs and layers that backups need, one share per run. An object that several backups need is read once.

use std::collections::BTreeMap;

use crate::error::{Error, Result, if_intact};
use crate::format::{Generation, Id, ObjectId};
use crate::notes::Notes;
use crate::repository::Repository;

impl Repository {
    /// Verifies one of `shares` equal parts of the repository, and every object that is marked as corrupt. Marks and
    /// returns the corruption that it finds.
    pub fn scrub(&self, share: u8, shares: u8) -> Result<Vec<Error>> {
        self.scrub_some(None, &[share], shares)
    }

    /// Like [`Self::scrub`], for all the shares in `due`, of one volume's backups or of all.
    pub fn scrub_some(&self, volume: Option<&str>, due: &[u8], shares: u8) -> Result<Vec<Error>> {
        let is_meant = |object: &ObjectId| {
            let own: u32 = (u32::from(object.0.0[0]) + object.1) % u32::from(shares.max(1));
            due.iter().any(|share| u32::from(*share) == own)
        };
        let notes: Notes = self.list_notes()?;
        let damaged: Generation = notes.damaged();
        let is_noted = |&(is_pack, object): &(bool, ObjectId)| {
            if is_pack { &damaged.packs } else { &damaged.layers }.contains(&object)
        };
        // For each object to read: whether it is a pack, its id, and one backup that needs it.
        let mut objects: BTreeMap<(bool, ObjectId), Id> = BTreeMap::new();
        let mut found: Vec<Error> = Vec::new();
        for id in self.backups(volume)? {
            let Some(manifest) = if_intact(self.manifest(&id))? else {
                found.extend(
                    self.backups(Some(&id.volume))?
                        .contains(&id)
                        .then(|| Error::altered(&id.manifest())),
                );
                continue;
            };
            let needed = manifest
                .pack_ids()
                .map(|pack| (true, pack))
                .chain(manifest.layer_ids().map(|part| (false, part)));
            objects.extend(
                needed
                    .filter(|object| is_meant(&object.1) || is_noted(object))
                    .map(|object| (object, id.session)),
            );
        }
        for (object @ (is_pack, id), user) in objects {
            let key: String = if is_pack { id.pack() } else { id.layer() };
            let read: Result<()> = if is_noted(&object) {
                self.recheck(&notes, &key)
            } else {
                self.read_all(&key)
            };
            match read {
                Err(error @ Error::Damaged { .. }) => {
                    self.add_note(&notes, &error, user).map(|()| found.push(error))?;
                }
                read => read?,
            }
        }
        Ok(found)
    }
}
