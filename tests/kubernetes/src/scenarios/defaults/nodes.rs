//! Pools' directories and devices, and migrations, under default settings.

use anyhow::{Result, ensure};
use cairn_support::progress::during;
use serde_json::{Value, json};

use crate::cluster::{Cluster, DISK_MODEL};
use crate::scenarios::claims::only_claim;
use crate::scenarios::plugin::{self, shell};
use crate::scenarios::printed::shows;
use crate::scenarios::typing::{apply, await_fields, get, on_node, typed, wish};
use crate::scenarios::{directories, installation};

const OWN_DEVICES: &str = "cairn.storage/own-devices";
const CLAIMED: &str = r#"{.status.conditions[?(@.type=="Claimed")]}"#;
const NODES: &str = "{.status.claimed[*].node}";

pub(crate) fn prove(cluster: &Cluster) -> Result<()> {
    plugin::install_built(cluster)?;
    directories::make_filesystems(cluster)?;
    typed(cluster, &format!("label nodes --all {OWN_DEVICES}-"))?;
    // The nodes' roots are overlays, which no pool takes. This is the disk that has their state, and later mounts do not hide it.
    for node in cluster.nodes() {
        on_node(
            cluster,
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
    shows(cluster, &line, text, times)
}

fn create_pool(cluster: &Cluster, name: &str, spec: &Value) -> Result<()> {
    let pool: Value = json!({"apiVersion": "cairn.storage/v1alpha1", "kind": "StoragePool", "metadata": {"name": name}, "spec": spec});
    apply(cluster, name, &pool.to_string())
}

fn is_blank(cluster: &Cluster, node: &str, device: &str) -> bool {
    on_node(cluster, node, &format!("cmp -n 1048576 {device} /dev/zero")).is_ok()
}

fn unmounted_directory(cluster: &Cluster) -> Result<()> {
    await_message(cluster, "data", "is on the node's root filesystem", 3)?;
    let mount: &str =
        "truncate -s 1G /var/log/data.ext4; mkfs.ext4 -q /var/log/data.ext4; mount -o loop /var/log/data.ext4 /data";
    on_node(cluster, "node1", mount)?;
    await_fields(cluster, "storagepool/data", NODES, "node1")?;
    for node in cluster.nodes() {
        let files: String = on_node(cluster, &node, "ls -A /var/log/data")?;
        ensure!(files.is_empty(), "the root filesystem of {node} has {files}");
    }
    wish(
        cluster,
        "storagepool/data",
        r#"{"directory":{"allowRootFilesystem":true}}"#,
    )?;
    await_fields(cluster, "storagepool/data", "{.status.nodes}", "3")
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
    typed(cluster, &format!("label node node1 {OWN_DEVICES}=true"))?;
    await_fields(cluster, "storagepool/all", NODES, "node1")
}

/// A test cannot have the kernel rename devices, so the name is a link, as udev's rules make them.
fn renamed_device(cluster: &Cluster) -> Result<()> {
    on_node(cluster, "node2", "ln -s sda /dev/listed")?;
    let selector = |devices: &[&str]| json!({"selector": {"nodes": ["node2"], "devices": devices}});
    create_pool(cluster, "listed", &selector(&["/dev/listed"]))?;
    let first: &str = "/dev/disk/by-id/scsi-CAIRN-node2-sda";
    await_fields(cluster, "storagepool/listed", "{.status.bindings[*].device}", first)?;
    let other: &str = "/dev/disk/by-id/scsi-other";
    let pass_on: String = format!(
        "truncate -s 300M /var/log/other; device=$(losetup --find --show /var/log/other); ln -s $device {other}; ln -sf $device /dev/listed"
    );
    on_node(cluster, "node2", &pass_on)?;
    await_message(cluster, "listed", "was the name of another device", 1)?;
    ensure!(is_blank(cluster, "node2", other), "the other device was formatted");
    wish(
        cluster,
        "storagepool/listed",
        &selector(&["/dev/listed", other]).to_string(),
    )?;
    await_fields(cluster, "storagepool/listed", "{.status.disks}", "2")
}

fn encrypted_migration(cluster: &Cluster) -> Result<()> {
    for name in ["old", "new"] {
        let class: Value = json!({"apiVersion": "storage.k8s.io/v1", "kind": "StorageClass", "metadata": {"name": name},
            "provisioner": "csi.cairn.storage", "parameters": {"encrypted": "true"}});
        apply(cluster, name, &class.to_string())?;
    }
    apply(
        cluster,
        "secret",
        &only_claim("secret", "").replace("ClassName: cairn", "ClassName: old"),
    )?;
    await_fields(cluster, "pvc/secret", "{.status.phase}", "Bound")?;
    let refuses = |witness: &str| {
        let said: String = shell(cluster, "kubectl cairn migrate secret").run()?.text();
        ensure!(said.contains(&format!("is encrypted, as {witness} shows")), "{said}");
        let claims: String = get(cluster, "pvc", "{.items[*].spec.storageClassName}")?;
        ensure!(claims == "old", "there are PVCs of the classes {claims}");
        Ok(())
    };
    refuses("its parameter encrypted")?;
    typed(cluster, "delete storageclass old")?;
    refuses("`cairn volume show`")?;
    shell(cluster, "kubectl cairn migrate secret --dry-run --ignore-encryption").ok()?;
    shell(cluster, "kubectl cairn migrate secret --class new").ok()?;
    shows(cluster, "kubectl cairn volume show default/secret", "Encryption:", 1)
}
