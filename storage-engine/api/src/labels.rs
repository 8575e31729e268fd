//! Labels of volumes, and other names, that several programs know.

/// NAMESPACE/NAME of the claim that has the volume, or had it last.
pub const CLAIM: &str = "cairn.storage/claim";
/// The Unix time in seconds since when no claim wants the volume.
pub const ORPHANED: &str = "cairn.storage/orphaned";

/// The revision of the workload that uses the volume ([`crate::history::Rollout`]).
pub const ROLLOUT: &str = "cairn.storage/rollout";
/// The holder of a drain request whose node is emptied before other nodes that retire.
pub const EVICTING_HOLDER: &str = "evict";
