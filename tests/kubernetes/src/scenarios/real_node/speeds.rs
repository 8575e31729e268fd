//! The three kinds of block device, timed with `dd` on a raw volume whose only replica is on the real node.

use anyhow::{Context, Result, ensure};
use cairn_support::table;
use serde_json::{Value, json};

use super::{NODE, TAINT};
use crate::cluster::Cluster;
use crate::scenarios::installation::NAMESPACE;
use crate::scenarios::typing::{apply, await_fields, kubectl, on_node, patiently, typed};

/// Each kind, and what makes the driver choose it after the one before.
const KINDS: [(&str, &str); 3] = [
    ("ublk", "true"),
    ("fuse", "modprobe -r ublk_drv"),
    ("nbd", "rm /etc/modprobe.d/nbd.conf"),
];
/// A title, the arguments of `dd`, and how many units of the title that is.
const LOADS: [(&str, &str, f64); 4] = [
    (
        "4 KiB write IOPS",
        "if=/tmp/data of=/dev/disk oflag=direct conv=fsync bs=4k count=400",
        400.0,
    ),
    (
        "4 KiB read IOPS",
        "if=/dev/disk of=/dev/null iflag=direct bs=4k count=400",
        400.0,
    ),
    (
        "write MiB/s",
        "if=/tmp/data of=/dev/disk oflag=direct conv=fsync bs=1M count=16",
        16.0,
    ),
    (
        "read MiB/s",
        "if=/dev/disk of=/dev/null iflag=direct bs=1M count=16",
        16.0,
    ),
];
const RUNS: usize = 5;

/// Prints the medians. No other volume may be attached to the node.
pub(super) fn measure(cluster: &Cluster) -> Result<()> {
    let mut rows: Vec<Vec<String>> = Vec::new();
    for (kind, switch) in KINDS {
        patiently("the device kind is changed", || on_node(cluster, NODE, switch))?;
        let plugin: &str = "app.kubernetes.io/component=csi-node";
        typed(
            cluster,
            &format!("delete pod -n {NAMESPACE} -l {plugin} --field-selector=spec.nodeName={NODE}"),
        )?;
        await_fields(cluster, &format!("storagenode/{NODE}"), "{.status.volumeDevice}", kind)?;
        apply(cluster, "speed", &manifest())?;
        await_fields(cluster, "pod/speed", "{.status.phase}", "Running")?;
        let rates = LOADS
            .iter()
            .map(|(_, args, units)| Ok(format!("{:.0}", units / seconds(cluster, args)?)));
        rows.push([Ok(kind.to_owned())].into_iter().chain(rates).collect::<Result<_>>()?);
        typed(cluster, "delete pod speed")?;
        await_unstaged(cluster)?;
    }
    table::print(&[&["device"], &LOADS.map(|(title, ..)| title)[..]].concat(), &rows);
    Ok(())
}

/// Waits until the driver has released all volumes of the node.
pub(super) fn await_unstaged(cluster: &Cluster) -> Result<()> {
    patiently("the node has no volume", || {
        let left: String = on_node(cluster, NODE, "ls /var/lib/kubelet/plugins/csi.cairn.storage/volumes")?;
        ensure!(left.is_empty(), "it has {left}");
        Ok(())
    })
}

fn seconds(cluster: &Cluster, args: &str) -> Result<f64> {
    let script: String = format!(
        "test -e /tmp/data || head -c 16m /dev/urandom >/tmp/data
        for run in $(seq {RUNS}); do read began _ </proc/uptime; dd {args}; read ended _ </proc/uptime; echo $began $ended; done"
    );
    let said: String = kubectl(cluster, &["exec", "speed", "--", "sh", "-ec", &script])?;
    let took = |line: &str| {
        let (began, ended): (&str, &str) = line.split_once(' ')?;
        Some(ended.parse::<f64>().ok()? - began.parse::<f64>().ok()?)
    };
    let mut times: Vec<f64> = said.lines().filter_map(took).collect();
    times.sort_by(f64::total_cmp);
    times
        .get(RUNS / 2)
        .copied()
        .with_context(|| format!("dd has printed {said}"))
}

fn manifest() -> String {
    let claim: Value = json!({"apiVersion": "v1", "kind": "PersistentVolumeClaim", "metadata": {"name": "speed"}, "spec": {
        "storageClassName": "md", "volumeMode": "Block", "accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "64Mi"}},
    }});
    let pod: Value = json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": "speed"}, "spec": {
        "nodeSelector": {"kubernetes.io/hostname": NODE},
        "tolerations": [{"key": TAINT, "operator": "Exists"}],
        "terminationGracePeriodSeconds": 1,
        "containers": [{"name": "dd", "image": "busybox:stable", "command": ["sleep", "3600"], "volumeDevices": [{"name": "data", "devicePath": "/dev/disk"}]}],
        "volumes": [{"name": "data", "persistentVolumeClaim": {"claimName": "speed"}}],
    }});
    format!("{claim}\n---\n{pod}")
}
