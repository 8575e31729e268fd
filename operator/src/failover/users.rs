//! The pods of a node that use Cairn volumes, and which of them may be force-deleted.
//!
//! Deleting a pod starts its successor, so the pod must be unable to write by then. That includes shared filesystems: a node that was only
//! cut off would flush old pages over the successor's files when it returns.

use std::collections::BTreeSet;

use k8s_openapi::api::core::v1::{PersistentVolumeSpec, Pod, Volume};
use kube::api::{Api, ListParams};
use kube::{Client, ResourceExt as _};

use crate::binding;
use crate::context::Error;

/// The attribute by which a static PersistentVolume is a shared filesystem, whatever its access modes are.
const SHARED_FILESYSTEM: &str = "sharedFilesystem";

/// A pod that uses Cairn volumes.
#[derive(Default)]
pub(crate) struct User {
    pub(crate) pod: Pod,
    /// The pod's volumes that are attached to its node, as opposed to shared filesystems.
    pub(super) volumes: Vec<String>,
    /// The shared filesystems that the pod mounts.
    pub(super) shares: Vec<String>,
    /// The shared filesystems that the pod can write to.
    pub(super) written_shares: Vec<String>,
    /// Whether the pod also writes to a shared filesystem that will not be fenced, so that it must not be
    /// force-deleted.
    pub(super) keeps_a_share: bool,
}

impl User {
    fn to_fence(&self) -> impl Iterator<Item = &String> {
        self.volumes.iter().chain(&self.written_shares)
    }

    /// Whether any of the pod's containers was running at its kubelet's last report.
    pub(super) fn runs(&self) -> bool {
        let mut first = self
            .pod
            .status
            .iter()
            .flat_map(|status| status.init_container_statuses.iter().flatten());
        self.phase() == Some("Running")
            || first.any(|own| own.state.as_ref().is_some_and(|state| state.running.is_some()))
    }

    fn phase(&self) -> Option<&str> {
        self.pod.status.as_ref()?.phase.as_deref()
    }
}

pub(crate) async fn users(client: &Client, node: &str) -> Result<Vec<User>, Error> {
    let all: Api<Pod> = Api::all(client.clone());
    let there: ListParams = ListParams::default().fields(&format!("spec.nodeName={node}"));
    let mut users: Vec<User> = Vec::new();
    for pod in all.list(&there).await? {
        users.extend(user(client, pod).await?);
    }
    Ok(users)
}

async fn user(client: &Client, pod: Pod) -> Result<Option<User>, Error> {
    let namespace: String = pod.namespace().unwrap_or_default();
    let mut user = User { pod, ..User::default() };
    // A finished pod does not count as a writer, because each fence of a shared filesystem interrupts its other nodes.
    let has_ended: bool = matches!(user.phase(), Some("Succeeded" | "Failed"));
    for volume in user.pod.spec.iter().flat_map(|spec| spec.volumes.iter().flatten()) {
        let Some(claim) = claim_of(&user.pod, volume) else {
            continue;
        };
        let Some(bound) = binding::volume_of_claim(client, &namespace, &claim).await? else {
            continue;
        };
        let name: Option<String> = bound.csi.as_ref().map(|source| source.volume_handle.clone());
        if !is_share(&bound) {
            user.volumes.extend(name);
            continue;
        }
        if !has_ended && is_writable(&user.pod, volume) {
            user.written_shares.extend(name.clone());
        }
        user.shares.extend(name);
    }
    Ok((!user.volumes.is_empty() || !user.shares.is_empty()).then_some(user))
}

/// The PVC that a pod's volume names, or that was made for it.
fn claim_of(pod: &Pod, volume: &Volume) -> Option<String> {
    match (&volume.persistent_volume_claim, &volume.ephemeral) {
        (Some(claim), _) => Some(claim.claim_name.clone()),
        (None, Some(_)) => Some(format!("{}-{}", pod.name_any(), volume.name)),
        (None, None) => None,
    }
}

fn is_share(volume: &PersistentVolumeSpec) -> bool {
    let attributes = volume.csi.as_ref().and_then(|source| source.volume_attributes.as_ref());
    let is_marked: bool = attributes.is_some_and(|all| all.contains_key(SHARED_FILESYSTEM));
    volume.volume_mode.as_deref() != Some("Block")
        && (is_marked || volume.access_modes.iter().flatten().any(|mode| mode == "ReadWriteMany"))
}

