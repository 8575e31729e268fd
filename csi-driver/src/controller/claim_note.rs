//! Records a new volume's PVC in the engines, so that the PVC can be undeleted even if the operator never sees it. The
//! operator later replaces this note with its own.

use std::collections::HashMap;

use cairn_api::claims::PROVISIONED_FOR;
use cairn_api::control as api;
use serde_json::{Value, json};

use super::parameters::SIDECARS;
use crate::capability::{Access, Use};
use crate::engine::{Client, Engines};

const fn access_mode(wanted: &Use) -> &'static str {
    match (wanted.is_read_only, wanted.is_shared, wanted.is_exclusive) {
        (true, ..) => "ReadOnlyMany",
        (_, true, _) => "ReadWriteMany",
        (.., true) => "ReadWriteOncePod",
        _ => "ReadWriteOnce",
    }
}

/// What the request reveals of the PVC, as JSON in the operator's format. `None` if the provisioner names no PVC.
pub(super) fn of(
    parameters: &HashMap<String, String>,
    uses: &[Use],
    context: &HashMap<String, String>,
) -> Option<String> {
    let [namespace, name] = ["namespace", "name"].map(|key| parameters.get(&format!("{SIDECARS}pvc/{key}")));
    let modes: Vec<&str> = uses.iter().map(access_mode).collect();
    let mut note: Value = json!({
        PROVISIONED_FOR: format!("{}/{}", namespace?, name?),
        "spec": {"accessModes": modes, "volumeMode": "Block", "persistentVolumeReclaimPolicy": "Delete"},
        "attributes": context,
    });
    if let Access::Mount { filesystem, flags } = &uses.first()?.access {
        note["fsType"] = json!(filesystem.name());
        note["spec"]["volumeMode"] = json!("Filesystem");
        note["spec"]["mountOptions"] = json!(flags);
    }
    Some(note.to_string())
}

/// Stores the PVC note unless the volume has one. The volume works without it, so a failure is only logged.
pub(super) async fn store(engines: &Engines, volume: &api::Volume, note: Option<String>) {
    if note.is_none() || !volume.claim_manifest.is_empty() {
        return;
    }
    let request = api::ProtectVolumeRequest {
        name: volume.name.clone(),
        claim_manifest: note,
        ..api::ProtectVolumeRequest::default()
    };
    let stored = engines.call(request, Client::protect_volume);
    if let Err(status) = stored.await {
        tracing::warn!(volume = volume.name, %status, "its PVC cannot be undeleted until the operator has noted it");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_pvc_is_noted_with_its_modes_if_the_provisioner_names_it() {
        let uses = [Use {
            access: Access::Block,
            is_read_only: false,
            is_exclusive: false,
            is_shared: true,
        }];
        let named = [("name", "data"), ("namespace", "shop")]
            .map(|(key, value)| (format!("{SIDECARS}pvc/{key}"), value.to_owned()));
        let note: Value = serde_json::from_str(&of(&named.into(), &uses, &HashMap::new()).unwrap()).unwrap();
        assert_eq!(note[PROVISIONED_FOR], "shop/data");
        assert_eq!(note["spec"]["accessModes"], json!(["ReadWriteMany"]));
        assert_eq!(note["spec"]["volumeMode"], "Block");
        assert_eq!(of(&HashMap::new(), &uses, &HashMap::new()), None);
    }
}
