//! What a core reports about itself: to its engine, to the log and to the metrics.

use bytes::Bytes;
use cairn_api::client::ClientId;
use cairn_api::ids::{GroupId, LogIndex, ReplicaId};

use super::{CheckpointReport, CollectionReport, Damage, Difference, Rows, SpaceStatus};

/// A notification from a core to its engine.
#[derive(Debug)]
pub enum Report {
    /// A committed command for an external state machine, in log order.
    Apply {
        /// The group.
        group: GroupId,
        /// The command's log index.
        index: LogIndex,
        /// The command, exactly as proposed.
        data: Bytes,
    },
    /// Log compaction ([`super::Command::CutLog`]) dropped commands that the external state machine has not applied.
    /// The commands that follow contain a snapshot of their result.
    Skipped {
        /// The group.
        group: GroupId,
        /// The last entry that was dropped.
        upto: LogIndex,
    },
    /// Recovery has finished, and the core serves. Reported once, before any effect but `Read` and `Write`.
    Recovered(RecoverySummary),
    /// The disk was read but not yet written, and the core waits for [`super::Command::Open`] (`Limits::asks_to_open`).
    /// That must never be sent if the disk is open elsewhere, or was replaced by an older copy of itself.
    AsksToOpen {
        /// The number of this opening of the disk: one more than that of the last opening that wrote anything.
        incarnation: u64,
    },
    /// Recovery refuses the disk, by these rows of its decision table; [`Self::DiskFailed`] with the reason follows.
    RecoveryRefused(Rows),
    /// The disk has failed, and the core's state in memory is invalid. The driver stops the core.
    DiskFailed(String),
    /// A group's leader, as known here, changed.
    LeaderChanged {
        /// The group.
        group: GroupId,
        /// The new leader, if there is one.
        leader: Option<ReplicaId>,
        /// Whether the new leader is the replica on this disk.
        is_local: bool,
    },
    /// A client of a shared volume has writes waiting, and is not its writer. Repeated while they wait.
    WantsTakeover(GroupId, ClientId),
    /// Replicas of a volume differ. Repeated until [`super::Command::SetComparison`] confirms that this is recorded.
    ReplicasDiffer {
        /// The volume.
        group: GroupId,
        /// The leader that they differ from.
        by: ReplicaId,
        /// The replicas that differ.
        difference: Difference,
    },
    /// For metrics: corrupt blocks were detected, repaired or found unrepairable.
    Damage {
        /// The group.
        group: GroupId,
        /// What happened to the blocks.
        damage: Damage,
        /// The number of blocks.
        blocks: u64,
    },
    /// For metrics: data of a state transfer was received.
    CaughtUp {
        /// The bytes received.
        bytes: u64,
    },
    /// For metrics: flattening has copied blocks from a clone's base.
    Filled {
        /// The number of blocks copied.
        blocks: u64,
    },
    /// For metrics: blocks were scrubbed.
    Scrubbed {
        /// The number of blocks scrubbed.
        blocks: u64,
        /// Whether this completes a scrub pass.
        is_over: bool,
    },
    /// Whether the metadata that recovery reads is intact. If not, the disk must be evacuated before it stops.
    Startable(bool),
    /// For metrics: a request was delayed by its volume's QoS limits.
    Throttled {
        /// The volume.
        group: GroupId,
        /// The delay in nanoseconds.
        nanos: u64,
    },
    /// For metrics: a checkpoint has become durable.
    Checkpointed(CheckpointReport),
    /// For metrics: garbage collection has relocated live blocks or emptied a segment.
    Collected(CollectionReport),
    /// The disk's space usage. Reported at the start, and then at most once a second if it has changed.
    Space(SpaceStatus),
    /// The volumes whose client requests are stalled here, each with the age of its oldest request. Reported every
    /// second while there are any, and once more, empty, afterwards.
    Stalled(Vec<(GroupId, std::time::Duration)>),
    /// For metrics: a client's read or write has completed.
    Served {
        /// The volume.
        group: GroupId,
        /// Whether the request was a write.
        is_write: bool,
        /// The request's length.
        bytes: u32,
        /// The request's latency in nanoseconds, from arrival to reply.
        nanos: u64,
    },
    /// For latency histograms: the duration of one stage of a write.
    Measured {
        /// The stage that was timed.
        stage: Stage,
        /// The stage's duration in nanoseconds.
        nanos: u64,
    },
}

/// A stage of a request's path, for measurement.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub enum Stage {
    /// From a record's arrival at the log to the submission of its frame.
    Queue,
    /// From a frame's submission to its completion.
    Disk,
    /// From an entry's proposal to its acknowledgement by a quorum.
    Replication,
    /// From an entry's proposal until it is applied.
    Commit,
}

/// What recovery found.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct RecoverySummary {
    /// Frames read.
    pub frames: u64,
    /// Entries found.
    pub entries: u64,
    /// Segments in use.
    pub segments: u32,
    /// The number of this opening of the log, higher than any before.
    pub incarnation: u64,
    /// Whether a torn tail was cut off.
    pub torn_tail: bool,
    /// The rows of recovery's decision table that applied to this disk.
    pub rows: Rows,
    /// Groups found.
    pub groups: Vec<GroupId>,
}
