//! Blocks that a read has found corrupt, and how long their repair is waited for.

use std::time::Duration;

use bytes::Bytes;
use cairn_api::ids::GroupId;
use cairn_format::peer::RepairSource;

/// A corrupt block counts as lost after this time, even if some members have not answered. It is longer than a node's
/// restart, and shorter than the device timeout of most initiators.
pub(crate) const TIMEOUT: Duration = Duration::from_secs(20);

/// A run of contiguous disk blocks, of which some were unreadable or failed their checksums.
#[derive(Debug)]
pub(crate) struct Loss {
    pub(crate) group: GroupId,
    /// Whether the blocks belong to the volume or to the payload of an entry.
    pub(crate) source: RepairSource,
    /// The address of the first block within `source`.
    pub(crate) at: u64,
    /// The disk address of the first block.
    pub(crate) block: u64,
    pub(crate) crcs: Vec<u32>,
    /// The bytes that were read; `None` if the read failed.
    pub(crate) data: Option<Bytes>,
}
