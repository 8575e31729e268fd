//! Binds a listed name such as `/dev/sdb` to the device that it has claimed, because a reboot may give that name to another device.
//!
//! A name is bound on a node once it is seen to lead to a disk of the pool. It stays bound until it leaves the list, or the node leaves
//! the cluster. It then claims only that device again, after a wipe, and nothing if the device has no stable id.
//!
//! The bindings are in the pool's status, which is lost with the object. So if a node has none, but has a disk of the pool that no name
//! leads to, any of the names may have been that disk's, and all are bound to it. For that reason, a node keeps the bindings
//! of names that have left the list until one of the new names has its own.

use kube::ResourceExt;

use super::selector::{Selector, leads_to};
use crate::crds::{DeviceBinding, DeviceStatus, DiskStatus, StorageNode, StorageNodeStatus};

const BY_ID: &str = "/dev/disk/by-id/";

/// The pool's current bindings of listed names to devices, given the previous ones.
pub(super) fn update(
    pool: &str,
    selector: &Selector,
    nodes: &[StorageNode],
    before: &[DeviceBinding],
) -> Vec<DeviceBinding> {
    let names: Vec<&String> = selector
        .listed()
        .iter()
        .filter(|name| !name.starts_with(BY_ID))
        .collect();
    let mut bindings: Vec<DeviceBinding> = Vec::new();
    for (node, status) in nodes
        .iter()
        .filter_map(|node| Some((node.name_any(), node.status.as_ref()?)))
    {
        let is_same = |id: &String| *id == status.node_id || status.node_id.is_empty();
        let known: Vec<&DeviceBinding> = before
            .iter()
            .filter(|own| own.node == node && is_same(&own.node_id))
            .collect();
        let stray: Option<&String> = stray(pool, selector, status).filter(|_| known.is_empty());
        let of_other_nodes: usize = bindings.len();
        for &name in &names {
            let is_claimed =
                |device: &&DeviceStatus| leads_to(name, device) && disks(pool, status).any(|disk| is_on(disk, device));
            let path: Option<&String> = status.devices.iter().find(is_claimed).map(|device| &device.path);
            let new: Option<DeviceBinding> = path.or(stray).map(|path| DeviceBinding {
                node: node.clone(),
                node_id: status.node_id.clone(),
                name: name.clone(),
                device: if path.starts_with(BY_ID) {
                    path.clone()
                } else {
                    String::new()
                },
            });
            bindings.extend(known.iter().find(|own| own.name == *name).copied().cloned().or(new));
        }
        if bindings.len() == of_other_nodes && !names.is_empty() {
            bindings.extend(known.into_iter().cloned());
        }
    }
    bindings
}

fn disks<'a>(pool: &str, status: &'a StorageNodeStatus) -> impl Iterator<Item = &'a DiskStatus> {
    status
        .disks
        .iter()
        .filter(move |disk| disk.pool == pool && !disk.removed)
}

pub(super) fn is_on(disk: &DiskStatus, device: &DeviceStatus) -> bool {
    !device.disk_id.is_empty() && [&disk.id, &disk.missing_id].contains(&&device.disk_id)
}

/// The path of a disk of the pool that none of the listed device names resolves to.
fn stray<'a>(pool: &str, selector: &Selector, status: &'a StorageNodeStatus) -> Option<&'a String> {
    // A node's disks and devices are read at different times, so a new disk's device may still look empty.
    let is_named = |disk: &DiskStatus| {
        let mut named = status.devices.iter().filter(|device| selector.names(device));
        named.any(|device| is_on(disk, device) || (!disk.id.is_empty() && disk.path == device.path))
    };
    disks(pool, status)
        .find(|disk| disk.path.starts_with("/dev/") && !is_named(disk))
        .map(|disk| &disk.path)
}

/// Why a listed device must not be claimed, if every name that leads to it is bound to another.
pub(super) fn objection(
    bindings: &[DeviceBinding],
    selector: &Selector,
    node: &str,
    device: &DeviceStatus,
) -> Option<String> {
    let mut objection: Option<String> = None;
    for name in selector.listed().iter().filter(|name| leads_to(name, device)) {
        let bound: &DeviceBinding = bindings.iter().find(|own| own.node == node && own.name == *name)?;
        if leads_to(&bound.device, device) {
            return None;
        }
        objection = Some(format!(
            "{name} was the name of another device when the pool claimed it. To claim this one too, list it by its path in {BY_ID}, \
             or run `cairn disk add`"
        ));
    }
    objection
}
