//! Comparisons of a volume's replicas: what is asked for, and what is found.

use std::ops::Range;

use cairn_api::ids::{LogIndex, ReplicaId};

/// How fast the block maps are compared.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum ComparisonPace {
    /// In a tenth of the time.
    Background,
    /// Without pauses.
    Full,
}

/// The replicas of a volume that differ from the one that its clients use. A salvage ends it.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Difference {
    /// How often the volume had been salvaged.
    pub generation: u8,
    /// Those replicas, in rising order.
    pub set_aside: Vec<ReplicaId>,
}

/// What a comparison of the block maps has found.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Comparison {
    /// The replica that the others were compared with.
    pub leader: ReplicaId,
    /// The index at which the last part was compared.
    pub index: LogIndex,
    /// The followers that took part to the end.
    pub followers: Vec<ComparedReplica>,
}

/// How a follower differs from its leader.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct ComparedReplica {
    /// The follower.
    pub replica: ReplicaId,
    /// Whether it has applied other entries, or has another attachment, size, snapshots or members.
    pub is_state_different: bool,
    /// Blocks in the leaves that differ, in the volume or in a snapshot.
    pub different_blocks: u64,
    /// The first few ranges of them.
    pub ranges: Vec<Range<u64>>,
    /// Equal for followers that differ in the same way.
    pub version: u64,
}

impl ComparedReplica {
    /// Whether it differs at all.
    pub const fn differs(&self) -> bool {
        self.is_state_different || self.different_blocks > 0
    }
}
