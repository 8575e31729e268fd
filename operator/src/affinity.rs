//! The admission webhook by which a new pod prefers the nodes that have replicas of its volumes.
//!
//! Every replica of the operator serves it. It allows every pod, and Kubernetes ignores its failures.
//!
//! Any pod can reach the port, and the API server has no client certificate by default. So the webhook answers only at
//! a secret path, which the operator writes into the cluster-scoped configuration. The API server calls it only for
//! users who may create the pod.

use std::collections::BTreeMap;
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, Result};
use axum::body::{Body, to_bytes};
use cairn_listener::Limits;
use futures::future::join_all;
use hyper::server::conn::http1;
use hyper::{Request, Response, StatusCode};
use hyper_util::rt::TokioIo;
use k8s_openapi::ByteString;
use k8s_openapi::api::admissionregistration::v1::MutatingWebhookConfiguration;
use k8s_openapi::api::core::v1::{PersistentVolumeSpec, Pod, PodSpec};
use kube::Client;
use kube::api::{Api, Patch, PatchParams};
use ring::digest::{SHA256, digest};
use ring::hmac;
use rustls::ServerConfig;
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use serde_json::{Value, json};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;
use tokio::time::sleep;
use tokio_rustls::TlsAcceptor;

use crate::context::{Context, RETRY_PAUSE};
use crate::crds::Volume;
use crate::{binding, changed_blocks, volume};

/// The name of the webhook's Service, Secret, ClusterRole and MutatingWebhookConfiguration.
const NAME: &str = "cairn-affinity";
const PORT: u16 = 7413;
const CERTIFICATE_PAUSE: Duration = Duration::from_secs(30);
/// A connection has one request, for which the API server waits no longer than this.
const LIMITS: Limits = Limits::handshakes("webhook", 256, Duration::from_secs(3));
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

/// The webhook's URL path. It is derived from the server's key, so that all operator replicas agree on it.
fn secret_path(key: &[u8]) -> String {
    let tag: hmac::Tag = hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, key), NAME.as_bytes());
    tag.as_ref()[..16]
        .iter()
        .fold("/".to_owned(), |path, byte| format!("{path}{byte:02x}"))
}

/// Publishes the CA and the secret path in the webhook's configuration. Returns the TLS acceptor and that path.
async fn acceptor(context: &Context) -> Result<(TlsAcceptor, String)> {
    let (secret, _) =
        changed_blocks::certificate(context, NAME, NAME, &format!("{NAME}.{}.svc", context.args.namespace)).await?;
    let file = |name: &str| {
        secret
            .data
            .as_ref()
            .and_then(|data| data.get(name))
            .with_context(|| format!("secret '{NAME}' has no '{name}': delete it"))
    };
    let path: String = secret_path(&file("tls.key")?.0);
    let client = json!({"caBundle": file("ca.crt")?, "service": {"path": path}});
    let patch = json!({"webhooks": [{"name": "affinity.cairn.storage", "clientConfig": client}]});
    Api::<MutatingWebhookConfiguration>::all(context.client.clone())
        .patch(NAME, &PatchParams::default(), &Patch::Strategic(patch))
        .await?;
    let config: ServerConfig = ServerConfig::builder_with_provider(cairn_tls::algorithms().into())
        .with_safe_default_protocol_versions()?
        .with_no_client_auth()
        .with_single_cert(
            vec![CertificateDer::from_pem_slice(&file("tls.crt")?.0)?],
            PrivateKeyDer::from_pem_slice(&file("tls.key")?.0)?,
        )?;
    Ok((Arc::new(config).into(), path))
}

async fn serve(context: &Context) -> Result<()> {
    let addresses: [SocketAddr; 2] = [
        (Ipv6Addr::UNSPECIFIED, PORT).into(),
        (Ipv4Addr::UNSPECIFIED, PORT).into(),
    ];
    let listener: TcpListener = TcpListener::bind(&addresses[..]).await?;
    let (renewed, current) = watch::channel(acceptor(context).await?);
    let client: Client = context.client.clone();
    let serving = cairn_listener::serve(listener, LIMITS, move |(stream, _), _| {
        let (acceptor, path): (TlsAcceptor, String) = current.borrow().clone();
        let work = converse(acceptor, stream, client.clone(), path);
        async move {
            let result: Result<()> = work.await;
            tracing::debug!(?result, "reviewed a pod");
        }
    });
    tokio::select! {
        () = serving => Ok(()),
        failed = keep_renewing(context, &renewed) => failed,
    }
}

/// Returns only with an error.
async fn keep_renewing(context: &Context, current: &watch::Sender<(TlsAcceptor, String)>) -> Result<()> {
    loop {
        sleep(CERTIFICATE_PAUSE).await;
        current.send_replace(acceptor(context).await?);
    }
}

async fn converse(acceptor: TlsAcceptor, stream: TcpStream, client: Client, path: String) -> Result<()> {
    let service =
        hyper::service::service_fn(move |request| review(client.clone(), path.clone(), request.map(Body::new)));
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

async fn review(client: Client, path: String, request: Request<Body>) -> Result<Response<Body>> {
    // Digests are compared instead of the paths, so that the timing reveals nothing about the secret path.
    if digest(&SHA256, request.uri().path().as_bytes()).as_ref() != digest(&SHA256, path.as_bytes()).as_ref() {
        return Ok(Response::builder().status(StatusCode::FORBIDDEN).body(Body::empty())?);
    }
    let review: Value = serde_json::from_slice(&to_bytes(request.into_body(), BODY_BYTES_MAX).await?)?;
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
    let mut response = json!({"uid": asked["uid"], "allowed": true});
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
    let body = json!({"apiVersion": "admission.k8s.io/v1", "kind": "AdmissionReview", "response": response});
    Ok(Response::builder()
        .header("content-type", "application/json")
        .body(body.to_string().into())?)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::crds::ReplicaStatus;
    use crate::fakes;

    #[tokio::test]
    async fn only_a_caller_with_the_secret_path_learns_the_nodes_of_a_claim() {
        let mut mirror: Value = fakes::resource("Volume", "", "orders", &json!({}));
        let replica = ReplicaStatus {
            node: "n1".to_owned(),
            state: "voting".to_owned(),
            ..Default::default()
        };
        mirror["status"] = json!({"replicas": [replica]});
        let client: Client = fakes::client([&fakes::bound_claim("shop", "data", "orders")[..], &[mirror]].concat());
        let pod = json!({"spec": {"volumes": [{"persistentVolumeClaim": {"claimName": "data"}}]}});
        let asked: String = json!({"request": {"namespace": "shop", "object": pod}}).to_string();
        for (path, is_told) in [
            (secret_path(b"key"), true),
            (secret_path(b"other"), false),
            ("/".to_owned(), false),
        ] {
            let request: Request<Body> = Request::post(format!("{path}?timeout=3s"))
                .body(asked.clone().into())
                .unwrap();
            let reply: Response<Body> = review(client.clone(), secret_path(b"key"), request).await.unwrap();
            let body: Vec<u8> = to_bytes(reply.into_body(), usize::MAX).await.unwrap().into();
            assert_eq!(
                String::from_utf8(body).unwrap().contains("JSONPatch"),
                is_told,
                "{path}"
            );
        }
    }
}
