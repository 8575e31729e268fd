//! Labels of volumes, and other names, that several programs know.

/// Witnesses prefer the disks of this pool to those of their volume's.
pub const WITNESS_POOL: &str = "witness";

/// NAMESPACE/NAME of the claim that has the volume, or had it last.
pub const CLAIM: &str = "cairn.storage/claim";
/// The StorageClass of that claim.
pub const CLASS: &str = "cairn.storage/class";
/// In a backup: the tenant of its volume.
pub const TENANT: &str = "cairn.storage/tenant";
/// In a backup: the zones of its volume, separated by commas.
pub const ZONES: &str = "cairn.storage/zones";
/// In a backup: the master key of its volume.
pub const KEY_NAME: &str = "cairn.storage/key-name";
/// In a backup: the pool of its volume.
pub const POOL: &str = "cairn.storage/pool";
/// The setting `sector-size`. A round's notes have it, too.
pub const SECTOR_SIZE: &str = "cairn.storage/sector-size";
/// The start of all labels that Cairn sets.
pub const OWN_PREFIX: &str = "cairn.storage/";
/// The annotation of a claim whose volume sleeps.
pub const SLEEPING: &str = "cairn.storage/asleep";
/// The annotation of a claim that says when its volume last fell asleep or woke.
pub const SLEEP_CHANGED: &str = "cairn.storage/sleep-changed";
/// The label by which a user says that the devices of a Node are its own, although it is a container.
pub const OWN_DEVICES: &str = "cairn.storage/own-devices";
/// The CSI driver's name.
pub const DRIVER: &str = "csi.cairn.storage";
/// The Unix time in seconds since when no claim wants the volume.
pub const ORPHANED: &str = "cairn.storage/orphaned";

/// The revision of the workload that uses the volume ([`crate::history::Rollout`]).
pub const ROLLOUT: &str = "cairn.storage/rollout";
/// The start of the labels that make a volume part of a copy in another cluster. As a label itself, it names the copy.
pub const COPY: &str = "cairn.storage/copy";
/// Names the copy that a volume has left. It outweighs [`COPY`], which a paused worker may still set.
pub const COPY_LEFT: &str = "cairn.storage/copy-left";
/// Followed by the generation that a salvage began from a replica which a copy's worker had fenced. That replica may hold half a round.
/// A worker removes the label once the volume is whole.
pub const COPY_SALVAGED: &str = "cairn.storage/copy-salvaged.";
/// `SECONDS,UNIX_TIME`: the engines fence the volume unless the value changes within so many seconds.
pub const COPY_LEASE: &str = "cairn.storage/copy-lease";
/// The value of [`COPY_LEASE`] when a worker last found that its cluster is not the primary. It fences and unfences nothing.
pub const COPY_LEASE_OVER: &str = "cairn.storage/copy-lease-over";
/// The volume has had all of its primary's settings. Without it, a default may only mean that an earlier release has not copied a setting.
pub const COPY_CONFIGURED: &str = "cairn.storage/copy-configured";
/// The placement settings of its primary that a standby's cluster has refused, as words `NAME:HASH`. The hash is of the standby's value.
pub const COPY_UNMET: &str = "cairn.storage/copy-unmet";
/// The holder of a drain request whose node is emptied before other nodes that retire.
pub const EVICTING_HOLDER: &str = "evict";

/// The key of the label [`COPY_SALVAGED`] for this generation.
pub fn copy_salvaged(generation: u32) -> String {
    format!("{COPY_SALVAGED}{generation}")
}

/// Whether usage reports keep this label.
pub fn is_for_reports(key: &str) -> bool {
    !key.starts_with(OWN_PREFIX) || key == CLAIM || key == CLASS
}
