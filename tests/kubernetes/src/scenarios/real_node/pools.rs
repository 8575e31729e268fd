//! The real node's disks in pools: an md array, a logical volume, and whatever else `claim: true` takes.

use anyhow::{Result, ensure};
use serde_json::{Value, json};

use super::NODE;
use crate::cluster::Cluster;
use crate::cluster::machine::SPARE_DISK_BYTES;
use crate::scenarios::typing::eventually;
use crate::scenarios::volumes;

const MAKE: &str = "cd /dev/disk/by-id
    mdadm --create /dev/md/stripe --run --level=0 --raid-devices=2 virtio-md1 virtio-md2
    mdadm --detail --scan >>/etc/mdadm/mdadm.conf
    vgcreate storage $PWD/virtio-lvm1 $PWD/virtio-lvm2
    lvcreate --yes --name cairn --size 1400m storage
    udevadm settle";

pub(super) fn create(cluster: &Cluster) -> Result<()> {
    cluster.run_on(NODE, MAKE)?;
    let named = |device: &str| json!({"selector": {"nodes": [NODE], "devices": [device]}});
    let pools: [(&str, Value); 3] = [
        ("spare", json!({"claim": true, "selector": {"nodes": [NODE]}})),
        ("md", named("/dev/md/stripe")),
        ("lvm", named("/dev/storage/cairn")),
    ];
    for (name, spec) in pools {
        let pool: Value = json!({"apiVersion": "cairn.storage/v1alpha1", "kind": "StoragePool", "metadata": {"name": name}, "spec": spec});
        cluster.apply(name, &pool.to_string())?;
    }
    await_disk(cluster, "spare", 0)?;
    ["md", "lvm"]
        .into_iter()
        .try_for_each(|pool| await_disk(cluster, pool, SPARE_DISK_BYTES))
}

/// Waits until the pool has exactly one disk, which is larger than that.
fn await_disk(cluster: &Cluster, pool: &str, bytes: u64) -> Result<()> {
    eventually(&format!("{pool} has one disk of more than {bytes} bytes"), || {
        let listed: Value = volumes::cairn(cluster, "disk list")?;
        let disks = listed["disks"].as_array().into_iter().flatten();
        let sizes: Vec<Option<u64>> = disks
            .filter(|disk| disk["pool"] == pool)
            .map(|disk| disk["size_bytes"].as_u64())
            .collect();
        ensure!(matches!(sizes[..], [Some(size)] if size > bytes), "{listed}");
        Ok(())
    })
}

pub(super) fn extend(cluster: &Cluster) -> Result<()> {
    cluster.run_on(NODE, "lvextend --size 2000m storage/cairn")?;
    await_disk(cluster, "lvm", 1900 << 20)
}

/// Nothing has claimed the system disk's blank partition.
pub(super) fn check_system_disk(cluster: &Cluster) -> Result<()> {
    let line: &str =
        "head -c 16M /dev/disk/by-partlabel/USR-B | tr -d '\\0' | wc -c; test -b /dev/disk/by-partlabel/USR-B";
    let written: String = cluster.run_on(NODE, line)?;
    ensure!(written.trim() == "0", "the blank partition has {written} bytes of data");
    await_disk(cluster, "spare", 0)
}
