//! Pools' directories and devices, and migrations, under default settings.

use anyhow::{Result, ensure};
use cairn_support::progress::during;
use serde_json::{Value, json};

use crate::cluster::{Cluster, DISK_MODEL};
use crate::scenarios::manifests::{class, only_claim};
use crate::scenarios::plugin::{self, shell};
use crate::scenarios::{directories, installation};

const OWN_DEVICES: &str = "cairn.storage/own-devices";
const CLAIMED: &str = r#"{.status.conditions[?(@.type=="Claimed")]}"#;
const NODES: &str = "{.status.claimed[*].node}";

pub(crate) fn prove(cluster: &Cluster) -> Result<()> {
    plugin::install_built(cluster)?;
    directories::make_filesystems(cluster)?;
    cluster.typed(&format!("label nodes --all {OWN_DEVICES}-"))?;
    // The nodes' roots are overlays, which no pool takes. This is the disk that has their state, and later mounts do not hide it.
    for node in cluster.nodes() {
        cluster.run_on(
            &node,
            "mkdir /var/log/data /data; mount --bind /var/log/data /data; mount --make-private /data; mount --make-shared /data",
        )?;
    }
    let key: String = "7".repeat(64);
    let secret: String = format!(
        "kubectl create namespace cairn-system
        kubectl -n cairn-system create secret generic keys --from-literal=keys='main 1 {key}'"
    );
    shell(cluster, &secret).ok()?;
    let values: [&str; 3] = [
        "preflight.enabled=false",
        "cluster.spec.encryption.secretName=keys",
        "pools[1].name=data,pools[1].spec.directory.path=/data,pools[1].spec.directory.size=256Mi,pools[1].spec.directory.reserve=0%",
    ];
    during("helm install", |_| {
        installation::install_as_printed(cluster, None, &values)
    })?;
    during("a pool at /data that is not mounted", |_| unmounted_directory(cluster))?;
    during("claim: true on nodes that are containers", |_| containers(cluster))?;
    during("a listed name passes to another device", |_| renamed_device(cluster))?;
    during("an encrypted PVC is migrated without --class", |_| {
        encrypted_migration(cluster)
    })
}

fn await_message(cluster: &Cluster, pool: &str, text: &str, times: usize) -> Result<()> {
    let line: String = format!("kubectl get storagepool {pool} -o jsonpath='{CLAIMED}'");
    cluster.shows(&line, text, times)
}

fn create_pool(cluster: &Cluster, name: &str, spec: &Value) -> Result<()> {
    let pool: Value = json!({"apiVersion": "cairn.storage/v1alpha1", "kind": "StoragePool", "metadata": {"name": name}, "spec": spec});
    cluster.apply(name, &pool.to_string())
}

fn is_blank(cluster: &Cluster, node: &str, device: &str) -> bool {
    cluster
        .run_on(node, &format!("cmp -n 1048576 {device} /dev/zero"))
        .is_ok()
}

fn unmounted_directory(cluster: &Cluster) -> Result<()> {
    await_message(cluster, "data", "is on the node's root filesystem", 3)?;
    let mount: &str =
        "truncate -s 1G /var/log/data.ext4; mkfs.ext4 -q /var/log/data.ext4; mount -o loop /var/log/data.ext4 /data";
    cluster.run_on("node1", mount)?;
    cluster.await_fields("storagepool/data", NODES, "node1")?;
    for node in cluster.nodes() {
        let files: String = cluster.run_on(&node, "ls -A /var/log/data")?;
        ensure!(files.is_empty(), "the root filesystem of {node} has {files}");
    }
    cluster.patch_spec("storagepool/data", r#"{"directory":{"allowRootFilesystem":true}}"#)?;
    cluster.await_fields("storagepool/data", "{.status.nodes}", "3")
}

fn containers(cluster: &Cluster) -> Result<()> {
    create_pool(
        cluster,
        "all",
        &json!({"claim": true, "selector": {"models": [DISK_MODEL]}}),
    )?;
    await_message(cluster, "all", "the node is a container", 3)?;
    for node in cluster.nodes() {
        ensure!(is_blank(cluster, &node, "/dev/sda"), "the disk of {node} was formatted");
    }
    cluster.typed(&format!("label node node1 {OWN_DEVICES}=true"))?;
    cluster.await_fields("storagepool/all", NODES, "node1")
}

/// A test cannot have the kernel rename devices, so the name is a link, as udev's rules make them.
fn renamed_device(cluster: &Cluster) -> Result<()> {
    cluster.run_on("node2", "ln -s sda /dev/listed")?;
    let selector = |devices: &[&str]| json!({"selector": {"nodes": ["node2"], "devices": devices}});
    create_pool(cluster, "listed", &selector(&["/dev/listed"]))?;
    let first: &str = "/dev/disk/by-id/scsi-CAIRN-node2-sda";
    cluster.await_fields("storagepool/listed", "{.status.bindings[*].device}", first)?;
    let other: &str = "/dev/disk/by-id/scsi-other";
    let pass_on: String = format!(
        "truncate -s 300M /var/log/other; device=$(losetup --find --show /var/log/other); ln -s $device {other}; ln -sf $device /dev/listed"
    );
    cluster.run_on("node2", &pass_on)?;
    await_message(cluster, "listed", "was the name of another device", 1)?;
    ensure!(is_blank(cluster, "node2", other), "the other device was formatted");
    cluster.patch_spec("storagepool/listed", &selector(&["/dev/listed", other]).to_string())?;
    cluster.await_fields("storagepool/listed", "{.status.disks}", "2")
}

fn encrypted_migration(cluster: &Cluster) -> Result<()> {
    for name in ["old", "new"] {
        cluster.apply(name, &class(name, &json!({"encrypted": "true"})).to_string())?;
    }
    cluster.apply(
        "secret",
        &only_claim("secret", "").replace("ClassName: cairn", "ClassName: old"),
    )?;
    cluster.await_fields("pvc/secret", "{.status.phase}", "Bound")?;
    let refuses = |witness: &str| {
        let said: String = shell(cluster, "kubectl cairn migrate secret").run()?.text();
        ensure!(said.contains(&format!("is encrypted, as {witness} shows")), "{said}");
        let claims: String = cluster.get("pvc", "{.items[*].spec.storageClassName}")?;
        ensure!(claims == "old", "there are PVCs of the classes {claims}");
        Ok(())
    };
    refuses("its parameter encrypted")?;
    cluster.typed("delete storageclass old")?;
    refuses("`cairn volume show`")?;
    shell(cluster, "kubectl cairn migrate secret --dry-run --ignore-encryption").ok()?;
    shell(cluster, "kubectl cairn migrate secret --class new").ok()?;
    cluster.shows("kubectl cairn volume show default/secret", "Encryption:", 1)
}
