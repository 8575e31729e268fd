//! Computes a `StorageNode`'s status, without I/O.

use std::iter::repeat;

use cairn_api::control::{Device, Disk, DiskCondition, NodeState};
use cairn_api::units::ByteSize;

use super::ObservedNode;
use crate::conditions::{Finding, conditions};
use crate::crds::{DeviceStatus, DiskStatus, StorageNodeStatus};
use crate::engines::takes_volumes;

/// Computes the status. An unreachable engine's last report is kept, because it shows where the data is.
pub(super) fn status(
    old: &StorageNodeStatus,
    seen: &ObservedNode,
    findings: &[Finding],
    generation: i64,
) -> StorageNodeStatus {
    let mut status = old.clone();
    status.observed_generation = generation;
    status.conditions = conditions(&old.conditions, findings, generation);
    if let Some(address) = seen.pod.as_ref().and_then(|pod| pod.address.clone()) {
        status.address = address;
    }
    if let Ok(engine) = &seen.engine {
        status.node_id.clone_from(&engine.node_id);
        status.version.clone_from(&engine.version);
        status.disks = engine
            .disks
            .iter()
            .filter(|disk| takes_volumes(disk))
            .map(disk)
            .collect();
        let ready = engine.disks.iter().filter(|disk| takes_volumes(disk) && !disk.removed);
        status.disks_ready = count(ready.filter(|disk| disk.condition().serves()));
    } else {
        status.disks_ready = 0;
    }
    if let Ok(listed) = &seen.devices {
        let doubts = seen.doubts.iter().cloned().chain(repeat(None));
        status.volume_device.clone_from(&listed.volume_device);
        status.devices = listed
            .devices
            .iter()
            .zip(doubts)
            .map(|(it, doubt)| device(it, doubt))
            .collect();
        status.devices_free = count(status.devices.iter().filter(|device| device.usable));
    }
    status
}

pub(super) fn findings(seen: &ObservedNode) -> Vec<Finding> {
    let fenced = if seen.is_fenced {
        let message = "the node was unreachable: its volumes were detached, and new pods are scheduled elsewhere until it has been back for a while";
        Finding::bad("Reachable", "Fenced", message)
    } else {
        Finding::good("Reachable", "NotFenced", "")
    };
    vec![serving(seen), fenced]
}

fn serving(seen: &ObservedNode) -> Finding {
    let about = "Ready";
    let Some(pod) = &seen.pod else {
        let message =
            "no engine runs here: the node is not selected by the StorageCluster, or its pod was not scheduled";
        return Finding::underway(about, "NoEngine", message);
    };
    if let Some(problem) = &pod.problem {
        return Finding::bad(about, "EngineFailed", problem.clone());
    }
    let engine = match &seen.engine {
        Ok(engine) => engine,
        Err(silence) => return Finding::underway(about, StorageNodeStatus::SILENT, silence.clone()),
    };
    if let Some(disk) = engine.disks.iter().find(|disk| disk.has_failed()) {
        let message = format!(
            "disk {} {}: its replicas are rebuilt on other disks. If none has space, add one, or name it with `cairn disk replace {} NEW`",
            disk.path, disk.state, disk.disk_id
        );
        return Finding::bad(about, "DiskFailed", message);
    }
    if let Some(disk) = engine
        .disks
        .iter()
        .find(|disk| disk.condition() == DiskCondition::Unresponsive)
    {
        let message = format!(
            "disk {} is unresponsive: its replicas are rebuilt on other disks unless it recovers",
            disk.path
        );
        return Finding::bad(about, "DiskFailed", message);
    }
    match engine.state() {
        NodeState::Ready => {
            let message = match engine.disks.iter().filter(|disk| takes_volumes(disk)).count() {
                0 => "no disks: it serves volumes of other nodes".to_owned(),
                1 => "one disk".to_owned(),
                disks => format!("{disks} disks"),
            };
            Finding::good(about, "Serving", message)
        }
        NodeState::Recovering => Finding::underway(about, "ReadingDisks", "the engine is reading its disks"),
        NodeState::Draining => Finding::underway(
            about,
            "Stopping",
            "the engine is transferring leadership before it stops",
        ),
        NodeState::Uninitialised | NodeState::Unspecified => Finding::underway(
            about,
            "WaitingForCluster",
            "the engine belongs to no cluster yet; `kubectl describe storagecluster cairn` says what that waits for",
        ),
    }
}

fn disk(disk: &Disk) -> DiskStatus {
    DiskStatus {
        id: disk.disk_id.clone(),
        missing_id: disk.expected_disk_id.clone(),
        path: disk.path.clone(),
        pool: disk.pool.clone(),
        state: disk.state.clone(),
        capacity: ByteSize(disk.capacity_bytes).to_string(),
        // A percentage is used, because the exact number would change the status with every write.
        used: format!("{}%", disk.used_bytes.saturating_mul(100) / disk.capacity_bytes.max(1)),
        size_bytes: i64::try_from(disk.size_bytes).unwrap_or(i64::MAX),
        filesystem_bytes: i64::try_from(disk.filesystem_bytes).ok().filter(|bytes| *bytes > 0),
        failing: disk.health.as_ref().is_some_and(|health| !health.symptoms.is_empty()),
        failed: matches!(disk.condition(), DiskCondition::Failed | DiskCondition::Unresponsive),
        removed: disk.removed,
    }
}

