//! Labels of volumes, and other names, that several programs know.

/// NAMESPACE/NAME of the claim that has the volume, or had it last.
pub const CLAIM: &str = "cairn.storage/claim";
/// The Unix time in seconds since when no claim wants the volume.
pub const ORPHANED: &str = "cairn.storage/orphaned";

/// The revision of the workload that uses the volume ([`crate::history::Rollout`]).
pub const ROLLOUT: &str = "cairn.storage/rollout";
/// The start of the labels that make a volume part of a copy in another cluster. As a label itself, it names the copy.
pub const COPY: &str = "cairn.storage/copy";
/// `SECONDS,UNIX_TIME`: the engines fence the volume unless the value changes within so many seconds.
pub const COPY_LEASE: &str = "cairn.storage/copy-lease";
/// The holder of a drain request whose node is emptied before other nodes that retire.
pub const EVICTING_HOLDER: &str = "evict";
