//! `cairn backup restore --claims`: restores a namespace's volumes, with the manifests of their PVCs and PersistentVolumes.

use std::collections::{BTreeMap, BTreeSet};

use cairn_api::control::Volume;
use cairn_backup::restore::origin_of;
use cairn_backup::{BackupId, Cluster, Error, KUBERNETES_LABEL, Manifest, Repository};
use serde_json::{Value, json};

use super::job::{Job, told};
use super::restore::{create, fill, taken};
use crate::args::RestoreArgs;
use crate::error::{CliError, Kind};
use crate::output::remark;
use crate::views::ObjectListView;

/// A backup with its claim and its PersistentVolume.
type Found = (BackupId, [Value; 2]);

pub(super) fn restore(job: &Job<'_>, args: &RestoreArgs) -> Result<(), CliError> {
    let [target, namespace] = [&args.from, &args.namespace].map(|name| name.as_deref().unwrap_or_default());
    let (repository, cluster): (Repository, Cluster) = (job.open(target)?, job.cluster()?);
    let claims: BTreeMap<String, Found> = newest(&repository, namespace, args.name.as_deref()).map_err(told)?;
    if claims.is_empty() {
        return Err(CliError::new(
            Kind::NotFound,
            format!("no BackupSchedule has made such a backup of namespace '{namespace}' at target '{target}'"),
            format!("`cairn backup list {target}` shows what there is"),
        ));
    }
    let mut items: Vec<Value> = Vec::new();
    for (name, (id, [mut claim, mut volume])) in claims {
        let new: String = format!("restored-{}", id.session);
        let made: Volume = match cluster.volume(&new) {
            Err(Error::NotFound(_)) => create(&cluster, &repository, (target, &id), &new, args)?,
            there => there.map_err(told).inspect(|_| {
                remark(&format!(
                    "claim {name}: volume {new} is there already, and keeps what was written to it"
                ));
            })?,
        };
        origin_of(&made)
            .filter(|origin| origin.backup == id)
            .ok_or_else(|| taken(&new))?;
        if !args.no_wait {
            fill(&cluster, &repository, &made, args)?;
        }
        remark(&format!("claim {name}: from {id}"));
        claim["spec"]["volumeName"] = json!(new);
        volume["metadata"]["name"] = json!(new);
        volume["spec"]["csi"]["volumeHandle"] = json!(new);
        items.extend([volume, claim]);
    }
    job.output.show(&ObjectListView::new(items))
}

/// For each claim, by its name. A backup of one instant counts only if all of its volumes have it.
fn newest(repository: &Repository, namespace: &str, name: Option<&str>) -> Result<BTreeMap<String, Found>, Error> {
    let all: Vec<BackupId> = repository
        .backups(None)?
        .into_iter()
        .filter(|id| name.is_none_or(|name| id.name == name))
        .collect();
    let names: BTreeSet<(&str, &str)> = all.iter().map(|id| (id.volume.as_str(), id.name.as_str())).collect();
    let mut claims: BTreeMap<String, Found> = BTreeMap::new();
    for of_volume in all.chunk_by(|one, next| one.volume == next.volume) {
        for id in of_volume.iter().rev() {
            let Manifest { subject, .. } = match repository.manifest(id) {
                Err(error @ Error::Damaged { .. }) => {
                    remark(&format!("warning: {id} is left out: {error}"));
                    continue;
                }
                read => read?,
            };
            let objects: Option<[Value; 2]> = subject
                .labels
                .get(KUBERNETES_LABEL)
                .and_then(|text| serde_json::from_str(text).ok());
            let is_whole: bool = subject
                .together
                .iter()
                .all(|volume| names.contains(&(volume.as_str(), id.name.as_str())));
            let Some(objects) = objects.filter(|_| is_whole) else {
                continue;
            };
            let claim: String = objects[0]["metadata"]["name"].as_str().unwrap_or_default().to_owned();
            if objects[0]["metadata"]["namespace"] == namespace
                && claims.get(&claim).is_none_or(|(other, _)| recency(other) < recency(id))
            {
                claims.insert(claim, (id.clone(), objects));
            }
            break;
        }
    }
    Ok(claims)
}

/// A backup that is dated more than an hour ahead was made by a wrong clock, and counts as the oldest.
fn recency(id: &BackupId) -> Option<u64> {
    Some(id.created_unix_s).filter(|created| *created <= cairn_backup::now_unix_s() + 3600)
}
