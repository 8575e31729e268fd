//! The PVC details in the manifests of scheduled backups, which a listing of the repository does not show.
//!
//! A manifest is large, so only the newest is read for each volume and schedule, and only once.

use std::collections::BTreeMap;

use cairn_backup::{BackupId, Error, Listed, Manifest, Repository};
use kube::Client;
use serde_json::Value;

use crate::backup_owner::{BackupOwner, ScheduledName};
use crate::claims::Claim;
use crate::crds::OrphanedBackups;
use crate::objects::{name, text};

/// The PVC annotation that confirms that it is meant to have other data than earlier backups of the same PVC name.
pub(super) const NEW_VOLUME: &str = "cairn.storage/new-volume";
/// The most orphaned volumes that a target's status lists, which bounds its size.
const ORPHANS_MAX: usize = 200;

#[derive(Clone, Default)]
pub(super) struct Subject {
    pub(super) cluster: String,
    pub(super) namespace: String,
    pub(super) claim: String,
    pub(super) volume_mode: Option<String>,
    /// The volumes that were in the same group backup.
    pub(super) together: Vec<String>,
}

/// The PVC details of the newest backup for each volume and schedule ([`ScheduledName::stem`]), with that backup's id.
#[derive(Default)]
pub(super) struct Subjects(BTreeMap<(String, String), (BackupId, Subject)>);

fn key(id: &BackupId) -> Option<(String, String)> {
    Some((id.volume.clone(), ScheduledName::parse(&id.name)?.stem.to_owned()))
}

impl Subject {
    fn of(manifest: Manifest) -> Self {
        let [claim, volume]: [Value; 2] = cairn_backup::claims::stored(&manifest).unwrap_or_default();
        Self {
            cluster: manifest.subject.cluster,
            namespace: text(&claim["metadata"]["namespace"]).to_owned(),
            claim: name(&claim).to_owned(),
            volume_mode: volume["spec"]["volumeMode"].as_str().map(str::to_owned),
            together: manifest.subject.together,
        }
    }
}

impl Subjects {
    /// The details for a new listing of backups. Only manifests that are not known yet are read.
    pub(super) fn renewed(&self, repository: &Repository, all: &[Listed]) -> Result<Self, Error> {
        let mut new = Self::default();
        for Listed { id, .. } in all.iter().rev() {
            let Some(key) = key(id).filter(|key| !new.0.contains_key(key)) else {
                continue;
            };
            let subject: Subject = match self.0.get(&key).filter(|(known, _)| known == id) {
                Some((_, subject)) => subject.clone(),
                None => match repository.manifest(id) {
                    Err(Error::NotFound(_) | Error::Damaged { .. }) => continue,
                    read => Subject::of(read?),
                },
            };
            new.0.insert(key, (id.clone(), subject));
        }
        Ok(new)
    }

    #[cfg(test)]
    pub(super) fn with(id: &BackupId, subject: Subject) -> Self {
        Self::default().and(id, subject)
    }

    #[cfg(test)]
    pub(super) fn and(mut self, id: &BackupId, subject: Subject) -> Self {
        self.0.insert(key(id).unwrap(), (id.clone(), subject));
        self
    }

    pub(super) fn of(&self, id: &BackupId) -> Option<&Subject> {
        self.0.get(&key(id)?).map(|(_, subject)| subject)
    }

    /// Whether an empty PVC may have replaced one that should have been restored. A PVC of the same name that was
    /// backed up after this one's creation does not count: it is in use in another cluster.
    pub(super) fn is_suspect(&self, namespace: &str, claim: &Claim) -> bool {
        let is_confirmed: bool = claim.objects[0]["metadata"]["annotations"][NEW_VOLUME] == "true";
        let is_predecessor = |(id, subject): &(BackupId, Subject)| {
            subject.namespace == namespace
                && subject.claim == claim.name
                && id.created_unix_s.cast_signed() <= claim.since.as_second()
        };
        claim.began_empty
            && !claim.is_temporary
            && !is_confirmed
            && self.0.keys().all(|(volume, _)| *volume != claim.volume)
            && self.0.values().any(is_predecessor)
    }

