//! Cairn on [a real node](crate::cluster::machine), beside three others: everything once with NBD, and once with ublk.
//!
//! The node is tainted, so that its emulated CPUs run only an engine, a node plugin and the recorders. The pools on
//! its own disks have a separate run, since those CPUs cannot serve both.

mod pools;
mod workloads;

use anyhow::{Result, bail, ensure};
use cairn_release::image::{self, ganesha};
use cairn_support::progress::during;
use serde_json::{Value, json};

use super::installation::NAMESPACE;
use super::manifests::restored;
use super::recorders::Recorders;
use super::report::Report;
use super::typing::eventually;
use super::{directories, faults, installation, plugin, shared_filesystem, upkeep, volumes};
use crate::cluster::faults::Fault;
use crate::cluster::pod_logs::PodLogs;
use crate::cluster::{Cluster, machine};
use workloads::{MOBILE, PODS};

pub(crate) const NODES: u8 = 4;
pub(crate) const NODE: &str = "node4";
const TAINT: &str = "emulated";
const BOOT_ID: &str = "cat /proc/sys/kernel/random/boot_id";
/// What the kernel and systemd print when a volume is gone before its users are.
const UNCLEAN: [&str; 5] = [
    "I/O error",
    "Failed unmounting",
    "Aborting journal",
    "not responding",
    "Waiting for process",
];
/// What an engine logs for each connection that it hands over.
const RELAYED: &str = "the relay has a connection";
/// With effect from the next boot.
const PREFER_UBLK: &str = "echo blacklist nbd >/etc/modprobe.d/nbd.conf; echo ublk_drv >/etc/modules-load.d/ublk.conf";

fn install(cluster: &Cluster, report: &mut Report) -> Result<()> {
    let platform: &str = "test $(stat -fc %T /sys/fs/cgroup) = cgroup2fs; test ! -e /sys/module/nbd; \
        systemd-inhibit --list | grep -q kubelet; uname -r";
    let kernel: String = eventually("the node is as expected", || cluster.run_on(NODE, platform))?;
    println!("    {NODE} runs Linux {}", kernel.trim());
    cluster.typed(&format!("taint node {NODE} {TAINT}:NoSchedule"))?;
    plugin::install_built(cluster)?;
    directories::make_filesystems(cluster)?;
    report.install_s = during("helm install, as printed", |_| {
        installation::install_as_printed(cluster, None, &[])
    })?;
    Ok(())
}

pub(crate) fn prove(cluster: &Cluster, report: &mut Report) -> Result<()> {
    install(cluster, report)?;
    during("shared filesystems enabled", |_| {
        installation::upgrade(cluster, &[shared_filesystem::ENABLED])?;
        installation::await_plugins(cluster)
    })?;
    let recorders: Recorders = during("recorders on ext4 and NFS", |_| workloads::start(cluster))?;
    let result: Result<()> = (|| {
        let mut relayed: Vec<usize> = Vec::new();
        for (kind, last) in [("nbd", PREFER_UBLK), ("ublk", "true")] {
            relayed.push(change(cluster, &recorders, kind)?);
            interrupt(cluster, &recorders, kind, last)?;
        }
        // Without a relay a pod only waits longer, which need not end a run of an hour early.
        ensure!(
            !relayed.contains(&0),
            "in the upgrades, the relay got {relayed:?} connections"
        );
        Ok(())
    })();
    recorders.count(&mut report.counts);
    result
}

/// `claim: true` beside a system disk, and volumes on md and LVM.
pub(crate) fn prove_disks(cluster: &Cluster, report: &mut Report) -> Result<()> {
    install(cluster, report)?;
    during("pools on a spare disk, md and LVM", |_| pools::create(cluster))?;
    let recorders: Recorders = during("recorders on md and LVM", |_| workloads::start_local(cluster))?;
    let result: Result<()> = (|| {
        during("the logical volume grows", |_| pools::extend(cluster))?;
        during("a power cut", |_| {
            recorders.restarted_by(|| {
                cluster.inflict(Fault::PowerOff, NODE)?;
                cluster.inflict(Fault::PowerOn, NODE)
            })
        })?;
        during("the system disk is untouched", |_| pools::check_system_disk(cluster))
    })();
    recorders.count(&mut report.counts);
    result
}

