//! The Kubernetes steps of pages whose examples with outputs are for standalone clusters.

use anyhow::Result;
use cairn_release::image;
use serde_json::{Value, json};

use super::{bind, has_orders, unprinted};
use crate::cluster::Cluster;
use crate::scenarios::backups::shell;
use crate::scenarios::installation;
use crate::scenarios::manifests::{claim, class};

/// "Encrypt an existing volume", for the PVC `data-web-0`.
pub(super) fn encrypt(cluster: &Cluster) -> Result<()> {
    let key: String = "7".repeat(64);
    unprinted(
        cluster,
        &format!("kubectl -n cairn-system create secret generic cairn-keys --from-literal=keys='main 1 {key}'"),
    )?;
    installation::upgrade(cluster, &["cluster.spec.encryption.secretName=cairn-keys"])?;
    cluster.shows(
        "kubectl get storagecluster cairn -o jsonpath={.spec.encryption}",
        "cairn-keys",
        1,
    )?;
    installation::await_ready(cluster)?;
    let class: Value = class("encrypted", &json!({"encrypted": "true", "sectorSize": "512"}));
    cluster.apply("encrypted", &class.to_string())?;
    unprinted(cluster, "kubectl cairn migrate data-web-0 --class encrypted")?;
    cluster.shows("kubectl cairn volume show default/data-web-0", "Encryption:", 1)
}

/// "Repair a PVC": its clone is repaired as a raw device, and then mounted.
pub(super) fn repair_filesystem(cluster: &Cluster) -> Result<()> {
    cluster.apply("notes", &claim("notes", "").replace("64Mi", "1Gi"))?;
    shell(cluster, "notes", "echo 42 orders >/data/orders; sync")?;
    unprinted(
        cluster,
        "kubectl delete pod notes
        kubectl cairn volume clone default/notes repaired --wait",
    )?;
    bind(cluster, "repaired", |both| {
        both.replace("\nspec:\n", "\nspec:\n  volumeMode: Block\n")
    })?;
    let pod: Value = json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": "repair", "namespace": "shop"}, "spec": {
        "restartPolicy": "Never",
        "containers": [{"name": "repair", "image": image::NAME, "command": ["e2fsck", "-fy", "/dev/repair"], "securityContext": {"runAsUser": 0},
            "volumeDevices": [{"name": "disk", "devicePath": "/dev/repair"}]}],
        "volumes": [{"name": "disk", "persistentVolumeClaim": {"claimName": "repaired"}}],
    }});
    cluster.apply("repair", &pod.to_string())?;
    // That is in e2fsck's last line.
    cluster.shows("kubectl -n shop logs repair", "non-contiguous", 1)?;
    unprinted(
        cluster,
        "kubectl -n shop delete pod/repair pvc/repaired
        kubectl delete pv repaired",
    )?;
    bind(cluster, "repaired", |both| both)?;
    has_orders(cluster, "shop", "repaired")?;
    unprinted(
        cluster,
        "kubectl -n shop delete pvc/repaired
        kubectl delete pv/repaired pvc/notes
        kubectl cairn volume delete repaired --now --force",
    )
}