/// Whether any container mounts the volume for writing.
fn is_writable(pod: &Pod, volume: &Volume) -> bool {
    let read_only: Option<bool> = volume
        .persistent_volume_claim
        .as_ref()
        .and_then(|claim| claim.read_only);
    let mounts = pod.spec.iter().flat_map(|spec| {
        let declared = spec.containers.iter().chain(spec.init_containers.iter().flatten());
        let ephemeral = spec.ephemeral_containers.iter().flatten();
        declared
            .map(|container| &container.volume_mounts)
            .chain(ephemeral.map(|container| &container.volume_mounts))
    });
    read_only != Some(true)
        && mounts
            .flatten()
            .flatten()
            .any(|mount| mount.name == volume.name && mount.read_only != Some(true))
}

/// The pods to delete from a node that has lost only its replication network. Its mounts of shared filesystems still
/// work, so fencing them would only interrupt the other nodes. A mount is fenced only for a running pod that has lost
/// an attached volume, and then all pods on that mount are deleted.
pub(super) fn of_isolated(users: Vec<User>) -> Vec<User> {
    let lost = users.iter().filter(|user| !user.volumes.is_empty() && user.runs());
    let fenced: BTreeSet<String> = lost.flat_map(|user| user.written_shares.clone()).collect();
    let limit = |mut user: User| {
        user.keeps_a_share = user.written_shares.iter().any(|share| !fenced.contains(share));
        user.written_shares.retain(|share| fenced.contains(share));
        (!user.volumes.is_empty() || user.shares.iter().any(|share| fenced.contains(share))).then_some(user)
    };
    users.into_iter().filter_map(limit).collect()
}

/// The pods that can write to no volume whose fence has failed.
pub(super) fn deletable<'a>(users: impl Iterator<Item = &'a User>, failures: &[(String, Error)]) -> Vec<&'a User> {
    let has_failed = |volume: &String| failures.iter().any(|(failed, _)| failed == volume);
    users.filter(|user| !user.to_fence().any(has_failed)).collect()
}