/// What no pod may notice. Returns how many connections the engine handed to its relay.
fn change(cluster: &Cluster, recorders: &Recorders, kind: &str) -> Result<usize> {
    step(cluster, kind, "ext4 grows online", || {
        without_restarts(recorders, || recorders.grow(cluster, MOBILE))
    })?;
    step(cluster, kind, "a frozen snapshot", || {
        without_restarts(recorders, || snapshot(cluster, kind))
    })?;
    count_relayed(cluster, || {
        step(cluster, kind, "plugins and engines upgraded under writes", || {
            without_restarts(recorders, || upgrade(cluster, kind))
        })
    })
}

/// How many connections the node's present engine hands to a relay during `work`.
fn count_relayed(cluster: &Cluster, work: impl FnOnce() -> Result<()>) -> Result<usize> {
    let engine: String = cluster.typed(
        &format!(
            "get pods -n {NAMESPACE} -l app.kubernetes.io/component=engine --field-selector spec.nodeName={NODE} -o jsonpath={{.items[0].metadata.name}}"
        ),
    )?;
    let mut logs: PodLogs = cluster.pod_logs(NAMESPACE);
    ensure!(!logs.read(&[&engine]).is_empty(), "{engine} has no log");
    work()?;
    let lines = logs.read(&[&engine]).into_iter();
    let relayed: usize = lines.filter(|line| line.text.contains(RELAYED)).count();
    println!("    connections handed to the relay: {relayed}");
    Ok(relayed)
}

/// `last` is run on the node before its reboot.
fn interrupt(cluster: &Cluster, recorders: &Recorders, kind: &str, last: &str) -> Result<()> {
    step(cluster, kind, "a power cut", || power_cut(cluster, recorders))?;
    step(cluster, kind, "a graceful reboot", || {
        cluster.run_on(NODE, last)?;
        reboot(cluster, recorders)
    })
}

fn step(cluster: &Cluster, kind: &str, title: &str, work: impl FnOnce() -> Result<()>) -> Result<()> {
    during(&format!("{kind}: {title}"), |_| {
        check_device(cluster, kind).and_then(|()| work())
    })
}

/// The node reports this kind of device, and the pod's ext4 is on one.
fn check_device(cluster: &Cluster, kind: &str) -> Result<()> {
    cluster.await_fields(&format!("storagenode/{NODE}"), "{.status.volumeDevice}", kind)?;
    let mount: String = cluster.typed_words(&["exec", MOBILE, "--", "grep", " /data ", "/proc/mounts"])?;
    ensure!(
        mount.starts_with(&format!("/dev/{kind}")) && mount.contains(" ext4 "),
        "{mount}"
    );
    Ok(())
}

/// Every pod writes on, and none has to be started again.
fn without_restarts(recorders: &Recorders, work: impl FnOnce() -> Result<()>) -> Result<()> {
    let starts = || PODS.map(|pod| recorders.starts(pod));
    let before: [usize; 2] = starts();
    let stall_ms: u64 = recorders.stall_ms(work)?;
    println!("    the longest write took {stall_ms} ms");
    ensure!(starts() == before, "{PODS:?} have started {:?} times", starts());
    Ok(())
}

