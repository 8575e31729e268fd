//! The `VolumeBranch` controller.
//!
//! The plan is in the status before anything is created, and all names derive from the object's uid, so a new operator resumes the same
//! instant. The grant is checked in every pass until all PVCs are bound. They are provisioned as usual, under their class and quotas.
//!
//! The status grants nothing, since a tenant may be able to write it. The pass that takes snapshots and imports them derives the plan
//! again, and uses the status only to choose from that.

mod grant;
mod imports;
mod plan;
mod stored;
mod sweep;
#[cfg(test)]
mod tests;

use std::sync::Arc;
use std::time::Duration;

use anyhow::{Result, bail, ensure};
use cairn_api::control::{CreateSnapshotsTogetherRequest, GetNodeRequest};
use cairn_client::{Engines, Kind};
use k8s_openapi::api::core::v1::PersistentVolumeClaim;
use k8s_openapi::api::storage::v1::StorageClass;
use k8s_openapi::jiff::{SignedDuration, Timestamp};
use kube::ResourceExt as _;
use kube::api::{Api, ListParams};
use kube::runtime::controller::Action;
use serde_json::Value;

use self::grant::{Granted, Refusal, refuse};
use self::imports::{Imports, import_name, own_volume, snapshot_name};
use self::plan::Plan;
use crate::conditions::{Finding, conditions, transitions};
use crate::context::{Context, Error, write_status};
use crate::crds::{BranchedVolume, VolumeBranch, VolumeBranchStatus};
use crate::{binding, claims, decoding, health};

const MANAGER: &str = "cairn-operator-branch";
const BRANCHED: &str = "Branched";
const FAILED: &str = "BranchFailed";
const TIMEOUT: SignedDuration = SignedDuration::from_mins(8);
const POLL_MAX: Duration = Duration::from_secs(30);

pub(crate) async fn run(context: Arc<Context>) {
    if !context.args.branches {
        return;
    }
    tokio::join!(
        Box::pin(decoding::control(
            context.watching.clone(),
            Arc::clone(&context),
            reconcile
        )),
        Box::pin(grant::run(Arc::clone(&context))),
        Box::pin(sweep::run(&context))
    );
}

fn has_ended(branch: &VolumeBranch) -> bool {
    let mut conditions = branch.status.iter().flat_map(|status| &status.conditions);
    branch.metadata.deletion_timestamp.is_some()
        || conditions.any(|own| [BRANCHED, FAILED].contains(&own.reason.as_str()))
}

fn underway(what: impl Into<String>) -> Finding {
    Finding::underway("Ready", "Branching", what)
}

async fn reconcile(cached: Arc<VolumeBranch>, context: Arc<Context>) -> Result<Action, Error> {
    let namespace: String = cached.namespace().unwrap_or_default();
    let branches: Api<VolumeBranch> = Api::namespaced(context.client.clone(), &namespace);
    // The object is read from the API server, because the cache may lack its latest status.
    let Some(branch) = branches
        .get_opt(&cached.name_any())
        .await?
        .filter(|own| !has_ended(own))
    else {
        return Ok(Action::await_change());
    };
    let mut status: VolumeBranchStatus = branch.status.clone().unwrap_or_default();
    let imports = Imports::new(&context.client, &namespace);

    let is_late: bool = status
        .conditions
        .iter()
        .any(|own| own.status != "True" && Timestamp::now().duration_since(own.last_transition_time.0) > TIMEOUT);
    let finding: [Finding; 1] = [match Box::pin(step(&context, &branch, &imports, &mut status)).await {
        Ok(finding) => finding,
        Err(error) if is_late || error.is::<Refusal>() => {
            let remedy: &str = if status.volumes.is_empty() {
                ""
            } else {
                "; delete the branch's PVCs before you try again"
            };
            Finding::bad("Ready", FAILED, format!("{error}{remedy}"))
        }
        Err(error) => underway(error.to_string()),
    }];
    context
        .emit_events(&branch, &transitions(&status.conditions, &finding))
        .await;
    let generation: i64 = branch.metadata.generation.unwrap_or_default();
    status.conditions = conditions(&status.conditions, &finding, generation);
    write_status(&context.client, MANAGER, &branch, &status).await?;
    Ok(Action::requeue(context.pause(
        &branch,
        &finding,
        Duration::from_secs(1)..=POLL_MAX,
    )))
}

