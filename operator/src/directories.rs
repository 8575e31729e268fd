//! The directories of pools: where they are, and what an engine's pod must mount to see them.
//!
//! A pod mounts the outermost directory that the image does not need itself, such as `/mnt` for `/mnt/data/cairn`, and receives later
//! mounts below it. So the engine sees a filesystem that is mounted after it has started, and the kubelet does not create a pool's
//! directory on the root disk meanwhile. It does create the outermost one, even if that is the pool's own, so the engine checks which filesystem it is on.
//! Paths are the same inside and outside.
//!
//! Deleting a pool must not take its disks away. So a directory also stays mounted while any node reports a disk in it.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use kube::ResourceExt;
use serde_json::{Value, json};

use crate::crds::{PoolDirectory, StorageNode, StoragePool};

/// The default parent of pool directories. It is outside the engine's data directory, which people delete to reset a
/// node.
pub(crate) const DEFAULT_PARENT: &str = "/var/lib/cairn-pools";
/// Directories that the engine's image needs, so that only their subdirectories can be mounted from the host.
const SHARED: [&str; 3] = ["/", "/var", "/var/lib"];
/// Directories that are never mounted for a pool: they are mounted anyway, or the image's own must stay visible.
pub(crate) const OWN: [&str; 14] = [
    "/bin",
    "/dev",
    "/etc",
    "/lib",
    "/lib64",
    "/proc",
    "/run",
    "/sbin",
    "/sys",
    "/tmp",
    "/usr",
    "/var/run",
    "/var/lock",
    "/var/lib/cairn",
];
/// The name prefix of the pod volumes for pool directories.
const VOLUME: &str = "pool-directory-";

pub(crate) fn path(pool: &str, directory: &PoolDirectory) -> PathBuf {
    match &directory.path {
        Some(path) => Path::new(path).components().collect(),
        None => Path::new(DEFAULT_PARENT).join(pool),
    }
}

/// The directories of all pools, and all others that still contain a disk.
pub(crate) fn in_use(pools: &[Arc<StoragePool>], nodes: &[Arc<StorageNode>]) -> Vec<String> {
    let wanted = pools
        .iter()
        .filter_map(|pool| Some(path(&pool.name_any(), pool.spec.directory.as_ref()?)));
    let disks = nodes
        .iter()
        .flat_map(|node| &node.status)
        .flat_map(|status| &status.disks);
    let held = disks.filter_map(|disk| Some(Path::new(&disk.path).parent()?.to_owned()));
    let all: BTreeSet<PathBuf> = wanted.chain(held).filter(|path| mount_point(path).is_some()).collect();
    all.iter().map(|path| path.display().to_string()).collect()
}

/// The host path that an engine's pod must mount to see this directory, or `None` if it cannot be mounted.
pub(crate) fn mount_point(directory: &Path) -> Option<&str> {
    let outwards = directory.ancestors().filter_map(Path::to_str);
    let point: &str = outwards.take_while(|path| !SHARED.contains(path)).last()?;
    (directory.is_absolute() && !OWN.contains(&point)).then_some(point)
}

/// The pod volumes and container mounts that give an engine access to these directories.
pub(crate) fn volumes(directories: &[String]) -> (Vec<Value>, Vec<Value>) {
    let points: BTreeSet<&str> = directories
        .iter()
        .filter_map(|path| mount_point(path.as_ref()))
        .collect();
    let pair = |(number, path): (usize, &str)| {
        let name = format!("{VOLUME}{number}");
        (
            json!({"name": name, "hostPath": {"path": path, "type": "DirectoryOrCreate"}}),
            json!({"name": name, "mountPath": path, "mountPropagation": "HostToContainer"}),
        )
    };
    points.into_iter().enumerate().map(pair).unzip()
}

/// Those of a pod's volumes or mounts that [`volumes`] has made.
pub(crate) fn among(all: &Value) -> Vec<Value> {
    let is_own = |one: &&Value| one["name"].as_str().is_some_and(|name| name.starts_with(VOLUME));
    all.as_array().into_iter().flatten().filter(is_own).cloned().collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_directory_stays_mounted_while_a_pool_names_it_or_a_disk_is_in_it() {
        let pool = |name: &str, spec: Value| Arc::new(StoragePool::new(name, serde_json::from_value(spec).unwrap()));
        let pools: [Arc<StoragePool>; 4] = [
            pool("a", json!({"directory": {"size": "1Gi"}})),
            pool("b", json!({"directory": {"size": "1Gi", "path": "/mnt/one/cairn/"}})),
            pool("c", json!({"directory": {"size": "1Gi", "path": "/var/mnt/two"}})),
            pool("d", json!({"claim": true})),
        ];
        let disks: [Value; 4] = [
            "/dev/disk/by-id/x",
            "/var/lib/cairn/gateway.disk",
            "/mnt/old/cairn.disk",
            "/srv/cairn.disk",
        ]
        .map(|path| json!({"id": "", "path": path, "state": "", "capacity": "", "used": ""}));
        let node = json!({"metadata": {}, "spec": {}, "status": {"disks": disks}});
        let (volumes, _) = volumes(&in_use(&pools, &[Arc::new(serde_json::from_value(node).unwrap())]));
        let points: Vec<&Value> = volumes.iter().map(|volume| &volume["hostPath"]["path"]).collect();
        assert_eq!(points, ["/mnt", "/srv", "/var/lib/cairn-pools", "/var/mnt"]);
    }
}