/// A device's status. `volume` says why it may be another driver's volume.
fn device(device: &Device, volume: Option<String>) -> DeviceStatus {
    // A device with a Cairn disk id cannot belong to another driver.
    let may_be_foreign: bool = device.usable && device.disk_id.is_empty();
    let doubt: Option<String> = device
        .doubt
        .clone()
        .filter(|doubt| !doubt.is_empty())
        .or(volume)
        .filter(|_| may_be_foreign);
    DeviceStatus {
        path: device.path.clone(),
        name: device.name.clone(),
        links: device.links.clone(),
        model: device.model.clone(),
        size_bytes: i64::try_from(device.size_bytes).unwrap_or(i64::MAX),
        size: ByteSize(device.size_bytes).to_string(),
        rotational: device.rotational,
        disk_id: device.disk_id.clone(),
        usable: device.usable,
        claimable: device.usable && doubt.is_none(),
        removed: device.removed,
        system_partition: device.system_partition.clone(),
        reason: doubt.unwrap_or_else(|| device.reason.clone()),
    }
}

fn count<T>(items: impl Iterator<Item = T>) -> i64 {
    i64::try_from(items.count()).unwrap_or(i64::MAX)
}

#[cfg(test)]
mod tests {
    use cairn_api::control::{ListDevicesReply, NodeInfo};

    use super::*;
    use crate::engines::EnginePod;

    fn seen(engine: Result<NodeInfo, String>) -> ObservedNode {
        ObservedNode {
            pod: Some(EnginePod::default()),
            engine,
            devices: Ok(ListDevicesReply::default()),
            doubts: Vec::new(),
            is_fenced: false,
        }
    }

    fn engine(state: NodeState, disk_state: &str) -> NodeInfo {
        NodeInfo {
            state: state.into(),
            version: "1".to_owned(),
            disks: vec![Disk {
                disk_id: "d".to_owned(),
                path: "/dev/sdb".to_owned(),
                pool: "default".to_owned(),
                state: disk_state.to_owned(),
                reported_condition: match disk_state {
                    "ok" => DiskCondition::Ok.into(),
                    _ => DiskCondition::Failed.into(),
                },
                capacity_bytes: 1 << 30,
                used_bytes: 1 << 29,
                ..Disk::default()
            }],
            ..NodeInfo::default()
        }
    }

    #[test]
    fn each_state_of_an_engine_has_its_reason() {
        let reason = |seen: &ObservedNode| findings(seen)[0].reason;
        for (state, disk_state, expected) in [
            (NodeState::Ready, "ok", "Serving"),
            (NodeState::Uninitialised, "ok", "WaitingForCluster"),
            (NodeState::Ready, "failed: I/O error", "DiskFailed"),
        ] {
            assert_eq!(reason(&seen(Ok(engine(state, disk_state)))), expected);
        }
        assert_eq!(reason(&seen(Err("refused".to_owned()))), "EngineSilent");
        let mut broken = seen(Err(String::new()));
        broken.pod.as_mut().unwrap().problem = Some("no io_uring".to_owned());
        assert_eq!(findings(&broken)[0].message, "no io_uring");
        broken.pod = None;
        assert_eq!(reason(&broken), "NoEngine");
    }

    #[test]
    fn a_device_is_claimed_automatically_if_neither_engine_nor_kubernetes_doubts() {
        let blank = |doubt: Option<&str>| Device {
            usable: true,
            doubt: doubt.map(str::to_owned),
            ..Device::default()
        };
        let claimable = |device_1: &Device, volume: Option<&str>| {
            let shown = device(device_1, volume.map(str::to_owned));
            assert!(shown.usable && shown.claimable == shown.reason.is_empty());
            shown.claimable
        };
        assert!(claimable(&blank(Some("")), None));
        assert!(!claimable(&blank(Some("has just come")), None));
        assert!(!claimable(&blank(Some("")), Some("is volume x")));
        let disk_id = "once one of Cairn's".to_owned();
        assert!(claimable(&Device { disk_id, ..blank(None) }, Some("is as large as x")));
    }

    #[test]
    fn a_silent_engine_keeps_its_disks_in_the_status() {
        let there = seen(Ok(engine(NodeState::Ready, "ok")));
        let status_1 = status(&StorageNodeStatus::default(), &there, &findings(&there), 1);
        assert_eq!((status_1.disks_ready, status_1.disks[0].used.as_str()), (1, "50%"));
        let silent = seen(Err("refused".to_owned()));
        let status_2 = status(&status_1, &silent, &findings(&silent), 1);
        assert_eq!((status_2.disks_ready, status_2.disks.len()), (0, 1));
    }
}
