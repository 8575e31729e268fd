//! CSI inline ephemeral volumes: declared in a pod's spec, created when the pod starts, and deleted when it ends.
//!
//! The kubelet does not stage them, so a directory of the driver serves as the staging path. It is created before the volume and removed
//! after it, so that no volume leaks.
//!
//! If publishing failed, the kubelet does not report the pod's end. The driver therefore records the pod's directory, which the kubelet
//! removes last, and deletes the volume once that is gone. Until then the kubelet may retry, and the volume may contain data.

use std::collections::HashMap;
use std::ffi::OsString;
use std::fs;
use std::os::unix::ffi::OsStringExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use cairn_api::control as api;
use cairn_api::spec::VolumeSpec;
use cairn_api::units::ByteSize;
use tonic::Status;

use super::locks::VolumeLocks;
use super::volume;
use crate::capability::{Access, Use};
use crate::controller::parameters::Parameters;
use crate::device::Devices;
use crate::engine::{Client, Engines};
use crate::errors::{failed, ignore_missing, ignore_not_found};
use crate::names;

/// The key in the volume context by which the kubelet marks an inline ephemeral volume.
const ASKED: &str = "csi.storage.k8s.io/ephemeral";
/// The attribute with the volume's size.
const SIZE: &str = "size";
const SIZE_BYTES_DEFAULT: u64 = 1 << 30;

/// Whether the volume context is that of an inline ephemeral volume.
pub(super) fn is_asked_for(context: &HashMap<String, String>) -> bool {
    context.get(ASKED).is_some_and(|value| value == "true")
}

/// This node's inline ephemeral volumes.
#[derive(Debug, Clone)]
pub(super) struct Inline {
    dir: PathBuf,
    engines: Engines,
    devices: Arc<Devices>,
}

impl Inline {
    pub(super) fn new(dir: PathBuf, engines: Engines, devices: Arc<Devices>) -> Self {
        Self { dir, engines, devices }
    }

    /// Creates the volume, stages it, and publishes it at `target`.
    pub(super) async fn publish(
        &self,
        name: &str,
        target: &Path,
        wanted: &Use,
        context: &HashMap<String, String>,
    ) -> Result<(), Status> {
        if wanted.access == Access::Block {
            return Err(Status::invalid_argument(
                "an inline ephemeral volume must have a filesystem",
            ));
        }
        let (parameters, size_bytes) = read(context)?;
        // A pod's author must not keep space beyond the pod's life.
        let spec = VolumeSpec {
            bin_s: None,
            points: None,
            ..parameters.spec_for(size_bytes)
        };
        let request: api::CreateVolumeRequest = spec.creation(name, &VolumeSpec::default());
        let staging = self.dir.join(name);
        let noted = fs::create_dir_all(&staging).and_then(|()| match pod_of(target) {
            Some(pod) => fs::write(self.note(name), pod.as_os_str().as_encoded_bytes()),
            None => Ok(()),
        });
        noted.map_err(failed(&staging))?;
        self.engines.call(request, Client::create_volume).await?;
        // Staging is read-write even for a read-only pod, because the filesystem has to be created.
        let written = Use {
            is_read_only: false,
            ..wanted.clone()
        };
        volume::stage(
            &self.devices,
            name,
            &staging,
            &written,
            &parameters.mkfs_options,
            Some(parameters.sector_size()),
        )
        .await?;
        volume::publish(&self.devices, name, &staging, target, wanted).await
    }

    /// Unstages and deletes the volume, if it is an inline one. It must have been unpublished.
    pub(super) async fn end(&self, name: &str) -> Result<(), Status> {
        let staging = self.dir.join(name);
        if !names::is_valid(name) || !staging.is_dir() {
            return Ok(());
        }
        volume::unstage(&self.devices, name, &staging).await?;
        let request = api::DeleteVolumeRequest {
            now: true,
            name: name.to_owned(),
            ..api::DeleteVolumeRequest::default()
        };
        ignore_not_found(self.engines.call(request, Client::delete_volume).await)?;
        tracing::info!(volume = name, "deleted with its pod");
        // A volume of an earlier release has no note of its pod's directory.
        let removed = [fs::remove_file(self.note(name)), fs::remove_dir(&staging)];
        removed
            .into_iter()
            .try_for_each(ignore_missing)
            .map_err(failed(&staging))
    }

    /// The file that records the directory of a volume's pod. No volume's name begins with a dot.
    fn note(&self, name: &str) -> PathBuf {
        self.dir.join(format!(".{name}"))
    }

