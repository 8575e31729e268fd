//! Requests to compare a volume's replicas, and their results.

use std::ops::Range;

use cairn_api::ids::{LogIndex, ReplicaId};

/// How fast the block maps are compared.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum ComparisonPace {
    /// The comparison runs a tenth of the time, and pauses otherwise.
    Background,
    /// The comparison runs without pauses.
    Full,
}

/// The replicas of a volume that differ from the one that its clients use. A salvage resolves the difference.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Difference {
    /// How often the volume had been salvaged when the difference was found.
    pub generation: u8,
    /// The replicas that differ, and so may not serve clients, in ascending order.
    pub set_aside: Vec<ReplicaId>,
}

/// The result of comparing the block maps of a volume's replicas.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Comparison {
    /// The replica that the others were compared with.
    pub leader: ReplicaId,
    /// The log index at which the last range of the maps was compared.
    pub index: LogIndex,
    /// The results of the followers that answered until the comparison ended.
    pub followers: Vec<ComparedReplica>,
}

/// How a follower differs from its leader.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct ComparedReplica {
    /// The follower.
    pub replica: ReplicaId,
    /// Whether the follower has applied other entries, or has another attachment, size, snapshots or members.
    pub is_state_different: bool,
    /// The number of blocks covered by block map leaves that differ, in the volume or in a snapshot.
    pub different_blocks: u64,
    /// The first few block ranges that differ.
    pub ranges: Vec<Range<u64>>,
    /// A hash of the difference, equal for followers that differ from the leader in the same way.
    pub version: u64,
}

impl ComparedReplica {
    /// Whether the follower differs from its leader in its state or in any block.
    pub const fn differs(&self) -> bool {
        self.is_state_different || self.different_blocks > 0
    }
}
