//! Which PVCs of a namespace a repository has backups of, and on which volumes, whether or not a restore takes them.
//!
//! Only a manifest names its PVC, and one may have megabytes. So a volume's backups are bisected: those between two of one PVC are
//! taken to be of that PVC too. A volume that never changed its PVC costs two reads, however many backups it has.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;

use cairn_api::labels::CLAIM;
use cairn_backup::{BackupId, Candidate, Error, Filter, Manifest, Matches, Origin, Repository};

/// The newest backup that a volume got while a PVC had it.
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

/// Those of `namespace` among the backups that `filter` admits, the oldest first.
pub(super) fn list(repository: &Repository, namespace: &str, filter: &Filter) -> Result<Vec<Binding>, Error> {
    let all: Matches = repository.matches(None, filter)?;
    let mut volumes: BTreeMap<(&str, u64), Vec<(&BackupId, &Origin)>> = BTreeMap::new();
    for Candidate { id, origin } in &all.candidates {
        if let Some(origin) = origin {
            volumes.entry(origin.volume()).or_default().push((id, origin));
        }
    }
    let mut bindings: Vec<Binding> = Vec::new();
    for backups in volumes.into_values() {
        let read = |place: usize| match repository.manifest(backups[place].0) {
            Err(Error::Damaged { .. }) => Ok(None),
            read => read.map(|manifest| owner(&manifest)),
        };
        for ((own, claim), place) in last_places(backups.len(), read)? {
            if own == namespace {
                let (id, origin): (BackupId, Origin) = (backups[place].0.clone(), backups[place].1.clone());
                bindings.push(Binding { claim, id, origin });
            }
        }
    }
    bindings.sort_by_key(|binding| binding.id.created_unix_s);
    Ok(bindings)
}

/// For each owner of `count` backups, at least one, the place of its last.
fn last_places(
    count: usize,
    read: impl Fn(usize) -> Result<Option<Owner>, Error>,
) -> Result<BTreeMap<Owner, usize>, Error> {
    let mut owners: BTreeMap<usize, Option<Owner>> = BTreeMap::new();
    let mut spans: Vec<[usize; 2]> = vec![[0, count - 1]];
    while let Some([first, last]) = spans.pop() {
        for place in [first, last] {
            if let Entry::Vacant(unread) = owners.entry(place) {
                unread.insert(read(place)?);
            }
        }
        if last - first > 1 && (owners[&first].is_none() || owners[&first] != owners[&last]) {
            let middle: usize = first.midpoint(last);
            spans.extend([[first, middle], [middle, last]]);
        }
    }
    let mut places: BTreeMap<Owner, usize> = BTreeMap::new();
    places.extend(owners.into_iter().filter_map(|(place, owner)| Some((owner?, place))));
    Ok(places)
}
