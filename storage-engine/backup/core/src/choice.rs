//! Finds the backup that somebody means. Where backups of several volumes match, none is chosen.

use std::collections::BTreeMap;

use crate::error::{Error, Result, if_intact};
use crate::format::{BackupId, Manifest, Origin};
use crate::repository::Repository;
use crate::store::{MANIFESTS_AHEAD, pipelined};

/// Which backups are meant. The default is all.
#[derive(Clone, Default, Debug)]
pub struct Filter {
    /// Those of this name.
    pub name: Option<String>,
    /// Those of clusters whose id begins so.
    pub cluster: Option<String>,
    /// Those of the volume with this id.
    pub volume_id: Option<u64>,
    /// Those of snapshots before this time.
    pub before_unix_s: Option<u64>,
}

impl Filter {
    /// Whether a backup is meant. One of unknown origin is of no cluster that can be named.
    pub fn admits(&self, id: &BackupId, origin: Option<&Origin>) -> bool {
        let is_of_cluster = |cluster: &String| origin.is_some_and(|origin| origin.cluster.starts_with(cluster));
        let is_of_volume = |volume: u64| origin.is_some_and(|origin| origin.volume_id == volume);
        self.admits_key(id)
            && self.cluster.as_ref().is_none_or(is_of_cluster)
            && self.volume_id.is_none_or(is_of_volume)
    }

    fn admits_key(&self, id: &BackupId) -> bool {
        self.name.as_ref().is_none_or(|name| id.name == *name)
            && self.before_unix_s.is_none_or(|before| id.created_unix_s < before)
    }
}

/// A backup that matches.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Candidate {
    /// Which.
    pub id: BackupId,
    /// Unknown if it has no receipt, and its manifest is damaged.
    pub origin: Option<Origin>,
}

/// Backups are numbered when they are attempted, and one that is resumed late holds an earlier snapshot than its number says.
fn order_by_snapshot(candidates: &mut [Candidate]) {
    let mut places: BTreeMap<(String, String, u64), Vec<usize>> = BTreeMap::new();
    for (place, Candidate { id, origin }) in candidates.iter().enumerate() {
        if let Some(origin) = origin {
            let volume = (id.volume.clone(), origin.cluster.clone(), origin.volume_id);
            places.entry(volume).or_default().push(place);
        }
    }
    for places in places.into_values() {
        let mut own: Vec<Candidate> = places.iter().map(|place| candidates[*place].clone()).collect();
        own.sort_by(|one, other| one.origin.cmp(&other.origin));
        for (place, candidate) in places.into_iter().zip(own) {
            candidates[place] = candidate;
        }
    }
}

impl Repository {
    /// The backups of a volume name, or of all, by that name and the oldest first.
    pub fn candidates(&self, volume: Option<&str>, filter: &Filter) -> Result<Vec<Candidate>> {
        let mut origins: BTreeMap<BackupId, Origin> = self.receipts(volume)?;
        let all: Vec<BackupId> = self
            .backups(volume)?
            .into_iter()
            .filter(|id| filter.admits_key(id))
            .collect();
        let unknown: Vec<&BackupId> = all.iter().filter(|id| !origins.contains_key(id)).collect();
        let reads = unknown
            .into_iter()
            .map(|id| (id, self.record::<Manifest>(&id.manifest())));
        for (id, read) in pipelined(reads, MANIFESTS_AHEAD) {
            let manifest: Option<Manifest> = if_intact(read)?.flatten();
            origins.extend(manifest.map(|manifest| (id.clone(), Origin::of(&manifest.subject))));
        }
        let mut candidates: Vec<Candidate> = all
            .into_iter()
            .map(|id| Candidate {
                origin: origins.remove(&id),
                id,
            })
            .filter(|candidate| filter.admits(&candidate.id, candidate.origin.as_ref()))
            .collect();
        order_by_snapshot(&mut candidates);
        Ok(candidates)
    }

    /// The newest backup that matches. [`Error::Conflict`] if backups of several volumes do, or if a newer one is missing.
    pub fn choose(&self, volume: &str, filter: &Filter) -> Result<BackupId> {
        let candidates: Vec<Candidate> = self.candidates(Some(volume), filter)?;
        let newest: BTreeMap<(&str, u64), &BackupId> = candidates
            .iter()
            .filter_map(|candidate| Some((candidate.origin.as_ref()?.volume(), &candidate.id)))
            .collect();
        if newest.len() > 1 {
            let describe = |((cluster, number), id): (&(&str, u64), &&BackupId)| {
                format!("{id} (cluster {cluster}, volume id {number})")
            };
            return Err(Error::Conflict(format!(
                "backups of {} different volumes called '{volume}' match at {}, the newest of each being {}: name the backup, or choose with --cluster or --before",
                newest.len(),
                self.store.location(),
                newest.iter().map(describe).collect::<Vec<String>>().join(", ")
            )));
        }
        let Some(chosen) = candidates.last() else {
            return Err(self.no_such_backup(volume, filter));
        };
        if filter.name.is_none()
            && let Some(rival) = self.missing_rival(chosen, filter)?
        {
            return Err(Error::Conflict(format!(
                "backup {rival} may be the newest, but its manifest is missing at {}: bring that back, or name another backup, such as {}",
                self.store.location(),
                chosen.id
            )));
        }
        Ok(chosen.id.clone())
    }

    /// The backup of that name, or the volume's newest.
    pub fn find(&self, volume: &str, name: Option<&str>) -> Result<BackupId> {
        let filter = Filter {
            name: name.map(str::to_owned),
            ..Filter::default()
        };
        self.choose(volume, &filter)
    }

    /// A missing backup that would have been chosen instead, or would have made the choice ambiguous.
    fn missing_rival(&self, chosen: &Candidate, filter: &Filter) -> Result<Option<BackupId>> {
        let is_older = |origin: &Origin| {
            let own: Option<&Origin> = chosen.origin.as_ref();
            own.is_some_and(|own| own.volume() == origin.volume() && origin <= own)
        };
        let mut missing = self.missing(Some(&chosen.id.volume))?.into_iter();
        Ok(missing
            .rfind(|(id, origin)| filter.admits(id, Some(origin)) && !is_older(origin))
            .map(|(id, _)| id))
    }

    fn no_such_backup(&self, volume: &str, filter: &Filter) -> Error {
        let words: [Option<String>; 3] = [
            filter.name.as_ref().map(|name| format!(" '{name}'")),
            filter.cluster.as_ref().map(|cluster| format!(" of cluster {cluster}")),
            filter.before_unix_s.map(|_| " before that time".to_owned()),
        ];
        Error::NotFound(format!(
            "volume '{volume}' has no backup{} at {}",
            words.into_iter().flatten().collect::<String>(),
            self.store.location()
        ))
    }
}
