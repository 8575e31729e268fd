//! What the scenario of hooks has left is branched and restored into another namespace, as far as that is granted.

use anyhow::Result;
use serde_json::{Value, json};

use super::manifests::pod;
use super::typing::eventually;
use crate::cluster::Cluster;

fn grant(cluster: &Cluster, namespace: &str, spec: &Value) -> Result<()> {
    let object: Value = json!({"apiVersion": "cairn.storage/v1alpha1", "kind": "VolumeGrant", "metadata": {"name": "staging", "namespace": namespace}, "spec": spec});
    cluster.apply("grant", &object.to_string())
}

pub(super) fn prove(cluster: &Cluster) -> Result<()> {
    let branch: &str = "kubectl cairn branch default --to staging";
    let refused = |flags: &str, why: &str| {
        cluster.run(&format!(
            "! {branch} {flags} 2>refusal && cat refusal && grep '{why}' refusal"
        ))
    };
    let snapshot: String = cluster.get("volumesnapshots", "{.items[0].metadata.name}")?;
    let backup: String = cluster.get("backups.cairn.storage", "{.items[0].metadata.name}")?;
    let restores: [String; 2] = [
        format!("--snapshot {snapshot} --as early"),
        format!("--backup {backup} --as saved"),
    ];
    cluster.typed("annotate pvc log cnpg.io/nodeSerial=1")?;
    refused("", "no VolumeGrant")?;
    grant(cluster, "staging", &json!({"to": ["default", "staging"]}))?;
    refused(&restores[0], "no VolumeGrant")?;
    grant(cluster, "default", &json!({"to": ["staging"], "claims": ["log"]}))?;
    for flags in ["tables", &restores[0], &restores[1]] {
        refused(flags, "granted")?;
    }
    grant(
        cluster,
        "default",
        &json!({"to": ["staging"], "uids": ["an earlier one"]}),
    )?;
    refused("", "in spec.uids")?;
    let uid: String = cluster.get("namespace/staging", "{.metadata.uid}")?;
    grant(cluster, "default", &json!({"to": ["staging"], "uids": [uid]}))?;
    for flags in ["", &restores[0], &restores[1]] {
        println!("{}", cluster.run(&format!("{branch} {flags}"))?);
    }
    refused("", "already exists")?;
    cluster.run("kubectl get pvc -n staging log -o yaml | grep cnpg.io/nodeSerial")?;
    let expected: [(&str, &str); 4] = [
        ("tables", "busy"),
        ("log", "log"),
        ("early", "quiet"),
        ("saved", "quiet"),
    ];
    for (name, _) in expected {
        std::fs::write(cluster.commands().join("pod.yaml"), pod(name))?;
        cluster.run("kubectl apply -n staging -f pod.yaml")?;
    }
    for (name, word) in expected {
        eventually(&format!("{name} holds '{word}'"), || {
            cluster.typed(&format!("exec -n staging {name} -- grep -x {word} /data/word"))
        })?;
    }
    eventually("the imports are gone", || {
        cluster.run(
            "! { kubectl get volumesnapshotcontents,volumesnapshots -A; kubectl cairn snapshot list; } | grep branch-",
        )
    })?;
    cluster.run(
        "kubectl cairn backup list vault | grep yearly && kubectl cairn snapshot list default/tables | grep snapshot-",
    )?;
    cluster.typed("delete namespace staging --wait=false").map(drop)
}

/// Once the PVC `tables` is gone, a forged `Backup` does not change the volume mode of its backup.
pub(super) fn prove_volume_mode(cluster: &Cluster) -> Result<()> {
    let backup: String = cluster.get("backups.cairn.storage", "{.items[0].metadata.name}")?;
    let object: String = format!("backups.cairn.storage/{backup}");
    cluster.await_fields(&object, "{.spec.volumeMode}", "Filesystem")?;
    cluster.typed("delete pod/tables pvc/tables --grace-period=1")?;
    let forged: Value = json!({"apiVersion": "cairn.storage/v1alpha1", "kind": "Backup", "metadata": {"name": "forged"}, "spec": {
        "handle": cluster.get(&object, "{.spec.handle}")?, "claim": "tables", "volumeMode": "Block", "sizeBytes": 1 << 30, "damaged": false,
    }});
    let branch: Value = json!({"apiVersion": "cairn.storage/v1alpha1", "kind": "VolumeBranch", "metadata": {"name": "raw"}, "spec": {
        "from": "default", "backup": "forged", "claimName": "raw", "storageClassName": "cairn-immediate",
    }});
    let class: Value = json!({"apiVersion": "storage.k8s.io/v1", "kind": "StorageClass", "metadata": {"name": "cairn-immediate"}, "provisioner": "csi.cairn.storage"});
    cluster.apply("raw", &format!("{class}\n{forged}\n{branch}"))?;
    let refusal: &str = "is of a volume with volumeMode: Filesystem";
    cluster.shows(&format!("kubectl describe pvc raw | grep -m1 '{refusal}'"), refusal, 1)?;
    cluster.typed("delete volumebranch/raw pvc/raw backups.cairn.storage/forged")?;
    cluster.run(&format!(
        "kubectl cairn branch default --to default --backup {backup} --as again --class cairn-immediate"
    ))?;
    cluster.await_fields("pvc/again", "{.spec.volumeMode} {.status.phase}", "Filesystem Bound")
}
