//! Blocks that a read has found corrupt, and how long their repair is waited for.

use std::time::Duration;

use bytes::Bytes;
use cairn_api::ids::GroupId;
use cairn_format::peer::RepairSource;

/// A block that was asked for during so long, and not all members have answered, counts as lost: longer than the restart
/// of a node takes, shorter than most initiators' patience with a device.
pub(crate) const TIMEOUT: Duration = Duration::from_secs(20);

/// Blocks that lie together, of which some were not read as they should be.
#[derive(Debug)]
pub(crate) struct Loss {
    pub(crate) group: GroupId,
    /// Where they belong.
    pub(crate) source: RepairSource,
    /// The address of the first one there.
    pub(crate) at: u64,
    /// The disk's block of the first one.
    pub(crate) block: u64,
    pub(crate) crcs: Vec<u32>,
    /// What the disk gave, if it gave anything.
    pub(crate) data: Option<Bytes>,
}