    /// This cluster's scheduled backups whose namespace is gone, or was created again.
    pub(super) async fn orphaned(
        &self,
        client: &Client,
        cluster: &str,
        all: &[Listed],
    ) -> anyhow::Result<Vec<OrphanedBackups>> {
        let mut owners: BTreeMap<&str, Option<BackupOwner>> = BTreeMap::new();
        let mut counts: BTreeMap<[&str; 3], i64> = BTreeMap::new();
        for Listed { id, .. } in all {
            let Some(subject) = self
                .of(id)
                .filter(|own| own.cluster == cluster && !own.namespace.is_empty())
            else {
                continue;
            };
            let namespace: &str = &subject.namespace;
            if !owners.contains_key(namespace) {
                owners.insert(namespace, BackupOwner::find(client, cluster, namespace).await?);
            }
            if owners[namespace]
                .as_ref()
                .is_none_or(|owner| owner.schedule_of(&id.name).is_none())
            {
                *counts.entry([namespace, &subject.claim, &id.volume]).or_default() += 1;
            }
        }
        let entry = |([namespace, claim, volume], backups): ([&str; 3], i64)| OrphanedBackups {
            claim: format!("{namespace}/{claim}"),
            volume: volume.to_owned(),
            backups,
        };
        Ok(counts.into_iter().take(ORPHANS_MAX).map(entry).collect())
    }
}

#[cfg(test)]
mod tests {
    use k8s_openapi::jiff::Timestamp;
    use serde_json::json;

    use super::*;
    use crate::fakes;

    /// A backup of `shop/data` from the first minute of 1970.
    fn backup() -> (Listed, Subjects) {
        let id = BackupId {
            volume: "old".to_owned(),
            sequence: 0,
            created_unix_s: 60,
            name: BackupOwner::new("here", "shop", 0).backup_name("nightly", 60),
            size_bytes: 0,
            session: Default::default(),
        };
        let [cluster, namespace, claim] = ["here", "shop", "data"].map(str::to_owned);
        let subject = Subject {
            cluster,
            namespace,
            claim,
            ..Subject::default()
        };
        let subjects = Subjects::with(&id, subject);
        let listed = Listed {
            id,
            verified_unix_s: None,
            is_damaged: false,
            lost_bytes: 0,
        };
        (listed, subjects)
    }

    #[test]
    fn an_empty_pvc_in_the_place_of_one_with_backups_needs_a_confirmation() {
        let is_suspect = |change: &dyn Fn(&mut Claim)| {
            let mut claim = Claim {
                name: "data".to_owned(),
                volume: "new".to_owned(),
                since: Timestamp::from_second(100).unwrap(),
                began_empty: true,
                ..Claim::default()
            };
            change(&mut claim);
            backup().1.is_suspect("shop", &claim)
        };
        assert!(is_suspect(&|_| ()));
        assert!(!is_suspect(&|claim| claim.began_empty = false));
        assert!(!is_suspect(&|claim| claim.volume = "old".to_owned()));
        assert!(!is_suspect(&|claim| claim.name = "log".to_owned()));
        assert!(!is_suspect(&|claim| claim.since = Timestamp::UNIX_EPOCH));
        assert!(!is_suspect(
            &|claim| claim.objects = json!([{"metadata": {"annotations": {NEW_VOLUME: "true"}}}])
        ));
    }

    #[tokio::test]
    async fn backups_of_a_namespace_that_is_gone_or_new_are_orphans() {
        let (listed, subjects) = backup();
        for (cluster, created, count) in [
            ("here", Some("1970-01-01T00:00:00Z"), 0),
            ("here", Some("1980-01-01T00:00:00Z"), 1),
            ("here", None, 1),
            ("elsewhere", None, 0),
        ] {
            let client = fakes::client(Vec::from_iter(created.map(|time| fakes::namespace("shop", time))));
            let found = subjects.orphaned(&client, cluster, std::slice::from_ref(&listed)).await;
            assert_eq!(found.unwrap().len(), count, "{cluster} {created:?}");
        }
    }
}
