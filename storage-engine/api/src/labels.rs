//! Names that several programs know. The labels that Cairn sets on volumes are in [`crate::notes`].

/// Witnesses prefer the disks of this pool to those of their volume's pool.
pub const WITNESS_POOL: &str = "witness";
/// The annotation of a PVC whose volume sleeps in a backup.
pub const SLEEPING: &str = "cairn.storage/asleep";
/// The annotation of a PVC that says when its volume last fell asleep or woke.
pub const SLEEP_CHANGED: &str = "cairn.storage/sleep-changed";
/// The label by which a user says that the devices of a Node are its own, although it is a container.
pub const OWN_DEVICES: &str = "cairn.storage/own-devices";
/// The CSI driver's name.
pub const DRIVER: &str = "csi.cairn.storage";
/// The holder of a drain request whose node is emptied before other nodes that retire.
pub const EVICTING_HOLDER: &str = "evict";
