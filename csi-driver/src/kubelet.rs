//! The kubelet's directory, the driver's paths in it, and which errors the kubelet considers final.

use std::fs;
use std::path::{Path, PathBuf};

use tonic::{Code, Status};

use crate::errors::ignore_missing;
use crate::identity::NAME;

/// The kubelet's root directory: the default, and those of distributions that differ.
const FOLDERS: [&str; 4] = [
    "/var/lib/kubelet",
    "/var/snap/microk8s/common/var/lib/kubelet",
    "/var/lib/k0s/kubelet",
    "/var/lib/rancher/k3s/agent/kubelet",
];

/// Whether the kubelet considers an error final. It then assumes that the call had no effect, and never asks to undo
/// it. After any other error it retries, or asks to undo the call.
pub(crate) fn is_final(answer: &Status) -> bool {
    !matches!(
        answer.code(),
        Code::Cancelled | Code::DeadlineExceeded | Code::Unavailable | Code::ResourceExhausted | Code::Aborted
    )
}

/// The plugin's directory, for its socket and all state that has to outlive the process.
pub(crate) fn plugin_dir(kubelet: &Path) -> PathBuf {
    kubelet.join("plugins").join(NAME)
}

/// The socket on which the kubelet looks for drivers.
pub(crate) fn registration_socket(kubelet: &Path) -> PathBuf {
    kubelet.join("plugins_registry").join(format!("{NAME}-reg.sock"))
}

/// Checks that `kubelet` is the root directory of this node's kubelet. The error names the likely one, and the setting
/// to correct.
pub(crate) fn check(kubelet: &Path) -> Result<(), String> {
    check_below(Path::new("/proc/1/root"), kubelet)
}

fn check_below(root: &Path, kubelet: &Path) -> Result<(), String> {
    let on_node = |folder: &Path| root.join(folder.strip_prefix("/").unwrap_or(folder));
    // Only a kubelet that runs or has run creates the directory `pods`.
    let is_used = |folder: &Path| on_node(folder).join("pods").is_dir();
    if is_used(kubelet) {
        return Ok(());
    }
    let other = FOLDERS.iter().map(Path::new).find(|folder| is_used(folder));
    let Some(other) = other else { return Ok(()) };
    Err(format!(
        "no kubelet works in {}, but one does in {}: set the chart's kubeletDir to that (--kubelet-dir)",
        kubelet.display(),
        other.display()
    ))
}

/// Checks that the node would see a mount at `path`.
///
/// The plugin's container shares only `kubelet` with the node, and the kubelet creates the parent of each path that it names. So a parent
/// that is missing elsewhere exists on the node alone: a mount would stay in the container, and the pod would write to the node's root disk.
/// `path` itself is not examined, because a dead mount there would block.
///
/// # Errors
/// `FAILED_PRECONDITION`, with the setting to correct.
pub(crate) fn check_visible(kubelet: &Path, path: &Path) -> Result<(), Status> {
    let parent: &Path = path.parent().unwrap_or(path);
    let existing: Option<PathBuf> = parent.ancestors().find_map(|folder| folder.canonicalize().ok());
    let is_shared: bool = existing
        .zip(kubelet.canonicalize().ok())
        .is_some_and(|(existing, shared)| existing.starts_with(shared));
    if is_shared || parent.is_dir() {
        return Ok(());
    }
    let root: String = root_of(path)
        .map(|root| format!(", {}", root.display()))
        .unwrap_or_default();
    Err(Status::failed_precondition(format!(
        "the node would not see a mount at {}, because the plugin shares only {} with it: set the chart's kubeletDir (--kubelet-dir) to the kubelet's --root-dir{root}",
        path.display(),
        kubelet.display()
    )))
}

/// The directory of the kubelet that has named this staging or target path.
fn root_of(path: &Path) -> Option<&Path> {
    path.ancestors().find_map(|folder| {
        if folder.ends_with("plugins/kubernetes.io/csi") {
            folder.ancestors().nth(3)
        } else {
            folder
                .ancestors()
                .nth(4)
                .filter(|_| folder.ends_with("volumes/kubernetes.io~csi"))
        }
    })
}

/// Creates a socket's parent directory, and removes the socket file that a killed driver may have left.
pub(crate) fn prepare_socket_path(socket: &Path) -> std::io::Result<()> {
    if let Some(parent) = socket.parent() {
        fs::create_dir_all(parent)?;
    }
    ignore_missing(fs::remove_file(socket))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_kubelet_elsewhere_is_named() {
        let root = tempfile::tempdir().unwrap();
        let usual = Path::new("/var/lib/kubelet");
        assert_eq!(check_below(root.path(), usual), Ok(()));
        fs::create_dir_all(root.path().join("var/lib/k0s/kubelet/pods")).unwrap();
        let told = check_below(root.path(), usual).unwrap_err();
        assert!(told.contains("one does in /var/lib/k0s/kubelet: set"), "{told}");
        fs::create_dir_all(root.path().join("var/lib/kubelet/pods")).unwrap();
        assert_eq!(check_below(root.path(), usual), Ok(()));
    }

    #[test]
    fn a_path_that_only_the_node_has_is_refused_with_the_right_directory() {
        let root: tempfile::TempDir = tempfile::tempdir().unwrap();
        let (shared, other): (PathBuf, PathBuf) = (root.path().join("kubelet"), root.path().join("kubelet-data"));
        fs::create_dir(&shared).unwrap();
        for below in [
            "plugins/kubernetes.io/csi/csi.cairn.storage/0a1b/globalmount",
            "plugins/kubernetes.io/csi/volumeDevices/staging/pv",
            "plugins/kubernetes.io/csi/volumeDevices/publish/pv/uid",
            "pods/uid/volumes/kubernetes.io~csi/pv/mount",
        ] {
            check_visible(&shared, &shared.join(below)).unwrap();
            let path: PathBuf = other.join(below);
            let refusal: Status = check_visible(&shared, &path).unwrap_err();
            assert!(refusal.message().ends_with(other.to_str().unwrap()), "{refusal}");
            // A plugin outside a container sees what its caller has created.
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            check_visible(&shared, &path).unwrap();
        }
        std::os::unix::fs::symlink(&other, shared.join("pods")).unwrap();
        check_visible(&shared, &shared.join("pods/uid/mount")).unwrap_err();
    }
}
