//! Applies the `iscsi` field of a `Volume`. The engines are called only if the spec, its Secret or the engines have changed.

use cairn_api::control::{ChapCredential, ExportVolumeRequest, IscsiTarget, Volume};
use encoding_rs::UTF_8;
use k8s_openapi::api::core::v1::Secret;
use kube::{Api, ResourceExt as _};

use crate::context::Context;
use crate::crds::{IscsiSpec, IscsiStatus};
use crate::engines;
use crate::hash::hash;
use crate::health::HealthReport;

/// Applies the iSCSI spec and updates `status`, or says why the spec cannot be applied.
pub(super) async fn apply(
    context: &Context,
    health_report: &HealthReport,
    volume: &Volume,
    spec: Option<&IscsiSpec>,
    status: &mut Option<IscsiStatus>,
) -> Result<(), String> {
    let is_exported: bool = !volume.iscsi_target.is_empty();
    let Some(spec) = spec.filter(|spec| spec.enabled || is_exported) else {
        status.take_if(|_| !is_exported);
        return Ok(());
    };
    if !is_exported && status.is_some() {
        // The export is not restored automatically: initiators would reuse their caches, although a salvage may have
        // lost writes.
        return Err("a salvage, a copy or a command ended the iSCSI export: log its initiators out, then set iscsi.enabled to false and back".to_owned());
    }
    if let [node, ..] = volume.attached() {
        return Err(format!(
            "the volume cannot be exported over iSCSI while it is attached to {node}: stop its pods"
        ));
    }
    let mut request = ExportVolumeRequest {
        name: volume.name.clone(),
        remove: !spec.enabled,
        initiators: spec.initiators.clone(),
        multipath: spec.multipath,
        ignore_sector_size: spec.ignore_sector_size,
        ..ExportVolumeRequest::default()
    };
    let mut applied = String::new();
    if spec.enabled {
        let name: &str = &spec.secret_name;
        let secrets: Api<Secret> = context.namespaced();
        let secret: Secret = secrets.get(name).await.map_err(|error| {
            format!("cannot read Secret {name}: create it in Cairn's namespace, and list it in the chart's iscsi.secretNames ({error})")
        })?;
        request.chap =
            Some(credential(&secret, "").ok_or_else(|| format!("Secret {name} lacks the entries user and secret"))?);
        request.mutual_chap = credential(&secret, "mutual_");
        let nodes: Vec<&String> = volume.replicas.iter().map(|replica| &replica.node).collect();
        applied = hash(&format!(
            "{:?}",
            (spec, secret.resource_version(), nodes, engines::pods(context))
        ));
        if status.as_ref().is_some_and(|status| status.applied == applied) {
            return Ok(());
        }
    }
    let exported = health_report
        .engines(context)
        .call_once("the iSCSI export was not changed", async |client| {
            client.export_volume(request.clone()).await
        })
        .await;
    let IscsiTarget { target, portals, .. } = exported.map_err(|failure| failure.what)?.into_inner();
    *status = spec.enabled.then_some(IscsiStatus {
        target,
        portals,
        applied,
    });
    Ok(())
}

/// Reads CHAP credentials from a Secret. Entries created from files end with a line break, which is removed.
fn credential(secret: &Secret, prefix: &str) -> Option<ChapCredential> {
    let [user, secret] = ["user", "secret"].map(|key| -> Option<String> {
        let bytes: &[u8] = &secret.data.as_ref()?.get(&format!("{prefix}{key}"))?.0;
        let (text, _, is_malformed) = UTF_8.decode(bytes);
        (!is_malformed).then(|| text.trim_end_matches(['\r', '\n']).to_owned())
    });
    (user.is_some() || secret.is_some()).then(|| ChapCredential {
        user: user.unwrap_or_default(),
        secret: secret.unwrap_or_default(),
    })
}

#[cfg(test)]
mod tests {
    use k8s_openapi::ByteString;

    use super::*;

    #[test]
    fn entries_are_read_as_windows_saves_files() {
        let entry = |key: &str, bytes: &[u8]| (key.to_owned(), ByteString(bytes.to_vec()));
        let entries = [
            entry("user", b"\xef\xbb\xbfhost\r\n"),
            entry("secret", b"\xff\xfep\0w\0\r\0\n\0"),
        ];
        let secret = Secret {
            data: Some(entries.into()),
            ..Secret::default()
        };
        let found: ChapCredential = credential(&secret, "").unwrap();
        assert_eq!([found.user.as_str(), found.secret.as_str()], ["host", "pw"]);
    }
}
