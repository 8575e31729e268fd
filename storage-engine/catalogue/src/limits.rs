//! Limits on counts and sizes, and the validation that needs no catalogue, so that an invalid request is rejected at once.

use cairn_api::limits::{LimitError, VolumeLimits};
use cairn_api::names;
use cairn_api::units::{BLOCK_BYTES, ByteSize};

use crate::change::{Refusal, invalid};

/// The largest volume in bytes: 64 TiB keeps a volume's map within what a disk's thread can page.
pub const VOLUME_BYTES_MAX: u64 = 64 << 40;
/// The most volumes in a cluster. Each costs every engine some memory for its catalogue entry.
pub const VOLUMES_MAX: usize = 100_000;
/// The most nodes in a cluster, since every disk thread may have a connection to every other.
pub const NODES_MAX: usize = 1_000;
/// The most disks of one node.
pub const DISKS_PER_NODE_MAX: usize = 64;
/// The most volumes in a group snapshot. Their writes are quiesced for as long as it takes to reach all leaders.
pub const TOGETHER_MAX: usize = 64;
/// The longest wrapped key in bytes: several times what any key service makes of the 96 bytes of an envelope.
pub const WRAPPED_BYTES_MAX: usize = 4096;

/// Validates a volume's name, size and replica count.
pub fn check_volume(name: &str, size_bytes: u64, replicas: usize) -> Result<(), Refusal> {
    if !names::is_storable(name) {
        return Err(invalid("name", name, names::RULE));
    }
    check_size(size_bytes)?;
    check_replicas(replicas)
}

/// Checks how many replicas a volume is to have.
pub fn check_replicas(replicas: usize) -> Result<(), Refusal> {
    if matches!(replicas, 1 | 2 | 3 | 5) {
        Ok(())
    } else {
        Err(invalid("replicas", replicas, "a volume has 1, 2, 3 or 5 replicas"))
    }
}

/// Checks how many members a volume's group is to have, a witness included.
pub(crate) fn check_members(members: usize) -> Result<(), Refusal> {
    match members {
        2 => Err(invalid("replicas", members, "two replicas need a witness")),
        _ => check_replicas(members),
    }
}

/// Checks a volume's capacity.
pub fn check_size(size_bytes: u64) -> Result<(), Refusal> {
    if size_bytes == 0 || !size_bytes.is_multiple_of(BLOCK_BYTES) || size_bytes > VOLUME_BYTES_MAX {
        let rule = format!(
            "that is {}; choose a positive multiple of {BLOCK_BYTES} bytes, up to {}",
            ByteSize(size_bytes),
            ByteSize(VOLUME_BYTES_MAX)
        );
        return Err(invalid("size_bytes", size_bytes, rule));
    }
    Ok(())
}

/// Validates a volume's QoS limits.
pub fn check_limits(limits: &VolumeLimits) -> Result<(), Refusal> {
    let refused = |error: LimitError| Refusal::Invalid {
        what: error.what,
        value: error.value,
        rule: error.rule,
    };
    limits.check().map_err(refused)
}

/// Validates a snapshot's name.
pub fn check_snapshot_name(name: &str) -> Result<(), Refusal> {
    if names::is_storable(name) {
        return Ok(());
    }
    Err(invalid("snapshot name", name, names::RULE))
}

/// Validates a new name before a command is proposed. `what` names the parameter in the refusal.
pub fn check_new_name(what: &'static str, name: &str) -> Result<(), Refusal> {
    if names::is_valid_new(name) {
        return Ok(());
    }
    Err(invalid(what, name, names::RULE))
}

/// The meta group's target size. Fewer members tolerate no failure, and more only slow down each decision.
pub const META_MEMBERS: std::ops::RangeInclusive<usize> = 3..=5;
