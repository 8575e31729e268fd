//! Resolves a volume name and a filter to a backup.
//!
//! An ambiguous request fails: when backups of several volumes match, or one name refers to several points in time. So
//! does one that may mean a missing backup, rather than fall back to an older one.

use std::collections::{BTreeMap, BTreeSet};

use crate::error::{Error, Result, if_intact};
use crate::format::{BackupId, Manifest, Origin};
use crate::repository::Repository;

/// Selects backups. The default matches all.
#[derive(Clone, Default, Debug)]
pub struct Filter {
    /// Matches backups with this name.
    pub name: Option<String>,
    /// Matches backups from clusters whose id has this prefix.
    pub cluster: Option<String>,
    /// Matches backups of the volume with this id.
    pub volume_id: Option<u64>,
    /// Matches backups whose snapshot was taken before this time.
    pub before_unix_s: Option<u64>,
}

impl Filter {
    /// Whether a backup matches. A backup of unknown origin matches no cluster or volume id.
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

/// A backup that matches a filter.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Candidate {
    /// The backup's id.
    pub id: BackupId,
    /// The backup's source. `None` if the backup has no receipt and its manifest is corrupt.
    pub origin: Option<Origin>,
}

/// The backups that match a filter, from a single listing: each is either a candidate or missing.
#[derive(Clone, Debug)]
pub struct Matches {
    /// The available backups, sorted by volume name, then oldest first.
    pub candidates: Vec<Candidate>,
    /// Backups that were committed and never deleted, but whose manifests are gone.
    pub missing: BTreeMap<BackupId, Origin>,
}

impl Matches {
    /// A missing backup that would have been chosen instead, or would have made the choice ambiguous.
    fn missing_rival(&self, volume: &str, chosen: Option<&Candidate>, filter: &Filter) -> Option<&BackupId> {
        let own: Option<&Origin> = chosen.and_then(|chosen| chosen.origin.as_ref());
        let is_harmless = |origin: &Origin| {
            own.is_some_and(|own| {
                origin == own || filter.name.is_none() && own.volume() == origin.volume() && origin < own
            })
        };
        self.missing
            .iter()
            .rfind(|(id, origin)| id.volume == volume && filter.admits(id, Some(origin)) && !is_harmless(origin))
            .map(|(id, _)| id)
    }
}

/// Sorts each volume's backups by snapshot. Sequence numbers are assigned per attempt, so a backup that is resumed late
/// has an earlier snapshot than its number suggests.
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

/// Fails if backups with one name are of different snapshots. Racing workers may commit the same snapshot twice, and
/// then either backup will do.
fn check_one_instant(namesakes: &[Candidate], remedy: &str) -> Result<()> {
    let instants: BTreeSet<&Option<Origin>> = namesakes.iter().map(|namesake| &namesake.origin).collect();
    match namesakes.first().filter(|_| instants.len() > 1) {
        None => Ok(()),
        Some(Candidate { id, .. }) => Err(Error::Conflict(format!(
            "{} backups of different instants are called {id}: `cairn backup list` shows their times; {remedy}",
            instants.len()
        ))),
    }
}

impl Repository {
    /// The backups that match a filter, of one volume name or of all volumes.
    pub fn matches(&self, volume: Option<&str>, filter: &Filter) -> Result<Matches> {
        let mut origins: BTreeMap<BackupId, Origin> = self.receipts(volume)?;
        let mut all: BTreeSet<BackupId> = self.backups(volume)?;
        all.retain(|id| filter.admits_key(id));
        // A listing may omit manifests that exist.
        for id in origins.keys().filter(|id| filter.admits_key(id)) {
            if !all.contains(id) && self.has_manifest(id)? {
                all.insert(id.clone());
            }
        }
        let unknown: Vec<&BackupId> = all.iter().filter(|id| !origins.contains_key(id)).collect();
        for (id, read) in self.read_manifests(unknown.into_iter()) {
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
        origins.retain(|id, origin| filter.admits(id, Some(origin)));
        let missing: BTreeMap<BackupId, Origin> = self.undeleted(volume, origins)?;
        Ok(Matches { candidates, missing })
    }

    /// The newest backup that matches. Fails with [`Error::Conflict`] if backups of several volumes match, if a name
    /// refers to several points in time, or if the requested backup may be a missing one.
    pub fn choose(&self, volume: &str, filter: &Filter) -> Result<BackupId> {
        self.choose_among(&self.matches(Some(volume), filter)?, volume, filter)
    }

    /// Like [`Self::choose`], without a request to the store: `matches` is the result for this filter or a wider one.
    pub fn choose_among(&self, matches: &Matches, volume: &str, filter: &Filter) -> Result<BackupId> {
        let is_meant = |one: &&Candidate| one.id.volume == volume && filter.admits(&one.id, one.origin.as_ref());
        let candidates: Vec<Candidate> = matches.candidates.iter().filter(is_meant).cloned().collect();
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
        let chosen: Option<&Candidate> = candidates.last();
        if let Some(rival) = matches.missing_rival(volume, chosen, filter) {
            let place: String = self.store.location();
            return Err(Error::Conflict(match chosen.filter(|_| filter.name.is_none()) {
                Some(chosen) => format!(
                    "backup {rival} may be the newest, but its manifest is missing at {place}: recover the manifest, or name another backup, such as {}",
                    chosen.id
                ),
                None => format!(
                    "backup {rival} was made, but its manifest is missing at {place}: recover the manifest, delete that backup, or use another name"
                ),
            }));
        }
        if filter.name.is_some() {
            check_one_instant(&candidates, "choose with --before")?;
        }
        chosen
            .map(|chosen| chosen.id.clone())
            .ok_or_else(|| self.no_such_backup(volume, filter))
    }

    /// The backups that a delete request selects, missing ones included. They must be from one cluster. If the filter
    /// has a name, they must be of one volume, and unless `takes_all` of one point in time.
    pub fn to_delete(&self, volume: &str, filter: &Filter, takes_all: bool) -> Result<Vec<BackupId>> {
        let Matches {
            candidates: mut all,
            missing,
        } = self.matches(Some(volume), filter)?;
        all.extend(missing.into_iter().map(|(id, origin)| Candidate {
            id,
            origin: Some(origin),
        }));
        let Some(first) = all.first() else {
            return Err(self.no_such_backup(volume, filter));
        };
        let describe = |origin: &Origin| match filter.name {
            Some(_) => format!("volume id {} of cluster {}", origin.volume_id, origin.cluster),
            None => format!("cluster {}", origin.cluster),
        };
        let owners: BTreeSet<String> = all.iter().filter_map(|one| one.origin.as_ref().map(describe)).collect();
        if owners.len() > 1 {
            let path: String = filter
                .name
                .as_ref()
                .map_or_else(|| volume.to_owned(), |_| first.id.to_string());
            return Err(Error::Conflict(format!(
                "{path} matches backups of {}, so nothing is deleted: choose with --cluster or --before",
                Vec::from_iter(owners).join(" and ")
            )));
        }
        if filter.name.is_some() && !takes_all {
            check_one_instant(&all, "choose with --before, or delete all of them with --force")?;
        }
        Ok(all.into_iter().map(|one| one.id).collect())
    }

    /// The backup of that name, or the volume's newest.
    pub fn find(&self, volume: &str, name: Option<&str>) -> Result<BackupId> {
        let filter = Filter {
            name: name.map(str::to_owned),
            ..Filter::default()
        };
        self.choose(volume, &filter)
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
