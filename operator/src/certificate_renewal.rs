//! Issues and renews the certificates of all components ([`crate::pki::certificates`] lists them).

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use cairn_tls::{Identity, Role};
use futures::StreamExt as _;
use k8s_openapi::api::core::v1::{Pod, Secret};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::OwnerReference;
use kube::ResourceExt;
use kube::api::{Api, DeleteParams, Patch, PatchParams};
use serde_json::{Value, json};

use crate::context::{Context, Error, RETRY_PAUSE};
use crate::owners;
use crate::pki::certificates::{CSI_CONTROLLER, ENGINES, Files, VIEWER, identity, secret};
use crate::pki::pods::{self, Applicant, CERTIFICATE};
use crate::pki::rotation::Step;
use crate::pki::scrape_token::{self, DIGEST_FILE};

/// The manager of the secrets' fields.
const MANAGER: &str = "cairn-operator-certificates";
/// The shortest and the longest pause between two rounds. In between, a change of a pod starts one.
const PAUSE_MIN: Duration = Duration::from_millis(300);
const PAUSE_MAX: Duration = Duration::from_secs(20);

/// Runs until it is dropped. It is independent of the cluster's controller, which may be waiting for the very engines that need a
/// certificate.
pub(crate) async fn run(context: &Context) {
    let mut changes = context.cache.pod_changes();
    loop {
        if let Err(error) = hand_out(context).await {
            tracing::warn!(%error, "certificates could not be issued; trying again");
            tokio::time::sleep(RETRY_PAUSE).await;
            continue;
        }
        tokio::time::sleep(PAUSE_MIN).await;
        let _ = tokio::time::timeout(PAUSE_MAX, changes.next()).await;
    }
}

/// Gives each engine, the CSI driver's controller and the dashboard a certificate, if they have none that will hold for a while.
pub(crate) async fn hand_out(context: &Context) -> Result<(), Error> {
    let pods: Vec<Arc<Pod>> = context.cache.pods();
    let applicants: Vec<Applicant> = pods.iter().filter_map(|pod| Applicant::of(pod)).collect();
    let (shared, controller, viewer): (Kept, Kept, Kept) = tokio::try_join!(
        read(context, ENGINES),
        read(context, CSI_CONTROLLER),
        read(context, VIEWER)
    )?;
    let sharing: BTreeSet<&str> = sharing(&pods, &shared.data);
    let mut there: Vec<&Files> = vec![&controller.data, &viewer.data];
    there.extend(applicants.iter().filter_map(Applicant::installed));
    there.extend((!sharing.is_empty()).then_some(&shared.data));
    let step: Step = context.certificates.step(&there);
    let owners: Result<Vec<OwnerReference>, Error> = owners::owners(&context.client, &context.args).await;
    // No certificate waits for the token.
    let token_digest: Option<String> = match &owners {
        Ok(owners) => scrape_token::digest(&context.client, &context.args.namespace, owners)
            .await
            .inspect_err(|error| tracing::warn!(%error, "the token for metrics cannot be used"))
            .ok(),
        Err(_) => None,
    };
    // One pod that cannot be written holds up nobody else.
    let mut granted: Result<(), Error> = Ok(());
    for applicant in &applicants {
        granted = granted.and(grant(context, applicant, step, token_digest.as_deref()).await);
    }
    let owners: Vec<OwnerReference> = owners?;
    let one = |role: Role, name: &str| vec![(String::new(), identity(role, name))];
    let whom: Vec<(String, Identity)> = one(Role::CsiController, "cairn-csi-controller");
    controller.complete(context, whom, step, &owners).await?;
    let whom: Vec<(String, Identity)> = one(Role::Viewer, "dashboard");
    viewer.complete(context, whom, step, &owners).await?;
    if sharing.is_empty() {
        shared.delete(context).await?;
    } else {
        let whom = sharing
            .iter()
            .map(|node| (format!("{node}."), identity(Role::Engine, node)));
        shared.complete(context, whom.collect(), step, &owners).await?;
    }
    granted
}

/// The nodes that still need their entry in the Secret of earlier releases. A pod that has no entry and has not started gets none: the
/// Secret may be full, and the pod is about to be replaced.
fn sharing<'a>(pods: &'a [Arc<Pod>], shared: &Files) -> BTreeSet<&'a str> {
    let needs = |pod: &'a Arc<Pod>| {
        let node: &str = pod.spec.as_ref()?.node_name.as_deref()?;
        let statuses = pod
            .status
            .iter()
            .filter_map(|status| status.container_statuses.as_ref());
        let runs: bool = statuses
            .flatten()
            .any(|status| status.state.as_ref().is_some_and(|state| state.running.is_some()));
        let has_entry: bool = shared.contains_key(&format!("{node}.{CERTIFICATE}"));
        (pods::mounts_shared_secret(pod) && (runs || has_entry)).then_some(node)
    };
    pods.iter().filter_map(needs).collect()
}