    /// Deletes the inline volumes whose pods are gone. Returns those that cannot be deleted yet, with the reasons.
    pub(super) async fn reconcile(&self, locks: &VolumeLocks) -> Vec<(String, Status)> {
        let mut later = Vec::new();
        let entries = fs::read_dir(&self.dir).into_iter().flatten();
        for name in entries.filter_map(|entry| entry.ok()?.file_name().into_string().ok()) {
            let pod = fs::read(self.note(&name)).map(OsString::from_vec);
            if pod.is_ok_and(|pod| is_gone(Path::new(&pod))) {
                let (inline, volume) = (self.clone(), name.clone());
                let ended = locks
                    .run_housekeeping(&name, async move { inline.end(&volume).await })
                    .await;
                later.extend(ended.err().map(|status| (name, status)));
            }
        }
        later
    }
}

/// The kubelet's directory for the pod whose volume is published at `target`.
fn pod_of(target: &Path) -> Option<&Path> {
    let is_pods = |folder: &Path| folder.file_name().is_some_and(|name| name == "pods");
    target.ancestors().find(|folder| folder.parent().is_some_and(is_pods))
}

/// Whether the kubelet has removed a pod's directory. If even its parent is missing, nothing is known, and this is
/// false.
fn is_gone(pod: &Path) -> bool {
    pod.parent().is_some_and(Path::is_dir) && matches!(pod.try_exists(), Ok(false))
}

/// Parses an inline volume's attributes: the parameters of a StorageClass, and a size in bytes.
fn read(context: &HashMap<String, String>) -> Result<(Parameters, u64), Status> {
    let mut parameters = context.clone();
    let size = parameters.remove(SIZE);
    let size = size
        .as_deref()
        .map_or(Some(SIZE_BYTES_DEFAULT), |text| Some(text.parse::<ByteSize>().ok()?.0));
    let size = size
        .filter(|size| *size > 0)
        .and_then(|size| size.checked_next_multiple_of(4096));
    let size = size.ok_or_else(|| {
        Status::invalid_argument("the volume attribute size is missing or invalid: write a size such as 10Gi")
    })?;
    let parameters = Parameters::read(&parameters)?;
    // A pod's author must not choose another team's key, cold pool or target. Its namespace's quota decides on `pool`.
    if parameters.names_key() || parameters.has_policies() {
        return Err(Status::invalid_argument(
            "keyName, zones, locality \"follow\" and cold data need a class: use a generic ephemeral volume",
        ));
    }
    if parameters.grow_bytes_max.is_some() {
        return Err(Status::invalid_argument(
            "growUpTo needs a PVC: use a generic ephemeral volume",
        ));
    }
    // These attributes are ignored, not refused, so that pods that earlier releases have accepted can start again.
    let ignored = ["binRetention", "recoveryPoints", "csi.storage.k8s.io/fstype"]
        .into_iter()
        .filter(|name| context.contains_key(*name));
    for attribute in ignored.chain(parameters.is_local.then_some("locality")) {
        tracing::warn!(
            attribute,
            namespace = parameters.spec.tenant,
            pod = context.get("csi.storage.k8s.io/pod.name"),
            "an inline volume's attribute has no effect: use a generic ephemeral volume"
        );
    }
    Ok((parameters, size))
}

#[cfg(test)]
mod tests {
    use tonic::Code;

    use super::*;

    #[test]
    fn a_pod_says_how_large_its_volume_is() {
        let given = |size: Option<&str>| {
            let mut context = HashMap::from([(ASKED.to_owned(), "true".to_owned())]);
            context.extend(size.map(|size| (SIZE.to_owned(), size.to_owned())));
            assert!(is_asked_for(&context));
            read(&context).map(|(_, size)| size).map_err(|status| status.code())
        };
        assert_eq!(given(None), Ok(1 << 30));
        assert_eq!(given(Some("10Gi")), Ok(10 << 30));
        assert_eq!(given(Some("5000")), Ok(8192));
        assert_eq!(given(Some("0")), Err(Code::InvalidArgument));
        assert_eq!(given(Some("big")), Err(Code::InvalidArgument));
    }

    #[test]
    fn a_pod_without_a_folder_is_gone() {
        let root = tempfile::tempdir().unwrap();
        let target = root.path().join("pods/1-2/volumes/kubernetes.io~csi/data/mount");
        let pod = pod_of(&target).unwrap();
        assert_eq!(pod, root.path().join("pods/1-2"));
        assert!(!is_gone(pod), "the kubelet has no folder here");
        fs::create_dir_all(pod).unwrap();
        assert!(!is_gone(pod));
        fs::remove_dir(pod).unwrap();
        assert!(is_gone(pod));
        assert_eq!(pod_of(Path::new("/elsewhere/data")), None);
    }
}
