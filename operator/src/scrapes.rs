//! Tells Prometheus how to scrape Cairn's pods: which CAs to trust, and which pods have no certificate for it.
//!
//! The chart's monitors use TLS and send the token, except to pods whose [`SCHEME`] is `http`. Those are scraped plainly and without the
//! token, so a wrong mark hides names but discloses nothing. They are engines of 0.1.0, and all pods if the CA may not sign
//! [`scrape::NAME`]. An engine's image may be pinned and says nothing about its release, so a handshake decides.

use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use cairn_tls::scrape;
use futures::future::join_all;
use k8s_openapi::api::core::v1::{Pod, Secret};
use kube::ResourceExt as _;
use kube::api::{Api, ListParams, Patch, PatchParams};
use serde_json::json;
use tokio::net::TcpStream;

use crate::context::{Context, Error};
use crate::error::ignoring;
use crate::metrics::METRICS_PORT;
use crate::pki::certificates::CSI_CONTROLLER;
use crate::pki::pods::CERTIFICATE;
use crate::pki::scrape_token;

/// The pod annotation that tells Prometheus' monitors whether to scrape by HTTP or HTTPS.
const SCHEME: &str = "cairn.storage/metrics-scheme";
const COMPONENT: &str = "app.kubernetes.io/component";
/// The label selector for the pods other than engines that are scraped with the token.
const OTHERS: &str = "app.kubernetes.io/name=cairn,app.kubernetes.io/component in (operator,backup)";
const PAUSE: Duration = Duration::from_secs(10);
const HANDSHAKE_TIME_MAX: Duration = Duration::from_secs(5);

pub(crate) async fn run(context: &Context) {
    loop {
        let marked: Result<(), Error> = mark_all(context).await;
        let trusted: String = context.certificates.trusted();
        let published: Result<(), Error> =
            scrape_token::publish(&context.client, &context.args.namespace, &trusted).await;
        if let Err(error) = marked.and(published) {
            tracing::warn!(%error, "cannot tell Prometheus how to scrape; retrying");
        }
        tokio::time::sleep(PAUSE).await;
    }
}

async fn mark_all(context: &Context) -> Result<(), Error> {
    let secrets: Api<Secret> = context.namespaced();
    // All certificates come from one CA, so the CSI controller's shows whether they have the scrapers' name.
    let sample: Option<Secret> = secrets.get_opt(CSI_CONTROLLER).await?;
    let Some(certificate) = sample.and_then(|secret| secret.data?.remove(CERTIFICATE)) else {
        return Ok(());
    };
    let has_name: bool = scrape::has_name(&certificate.0);
    let api: Api<Pod> = context.namespaced();
    let others: Vec<Pod> = api.list(&ListParams::default().labels(OTHERS)).await?.items;
    let mut pods: Vec<Arc<Pod>> = context.cache.pods();
    pods.retain(|pod| is_engine(pod));
    pods.extend(others.into_iter().map(Arc::new));
    let mut marks = Vec::new();
    for pod in &pods {
        marks.push(mark(context, &api, pod, has_name));
    }
    join_all(marks).await.into_iter().collect()
}

fn is_engine(pod: &Pod) -> bool {
    pod.labels().get(COMPONENT).is_some_and(|name| name == "engine")
}

async fn mark(context: &Context, api: &Api<Pod>, pod: &Pod, has_name: bool) -> Result<(), Error> {
    let marked: Option<&str> = pod.annotations().get(SCHEME).map(String::as_str);
    let has_tls: Option<bool> = if has_name && is_engine(pod) && marked != Some("https") {
        let answer = tokio::time::timeout(HANDSHAKE_TIME_MAX, speaks_tls(context, pod)).await;
        answer.ok().flatten()
    } else {
        Some(has_name)
    };
    let wanted: Option<&str> = has_tls.map(|has_tls| if has_tls { "https" } else { "http" });
    if wanted.is_none() || wanted == marked {
        return Ok(());
    }
    let patch = json!({"metadata": {"uid": pod.uid(), "annotations": {SCHEME: wanted}}});
    let patched = api
        .patch_metadata(&pod.name_any(), &PatchParams::default(), &Patch::Merge(&patch))
        .await;
    ignoring(&[404], patched)
}

/// Whether an engine's metrics port completes a TLS handshake. `None` if it is unreachable.
async fn speaks_tls(context: &Context, pod: &Pod) -> Option<bool> {
    let node: &str = pod.spec.as_ref()?.node_name.as_deref()?;
    let host: IpAddr = pod.status.as_ref()?.pod_ip.as_ref()?.parse().ok()?;
    let stream: TcpStream = TcpStream::connect((host, METRICS_PORT)).await.ok()?;
    let current: Arc<cairn_tls::Current> = context.certificates.credentials().current();
    Some(current.link(node, stream).await.is_ok())
}
