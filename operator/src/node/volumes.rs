//! Detects blank devices that may be volumes of other storage drivers.
//!
//! Kubernetes knows that a volume is attached to a node, but not as which device, so identifiers are compared: drivers expose a volume's id
//! or its PersistentVolume's name as a serial number or under `/dev/disk/by-id`. If an attached volume matches no device by name, every
//! device of about its size is suspect.

use std::sync::Arc;

use cairn_api::control::Device;
use futures::{FutureExt as _, Stream, StreamExt as _};
use k8s_openapi::api::core::v1::{PersistentVolume, PersistentVolumeSpec};
use k8s_openapi::api::storage::v1::VolumeAttachment;
use kube::ResourceExt as _;
use kube::api::Api;
use kube::runtime::reflector::{self, Store};
use kube::runtime::{WatchStreamExt as _, watcher};
use serde_json::Value;

use crate::context::Context;
use crate::pool::bytes;

/// The name of Cairn's CSI driver, whose volumes are ignored here.
const OURS: &str = "csi.cairn.storage";
/// The shortest id that is searched for as a substring. Shorter ones would match by chance.
const NAME_MIN: usize = 8;
/// The fields of a volume's source that never identify a device.
const NO_NAMES: [&str; 3] = ["driver", "fsType", "volumeAttributes"];

#[derive(Clone, PartialEq, Eq, Debug)]
struct ForeignVolume {
    /// The name of the volume's PersistentVolume, or of its VolumeAttachment.
    name: String,
    /// The ids and paths that the volume's device may have.
    names: Vec<String>,
    size_bytes: Option<u64>,
    /// Whether the volume is known to be attached to the node, or local to it.
    is_here: bool,
}

/// Caches of all PersistentVolumes and VolumeAttachments.
pub(super) struct Volumes {
    volumes: Store<PersistentVolume>,
    attachments: Store<VolumeAttachment>,
}

impl Volumes {
    /// Creates the caches, and the future that has to be polled to keep them current.
    pub(super) fn watch(context: &Context) -> (Self, impl Future<Output = ()> + use<>) {
        let (volumes, volumes_writer) = reflector::store();
        let (attachments, attachments_writer) = reflector::store();
        let config = watcher::Config::default();
        let listed = watcher(Api::<PersistentVolume>::all(context.watching.clone()), config.clone())
            .default_backoff()
            .modify(|volume| {
                volume.metadata.managed_fields = None;
                volume.metadata.annotations = None;
            })
            .reflect(volumes_writer);
        let attached = watcher(Api::<VolumeAttachment>::all(context.watching.clone()), config)
            .default_backoff()
            .reflect(attachments_writer);
        let drive = async { tokio::join!(drain(listed), drain(attached)) }.map(|_| ());
        (Self { volumes, attachments }, drive)
    }

    /// For each of a node's devices, in their order, why it may be another driver's volume.
    pub(super) fn doubts(&self, node: &str, devices: &[Device]) -> Vec<Option<String>> {
        // Usually no device can be claimed, which saves comparing devices with thousands of volumes.
        if !devices.iter().any(|device| device.usable) {
            return vec![None; devices.len()];
        }
        let listed = [
            self.volumes.wait_until_ready().now_or_never(),
            self.attachments.wait_until_ready().now_or_never(),
        ];
        if listed.iter().any(|listed| !matches!(listed, Some(Ok(())))) {
            let unknown = "Kubernetes has not reported yet which volumes are attached here";
            return vec![Some(unknown.to_owned()); devices.len()];
        }
        let strangers = strangers(node, &self.volumes.state(), &self.attachments.state());
        doubts(&strangers, devices)
    }
}

async fn drain<T, E: std::fmt::Display>(stream: impl Stream<Item = Result<T, E>>) {
    let mut stream = std::pin::pin!(stream);
    while let Some(event) = stream.next().await {
        if let Err(error) = event {
            tracing::warn!(%error, "volumes of other drivers cannot be listed: no device is claimed unless it is named");
        }
    }
}

/// The volumes of other drivers, as one node sees them.
fn strangers(
    node: &str,
    volumes: &[Arc<PersistentVolume>],
    attachments: &[Arc<VolumeAttachment>],
) -> Vec<ForeignVolume> {
    let here: Vec<&VolumeAttachment> = attachments
        .iter()
        .map(Arc::as_ref)
        .filter(|attachment| attachment.spec.node_name == node && attachment.spec.attacher != OURS)
        .collect();
    let of = |volume: &PersistentVolume| {
        let name = volume.name_any();
        let attachment = here
            .iter()
            .find(|attachment| attachment.spec.source.persistent_volume_name.as_ref() == Some(&name));
        stranger(node, &name, volume.spec.as_ref()?, attachment.copied())
    };
    let known = volumes.iter().filter_map(|volume| of(volume));
    // Inline volumes of pods have no PersistentVolume.
    let inline = here.iter().filter_map(|attachment| {
        let spec = attachment.spec.source.inline_volume_spec.as_ref()?;
        stranger(node, &attachment.name_any(), spec, Some(attachment))
    });
    known.chain(inline).collect()
}

