//! Decides which engines are to create or enlarge the file of a pool in a directory. The engines check whether that is
//! possible.

use std::path::PathBuf;

use cairn_api::control::DirectoryDisk;
use cairn_api::directory::{Amount, Change, disk_in};
use cairn_api::units::ByteSize;
use kube::ResourceExt;

use super::plan::{Claim, Plan};
use super::selector::{Selector, bytes};
use crate::crds::{DiskStatus, PoolDirectory, StorageNode, StorageNodeStatus};
use crate::directories;
use crate::engines::EnginePod;

/// Parses a size or a percentage. The CRD's validation rules have already rejected any other text.
fn amount(text: &str) -> Amount {
    match text.strip_suffix('%') {
        Some(percent) => Amount::Percent(percent.parse().unwrap_or(0)),
        None => Amount::Bytes(bytes(text).unwrap_or(0).unsigned_abs()),
    }
}

pub(super) fn plan(
    pool: &str,
    directory: &PoolDirectory,
    selector: &Selector,
    nodes: &[StorageNode],
    pods: &[EnginePod],
) -> Plan {
    let (path, size): (PathBuf, Amount) = (directories::path(pool, directory), amount(&directory.size));
    let file: String = disk_in(&path).display().to_string();
    let mut plan: Plan = Plan::of_disks(pool, nodes);
    plan.directory = Some(DirectoryDisk {
        size: Some(size.into()),
        reserve: directory.reserve.as_deref().map(|text| amount(text).into()),
        create_directory: directory.path.is_none(),
        refuse_root_filesystem: !directory.allow_root_filesystem && !path.starts_with(directories::DEFAULT_PARENT),
    });
    for node in nodes.iter().filter(|node| selector.selects_node(&node.name_any())) {
        let (name, Some(status)) = (node.name_any(), &node.status) else {
            continue;
        };
        // A disk whose file is missing has no id.
        if let Some(disk) = status
            .disks
            .iter()
            .find(|disk| disk.path == file && !disk.id.is_empty())
        {
            match needs_growth(pool, disk, size) {
                Ok(true) => {}
                Ok(false) => continue,
                Err(why) => {
                    plan.blocked.push(format!("{file} of {name} {why}"));
                    continue;
                }
            }
        }
        let Some(pod) = pods
            .iter()
            .find(|pod| pod.node == name && pod.running && !pod.leaving && !is_silent(status))
        else {
            continue;
        };
        if pod
            .host_paths
            .iter()
            .any(|own| Some(own.as_str()) == directories::mount_point(&path))
        {
            plan.claims.push(Claim {
                node: name,
                address: status.address.clone(),
                path: path.display().to_string(),
                named: false,
            });
        } else {
            plan.waiting.push(name);
        }
    }
    plan
}

fn is_silent(status: &StorageNodeStatus) -> bool {
    status.address.is_empty()
        || status
            .conditions
            .iter()
            .any(|own| own.reason == StorageNodeStatus::SILENT)
}

/// Whether the disk's file has to be expanded. The error says why it cannot match the pool's spec.
fn needs_growth(pool: &str, disk: &DiskStatus, size: Amount) -> Result<bool, String> {
    if disk.pool != pool {
        return Err(format!("is a disk of pool {}", disk.pool));
    }
    let has: u64 = disk.size_bytes.unsigned_abs();
    match disk
        .filesystem_bytes
        .map(|bytes| size.change(has, bytes.unsigned_abs()))
    {
        None | Some(Change::None) => Ok(false),
        Some(Change::GrowTo(_)) => Ok(true),
        Some(Change::ShrinkTo(wanted)) => Err(format!(
            "has {}, and cannot shrink to {}",
            ByteSize(has),
            ByteSize(wanted)
        )),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::crds::DeviceSelector;

    /// How many claims, refusals and waiting nodes there are for one node with this disk, whose engine mounts `mounted`.
    fn counts(size: &str, disk: Option<(&str, &str)>, mounted: &str) -> [usize; 3] {
        let disk = disk.map(|(id, pool)| {
            json!({"id": id, "pool": pool, "path": "/mnt/a/cairn.disk", "state": "", "capacity": "", "used": "",
                "sizeBytes": 10_u64 << 30, "filesystemBytes": 100_u64 << 30})
        });
        let node = json!({"metadata": {"name": "n"}, "spec": {}, "status": {"address": "n:7400", "disks": Vec::from_iter(disk)}});
        let pod = EnginePod {
            node: "n".to_owned(),
            running: true,
            host_paths: vec![mounted.to_owned()],
            ..EnginePod::default()
        };
        let directory: PoolDirectory = serde_json::from_value(json!({"path": "/mnt/a/", "size": size})).unwrap();
        let selector = Selector::new(&DeviceSelector::default(), &[]);
        let plan: Plan = plan(
            "p",
            &directory,
            &selector,
            &[serde_json::from_value(node).unwrap()],
            &[pod],
        );
        [plan.claims.len(), plan.blocked.len(), plan.waiting.len()]
    }

    #[test]
    fn an_engine_is_asked_only_for_a_file_that_is_absent_or_too_small() {
        let own: Option<(&str, &str)> = Some(("id", "p"));
        assert_eq!(counts("10Gi", None, "/mnt"), [1, 0, 0]);
        assert_eq!(counts("10Gi", None, "/dev"), [0, 0, 1]);
        assert_eq!(counts("10Gi", Some(("", "p")), "/mnt"), [1, 0, 0]);
        assert_eq!(["10Gi", "10%"].map(|size| counts(size, own, "/mnt")), [[0, 0, 0]; 2]);
        assert_eq!(["11Gi", "50%"].map(|size| counts(size, own, "/mnt")), [[1, 0, 0]; 2]);
        assert_eq!(counts("9Gi", own, "/mnt"), [0, 1, 0]);
        assert_eq!(counts("10Gi", Some(("id", "other")), "/mnt"), [0, 1, 0]);
    }
}
