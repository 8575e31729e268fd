//! Devices that are or could be disks, and the pools that disks are in.

use cairn_api::control;
use cairn_api::units::ByteSize;
use serde::Serialize;

use super::table::Table;
use super::{DiskView, View, non_empty, or_nothing};

/// A block device of a node.
#[derive(Serialize, Clone, PartialEq, Debug)]
pub(crate) struct DeviceView {
    /// The node's name.
    pub(crate) node: String,
    /// A name that stays the same, where there is one.
    pub(crate) path: String,
    /// The kernel's name.
    pub(crate) name: String,
    /// What its maker calls it, if that is known.
    pub(crate) model: Option<String>,
    /// Its serial number, if that is known.
    pub(crate) serial: Option<String>,
    /// Its size.
    pub(crate) size_bytes: u64,
    /// Whether it has platters.
    pub(crate) rotational: bool,
    /// Whether nothing is on it and nobody uses it.
    pub(crate) usable: bool,
    /// Why it is not usable.
    pub(crate) reason: Option<String>,
    /// Its id, if it is a Cairn disk.
    pub(crate) disk_id: Option<String>,
    /// Its other names.
    pub(crate) links: Vec<String>,
}

impl DeviceView {
    /// From the API's answer.
    pub(crate) fn new(device: control::Device, node: &str) -> Self {
        Self {
            node: node.to_owned(),
            model: non_empty(&device.model),
            serial: non_empty(&device.serial),
            reason: non_empty(&device.reason),
            disk_id: non_empty(&device.disk_id),
            path: device.path,
            name: device.name,
            size_bytes: device.size_bytes,
            rotational: device.rotational,
            usable: device.usable,
            links: device.links,
        }
    }
}

/// The devices of some nodes.
#[derive(Serialize, Clone, PartialEq, Debug)]
pub(crate) struct DeviceListView {
    /// By node, then name.
    pub(crate) devices: Vec<DeviceView>,
}

impl View for DeviceListView {
    fn table(&self) -> String {
        if self.devices.is_empty() {
            return "No block devices: in a container, mount the machine's /dev and /sys.".to_owned();
        }
        let usable = |device: &DeviceView| match device.usable {
            true => "yes".to_owned(),
            false => format!("no, it {}", or_nothing(device.reason.as_deref())),
        };
        Table::of(&self.devices)
            .words("NODE", |device| &device.node)
            .words("NAME", |device| &device.name)
            .number("SIZE", |device| ByteSize(device.size_bytes))
            .words("MODEL", |device| or_nothing(device.model.as_deref()))
            .words("USABLE", usable)
            .words("PATH", |device| &device.path)
            .render()
    }
}

/// A disk that `disk add` has added.
#[derive(Serialize, Clone, PartialEq, Debug)]
pub(crate) struct AddedDiskView {
    /// The disk.
    #[serde(flatten)]
    pub(crate) disk: DiskView,
}

impl View for AddedDiskView {
    fn table(&self) -> String {
        let disk = &self.disk;
        let pool = or_nothing(disk.pool.as_deref());
        format!(
            "{} is a disk of node {}, in pool {pool}: {}, {}, disk {}.",
            disk.path,
            disk.node,
            ByteSize(disk.size_bytes),
            disk.state,
            disk.disk_id
        )
    }
}

/// A pool of disks.
#[derive(Serialize, Clone, PartialEq, Debug)]
pub(crate) struct PoolView {
    /// Its name.
    pub(crate) name: String,
    /// Disks in it.
    pub(crate) disks: u32,
    /// Nodes that have a healthy one.
    pub(crate) nodes: u32,
    /// Data that all its disks take at most; each replica counts.
    pub(crate) capacity_bytes: u64,
    /// Data on its disks that is in use.
    pub(crate) used_bytes: u64,
    /// The largest volume that has room now.
    pub(crate) largest_volume_bytes: u64,
}

impl From<control::Pool> for PoolView {
    fn from(pool: control::Pool) -> Self {
        Self {
            name: pool.name,
            disks: pool.disks,
            nodes: pool.nodes,
            capacity_bytes: pool.capacity_bytes,
            used_bytes: pool.used_bytes,
            largest_volume_bytes: pool.largest_volume_bytes,
        }
    }
}

/// All pools.
#[derive(Serialize, Clone, PartialEq, Debug)]
pub(crate) struct PoolListView {
    /// By name.
    pub(crate) pools: Vec<PoolView>,
}

impl View for PoolListView {
    fn table(&self) -> String {
        if self.pools.is_empty() {
            return "No pools: a pool is there once a disk is in it (`cairn disk add`).".to_owned();
        }
        Table::of(&self.pools)
            .words("POOL", |pool| &pool.name)
            .number("DISKS", |pool| pool.disks)
            .number("NODES", |pool| pool.nodes)
            .number("CAPACITY", |pool| ByteSize(pool.capacity_bytes))
            .number("USED", |pool| ByteSize(pool.used_bytes))
            .number("LARGEST VOLUME", |pool| ByteSize(pool.largest_volume_bytes))
            .render()
    }
}
