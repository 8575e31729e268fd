//! Nodes that are containers, as those of kind, k3d and minikube are. They see the disks of their host, which must not
//! be claimed automatically.

use cairn_api::control::ListDevicesReply;
use cairn_api::labels::OWN_DEVICES;
use k8s_openapi::api::core::v1::Node;
use kube::ResourceExt;

/// If the node is a container, the reason why its devices are claimed only when a pool names them.
pub(super) fn doubt(node: Option<&Node>, listed: &ListDevicesReply) -> Option<String> {
    // The provider id is checked too, because an engine cannot detect kind if that mounts the host's `/dev`.
    let provider: Option<&String> = node.and_then(|node| node.spec.as_ref()?.provider_id.as_ref());
    let is_container: bool = listed.in_container || provider.is_some_and(|id| id.starts_with("kind://"));
    let label: Option<&String> = node.and_then(|node| node.labels().get(OWN_DEVICES));
    (is_container && label.is_none_or(|value| value != "true")).then(|| {
        format!("may be the host's, because the node is a container. If all its devices are its own, label it {OWN_DEVICES}=true")
    })
}

#[cfg(test)]
mod tests {
    use serde_json::{from_value, json};

    use super::*;

    #[test]
    fn a_container_s_devices_are_in_doubt_unless_its_label_vouches_for_them() {
        for (in_container, provider, label, expected) in [
            (false, "aws:///a", "", false),
            (true, "", "", true),
            (false, "kind://docker/kind/a", "", true),
            (true, "", "false", true),
            (true, "", "true", false),
        ] {
            let node = json!({"metadata": {"labels": {OWN_DEVICES: label}}, "spec": {"providerID": provider}});
            let listed = ListDevicesReply {
                in_container,
                ..ListDevicesReply::default()
            };
            assert_eq!(
                doubt(Some(&from_value(node.clone()).unwrap()), &listed).is_some(),
                expected,
                "{node}"
            );
        }
    }
}
