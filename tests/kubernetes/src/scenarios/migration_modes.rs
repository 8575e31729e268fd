//! Whole migrations of the PVCs that take another path than an ordinary filesystem, each while it is written.

use anyhow::{Result, ensure};
use cairn_support::progress;
use serde_json::{Value, json};

use super::manifests::class;
use super::plugin::shell;
use super::typing::eventually;
use crate::cluster::Cluster;

/// Appends numbers to a file. It notes the last one when it is evicted, and fails after a start if any is missing.
const FILE_WRITER: &str = r#"cd /data; touch log; n=$(wc -l <log); [ "$(cat log)" = "$(seq $n)" -a $n -ge "$(cat last || echo 0)" ] || exit 1
trap 'echo $n >last; sync; exit' TERM
while :; do echo $((n + 1)) >>log; n=$((n + 1)); sleep 1; done"#;
/// Rewrites the first sector, and the second when it is evicted.
const BLOCK_WRITER: &str = r#"put() { echo $2 | dd of=/dev/disk bs=512 seek=$1 conv=sync,fsync; }
trap 'put 1 evicted; exit' TERM
while :; do put 0 $RANDOM; sleep 1; done"#;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Mode {
    Raw,
    ReadWriteOncePod,
    ReadWriteMany,
}

impl Mode {
    const fn name(self) -> &'static str {
        match self {
            Self::Raw => "raw",
            Self::ReadWriteOncePod => "once",
            Self::ReadWriteMany => "many",
        }
    }

    /// A local volume at `path` of the node, and a StatefulSet that writes to it.
    fn manifest(self, node: &str, path: &str) -> String {
        let name: &str = self.name();
        let (access, kind): (&str, &str) = match self {
            Self::Raw => ("ReadWriteOnce", "Block"),
            Self::ReadWriteOncePod => ("ReadWriteOncePod", "Filesystem"),
            Self::ReadWriteMany => ("ReadWriteMany", "Filesystem"),
        };
        let term: Value =
            json!({"matchExpressions": [{"key": "kubernetes.io/hostname", "operator": "In", "values": [node]}]});
        let volume: Value = json!({"apiVersion": "v1", "kind": "PersistentVolume", "metadata": {"name": name}, "spec": {
            "storageClassName": name, "capacity": {"storage": "64Mi"}, "accessModes": [access], "volumeMode": kind,
            "local": {"path": path}, "nodeAffinity": {"required": {"nodeSelectorTerms": [term]}},
        }});
        let mut container: Value = match self {
            Self::Raw => {
                json!({"args": [BLOCK_WRITER], "volumeDevices": [{"name": "data", "devicePath": "/dev/disk"}]})
            }
            _ => json!({"args": [FILE_WRITER], "volumeMounts": [{"name": "data", "mountPath": "/data"}]}),
        };
        (container["name"], container["image"]) = (json!("writer"), json!("busybox:stable"));
        container["command"] = json!(["sh", "-c"]);
        let set: Value = json!({"apiVersion": "apps/v1", "kind": "StatefulSet", "metadata": {"name": name}, "spec": {
            "serviceName": name, "selector": {"matchLabels": {"app": name}},
            "persistentVolumeClaimRetentionPolicy": {"whenDeleted": "Delete"},
            "template": {"metadata": {"labels": {"app": name}}, "spec": {
                "nodeSelector": {"kubernetes.io/hostname": node}, "containers": [container],
                "tolerations": [{"operator": "Exists", "effect": "NoSchedule"}],
            }},
            "volumeClaimTemplates": [{"metadata": {"name": "data"}, "spec": {
                "storageClassName": name, "accessModes": [access], "volumeMode": kind, "resources": {"requests": {"storage": "64Mi"}},
            }}],
        }});
        format!("{volume}\n---\n{set}")
    }
}

fn migrate(cluster: &Cluster, node: &str, mode: Mode, path: &str) -> Result<()> {
    let name: &str = mode.name();
    let (pod, claim): (&str, &str) = (&format!("{name}-0"), &format!("data-{name}-0"));
    let in_pod = |script: &str| {
        eventually("the pod runs", || cluster.typed_words(&["exec", pod, "--", "true"]))?;
        cluster.typed_words(&["exec", pod, "--", "sh", "-ec", script])
    };
    let (fill, look, class, check): (&str, &str, &str, &str) = match mode {
        Mode::Raw => (
            "dd if=/dev/urandom of=/dev/disk bs=1M seek=61 count=3 conv=fsync",
            "dd if=/dev/disk bs=4096 skip=1 | md5sum; blockdev --getss /dev/disk; blockdev --getsize64 /dev/disk",
            "small-sectors",
            "dd if=/dev/disk bs=512 skip=1 count=1 | grep -q evicted",
        ),
        Mode::ReadWriteOncePod | Mode::ReadWriteMany => (
            "cd /data; head -c 3000000 /dev/urandom >table; chown 1000:71 table; chmod 640 table; ln table link; ln -s table name",
            "cd /data; md5sum name; stat -c '%u %g %a %h %Y' table",
            if mode == Mode::ReadWriteMany {
                "cairn"
            } else {
                "small-sectors"
            },
            r#"cd /data; test -s last -a "$(head -n $(cat last) log)" = "$(seq $(cat last))""#,
        ),
    };
    cluster.apply(name, &mode.manifest(node, path))?;
    let modes = || cluster.get(&format!("pvc/{claim}"), "{.spec.accessModes} {.spec.volumeMode}");
    let before: String = in_pod(&format!("{fill}; {look}"))? + &modes()?;
    let line: String = format!("kubectl cairn migrate {claim} --class {class}");
    if before.contains("ReadWriteOncePod") && before.contains("Filesystem") {
        let refusal: String = shell(cluster, &line).run()?.text();
        ensure!(refusal.contains("add --yes"), "{refusal}");
    }
    shell(cluster, &format!("{line} --yes")).ok()?;
    let after: String = in_pod(&format!("{check}; {look}"))? + &modes()?;
    ensure!(after == before, "it was {before}, and is {after}");
    let volume: String = cluster.get(&format!("pvc/{claim}"), "{.spec.volumeName}")?;
    cluster.await_fields(&format!("pv/{volume}"), "{.spec.csi.driver}", "csi.cairn.storage")?;
    if mode == Mode::ReadWriteMany {
        in_pod("grep -q ' /data nfs4 ' /proc/mounts")?;
    }
    cluster.delete(name)
}

/// Needs `kubectl cairn`, and for the last mode a node with an NFS client.
pub(crate) fn prove(cluster: &Cluster, node: &str, modes: &[Mode]) -> Result<()> {
    // A raw device's partition table, and direct I/O to files, would need the sectors of the old one.
    let small_sectors: Value = class("small-sectors", &json!({"sectorSize": "512"}));
    cluster.apply("small-sectors", &small_sectors.to_string())?;
    modes.iter().try_for_each(|mode| {
        let place: String = format!("/var/lib/kubelet/local-{}", mode.name());
        let make: String = match mode {
            Mode::Raw => format!("rm -f {place}; truncate -s 64M {place}; losetup --find --show {place}"),
            Mode::ReadWriteOncePod | Mode::ReadWriteMany => format!("rm -rf {place}; mkdir {place}; echo {place}"),
        };
        let path: String = cluster.run_on(node, &make)?;
        progress::during(&format!("a PVC is migrated: {mode:?}"), |_| {
            migrate(cluster, node, *mode, path.trim())
        })
    })
}