/// Brings the annotations of an engine's pod up to date.
async fn grant(context: &Context, applicant: &Applicant, step: Step, token_digest: Option<&str>) -> Result<(), Error> {
    let wanted: Files = context.certificates.grant(applicant, step)?;
    let new_digest: Option<&str> = token_digest.filter(|digest| applicant.token_digest.as_deref() != Some(digest));
    if wanted == applicant.granted && new_digest.is_none() {
        return Ok(());
    }
    let annotations: BTreeMap<String, Value> = wanted
        .iter()
        .map(|(file, text)| (pods::annotation(file), json!(String::from_utf8_lossy(&text.0))))
        .chain(new_digest.map(|digest| (pods::annotation(DIGEST_FILE), json!(digest))))
        .collect();
    let patch: Value = json!({"metadata": {"uid": applicant.uid, "annotations": annotations}});
    let api: Api<Pod> = Api::namespaced(context.client.clone(), &context.args.namespace);
    match api
        .patch_metadata(&applicant.name, &PatchParams::default(), &Patch::Merge(&patch))
        .await
    {
        Ok(_) => tracing::info!(node = applicant.node, "wrote an engine's certificate"),
        Err(kube::Error::Api(status)) if status.code == 404 => {}
        Err(error) => return Err(error.into()),
    }
    Ok(())
}

/// A secret with certificates.
struct Kept {
    name: &'static str,
    exists: bool,
    data: Files,
    owners: BTreeSet<String>,
}

async fn read(context: &Context, name: &'static str) -> Result<Kept, Error> {
    let secrets: Api<Secret> = Api::namespaced(context.client.clone(), &context.args.namespace);
    let there: Option<Secret> = secrets.get_opt(name).await?;
    let exists: bool = there.is_some();
    let there: Secret = there.unwrap_or_default();
    Ok(Kept {
        name,
        exists,
        owners: ids(there.owner_references()),
        data: there.data.unwrap_or_default(),
    })
}

fn ids(owners: &[OwnerReference]) -> BTreeSet<String> {
    owners.iter().map(|owner| owner.uid.clone()).collect()
}

impl Kept {
    /// Keeps a certificate in it for each of `whom`, whose files begin with a prefix of their own, and for nobody else.
    async fn complete(
        self,
        context: &Context,
        whom: Vec<(String, Identity)>,
        step: Step,
        owners: &[OwnerReference],
    ) -> Result<(), Error> {
        let wanted: Files = context.certificates.complete(&self.data, whom, step)?;
        if wanted == self.data && ids(owners) == self.owners {
            return Ok(());
        }
        let secret: Secret = secret(self.name, wanted, &context.args.namespace, owners);
        context.apply::<Secret>(MANAGER, &serde_json::to_value(secret)?).await?;
        tracing::info!(secret = self.name, "wrote certificates");
        Ok(())
    }

    async fn delete(self, context: &Context) -> Result<(), Error> {
        if self.exists {
            let secrets: Api<Secret> = Api::namespaced(context.client.clone(), &context.args.namespace);
            secrets.delete(self.name, &DeleteParams::default()).await?;
            tracing::info!(secret = self.name, "deleted a Secret that no pod uses any more");
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use k8s_openapi::ByteString;

    use super::*;

    #[test]
    fn the_shared_secret_keeps_only_the_nodes_whose_pods_still_use_it() {
        let pod = |node: &str, secret: &str, state: &str| {
            let status: Value = json!({"name": "engine", "image": "", "imageID": "", "ready": false, "restartCount": 0, "state": {state: {}}});
            let pod: Value = json!({
                "metadata": {},
                "spec": {"nodeName": node, "containers": [], "volumes": [{"name": "v", "secret": {"secretName": secret}}]},
                "status": {"containerStatuses": [status]},
            });
            Arc::new(serde_json::from_value::<Pod>(pod).unwrap())
        };
        let pods: [Arc<Pod>; 4] = [
            pod("upgraded", "master-keys", "running"),
            pod("rebooting", ENGINES, "waiting"),
            pod("lost-its-entry", ENGINES, "running"),
            pod("never-started", ENGINES, "waiting"),
        ];
        let entry = |node: &str| (format!("{node}.{CERTIFICATE}"), ByteString::default());
        let shared: Files = ["upgraded", "rebooting", "deleted"].map(entry).into();
        assert_eq!(sharing(&pods, &shared), ["lost-its-entry", "rebooting"].into());
    }
}
