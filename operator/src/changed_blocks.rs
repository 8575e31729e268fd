//! Issues the certificate of the changed block tracking sidecar, and publishes its CA in the `SnapshotMetadataService`.
//!
//! A chart that did this would render differently each time. The CA signs one certificate and its key is discarded, so
//! the engines do not trust the sidecar. Every replica runs this, because the CSI controller waits for the Secret: the
//! first one to create it wins, and each publishes what it reads back.
//!
//! Both objects belong to the ClusterRole that permits this, which the chart has only with the feature. They are deleted with it.

use std::collections::BTreeMap;
use std::time::Duration;

use cairn_api::labels::DRIVER;
use cairn_tls::{Authority, Issued, Role};
use k8s_openapi::ByteString;
use k8s_openapi::api::core::v1::Secret;
use k8s_openapi::api::rbac::v1::ClusterRole;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::OwnerReference;
use kube::api::{Api, DynamicObject, Patch, PatchParams, PostParams};
use kube::core::{ApiResource, GroupVersionKind};
use kube::{Resource as _, ResourceExt as _};
use serde_json::json;

use crate::context::{Context, Error, RETRY_PAUSE};
use crate::error::ignoring;
use crate::pki::certificates::{identity, secret};

const OWNER: &str = "cairn-changed-blocks";
/// Not `cairn-changed-blocks`: earlier charts had that Secret, so Helm deletes it in an upgrade.
const SECRET: &str = "cairn-snapshot-metadata";
const MANAGER: &str = "cairn-operator-certificates";
const CA: &str = "ca.crt";
/// The port of the sidecar's Service in the chart.
const PORT: u16 = 7425;
/// The lifetime of the sidecar's certificate, which equals that of its CA.
const DAYS: u32 = 3650;
/// The interval at which a deleted Secret or `SnapshotMetadataService` is recreated.
const PAUSE: Duration = Duration::from_secs(30);

pub(crate) async fn run(context: &Context) {
    let Some(host) = &context.args.changed_blocks else {
        return std::future::pending().await;
    };
    loop {
        let pause: Duration = match publish(context, host).await {
            Ok(()) => PAUSE,
            Err(error) => {
                tracing::warn!(%error, "changed block tracking could not be published; trying again");
                RETRY_PAUSE
            }
        };
        tokio::time::sleep(pause).await;
    }
}

/// The Secret with a server's certificate and its CA, created if it is missing. It belongs to the ClusterRole `owner`, which is returned too.
pub(crate) async fn certificate(
    context: &Context,
    owner: &str,
    name: &str,
    host: &str,
) -> Result<(Secret, Vec<OwnerReference>), Error> {
    let role: ClusterRole = Api::all(context.client.clone()).get(owner).await?;
    let owners: Vec<OwnerReference> = role.owner_ref(&()).into_iter().collect();
    let secrets: Api<Secret> = context.namespaced();
    if secrets.get_opt(name).await?.is_none() {
        let new: Secret = secret(name, issue(owner, host)?, &context.args.namespace, &owners);
        ignoring(&[409], secrets.create(&PostParams::default(), &new).await)?;
    }
    Ok((secrets.get(name).await?, owners))
}

async fn publish(context: &Context, host: &str) -> Result<(), Error> {
    let (there, owners): (Secret, Vec<OwnerReference>) = certificate(context, OWNER, SECRET, host).await?;
    let authority: Option<&ByteString> = there.data.as_ref().and_then(|data| data.get(CA));
    let authority: &ByteString =
        authority.ok_or_else(|| Error::Secret(format!("secret '{}' has no '{CA}': delete it", there.name_any())))?;
    let kind = GroupVersionKind::gvk("cbt.storage.k8s.io", "v1beta1", "SnapshotMetadataService");
    let resource: ApiResource = ApiResource::from_gvk_with_plural(&kind, "snapshotmetadataservices");
    let service = json!({
        "apiVersion": resource.api_version, "kind": resource.kind,
        "metadata": {"name": DRIVER, "ownerReferences": owners},
        "spec": {"address": format!("{host}:{PORT}"), "audience": host, "caCert": authority},
    });
    let services: Api<DynamicObject> = Api::all_with(context.client.clone(), &resource);
    services
        .patch(DRIVER, &PatchParams::apply(MANAGER).force(), &Patch::Apply(&service))
        .await?;
    Ok(())
}

fn issue(owner: &str, host: &str) -> Result<BTreeMap<String, ByteString>, Error> {
    let (authority, _): (Authority, String) = Authority::create(owner)?;
    let issued: Issued = authority.issue_at(&identity(Role::Viewer, owner), DAYS, &[host.to_owned()])?;
    let files: [(&str, &str); 3] = [
        (CA, authority.certificate()),
        ("tls.crt", &issued.certificate),
        ("tls.key", &issued.key),
    ];
    Ok(files
        .map(|(name, text)| (name.to_owned(), ByteString(text.as_bytes().to_vec())))
        .into())
}
