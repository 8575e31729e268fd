//! Issues and renews the certificates of all components ([`crate::pki::certificates`] lists them).

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use cairn_tls::{Identity, Role};
use futures::StreamExt as _;
use k8s_openapi::api::core::v1::{Pod, Secret};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::OwnerReference;
use kube::ResourceExt;
use kube::api::{Api, Patch, PatchParams};
use serde_json::{Value, json};

use crate::context::{Context, Error, RETRY_PAUSE};
use crate::owners;
use crate::pki::certificates::{CSI_CONTROLLER, Files, VIEWER, identity, secret};
use crate::pki::pods::{self, Applicant};
use crate::pki::rotation::Step;
use crate::pki::scrape_token::{self, DIGEST_FILE};

const MANAGER: &str = "cairn-operator-certificates";
/// The shortest pause between two passes. After it, a change of a pod starts the next pass before [`PAUSE_MAX`].
const PAUSE_MIN: Duration = Duration::from_millis(300);
const PAUSE_MAX: Duration = Duration::from_secs(20);

/// Renews certificates until the future is dropped. This is independent of the `StorageCluster` controller, which may
/// be waiting for the very engines that need a certificate.
pub(crate) async fn run(context: &Context) {
    let mut changes = context.cache.pod_changes();
    loop {
        if let Err(error) = issue_all(context).await {
            tracing::warn!(%error, "certificates could not be issued; trying again");
            tokio::time::sleep(RETRY_PAUSE).await;
            continue;
        }
        tokio::time::sleep(PAUSE_MIN).await;
        let _ = tokio::time::timeout(PAUSE_MAX, changes.next()).await;
    }
}

/// Issues a certificate to each engine, the CSI controller and the dashboard, unless they have one that is not due yet.
pub(crate) async fn issue_all(context: &Context) -> Result<(), Error> {
    let pods: Vec<Arc<Pod>> = context.cache.pods();
    let applicants: Vec<Applicant> = pods.iter().filter_map(|pod| Applicant::of(pod)).collect();
    let (controller, viewer): (Kept, Kept) = tokio::try_join!(read(context, CSI_CONTROLLER), read(context, VIEWER))?;
    let mut there: Vec<&Files> = vec![&controller.data, &viewer.data];
    there.extend(applicants.iter().filter_map(Applicant::installed));
    let step: Step = context.certificates.step(&there);
    let owners: Result<Vec<OwnerReference>, Error> = owners::owners(&context.client, &context.args).await;
    // A failure to get the metrics token must not delay any certificate.
    let token_digest: Option<String> = match &owners {
        Ok(owners) => scrape_token::digest(&context.client, &context.args.namespace, owners)
            .await
            .inspect_err(|error| tracing::warn!(%error, "the token for metrics cannot be used"))
            .ok(),
        Err(_) => None,
    };
    // A pod that cannot be patched must not block the others.
    let mut granted: Result<(), Error> = Ok(());
    for applicant in &applicants {
        granted = granted.and(grant(context, applicant, step, token_digest.as_deref()).await);
    }
    let owners: Vec<OwnerReference> = owners?;
    let whom: Identity = identity(Role::CsiController, "cairn-csi-controller");
    controller.complete(context, &whom, step, &owners).await?;
    let whom: Identity = identity(Role::Viewer, "dashboard");
    viewer.complete(context, &whom, step, &owners).await?;
    granted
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
    let patch = json!({"metadata": {"uid": applicant.uid, "annotations": annotations}});
    let api: Api<Pod> = context.namespaced();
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

/// The current content and owners of a Secret with a component's certificate.
struct Kept {
    name: &'static str,
    data: Files,
    owners: BTreeSet<String>,
}

async fn read(context: &Context, name: &'static str) -> Result<Kept, Error> {
    let secrets: Api<Secret> = context.namespaced();
    let there: Secret = secrets.get_opt(name).await?.unwrap_or_default();
    Ok(Kept {
        name,
        owners: ids(there.owner_references()),
        data: there.data.unwrap_or_default(),
    })
}

fn ids(owners: &[OwnerReference]) -> BTreeSet<String> {
    owners.iter().map(|owner| owner.uid.clone()).collect()
}

impl Kept {
    /// Ensures that the Secret has a valid certificate for `whom`, and the given owners.
    async fn complete(
        self,
        context: &Context,
        whom: &Identity,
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
}
