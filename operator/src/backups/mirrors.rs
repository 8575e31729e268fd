//! Maintains a status-only `Backup` resource for each backup of a schedule.

use std::collections::BTreeMap;

use anyhow::Result;
use cairn_backup::{Listed, name_at};
use kube::api::{Api, DeleteParams, ListParams, Patch, PatchParams};
use kube::{Resource as _, ResourceExt as _};

use super::plan::Plan;
use super::pod::{MANAGER, Pod, time};
use super::subjects::Subject;
use crate::crds::{Backup, BackupSpec};

const LABEL: &str = "cairn.storage/schedule";
/// The most `Backup` objects deleted in one pass, since a tenant can label any number of them. The rest follow after
/// the next listing.
const DELETIONS_MAX: usize = 500;

pub(super) async fn show(pod: &Pod, plan: &Plan, all: &[Listed]) -> Result<()> {
    let schedule: String = plan.schedule.name_any();
    let api: Api<Backup> = Api::namespaced(pod.client.clone(), &plan.schedule.namespace().unwrap_or_default());
    let shown = api
        .list(&ListParams::default().labels(&format!("{LABEL}={schedule}")))
        .await?;
    let mut shown: BTreeMap<String, BackupSpec> = shown
        .into_iter()
        .map(|backup| (backup.name_any(), backup.spec))
        .collect();
    for Listed {
        id,
        verified_unix_s,
        is_damaged,
        lost_bytes,
    } in plan.own(all)
    {
        let name = format!(
            "{schedule}-{}-{:.8}",
            name_at(id.created_unix_s),
            id.session.to_string()
        );
        let subject: Option<&Subject> = plan.subjects.of(id);
        let spec = BackupSpec {
            handle: format!("{}/{id}", plan.schedule.spec.target),
            claim: subject.map(|own| own.claim.clone()).filter(|claim| !claim.is_empty()),
            volume_mode: subject.and_then(|own| own.volume_mode.clone()),
            size_bytes: id.size_bytes.cast_signed(),
            created: Some(time(id.created_unix_s)),
            verified: verified_unix_s.map(time),
            damaged: *is_damaged,
            lost_bytes: Some(lost_bytes.cast_signed()).filter(|bytes| *bytes > 0),
        };
        if shown.remove(&name).as_ref() != Some(&spec) {
            let mut backup = Backup::new(&name, spec);
            backup.labels_mut().insert(LABEL.to_owned(), schedule.clone());
            backup.owner_references_mut().extend(plan.schedule.owner_ref(&()));
            api.patch(&name, &PatchParams::apply(MANAGER).force(), &Patch::Apply(&backup))
                .await?;
        }
    }
    for gone in shown.keys().take(DELETIONS_MAX) {
        api.delete(gone, &DeleteParams::default()).await?;
    }
    Ok(())
}
