//! The admission webhook by which a new pod prefers the nodes that have replicas of its volumes.
//!
//! Every replica of the operator serves it. It allows every pod, and Kubernetes ignores its failures.

use std::collections::BTreeMap;
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, Result};
use axum::body::{Body, to_bytes};
use futures::future::join_all;
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::{Request, Response};
use hyper_util::rt::TokioIo;
use k8s_openapi::ByteString;
use k8s_openapi::api::admissionregistration::v1::MutatingWebhookConfiguration;
use k8s_openapi::api::core::v1::{PersistentVolumeSpec, Pod, PodSpec};
use kube::Client;
use kube::api::{Api, Patch, PatchParams};
use rustls::ServerConfig;
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use serde_json::{Value, json};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::Semaphore;
use tokio::time::{Instant, sleep, timeout, timeout_at};
use tokio_rustls::TlsAcceptor;

use crate::context::{Context, RETRY_PAUSE};
use crate::crds::Volume;
use crate::{binding, changed_blocks, volume};

/// Of its Service, Secret, ClusterRole and configuration.
const NAME: &str = "cairn-affinity";
const PORT: u16 = 7413;
const CERTIFICATE_PAUSE: Duration = Duration::from_secs(30);
const CONNECTION_TIME_MAX: Duration = Duration::from_secs(3);
const CONNECTIONS_MAX: usize = 32;
const BODY_BYTES_MAX: usize = 512 << 10;
const CLAIMS_MAX: usize = 10;

pub(crate) async fn run(context: &Context) {
    while context.args.prefer_replica_nodes
        && let Err(error) = serve(context).await
    {
        tracing::warn!(%error, "the webhook for pods does not run; retrying");
        sleep(RETRY_PAUSE).await;
    }
    std::future::pending::<()>().await;
}

async fn acceptor(context: &Context) -> Result<TlsAcceptor> {
    let (secret, _) =
        changed_blocks::certificate(context, NAME, NAME, &format!("{NAME}.{}.svc", context.args.namespace)).await?;
    let file = |name: &str| {
        secret
            .data
            .as_ref()
            .and_then(|data| data.get(name))
            .with_context(|| format!("secret '{NAME}' has no '{name}': delete it"))
    };
    let patch: Value =
        json!({"webhooks": [{"name": "affinity.cairn.storage", "clientConfig": {"caBundle": file("ca.crt")?}}]});
    Api::<MutatingWebhookConfiguration>::all(context.client.clone())
        .patch(NAME, &PatchParams::default(), &Patch::Strategic(patch))
        .await?;
    let config: ServerConfig = ServerConfig::builder_with_provider(rustls::crypto::ring::default_provider().into())
        .with_safe_default_protocol_versions()?
        .with_no_client_auth()
        .with_single_cert(
            vec![CertificateDer::from_pem_slice(&file("tls.crt")?.0)?],
            PrivateKeyDer::from_pem_slice(&file("tls.key")?.0)?,
        )?;
    Ok(Arc::new(config).into())
}

async fn serve(context: &Context) -> Result<()> {
    let addresses: [SocketAddr; 2] = [
        (Ipv6Addr::UNSPECIFIED, PORT).into(),
        (Ipv4Addr::UNSPECIFIED, PORT).into(),
    ];
    let (listener, places): (TcpListener, Arc<Semaphore>) = (
        TcpListener::bind(&addresses[..]).await?,
        Semaphore::new(CONNECTIONS_MAX).into(),
    );
    loop {
        let (acceptor, until): (TlsAcceptor, Instant) = (acceptor(context).await?, Instant::now() + CERTIFICATE_PAUSE);
        while let Ok(accepted) = timeout_at(until, listener.accept()).await {
            let (place, work) = (
                Arc::clone(&places).acquire_owned().await?,
                converse(acceptor.clone(), accepted?.0, context.client.clone()),
            );
            tokio::spawn(async move {
                let result = timeout(CONNECTION_TIME_MAX, work).await;
                tracing::debug!(?result, "reviewed a pod");
                drop(place);
            });
        }
    }
}

async fn converse(acceptor: TlsAcceptor, stream: TcpStream, client: Client) -> Result<()> {
    let service = hyper::service::service_fn(move |request| review(client.clone(), request));
    Ok(http1::Builder::new()
        .keep_alive(false)
        .serve_connection(TokioIo::new(acceptor.accept(stream).await?), service)
        .await?)
}

async fn nodes_of(client: &Client, namespace: &str, claim: &str) -> Option<Vec<String>> {
    binding::is_name(namespace).then_some(())?;
    let bound: PersistentVolumeSpec = binding::volume_of_claim(client, namespace, claim).await.ok()??;
    let handle: String = bound.csi?.volume_handle;
    let mirror: Volume = Api::all(client.clone()).get(&volume::object_name(&handle)).await.ok()?;
    Some(
        mirror
            .status?
            .replicas
            .into_iter()
            .filter(|own| own.state == "voting")
            .map(|own| own.node)
            .collect(),
    )
}

/// A pod's affinity with a preference for each node, weighted by its replicas. The pod's own preferences can outweigh them.
fn preferring(mut affinity: Value, nodes: impl Iterator<Item = String>) -> Option<Value> {
    let mut counts: BTreeMap<String, usize> = BTreeMap::new();
    nodes.for_each(|node| *counts.entry(node).or_default() += 1);
    let terms: &mut Value = &mut affinity["nodeAffinity"]["preferredDuringSchedulingIgnoredDuringExecution"];
    let added = counts.iter().map(|(node, count)| json!({"weight": count, "preference": {"matchFields": [{"key": "metadata.name", "operator": "In", "values": [node]}]}}));
    *terms = terms.as_array().into_iter().flatten().cloned().chain(added).collect();
    (!counts.is_empty()).then_some(affinity)
}

async fn review(client: Client, request: Request<Incoming>) -> Result<Response<Body>> {
    let review: Value = serde_json::from_slice(&to_bytes(Body::new(request.into_body()), BODY_BYTES_MAX).await?)?;
    let asked: &Value = &review["request"];
    let spec: PodSpec = serde_json::from_value::<Pod>(asked["object"].clone())?
        .spec
        .unwrap_or_default();
    let mut lookups = Vec::new();
    for own in spec.volumes.iter().flatten() {
        if let Some(claim) = &own.persistent_volume_claim
            && lookups.len() < CLAIMS_MAX
        {
            lookups.push(nodes_of(
                &client,
                asked["namespace"].as_str().unwrap_or_default(),
                &claim.claim_name,
            ));
        }
    }
    let nodes: Vec<Option<Vec<String>>> = join_all(lookups).await;
    let mut response: Value = json!({"uid": asked["uid"], "allowed": true});
    if let Some(affinity) = preferring(
        asked["object"]["spec"]["affinity"].clone(),
        nodes.into_iter().flatten().flatten(),
    ) {
        response["patchType"] = json!("JSONPatch");
        response["patch"] = json!(ByteString(
            json!([{"op": "add", "path": "/spec/affinity", "value": affinity}])
                .to_string()
                .into_bytes()
        ));
    }
    let body: Value = json!({"apiVersion": "admission.k8s.io/v1", "kind": "AdmissionReview", "response": response});
    Ok(Response::builder()
        .header("content-type", "application/json")
        .body(body.to_string().into())?)
}
