//! The bearer token that a scraper needs to see the names of namespaces, PVCs and tenants in metrics.
//!
//! It is in the Secret `cairn-metrics`, which the chart's monitors name and the operator's pods mount. The operator creates it, since a chart
//! that drew a random one would differ at every rendering. Engines mount no Secret: they get its digest in an annotation of their pods.

use cairn_tls::bearer;
use k8s_openapi::ByteString;
use k8s_openapi::api::core::v1::Secret;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::OwnerReference;
use kube::api::{Api, ApiResource, DynamicObject, GroupVersionKind, Patch, PatchParams, PostParams};
use kube::{Client, ResourceExt as _};
use serde_json::json;

use super::certificates::{Files, secret};
use crate::error::{Error, ignoring};

const SECRET: &str = "cairn-metrics";
const KEY: &str = "token";
/// The key in the metrics Secret for the CAs that a scraper trusts.
const AUTHORITIES: &str = "ca.crt";
/// The name of the file and annotation that give an engine the token's digest.
pub(crate) const DIGEST_FILE: &str = "metrics-token-digest";

/// The token's digest. The token is created if there is none.
pub(crate) async fn digest(client: &Client, namespace: &str, owners: &[OwnerReference]) -> Result<String, Error> {
    let secrets: Api<Secret> = Api::namespaced(client.clone(), namespace);
    let there: Secret = if let Some(there) = secrets.get_opt(SECRET).await? {
        there
    } else {
        let token: String = bearer::new_token().map_err(|error| Error::Secret(error.to_string()))?;
        let data: Files = Files::from([(KEY.to_owned(), ByteString(token.into_bytes()))]);
        let new: Secret = secret(SECRET, data, namespace, owners);
        secrets.create(&PostParams::default(), &new).await?
    };
    let token: Option<&ByteString> = there.data.as_ref().and_then(|data| data.get(KEY));
    let token: &ByteString = token.ok_or_else(|| Error::Secret(format!("secret '{SECRET}' has no '{KEY}'")))?;
    Ok(bearer::digest(&String::from_utf8_lossy(&token.0)))
}

/// Keeps the `trusted` CAs beside the token, and has Prometheus read both when they change.
pub(crate) async fn publish(client: &Client, namespace: &str, trusted: &str) -> Result<(), Error> {
    let secrets: Api<Secret> = Api::namespaced(client.clone(), namespace);
    let Some(mut there) = secrets.get_opt(SECRET).await? else {
        return Ok(());
    };
    let wanted = ByteString(trusted.as_bytes().to_vec());
    if there.data.as_ref().and_then(|data| data.get(AUTHORITIES)) != Some(&wanted) {
        let patch = json!({"data": {AUTHORITIES: wanted}});
        there = secrets
            .patch(SECRET, &PatchParams::default(), &Patch::Merge(&patch))
            .await?;
    }
    announce(client, namespace, &there).await
}

/// Annotates a ServiceMonitor, which makes the Prometheus Operator read all monitors again. It rejects one whose Secret
/// or key is missing, and does not watch Secrets outside Prometheus' namespace. A monitor that does not exist yet will
/// find the Secret.
async fn announce(client: &Client, namespace: &str, there: &Secret) -> Result<(), Error> {
    let kind: ApiResource =
        ApiResource::from_gvk(&GroupVersionKind::gvk("monitoring.coreos.com", "v1", "ServiceMonitor"));
    let monitors: Api<DynamicObject> = Api::namespaced_with(client.clone(), namespace, &kind);
    let patch = json!({"metadata": {"annotations": {"cairn.storage/metrics-secret": there.resource_version()}}});
    let patched = monitors
        .patch("cairn-engines", &PatchParams::default(), &Patch::Merge(&patch))
        .await;
    ignoring(&[404], patched)
}