fn stranger(
    node: &str,
    name: &str,
    spec: &PersistentVolumeSpec,
    attachment: Option<&VolumeAttachment>,
) -> Option<ForeignVolume> {
    if spec.csi.as_ref().is_some_and(|source| source.driver == OURS) {
        return None;
    }
    let is_local = spec.local.is_some();
    if is_local && !is_bound_to(spec, node) {
        return None;
    }
    let mut names = vec![name.to_owned()];
    let mut source = serde_json::to_value(spec).unwrap_or_default();
    if let Some(fields) = source.as_object_mut() {
        // The object fields that remain describe the volume's source.
        fields.retain(|key, value| {
            value.is_object() && !["capacity", "claimRef", "nodeAffinity"].contains(&key.as_str())
        });
    }
    collect(&source, &mut names);
    let told = attachment.and_then(|attachment| attachment.status.as_ref()?.attachment_metadata.as_ref());
    names.extend(told.into_iter().flat_map(|told| told.values().cloned()));
    let size = spec.capacity.as_ref().and_then(|capacity| capacity.get("storage"));
    Some(ForeignVolume {
        name: name.to_owned(),
        names,
        size_bytes: size
            .and_then(|size| bytes(&size.0))
            .and_then(|size| size.try_into().ok()),
        is_here: is_local || attachment.is_some(),
    })
}

/// Whether a volume's node affinity names the node. Domains are ignored, since only the label or only the name may have
/// one.
fn is_bound_to(spec: &PersistentVolumeSpec, node: &str) -> bool {
    let short = |name: &str| name.split('.').next().unwrap_or_default().to_owned();
    let required = spec
        .node_affinity
        .as_ref()
        .and_then(|affinity| affinity.required.as_ref());
    let terms = required.into_iter().flat_map(|required| &required.node_selector_terms);
    let expressions = terms.flat_map(|term| term.match_expressions.iter().flatten());
    expressions
        .flat_map(|expression| expression.values.iter().flatten())
        .any(|value| short(value) == short(node))
}

fn collect(value: &Value, names: &mut Vec<String>) {
    match value {
        Value::String(text) => names.push(text.clone()),
        Value::Array(values) => values.iter().for_each(|value| collect(value, names)),
        Value::Object(fields) => {
            let fields = fields.iter().filter(|(key, _)| !NO_NAMES.contains(&key.as_str()));
            fields.for_each(|(_, value)| collect(value, names));
        }
        _ => {}
    }
}

fn doubts(strangers: &[ForeignVolume], devices: &[Device]) -> Vec<Option<String>> {
    let missing: Vec<&ForeignVolume> = strangers
        .iter()
        .filter(|stranger| stranger.is_here && !devices.iter().any(|device| is_named(stranger, device)))
        .collect();
    let doubt = |device: &Device| {
        if let Some(stranger) = strangers.iter().find(|stranger| is_named(stranger, device)) {
            return Some(format!("is volume {} of another driver", stranger.name));
        }
        let stranger = missing.iter().find(|stranger| fits(stranger, device))?;
        Some(format!(
            "may be volume {} of another driver, which this node has and which is as large",
            stranger.name
        ))
    };
    devices.iter().map(doubt).collect()
}

/// Whether one of the volume's ids equals a name of the device, is part of one, or begins with its truncated serial
/// number.
fn is_named(stranger: &ForeignVolume, device: &Device) -> bool {
    let path = format!("/dev/{}", device.name);
    let theirs: Vec<&str> = [&path, &device.path, &device.serial]
        .into_iter()
        .chain(&device.links)
        .map(String::as_str)
        .collect();
    let serial = plain(&device.serial);
    stranger.names.iter().any(|name| {
        let id = plain(name.rsplit('/').next().unwrap_or_default());
        theirs.contains(&name.as_str())
            || (id.len() >= NAME_MIN && theirs.iter().any(|other| plain(other).contains(&id)))
            || (serial.len() >= NAME_MIN && id.starts_with(&serial))
    })
}

/// Keeps only letters and digits, because drivers and udev write the same id with different separators.
fn plain(text: &str) -> String {
    let kept = text.chars().filter(char::is_ascii_alphanumeric);
    kept.map(|char| char.to_ascii_lowercase()).collect()
}

