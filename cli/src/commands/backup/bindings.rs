//! Which PVCs of a namespace a repository has backups of, and on which volumes, whether or not a restore takes them.
//!
//! Only a manifest names its PVC, and a volume can pass from one PVC to another and back. So all manifests are read.

use cairn_api::labels::CLAIM;
use cairn_backup::{BackupId, Candidate, Error, Filter, Manifest, Matches, Origin, Repository};

/// A backup that a volume got while a PVC had it.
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
    let (namespace, claim): (&str, &str) = manifest.subject.labels.get(CLAIM)?.split_once('/')?;
    Some((namespace.to_owned(), claim.to_owned()))
}

/// All of `namespace`, the oldest first.
pub(super) fn list(repository: &Repository, namespace: &str) -> Result<Vec<Binding>, Error> {
    let all: Matches = repository.matches(None, &Filter::default())?;
    let manifests = repository.manifests(all.candidates.iter().map(|candidate| &candidate.id));
    let mut bindings: Vec<Binding> = Vec::new();
    for (Candidate { id, origin }, manifest) in all.candidates.iter().zip(manifests) {
        let manifest: Manifest = match manifest {
            Err(Error::Damaged { .. }) => continue,
            read => read?,
        };
        if let (Some((own, claim)), Some(origin)) = (owner(&manifest), origin)
            && own == namespace
        {
            let (id, origin): (BackupId, Origin) = (id.clone(), origin.clone());
            bindings.push(Binding { claim, id, origin });
        }
    }
    bindings.sort_by_key(|binding| binding.id.created_unix_s);
    Ok(bindings)
}
