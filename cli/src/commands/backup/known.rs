//! The backup targets in a user's configuration.
//!
//! A target is scoped to the cluster that responded when it was added, so `vault` can be different buckets for `lab` and `prod`. A target
//! added without a cluster applies to all. When no cluster responds, any unambiguous name is accepted.

use std::collections::BTreeSet;
use std::path::PathBuf;

use cairn_backup::{Error, Target, Targets};

#[derive(Clone)]
pub(super) struct KnownTargets {
    /// The directory to which new targets are saved.
    pub(super) own: Targets,
    /// The directory that all clusters share. The keys of removed targets are kept there.
    pub(super) common: Targets,
    /// Further directories that are searched for a target.
    others: Vec<Targets>,
}

impl KnownTargets {
    pub(super) fn new(folder: PathBuf, cluster: Option<&str>) -> Self {
        let Some(cluster) = cluster.filter(|id| cairn_backup::check_name("cluster", id).is_ok()) else {
            let entries = folder.read_dir().into_iter().flatten().flatten();
            return Self {
                others: entries.map(|entry| Targets(entry.path())).collect(),
                common: Targets(folder.clone()),
                own: Targets(folder),
            };
        };
        Self {
            own: Targets(folder.join(cluster)),
            common: Targets(folder.clone()),
            others: vec![Targets(folder)],
        }
    }

    pub(super) fn names(&self) -> BTreeSet<String> {
        self.others.iter().chain([&self.own]).flat_map(Targets::names).collect()
    }

    /// The directory that contains the target `name`, or the one to which it would be saved.
    pub(super) fn holder(&self, name: &str) -> Result<&Targets, Error> {
        if self.own.names().contains(name) {
            return Ok(&self.own);
        }
        let found: Vec<(&Targets, Target)> = self
            .others
            .iter()
            .filter_map(|other| Some((other, other.load(name).ok()?)))
            .collect();
        match found.iter().find(|(_, target)| target.id() != found[0].1.id()) {
            Some((_, other)) => Err(Error::Conflict(format!(
                "target '{name}' is {} for one cluster and {} for another, and no cluster answers: add the one that you mean again",
                found[0].1.location, other.location
            ))),
            None => Ok(found.first().map_or(&self.own, |(holder, _)| holder)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_name_is_another_place_for_each_cluster() {
        let folder = tempfile::tempdir().unwrap();
        let known = |cluster: Option<&str>| KnownTargets::new(folder.path().to_owned(), cluster);
        let add = |cluster: Option<&str>, digit: &str| {
            let target = serde_json::json!({"location": {"dir": digit}, "key": digit.repeat(64)});
            known(cluster)
                .own
                .save("vault", &serde_json::from_value(target).unwrap())
                .unwrap();
        };
        let place = |cluster: Option<&str>| {
            let target = known(cluster).holder("vault").ok()?.load("vault").ok()?;
            Some(target.location.to_string())
        };
        let places = || {
            [Some("prod"), Some("lab"), Some("new"), None]
                .map(|cluster| place(cluster).unwrap_or_else(|| "-".to_owned()))
                .concat()
        };
        add(Some("prod"), "1");
        assert_eq!(places(), "1--1");
        add(Some("lab"), "2");
        assert_eq!(places(), "12--");
        add(None, "3");
        assert_eq!(places(), "1233");
    }
}