/// The terminating pods whose volumes can be fenced without affecting a pod that stays.
pub(super) fn stuck(users: &[User]) -> Vec<&User> {
    let (ending, staying): (Vec<&User>, Vec<&User>) = users
        .iter()
        .partition(|user| user.pod.metadata.deletion_timestamp.is_some());
    let is_shared = |volume: &String| {
        staying
            .iter()
            .any(|other| other.volumes.contains(volume) || other.shares.contains(volume))
    };
    let alone = ending.into_iter().filter(|user| !user.to_fence().any(is_shared));
    alone.collect()
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;
    use crate::fakes::{self, bound_claim};

    /// A pod that mounts these PVCs for writing.
    fn pod(name: &str, claims: &[&str]) -> Value {
        let volumes = claims
            .iter()
            .map(|claim| json!({"name": claim, "persistentVolumeClaim": {"claimName": claim}}));
        let mounts = claims.iter().map(|claim| json!({"name": claim, "mountPath": claim}));
        json!({
            "apiVersion": "v1", "kind": "Pod", "metadata": {"namespace": "shop", "name": name},
            "spec": {"volumes": Vec::from_iter(volumes), "containers": [{"name": "main", "volumeMounts": Vec::from_iter(mounts)}]},
        })
    }

    fn ending(mut pod: Value) -> Value {
        pod["metadata"]["deletionTimestamp"] = json!("2026-01-01T00:00:00Z");
        pod
    }

    /// Each PVC has the volume of its name. `share` and `static` are shared filesystems, and `disk` is a shared block volume.
    async fn users_among(mut objects: Vec<Value>) -> Vec<User> {
        for (name, access, mode) in [
            ("v", "ReadWriteOnce", "Filesystem"),
            ("w", "ReadWriteOnce", "Filesystem"),
            ("x", "ReadWriteOnce", "Block"),
            ("db-scratch", "ReadWriteOnce", "Filesystem"),
            ("disk", "ReadWriteMany", "Block"),
            ("share", "ReadWriteMany", "Filesystem"),
            ("static", "ReadWriteOnce", "Filesystem"),
        ] {
            let [claim, mut volume]: [Value; 2] = bound_claim("shop", name, name);
            volume["spec"]["accessModes"] = json!([access]);
            volume["spec"]["volumeMode"] = json!(mode);
            if name == "static" {
                volume["spec"]["csi"]["volumeAttributes"] = json!({SHARED_FILESYSTEM: "true"});
            }
            objects.extend([claim, volume]);
        }
        users(&fakes::client(objects), "node").await.unwrap()
    }

    fn names(users: &[&User]) -> Vec<String> {
        users.iter().map(|user| user.pod.name_any()).collect()
    }

    #[tokio::test]
    async fn a_pods_volumes_are_those_it_names_and_those_made_for_it() {
        let mut db: Value = pod("db", &["v"]);
        db["spec"]["volumes"].as_array_mut().unwrap().extend([
            json!({"name": "scratch", "ephemeral": {}}),
            json!({"name": "tmp", "emptyDir": {}}),
        ]);
        assert_eq!(users_among(vec![db]).await[0].volumes, ["v", "db-scratch"]);
    }

    #[tokio::test]
    async fn a_pod_cannot_claim_the_volume_of_another_pvc_or_stop_the_failover() {
        let objects: Vec<Value> = vec![fakes::claim("shop", "stolen", "v"), pod("a", &["stolen", "no name"])];
        assert!(users_among(objects).await.is_empty());
    }

    #[tokio::test]
    async fn only_pods_that_are_to_end_are_helped_and_none_that_shares_a_volume() {
        let pods: Vec<Value> = vec![
            ending(pod("a", &["v"])),
            pod("b", &["w"]),
            ending(pod("c", &["w", "x"])),
        ];
        let users: Vec<User> = users_among(pods).await;
        assert_eq!(names(&stuck(&users)), ["a"]);
        let failures: [(String, Error); 1] = [("w".to_owned(), Error::Uninstalled)];
        assert_eq!(names(&deletable(users.iter(), &failures)), ["a"], "others wait for w");
    }

    #[tokio::test]
    async fn a_pod_that_can_write_to_a_shared_filesystem_waits_for_its_fence() {
        let [mut reader, mut mounter, mut sidecar]: [Value; 3] =
            ["reader", "mounter", "sidecar"].map(|name| pod(name, &["share", "w"]));
        reader["spec"]["volumes"][0]["persistentVolumeClaim"]["readOnly"] = json!(true);
        sidecar["spec"]["initContainers"] = sidecar["spec"]["containers"].clone();
        for pod in [&mut mounter, &mut sidecar] {
            pod["spec"]["containers"][0]["volumeMounts"][0]["readOnly"] = json!(true);
        }
        let mut job: Value = pod("job", &["share"]);
        job["status"] = json!({"phase": "Succeeded"});
        let users: Vec<User> = users_among(vec![
            job,
            pod("writer", &["v", "share"]),
            pod("static", &["v", "static"]),
            pod("only", &["share"]),
            pod("guest", &["disk"]),
            reader,
            mounter,
            sidecar,
        ])
        .await;
        assert_eq!(deletable(users.iter(), &[]).len(), 8);
        let failures: [(String, Error); 2] = ["share", "static"].map(|name| (name.to_owned(), Error::Uninstalled));
        assert_eq!(
            names(&deletable(users.iter(), &failures)),
            ["job", "guest", "reader", "mounter"]
        );
    }

    #[tokio::test]
    async fn on_an_isolated_node_only_a_running_pod_with_an_attached_volume_causes_a_fence() {
        for (phase, deleted, fenced) in [("Running", &["db", "logs"][..], 2), ("Pending", &["db"], 0)] {
            let mut pods: [Value; 3] = [
                pod("db", &["v", "share"]),
                pod("logs", &["share"]),
                pod("web", &["static"]),
            ];
            for (pod, phase) in pods.iter_mut().zip([phase, "Running", "Running"]) {
                pod["status"] = json!({"phase": phase});
            }
            let users: Vec<User> = of_isolated(users_among(pods.into()).await);
            assert_eq!(names(&Vec::from_iter(&users)), deleted);
            assert_eq!(users.iter().flat_map(|user| &user.written_shares).count(), fenced);
        }
    }

    #[tokio::test]
    async fn a_pod_with_a_share_that_is_not_fenced_is_left_to_its_kubelet() {
        let mut pods: [Value; 2] = [pod("db", &["v", "share"]), pod("logs", &["share", "static"])];
        for pod in &mut pods {
            pod["status"] = json!({"phase": "Running"});
        }
        let users: Vec<User> = of_isolated(users_among(pods.into()).await);
        assert_eq!(
            Vec::from_iter(users.iter().map(|user| user.keeps_a_share)),
            [false, true]
        );
    }

    #[tokio::test]
    async fn under_a_dead_kubelet_no_mount_is_fenced_that_a_running_pod_has() {
        let [mut staying, mut leaving]: [Value; 2] = ["staying", "leaving"].map(|name| pod(name, &["share"]));
        for reader in [&mut staying, &mut leaving] {
            reader["spec"]["volumes"][0]["persistentVolumeClaim"]["readOnly"] = json!(true);
        }
        let pods: Vec<Value> = vec![
            staying,
            ending(leaving),
            ending(pod("writer", &["v", "share"])),
            ending(pod("alone", &["w", "static"])),
        ];
        assert_eq!(names(&stuck(&users_among(pods).await)), ["leaving", "alone"]);
    }
}
