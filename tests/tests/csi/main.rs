//! The CSI driver on a node of its own, asked as the kubelet asks: its volumes outlive engines and drivers.

mod btrfs;
mod changes;
mod crashes;
mod expansion;
mod files;
mod formatting;
mod freeze;
mod handover;
mod hotplug;
mod kubelet;
mod named_key;
mod pod;
#[path = "../../../csi-driver/src/protocol/mod.rs"]
mod protocol;
mod readers;
mod refusals;
mod releases;
mod restarts;
mod room;
mod sanity;
mod secrecy;
mod sectors;
mod shared;
mod sidecar;
mod silence;
mod traces;