async fn step(
    context: &Context,
    branch: &VolumeBranch,
    imports: &Imports,
    status: &mut VolumeBranchStatus,
) -> Result<Finding> {
    let granted: Granted = Granted::read(&context.client, branch).await?;
    if status.volumes.is_empty() {
        if matches!(imports.snapshots.list(&ListParams::default().limit(1)).await, Err(kube::Error::Api(status)) if status.code == 404)
        {
            return refuse("the VolumeSnapshot API is missing: see `cairn runbook NoSnapshots`");
        }
        let plan: Plan = derive(context, branch, &granted).await?;
        plan.record(&context.client, branch, &granted, status).await?;
        return Ok(underway("the PVCs are chosen"));
    }
    if !status.volumes.iter().all(|volume| granted.covers(&volume.source)) {
        return refuse("the grant was withdrawn");
    }
    let api: Api<PersistentVolumeClaim> =
        Api::namespaced(context.client.clone(), &branch.namespace().unwrap_or_default());
    if !status.created {
        let plan: Plan = derive(context, branch, &granted).await?.confirm(&status.volumes)?;
        cut(context, branch, &plan).await?;
        for (index, volume) in plan.volumes().iter().enumerate() {
            let mut claim: Value = serde_json::from_str(&volume.manifest)?;
            claim["spec"]["dataSource"] = imports
                .create(
                    branch,
                    &import_name(branch, index),
                    volume,
                    &claim["spec"]["volumeMode"],
                )
                .await?;

            if api.get_opt(&volume.claim).await?.is_none() {
                claims::recreate(&context.client, &branch.namespace().unwrap_or_default(), claim).await?;
            }
        }
        status.created = true;
    }
    progress(context, branch, &api, &status.volumes).await
}

async fn derive(context: &Context, branch: &VolumeBranch, granted: &Granted) -> Result<Plan> {
    let engines: Engines = health::engines(context).await?;
    let cluster: String = engines
        .call("cannot reach the cluster", async |client| {
            client.get_node(GetNodeRequest {}).await
        })
        .await?
        .into_inner()
        .cluster_id;
    ensure!(!cluster.is_empty(), "the engine that has answered is in no cluster yet");
    Plan::derive(&context.client, branch, granted, &cluster).await
}

async fn cut(context: &Context, branch: &VolumeBranch, plan: &Plan) -> Result<()> {
    let volumes: Vec<String> = plan
        .volumes()
        .iter()
        .filter_map(|volume| own_volume(branch, &volume.handle))
        .map(str::to_owned)
        .collect();
    if volumes.is_empty() {
        return Ok(());
    }
    let request = CreateSnapshotsTogetherRequest {
        volumes,
        name: snapshot_name(branch),
        ..Default::default()
    };
    let engines: Engines = health::engines(context).await?;
    match engines
        .call("cannot take the snapshots", async move |client| {
            client.create_snapshots_together(request.clone()).await
        })
        .await
    {
        Err(failure) if matches!(failure.kind, Kind::NotFound | Kind::Usage) => refuse(failure.what),
        taken => Ok(taken.map(drop)?),
    }
}

async fn progress(
    context: &Context,
    branch: &VolumeBranch,
    api: &Api<PersistentVolumeClaim>,
    volumes: &[BranchedVolume],
) -> Result<Finding> {
    let mut finding: Finding = Finding::good("Ready", BRANCHED, "all PVCs are bound");
    for (index, BranchedVolume { claim, .. }) in volumes.iter().enumerate() {
        let Some(spec) = binding::get(api, claim).await?.and_then(|claim| claim.spec) else {
            return refuse(format!("PVC {claim} was deleted"));
        };
        if spec
            .data_source
            .is_none_or(|source| source.name != import_name(branch, index))
        {
            return refuse(format!("somebody else has created PVC {claim} meanwhile"));
        }
        if spec.volume_name.is_none() {
            let class: StorageClass = Api::all(context.client.clone())
                .get(&spec.storage_class_name.unwrap_or_default())
                .await?;
            if class.volume_binding_mode.as_deref() != Some("WaitForFirstConsumer") {
                bail!("PVC {claim} is not bound; `kubectl describe pvc` says why");
            }
            finding = Finding::good(
                "Ready",
                "WaitingForPods",
                "the PVCs are bound when pods use them; keep this object until then",
            );
        }
    }
    Ok(finding)
}
