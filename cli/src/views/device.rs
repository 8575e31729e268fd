//! Devices that are or could be disks, and the pools that disks are in.

use cairn_api::control;
use cairn_api::units::ByteSize;
use serde::Serialize;

use super::table::Table;
use super::{DiskView, View, non_empty, or_nothing};

/// A block device of a node.
#[derive(Serialize, Clone, PartialEq, Debug)]
pub(crate) struct DeviceView {
    pub(crate) node: String,
    /// A stable path, such as one below `/dev/disk/by-id`, if the device has one.
    pub(crate) path: String,
    /// The kernel's name for the device, such as `sdb`.
    pub(crate) name: String,
    pub(crate) model: Option<String>,
    pub(crate) serial: Option<String>,
    pub(crate) size_bytes: u64,
    pub(crate) rotational: bool,
    /// Whether the device is empty and not in use.
    pub(crate) usable: bool,
    /// Why the device is not usable.
    pub(crate) reason: Option<String>,
    /// The disk's ID, if Cairn has formatted the device.
    pub(crate) disk_id: Option<String>,
    /// The device's other paths.
    pub(crate) links: Vec<String>,
}

impl DeviceView {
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

#[derive(Serialize, Clone, PartialEq, Debug)]
pub(crate) struct DeviceListView {
    /// Sorted by node, then by name.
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

#[derive(Serialize, Clone, PartialEq, Debug)]
pub(crate) struct PoolView {
    pub(crate) name: String,
    pub(crate) disks: u32,
    /// The number of nodes with a healthy disk in the pool.
    pub(crate) nodes: u32,
    /// The usable capacity of all the pool's disks. Each replica counts against it.
    pub(crate) capacity_bytes: u64,
    pub(crate) used_bytes: u64,
    /// The size of the largest volume that fits in the free space.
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

#[derive(Serialize, Clone, PartialEq, Debug)]
pub(crate) struct PoolListView {
    /// Sorted by name.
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