/// The snapshot is frozen, and has a file that nobody has flushed.
fn snapshot(cluster: &Cluster, name: &str) -> Result<()> {
    let api: &str = "snapshot.storage.k8s.io/v1";
    let class: Value = json!({
        "apiVersion": api, "kind": "VolumeSnapshotClass", "metadata": {"name": name},
        "driver": "csi.cairn.storage", "deletionPolicy": "Delete", "parameters": {"freeze": "required"},
    });
    let snapshot: Value = json!({"apiVersion": api, "kind": "VolumeSnapshot", "metadata": {"name": name}, "spec": {
        "volumeSnapshotClassName": name, "source": {"persistentVolumeClaimName": format!("data-{MOBILE}")},
    }});
    cluster.exec(MOBILE, &format!("echo unflushed >/data/{name}"))?;
    cluster.apply("snapshot", &format!("{class}\n---\n{snapshot}"))?;
    let object: String = format!("volumesnapshot/{name}");
    cluster.await_fields(&object, "{.status.readyToUse}", "true")?;
    let listed: Value = eventually("snapshots are listed", || volumes::cairn(cluster, "snapshot list"))?;
    let mut snapshots = listed["snapshots"].as_array().into_iter().flatten().peekable();
    ensure!(
        snapshots.peek().is_some() && snapshots.all(|snapshot| snapshot["frozen"] == true),
        "{listed}"
    );
    let size: String = cluster.get(&object, "{.status.restoreSize}")?;
    cluster.apply("restored", &restored(name, name).replace("64Mi", &size))?;
    cluster.await_fields(&format!("pod/{name}"), "{.status.phase}", "Running")?;
    let found: String = cluster.typed(&format!("exec {name} -- cat /data/{name}"))?;
    ensure!(found == "unflushed", "the restored file has '{found}'");
    cluster.delete("restored")
}

/// The keepers must outlive the cgroups of the plugin that started them.
fn upgrade(cluster: &Cluster, tag: &str) -> Result<()> {
    let keepers = || cluster.run_on(NODE, "grep -v '^1$' /sys/fs/cgroup/init.scope/cgroup.procs");
    let before: String = keepers()?;
    let [old, new]: [String; 2] =
        [image::NAME, &upkeep::image_with(tag)?].map(|name| name.to_owned() + ganesha::SUFFIX);
    cluster.name_image(&old, &new)?;
    upkeep::upgrade_to(cluster, tag)?;
    installation::await_plugins(cluster)?;
    let after: String = keepers()?;
    let survivors: usize = before
        .lines()
        .filter(|id| after.lines().any(|other| other == *id))
        .count();
    ensure!(survivors > 0, "the keepers were {before:?}, and are {after:?}");
    Ok(())
}

/// Every filesystem must be unmounted while its volume still serves.
fn reboot(cluster: &Cluster, recorders: &Recorders) -> Result<()> {
    let console = || machine::console(&cluster.plan, cluster.plan.node(NODE)?);
    let lines: usize = console()?.lines().count();
    let before: String = cluster.run_on(NODE, BOOT_ID)?;
    recorders.restarted_by(|| {
        cluster.run_on(NODE, "systemd-run --on-active=1 systemctl reboot")?;
        eventually("the node has booted again", || {
            ensure!(cluster.run_on(NODE, BOOT_ID)? != before, "it still runs");
            Ok(())
        })
    })?;
    let said: String = console()?;
    let mut said = said.lines().skip(lines);
    if let Some(line) = said.find(|line| UNCLEAN.iter().any(|words| line.contains(words))) {
        bail!("the shutdown was not clean: {line}");
    }
    bring_back(cluster, recorders)
}

/// The pod that can leave must find all its records elsewhere, while the node is still off.
fn power_cut(cluster: &Cluster, recorders: &Recorders) -> Result<()> {
    let starts: usize = recorders.starts(MOBILE);
    recorders.restarted_by(|| {
        cluster.inflict(Fault::PowerOff, NODE)?;
        recorders.await_more_starts(MOBILE, starts)?;
        cluster.inflict(Fault::PowerOn, NODE)
    })?;
    bring_back(cluster, recorders)
}

fn bring_back(cluster: &Cluster, recorders: &Recorders) -> Result<()> {
    cluster.await_fields(&format!("node/{NODE}"), "{.spec.taints[*].key}", TAINT)?;
    faults::all_is_well(cluster)?;
    let starts: usize = recorders.starts(MOBILE);
    cluster.typed(&format!("delete pod {MOBILE} --wait=false"))?;
    recorders.await_more_starts(MOBILE, starts)?;
    recorders.await_all()
}