/// Whether the device has the volume's size, which drivers may have rounded up.
fn fits(stranger: &ForeignVolume, device: &Device) -> bool {
    let Some(size) = stranger.size_bytes else { return false };
    let most = size.saturating_add((size / 10).max(1 << 30));
    (size..=most).contains(&device.size_bytes)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn volume(name: &str, size: &str, source: &Value) -> Arc<PersistentVolume> {
        let mut object = json!({"metadata": {"name": name}, "spec": {
            "capacity": {"storage": size},
            "claimRef": {"name": "claim-of-sdc-disk"},
        }});
        let spec = object["spec"].as_object_mut().unwrap();
        spec.extend(source.as_object().unwrap().clone());
        Arc::new(serde_json::from_value(object).unwrap())
    }

    fn attachment(volume: &str, node: &str, told: &Value) -> Arc<VolumeAttachment> {
        let object = json!({
            "metadata": {"name": format!("csi-{volume}")},
            "spec": {"attacher": "other", "nodeName": node, "source": {"persistentVolumeName": volume}},
            "status": {"attached": true, "attachmentMetadata": told},
        });
        Arc::new(serde_json::from_value(object).unwrap())
    }

    fn device(name: &str, size_gib: u64, serial: &str, link: &str) -> Device {
        Device {
            path: format!("/dev/{name}"),
            name: name.to_owned(),
            size_bytes: size_gib << 30,
            serial: serial.to_owned(),
            links: vec![link.to_owned()],
            ..Device::default()
        }
    }

    /// What is said of the second device, with one volume on node a.
    fn said(volume: &Arc<PersistentVolume>, told: &Value, device_2: Device) -> String {
        let attached = [attachment(&volume.name_any(), "a", told)];
        let strangers = strangers("a", std::slice::from_ref(volume), &attached);
        let devices = [device("sda", 999, "ROOTDISK0001", ""), device_2];
        let mut doubts = doubts(&strangers, &devices);
        assert_eq!(doubts[0], None);
        doubts.remove(1).unwrap_or_default()
    }

    #[test]
    fn an_attached_volume_is_found_by_the_names_that_drivers_give() {
        let assert_found = |why: &str, handle: &str, told: &Value, device: Device| {
            let source = json!({"csi": {"driver": "other", "volumeHandle": handle}});
            let words = said(&volume("pv", "5Gi", &source), told, device);
            assert!(words.starts_with("is volume pv"), "{why}: '{words}'");
        };
        let nothing = json!({});

        let nvme = device("nvme1n1", 7, "vol0a1b2c3d4e", "");
        assert_found("a serial number", "vol-0a1b2c3d4e", &nothing, nvme);

        let handle = "projects/p/zones/z/disks/pvc-11-22-33";
        let linked = device("sdb", 7, "", "/dev/disk/by-id/google-pvc-11-22-33");
        assert_found("the last part of a handle", handle, &nothing, linked);

        let handle = "af2d6f3e-1111-4222-8333-444455556666";
        let virtio = device("vdb", 7, "af2d6f3e-1111-4222-8", "");
        assert_found("a serial number that is cut off", handle, &nothing, virtio);

        let told = json!({"devicePath": "/dev/vdc"});
        assert_found("what the attacher told", "x", &told, device("vdc", 7, "", ""));
    }

    #[test]
    fn a_volume_that_no_name_leads_to_may_be_any_device_of_its_size() {
        let azure = volume("pv", "5Gi", &json!({"csi": {"driver": "other", "volumeHandle": "x"}}));
        let words = said(&azure, &json!({}), device("sdc", 5, "", ""));
        assert!(words.starts_with("may be volume pv"), "{words}");
        assert_eq!(said(&azure, &json!({}), device("sdc", 50, "", "")), "");
        let elsewhere = [attachment("pv", "b", &json!({}))];
        let strangers = strangers("a", &[azure], &elsewhere);
        assert_eq!(doubts(&strangers, &[device("sdc", 5, "", "")]), [None]);
    }

    #[test]
    fn local_volumes_of_this_node_count_and_those_of_cairn_do_not() {
        let local = json!({"local": {"path": "/dev/sdb"}, "nodeAffinity": {"required": {"nodeSelectorTerms": [
            {"matchExpressions": [{"key": "kubernetes.io/hostname", "operator": "In", "values": ["a.example"]}]},
        ]}}});
        let local = [volume("pv", "5Gi", &local)];
        let devices = [device("sdb", 7, "", "")];
        assert!(doubts(&strangers("a", &local, &[]), &devices)[0].is_some());
        assert_eq!(doubts(&strangers("b", &local, &[]), &devices), [None]);
        let ours = [volume(
            "pv",
            "7Gi",
            &json!({"csi": {"driver": OURS, "volumeHandle": "sdb"}}),
        )];
        assert_eq!(strangers("a", &ours, &[]), []);
    }
}
