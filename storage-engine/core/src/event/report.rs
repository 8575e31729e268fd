//! What a core reports about itself: to its engine, to the log and to the metrics.

use bytes::Bytes;
use cairn_api::client::ClientId;
use cairn_api::ids::{GroupId, LogIndex, ReplicaId};

use super::{CheckpointReport, CollectionReport, Damage, Difference, Rows, SpaceStatus};

/// Something that whoever watches a disk wants to know.
#[derive(Debug)]
pub enum Report {
    /// A committed command for an external state machine, in log order.
    Apply {
        /// The group.
        group: GroupId,
        /// Its index.
        index: LogIndex,
        /// The command, exactly as proposed.
        data: Bytes,
    },
    /// Commands that an external state machine has not been given were cut off the log ([`super::Command::CutLog`]). What came of them is in
    /// those that follow.
    Skipped {
        /// The group.
        group: GroupId,
        /// The last entry that is gone.
        upto: LogIndex,
    },
    /// Recovery is over; the core serves. Comes once, before any effect but `Read` and `Write`.
    Recovered(RecoverySummary),
    /// The disk was read, and waits for [`super::Command::Open`] (`Limits::asks_to_open`). If somebody else has it open, or an older copy was put in
    /// its place, it must never come: nothing was written yet.
    AsksToOpen {
        /// The number of this opening of the disk: one more than that of the last one that wrote anything.
        incarnation: u64,
    },
    /// Recovery refuses the disk, by these rows of its decision table; [`Self::DiskFailed`] with the reason follows.
    RecoveryRefused(Rows),
    /// The disk cannot be used any further: its state in memory is void. The driver stops the core.
    DiskFailed(String),
    /// A group's leader, as known here, changed.
    LeaderChanged {
        /// The group.
        group: GroupId,
        /// Who leads.
        leader: Option<ReplicaId>,
        /// Whether it is the local replica.
        is_local: bool,
    },
    /// A client of a shared volume has writes waiting, and is not its writer. Repeated while they wait.
    WantsTakeover(GroupId, ClientId),
    /// Replicas of a volume differ. Repeated until [`super::Command::SetComparison`] has it.
    ReplicasDiffer {
        /// The volume.
        group: GroupId,
        /// The leader that they differ from.
        by: ReplicaId,
        /// Which do.
        difference: Difference,
    },
    /// Damaged blocks were noticed or repaired: for the counters.
    Damage {
        /// The group.
        group: GroupId,
        /// What happened to them.
        damage: Damage,
        /// How many.
        blocks: u64,
    },
    /// Data of a state was received: for the counters.
    CaughtUp {
        /// Bytes.
        bytes: u64,
    },
    /// Blocks of a base were copied into a clone: for the counters.
    Filled {
        /// How many.
        blocks: u64,
    },
    /// Blocks were read through for damage: for the counters.
    Scrubbed {
        /// How many.
        blocks: u64,
        /// A pass has come to its end.
        is_over: bool,
    },
    /// Whether the disk keeps the structures that a start reads. If not, it must be evacuated while it still runs.
    Startable(bool),
    /// A request has waited for its volume's limits: for the counters.
    Throttled {
        /// The volume.
        group: GroupId,
        /// Nanoseconds.
        nanos: u64,
    },
    /// A checkpoint is durable: for the counters.
    Checkpointed(CheckpointReport),
    /// Live blocks were moved, or a segment is empty: for the counters.
    Collected(CollectionReport),
    /// What the disk's space is used for: at the start, and at most once a second, when it has changed.
    Space(SpaceStatus),
    /// The volumes whose clients have waited here for long, each with its oldest request's age: every second while there are any,
    /// and once when there are none any more.
    Stalled(Vec<(GroupId, std::time::Duration)>),
    /// A client's read or write was answered: for the counters.
    Served {
        /// The volume.
        group: GroupId,
        /// Whether it was a write.
        is_write: bool,
        /// Its length.
        bytes: u32,
        /// Nanoseconds from its arrival to its reply.
        nanos: u64,
    },
    /// A stage of a write took so long: for the histograms.
    Measured {
        /// Which stage.
        stage: Stage,
        /// Nanoseconds.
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
    /// From proposal to the majority's acknowledgement.
    Replication,
    /// From proposal to apply.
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
    /// Which opening of the log this is: higher than any before.
    pub incarnation: u64,
    /// Whether a torn tail was cut off.
    pub torn_tail: bool,
    /// The rows of the decision table that were met.
    pub rows: Rows,
    /// Groups found.
    pub groups: Vec<GroupId>,
}
