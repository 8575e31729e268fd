//! Finds which PVCs of a namespace have backups in a repository, and on which volumes, whether or not a restore uses
//! them.
//!
//! Only a manifest names its PVC, and a volume can pass from one PVC to another and back. So all manifests are read. A
//! manifest can have megabytes, so only its PVC is remembered.

use std::collections::BTreeMap;

use cairn_api::notes;
use cairn_backup::{BackupId, Candidate, Error, Manifest, Matches, Origin, Repository};

/// A backup, with the PVC that its volume was bound to at the time.
#[derive(Clone)]
pub(super) struct Binding {
    pub(super) claim: String,
    pub(super) id: BackupId,
    pub(super) origin: Origin,
}

/// A PVC's namespace and name.
type Owner = (String, String);

/// The PVC that had the volume at the time of a backup.
pub(super) fn owner(manifest: &Manifest) -> Option<Owner> {
    if let Some([claim, _]) = cairn_backup::claims::stored(manifest) {
        let field = |name: &str| claim["metadata"][name].as_str().map(str::to_owned);
        return field("namespace").zip(field("name"));
    }
    let (namespace, claim): (&str, &str) = notes::claim(&manifest.subject.labels)?;
    Some((namespace.to_owned(), claim.to_owned()))
}

fn unless_corrupt(read: Result<Manifest, Error>) -> Result<Option<Manifest>, Error> {
    match read {
        Err(Error::Damaged { .. }) => Ok(None),
        read => read.map(Some),
    }
}

/// Reads manifests, and remembers the PVC of each.
pub(super) struct Reader<'a> {
    pub(super) repository: &'a Repository,
    owners: BTreeMap<BackupId, Option<Owner>>,
}

impl<'a> Reader<'a> {
    pub(super) const fn new(repository: &'a Repository) -> Self {
        Self {
            repository,
            owners: BTreeMap::new(),
        }
    }

    /// Reads a backup's manifest; `None` if the manifest is corrupt.
    pub(super) fn manifest(&mut self, id: &BackupId) -> Result<Option<Manifest>, Error> {
        let manifest: Option<Manifest> = unless_corrupt(self.repository.manifest(id))?;
        self.owners.insert(id.clone(), manifest.as_ref().and_then(owner));
        Ok(manifest)
    }

    /// The backups in `all` whose PVC is in `namespace`, the oldest first. Reads the manifests that were not read yet.
    pub(super) fn bindings(mut self, all: &Matches, namespace: &str) -> Result<Vec<Binding>, Error> {
        let mut unread: Vec<&BackupId> = all.candidates.iter().map(|candidate| &candidate.id).collect();
        unread.retain(|id| !self.owners.contains_key(*id));
        let manifests = self.repository.manifests(unread.iter().copied());
        for (id, read) in unread.iter().copied().zip(manifests) {
            self.owners
                .insert(id.clone(), unless_corrupt(read)?.as_ref().and_then(owner));
        }
        let mut bindings: Vec<Binding> = Vec::new();
        for Candidate { id, origin } in &all.candidates {
            if let (Some((own, claim)), Some(origin)) = (self.owners.remove(id).flatten(), origin)
                && own == namespace
            {
                let (id, origin): (BackupId, Origin) = (id.clone(), origin.clone());
                bindings.push(Binding { claim, id, origin });
            }
        }
        bindings.sort_by_key(|binding| binding.id.created_unix_s);
        Ok(bindings)
    }
}
