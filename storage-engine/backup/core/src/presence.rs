//! Checks that all objects of a backup exist in the store, and are not truncated. It lists either the whole repository,
//! at one request per thousand packs, or each session that the backup uses, whichever is cheaper.

use std::collections::{BTreeMap, BTreeSet};

use crate::error::{Error, Result};
use crate::format::{BackupId, Id, Manifest, ObjectId};
use crate::repository::Repository;
use crate::store::{AHEAD, Object, Span, pipelined};

/// Up to this many sessions are always listed folder by folder.
const FOLDERS_MAX: usize = 4;
/// Objects per page of a listing.
const PAGE: usize = 1000;

impl Repository {
    /// Fails if an object that a backup needs is missing, truncated or archived, or is marked as corrupt and still is.
    pub fn check_restorable(&self, id: &BackupId, manifest: &Manifest) -> Result<()> {
        self.measure(id, manifest)?;
        self.check_notes(manifest)
    }

    /// The sizes of a backup's packs. Marks each missing, truncated or archived object, and fails if there is one.
    pub(crate) fn measure(&self, id: &BackupId, manifest: &Manifest) -> Result<Vec<u64>> {
        let known = manifest.pack_bytes.iter().copied().chain(std::iter::repeat(1));
        let mut packs: Vec<(ObjectId, u64)> = manifest.pack_ids().zip(known).collect();
        let mut layers: Vec<(ObjectId, u64)> = manifest.layer_ids().map(|part| (part, 1)).collect();
        layers.sort_unstable();
        let mut damage: Vec<Error> = self.lacking("packs", &mut packs)?;
        damage.append(&mut self.lacking("layers", &mut layers)?);
        for error in &damage {
            // With read-only credentials the note fails, and the caller still gets the error.
            let _ = self.note_damage(error, id.session);
        }
        match damage.into_iter().next() {
            Some(first) => self.check_presence().and(Err(first)),
            None => Ok(packs.into_iter().map(|(_, bytes)| bytes).collect()),
        }
    }

    /// Visits at least the objects of these sessions, some perhaps twice. The repository's size is unknown, so a full
    /// listing is tried first, and aborted once it has cost as many extra requests as listing each session would.
    fn list_sessions(&self, kind: &str, sessions: &BTreeSet<Id>, visit: &mut dyn FnMut(Object)) -> Result<()> {
        if sessions.len() > FOLDERS_MAX {
            let mut others_left: usize = sessions.len() * PAGE;
            let whole: Result<()> = self.store.list(&format!("{kind}/"), &mut |listed: Object| {
                if ObjectId::parse(&listed.key).is_some_and(|id| sessions.contains(&id.0)) {
                    visit(listed);
                } else {
                    others_left -= 1;
                }
                (others_left > 0)
                    .then_some(())
                    .ok_or_else(|| Error::Failed("the listing is too long".to_owned()))
            });
            if others_left > 0 {
                return whole;
            }
        }
        sessions.iter().try_for_each(|session| {
            self.store.list(&format!("{kind}/{session}/"), &mut |listed: Object| {
                visit(listed);
                Ok(())
            })
        })
    }

    /// Returns an error for each object that is missing, truncated or archived. `objects` is sorted by id and has the
    /// minimum sizes, which are replaced with the listed ones.
    fn lacking(&self, kind: &str, objects: &mut [(ObjectId, u64)]) -> Result<Vec<Error>> {
        let sessions: BTreeSet<Id> = objects.iter().map(|(object, _)| object.0).collect();
        let mut is_listed: Vec<bool> = vec![false; objects.len()];
        self.list_sessions(kind, &sessions, &mut |listed: Object| {
            let place: Option<usize> = ObjectId::parse(&listed.key)
                .and_then(|id| objects.binary_search_by_key(&id, |(object, _)| *object).ok());
            if let Some(place) = place.filter(|place| listed.bytes >= objects[*place].1 && !listed.is_archived) {
                (is_listed[place], objects[place].1) = (true, listed.bytes);
            }
        })?;
        // A listing may be wrong, so confirm each doubtful object by reading its last byte.
        let doubtful: BTreeMap<String, u64> = objects
            .iter()
            .zip(is_listed)
            .filter(|(_, is_listed)| !is_listed)
            .map(|((ObjectId(session, number), bytes), _)| (format!("{kind}/{session}/{number}"), *bytes))
            .collect();
        let reads = doubtful
            .iter()
            .map(|(key, bytes)| (key, self.store.read(key, Span::At(bytes.saturating_sub(1), 1))));
        let mut damage: Vec<Error> = Vec::new();
        for (key, read) in pipelined(reads, AHEAD) {
            match read {
                Ok(Some(last)) => damage.extend(last.is_empty().then(|| Error::altered(key))),
                Ok(None) => damage.push(Error::missing(key)),
                Err(error @ Error::Damaged { .. }) => damage.push(error),
                Err(error) => return Err(error),
            }
        }
        Ok(damage)
    }
}
