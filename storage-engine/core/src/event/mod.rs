//! What goes into a core and what comes out: the whole interface between the state machine and its driver.
//!
//! A driver collects what has happened, reads the clock, hands each event to `Core::handle`, then calls `Core::poll`
//! once, and carries out the effects in order. That is how group commit works: all events handled before one `poll` may
//! share a log frame. A driver that can send meanwhile calls the halves of `poll`, `Core::answer` and `Core::settle`.

mod admission;
mod attachment;
mod changes;
mod comparison;
mod decryption;
mod history;
mod lost_blocks;
mod rebuild;
mod report;
mod restore;
mod row;
mod space;
mod write_barrier;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use cairn_api::block::{BlockError, BlockOp, BlockReply, DeviceInfo, Tag};
use cairn_api::client::ClientId;
use cairn_api::holder::Holder;
use cairn_api::ids::{DiskId, Epoch, GroupId, LogIndex, NodeId, ReplicaId, SnapshotId, Term};
use cairn_api::limits::VolumeLimits;
use cairn_crypto::VolumeCipher;
use cairn_format::peer::PeerMessage;

use crate::config::ComparisonMode;
use crate::map::{HeadSpace, SnapshotSpace};
use crate::membership::{Membership, replica_last};

pub use self::admission::{Admission, Inquiry, Machine, Since, is_superseded};
pub use self::attachment::{AttachmentChange, Writer};
pub use self::changes::{ChangesPart, ChangesRequest};
pub use self::comparison::{ComparedReplica, Comparison, ComparisonPace, Difference};
pub use self::decryption::Decryption;
pub use self::history::{HistoryStatus, HistoryStep};
pub use self::lost_blocks::{LostBlocks, LostRange, RepairStep};
pub use self::rebuild::{Backlog, RebuildLimit};
pub use self::report::{RecoverySummary, Report, Stage};
pub use self::restore::{CHUNK_BLOCKS, RestoreStep, Supplied};
pub use self::row::{Row, Rows};
pub use self::space::{BIN_WAIT, CheckpointReport, CollectionReport, Shortages, SpaceStatus, Waiter};
pub use self::write_barrier::{BARRIER_TIME_MAX, BarrierRequest, BarrierStep};
pub use cairn_format::base::Base;
pub use cairn_format::member::{Member, MemberChange, MemberKind, Salvage};
pub use cairn_format::standing::{Account, Opened, Standing};

/// Identifies a disk operation until it completes.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct IoId(pub u64);

/// A byte range of the disk that one read covers.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ReadRange {
    /// The start in bytes from the beginning of the disk; block-aligned.
    pub offset: u64,
    /// The length in bytes; a multiple of the block size.
    pub length: u32,
}

/// Names an open device (a frontend connection's view of a volume) within one core; chosen by the driver.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct DeviceId(pub u64);

/// Names a control command until its reply; chosen by the driver.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct CommandId(pub u64);

/// Why a disk operation failed.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum DiskFault {
    /// The operating system returned this error.
    #[error("{0}")]
    Os(String),
    /// A short read or write: the device is smaller than its superblock says.
    #[error("the disk ended early: {done} of {asked} bytes")]
    Short {
        /// Bytes transferred.
        done: u64,
        /// Bytes asked for.
        asked: u64,
    },
}

/// The parameters that a Raft group was created with, identical on all members. [`Membership`] has its current members.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct GroupSpec {
    /// The id of the Raft group, unique in the cluster.
    pub group: GroupId,
    /// The volume's initial size in blocks, before any [`Command::Resize`]; 0 for the meta group.
    pub size_blocks: u64,
    /// For a clone, the snapshot on the same disks that its unwritten blocks are read from.
    pub base: Option<Base>,
    /// The initial members: 1, 3 or 5. The last of three may be a witness.
    pub members: Vec<Member>,
}

impl GroupSpec {
    /// The highest replica id among the initial members. Replicas that join later have higher ids.
    pub fn replica_last(&self) -> ReplicaId {
        replica_last(&self.members)
    }
}

/// A control plane's request to a core. Those marked as not persisted reply at once, and last until the core stops.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Command {
    /// Create the local replica of a group. Idempotent.
    ///
    /// A replica that joins later gets the group's original specification and a new id. It is a member once
    /// [`MemberChange::AddLearner`] has been committed.
    CreateGroup {
        /// The parameters that the group was created with.
        spec: GroupSpec,
        /// The id of the replica on this disk.
        replica: ReplicaId,
    },
    /// Delete the local replica of a group permanently. Idempotent. A removed member may be deleted only once a quorum
    /// of the remaining voters has durably recorded the removal ([`GroupStatus::durable_revision`]): applying it is not
    /// enough.
    DropGroup(GroupId),
    /// Make one membership change, on the group's leader. Idempotent. Replies when the change is applied there. A
    /// change that would endanger the group is refused, with the reason and the remedy. [`MemberChange::Salvage`] is
    /// sent to its survivor instead, which need not lead.
    ChangeMembers {
        /// The group.
        group: GroupId,
        /// The membership change to make.
        change: MemberChange,
    },
    /// Promote a learner and remove another member, on the group's leader. Idempotent. The removal is proposed as soon
    /// as the promotion is applied, and the reply comes when the removal is. A leader that is itself to be removed
    /// transfers leadership and refuses. After an error the promotion may have happened: retry, or send
    /// [`MemberChange::Remove`].
    SwapMember {
        /// The group.
        group: GroupId,
        /// The learner to promote.
        promote: ReplicaId,
        /// The member to remove.
        remove: ReplicaId,
    },
    /// Expand a volume to at least this size, on its leader. Idempotent. Replies when that is applied there.
    Resize {
        /// The volume.
        group: GroupId,
        /// The new size in blocks.
        size_blocks: u64,
    },
    /// Update a volume's size, QoS limits and writer in its local gateway, if there is one. Requests within the new
    /// size wait until the group has expanded, and a smaller size is ignored. New limits apply to queued requests too.
    UpdateVolume {
        /// The volume.
        group: GroupId,
        /// The volume's size, including an expansion in progress.
        size_bytes: u64,
        /// The volume's QoS limits.
        limits: VolumeLimits,
        /// The client that may write, if the volume is shared. Ignored if a later term is known.
        writer: Writer,
    },
    /// Answers [`Report::WantsTakeover`]: the client cannot become the writer now.
    RefuseTakeover {
        /// The volume.
        group: GroupId,
        /// The client that asked.
        client: ClientId,
        /// The error that the client's waiting writes fail with.
        error: BlockError,
    },
    /// Update a volume's members in its local gateway, if there is one. Gateways usually learn of changes from the
    /// members, but one that was idle while all of them were replaced has none left to ask.
    UpdateMembers {
        /// The volume.
        group: GroupId,
        /// The revision of this membership (`Membership::revision`). The command is ignored unless it is newer.
        revision: LogIndex,
        /// The volume's current voters.
        voters: Vec<Member>,
    },
    /// Create a snapshot of a volume, on its leader. Idempotent. Replies with the log index of its entry once that is
    /// applied.
    CreateSnapshot {
        /// The volume.
        group: GroupId,
        /// The snapshot's id, which must be above those of all snapshots that the volume has ever had.
        snapshot: SnapshotId,
    },
    /// Delete a snapshot of a volume, on its leader. Idempotent.
    DeleteSnapshot {
        /// The volume.
        group: GroupId,
        /// The id of the snapshot within its volume.
        snapshot: SnapshotId,
    },
    /// List one page of the blocks that changed between two snapshots, on any replica that has both.
    Changes(ChangesRequest),
    /// Quiesce a volume's writes, or snapshot it while they are quiesced, on its leader: for a group snapshot.
    WriteBarrier(BarrierRequest),
    /// A step of restoring a volume from a backup, on its leader.
    Restore(GroupId, RestoreStep),
    /// A step of repairing a volume's lost blocks, on any of its replicas.
    Repair(GroupId, RepairStep),
    /// Manage a volume's recovery points or revert it, on its leader.
    History(GroupId, HistoryStep),
    /// List one page of the blocks that a revert to the snapshot `to` would write. `from` is ignored.
    ChangesBack(ChangesRequest),
    /// Compare the block maps of a volume's replicas, on its leader. Replies when all of them are compared.
    Compare(GroupId, ComparisonPace),
    /// Set whether replicas are compared, and pass on the differences that the catalogue has recorded. Not persisted.
    SetComparison(ComparisonMode, Vec<(GroupId, Difference)>),
    /// List the snapshots of a local replica, with the space that each uses.
    Snapshots(GroupId),
    /// Commit a command of an external state machine (the meta group). Replies when it is committed and has been
    /// delivered in [`Report::Apply`], or with [`CommandError::NotLeader`].
    Propose {
        /// The group.
        group: GroupId,
        /// The command: 1 byte to 1 MiB.
        data: Bytes,
    },
    /// Wait until this leader has applied everything committed before the command, for a linearizable read.
    ReadBarrier(GroupId),
    /// Start delivering a group's committed commands to its external state machine, from the entry after `applied`.
    /// Sent once, before the group's first `Apply`.
    StartApply {
        /// The group.
        group: GroupId,
        /// The last log index that the state machine has applied.
        applied: LogIndex,
    },
    /// Compact the local log of an external state machine's group, whose later commands contain a snapshot of its
    /// state. Idempotent. A restart before the next checkpoint undoes it.
    CutLog {
        /// The group.
        group: GroupId,
        /// The last entry to drop from the log.
        behind: LogIndex,
        /// The last of the commands that contain the snapshot. The cut is refused until it is applied here.
        complete: LogIndex,
    },
    /// Detach a volume from its current holder.
    Detach {
        /// The volume, with its members.
        spec: GroupSpec,
        /// Whether to detach even if the holder is alive.
        force: bool,
    },
    /// Attach a volume to a named client, or detach it from one. Replies with the attachment's new epoch.
    Attach {
        /// The volume, with its members.
        spec: GroupSpec,
        /// The new holder, and the condition for the change.
        change: AttachmentChange,
    },
    /// Send an inquiry to a volume's leader, on whichever disk. Fails with [`CommandError::Busy`] if no leader answers
    /// in time; an [`Inquiry::Record`] may take effect even so.
    Inquire {
        /// The volume, with its members.
        spec: GroupSpec,
        /// The request for the leader.
        inquiry: Inquiry,
        /// How long to try to reach a leader.
        timeout: Duration,
    },
    /// Open the disk for writing: the answer to [`Report::AsksToOpen`].
    Open,
    /// Transfer all leaderships to other members, and refuse new ones. Replies when none is left.
    HandOver,
    /// Set whether this disk leaves leadership to others where possible. It still serves and votes, and leads groups
    /// that no other disk can. Not persisted.
    AvoidLeading(bool),
    /// Limit or pause rebuilds. Not persisted.
    LimitRebuilds(RebuildLimit),
    /// Set the nodes in this core's zone, where its gateways prefer their volumes' leaders. Not persisted.
    SetZone(BTreeSet<NodeId>),
    /// Set the nodes, such as downgraded ones, that cannot decode requests with their connection's age. Not persisted.
    SetNodesWithoutStandings(BTreeSet<NodeId>),
    /// Set the volumes that are exported over iSCSI, whose writes wait only briefly on a full disk. Not persisted.
    SetIscsiVolumes(BTreeSet<GroupId>),
    /// Set the volumes that continue with one copy when their witness is full, instead of waiting. Not persisted.
    SetAloneVolumes(BTreeSet<GroupId>),
    /// Set the members of volumes with a witness that have finished joining. Only these are promoted again after a
    /// demotion. Not persisted.
    SetJoinedReplicas(BTreeSet<ReplicaId>),
    /// Set the lost disks that a user has removed. No replica keeps its state for a witness on one of them. Not persisted.
    SetRemovedDisks(BTreeSet<DiskId>),
    /// Change `Limits::map_bytes_max`. Replies at once; later turns evict any excess. Refused if the old or the new value is 0.
    SetMapMemory(u64),
    /// The device has expanded to this many bytes. Replies once both superblocks have the new size. The space is usable
    /// after the next checkpoint.
    Grow(u64),
    /// Report the status of every replica on this disk.
    Inspect,
    /// Report the status of this disk's replicas of these groups.
    InspectOnly(Vec<GroupId>),
    /// Count the groups that have a replica on this disk.
    CountGroups,
    /// List the groups whose status may have changed since the last such command: all but those that kept hibernating.
    TakeActive,
    /// Start or stop scrubbing the disk.
    Scrub(ScrubRequest),
    /// Report the progress of the disk's scrub.
    ScrubStatus,
    /// Make a checkpoint soon, whether or not one is due.
    Checkpoint,
    /// Report the disk's space usage.
    Space,
    /// Pass in the cluster's disks that have data in the recycle bin, each with the time of its last deletion. Replies
    /// with the writes and rebuilds that have run out of capacity on them since the last such command.
    TakeShortages(Arc<BTreeMap<DiskId, u64>>),
    /// Compute a digest of a volume's content, equal on identical replicas. Takes time linear in its size.
    Digest(GroupId),
}

/// Why a command failed.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum CommandError {
    /// Another member leads.
    #[error("this replica does not lead the group")]
    NotLeader {
        /// The current leader, if known.
        leader: Option<Member>,
    },
    /// This disk has no replica of the group.
    #[error("group {0} is not on this disk")]
    UnknownGroup(GroupId),
    /// Leadership moved before the command was committed, so it may or may not take effect.
    #[error("leadership moved before the command was committed")]
    Uncertain,
    /// The disk is full.
    #[error("no space left on the disk")]
    NoSpace,
    /// Temporarily impossible, for this reason. A retry may succeed soon.
    #[error("{0}: ask again")]
    Busy(&'static str),
    /// Refused, with the reason.
    #[error("{0}")]
    Refused(String),
}

/// The result of a [`Command`] that succeeded.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum CommandReply {
    /// The command succeeded, and has nothing to return.
    Done,
    /// The command was committed at this log index.
    Committed(LogIndex),
    /// The volume's attachment has changed, and has this epoch.
    Attached(Epoch),
    /// The leader's reply to [`Inquiry::Account`].
    Account(Account),
    /// The status of each local replica that was asked for.
    Groups(Vec<GroupStatus>),
    /// The number of groups ([`Command::CountGroups`]) or of repaired blocks ([`RepairStep::Supply`]).
    Count(usize),
    /// Whether the scrub that [`RepairStep::Verify`] asks for is complete.
    Verified(bool),
    /// The groups whose status may have changed ([`Command::TakeActive`]).
    Active(Vec<GroupId>),
    /// A volume's digest.
    Digest(u32),
    /// The result of [`Command::Compare`].
    Compared(Comparison),
    /// One page of changed blocks.
    Changes(ChangesPart),
    /// The numbers of the backup chunks that clients wait for during a restore.
    Wanted(Vec<u64>),
    /// The snapshots of a replica, oldest first.
    Snapshots(Vec<SnapshotSpace>),
    /// The progress of the disk's scrub.
    Scrub(ScrubStatus),
    /// What the disk's space is used for.
    Space(SpaceStatus),
    /// The writes and rebuilds that wait for the recycle bin to free space.
    Shortages(Shortages),
}

/// A request to start or stop scrubbing a disk.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ScrubRequest {
    /// Start a scrub pass. If one is running, it continues at this rate.
    Begin {
        /// The scrub rate in bytes per second; `None` for the configured one.
        bytes_per_s: Option<u64>,
    },
    /// Start a scrub pass that also scans the disk's whole surface. A running pass without such a scan is replaced.
    BeginSurface {
        /// The scrub rate in bytes per second; `None` for the configured one.
        bytes_per_s: Option<u64>,
    },
    /// Stop the running pass. The next one starts on schedule.
    Stop,
    /// The engine is about to stop. Replace the pass by a short one, of the superblocks and the unused space that the next start reads.
    BeforeStop,
}

/// What one scrub pass has read and found.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct ScrubReport {
    /// Blocks read.
    pub blocks: u64,
    /// The corrupt blocks found and repaired during the pass, by it or by readers, and all that it could not repair,
    /// even if known before. A corrupt metadata structure counts as one block.
    pub damage: DamageCounts,
    /// How long the pass took, or has taken so far.
    pub took: Duration,
}

/// The progress and schedule of a disk's scrubbing.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ScrubStatus {
    /// The pass that is running, if any.
    pub running: Option<ScrubReport>,
    /// The rate of the running or next pass, in bytes per second; 0 if passes start only on request.
    pub bytes_per_s: u64,
    /// An estimate of the blocks that the running pass will read in total.
    pub blocks_expected: u64,
    /// The last complete pass since the core started, and how long ago it ended.
    pub last: Option<(ScrubReport, Duration)>,
    /// When the next pass begins.
    pub next_in: Option<Duration>,
}

/// A replica's Raft role.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[allow(missing_docs, reason = "the names are Raft's")]
pub enum Role {
    Leader,
    Follower,
    Candidate,
}

/// The state of one local replica.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct GroupStatus {
    /// The parameters that the group was created with.
    pub spec: GroupSpec,
    /// The group's members, as of the last entry applied here.
    pub membership: Membership,
    /// The last membership change that this replica would know as committed after a restart. A removed replica is
    /// deleted only once this covers its removal on a quorum of the remaining voters.
    pub durable_revision: LogIndex,
    /// The local replica.
    pub replica: ReplicaId,
    /// The replica's Raft role.
    pub role: Role,
    /// The group's leader, if known.
    pub leader: Option<ReplicaId>,
    /// The replica's Raft term.
    pub term: Term,
    /// The replica's commit index.
    pub committed: LogIndex,
    /// The last entry that is applied to the replica's block map.
    pub applied: LogIndex,
    /// The index of the last entry in the replica's log.
    pub last: LogIndex,
    /// The term of the last entry in the replica's log.
    pub last_term: Term,
    /// The replica has discarded its data for a rebuild that is not complete.
    pub is_discarded: bool,
    /// The attachment's epoch.
    pub epoch: Epoch,
    /// The holder of the attachment; [`Holder::NOBODY`] if the volume is detached.
    pub holder: Holder,
    /// The volume's size, as of the last entry applied here.
    pub size_blocks: u64,
    /// The source of unwritten blocks, until a clone is flattened or a restore is complete.
    pub base: Option<Base>,
    /// The block up to which the volume has been copied from its base. It keeps its value once the base is dropped.
    pub filled_blocks: u64,
    /// The space that the replica uses on the disk.
    pub space: HeadSpace,
    /// The number of the volume's snapshots.
    pub snapshots: usize,
    /// The volume's recovery points, which are not counted as snapshots, and its running revert.
    pub history: HistoryStatus,
    /// On the leader, each other member's matched index.
    pub matched: Vec<(ReplicaId, LogIndex)>,
    /// The replica's corrupt blocks that were detected since the core started.
    pub damage: DamageCounts,
    /// The replica's corrupt blocks that no other replica could supply.
    pub lost: LostBlocks,
    /// Whether the drive has recently failed to read a block for a peer. Unlike corruption, that may be transient.
    pub has_read_errors: bool,
    /// The first index in the replica's log. Earlier entries were compacted.
    pub first: LogIndex,
    /// The log index of the private snapshot that a leader keeps for state transfers, if it has one.
    pub mark: Option<LogIndex>,
    /// The progress of the state transfer that the replica is receiving, if any.
    pub catch_up: Option<CatchUpStatus>,
    /// The blocks of free space that the replica has long lacked in order to keep up; 0 if it lacks none.
    pub lacking_blocks: u64,
    /// Whether any volume of the disk was read or written in the last second. Reads of snapshots do not count.
    pub is_disk_busy: bool,
    /// On the leader, voters that are not up to date: they have not caught up since they were offline, or have lagged for long.
    pub behind: Vec<ReplicaId>,
    /// On the leader, the members that are catching up.
    pub backlogs: Vec<Backlog>,
    /// On the leader, whether writes are being slowed so that a lagging member can catch up.
    pub is_slowing_writes: bool,
    /// On the leader, voters that have not answered within an election timeout, or whose disks are stalled.
    pub silent: Vec<ReplicaId>,
    /// On a witness, the log index up to which it stores no payload, because two data replicas have it.
    pub mirrored: Option<LogIndex>,
    /// On a witness, the capacity that its block map uses in addition to [`Self::space`].
    pub witness_index_blocks: u64,
    /// On the leader of a volume with a witness, the data voters that have discarded their data for a state transfer.
    pub emptied: Vec<ReplicaId>,
    /// On the leader, whether writes wait because a data replica is missing and the witness is full.
    pub is_witness_full: bool,
}

impl GroupStatus {
    /// Whether this replica leads a volume with a witness, and is the only voter that has its data.
    pub fn has_one_copy(&self) -> bool {
        self.role == Role::Leader
            && self.membership.all().any(Member::is_witness)
            && self.membership.data_voters().count() == 1 + self.emptied.len()
    }
}

/// The progress of a replica that is receiving a state transfer.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct CatchUpStatus {
    /// The log index of the state that is being transferred.
    pub mark: LogIndex,
    /// The bytes of data received so far.
    pub bytes: u64,
    /// The data blocks of the state that are in place, including those that the replica already had.
    pub staged_blocks: u64,
    /// The data blocks in the leader's map when it offered the state: an estimate of the final `staged_blocks`.
    pub blocks: u64,
    /// The share of the volume's address range that is transferred, in thousandths.
    pub permille: u16,
}

/// What happened to a corrupt or unreadable block.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub enum Damage {
    /// The corruption was detected.
    Found,
    /// The block was fetched from a peer and rewritten.
    Repaired,
    /// No reachable replica has an intact copy of the block.
    Unrepairable,
}

/// Counts of corrupt blocks. A block is counted once until it is repaired.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct DamageCounts {
    /// Blocks that were found corrupt.
    pub found: u64,
    /// Blocks that were fetched from a peer and rewritten.
    pub repaired: u64,
    /// Blocks that no peer could supply.
    pub unrepairable: u64,
}

impl DamageCounts {
    /// Adds `blocks` to the counter that `damage` selects.
    pub fn add(&mut self, damage: Damage, blocks: u64) {
        match damage {
            Damage::Found => self.found += blocks,
            Damage::Repaired => self.repaired += blocks,
            Damage::Unrepairable => self.unrepairable += blocks,
        }
    }
}

/// An input to the core, which its driver passes to `Core::handle`.
#[derive(Debug)]
pub enum Event {
    /// A timer tick. The driver sends one at least every `Timing::tick`.
    Tick,
    /// A complete frame with valid checksums has arrived from a peer core.
    Peer {
        /// The sender's disk.
        from: DiskId,
        /// The messages in the frame.
        messages: Vec<PeerMessage>,
    },
    /// Frames of a peer are arriving, but slowly, as judged by [`crate::Arrivals`].
    PeerSlow(DiskId),
    /// A peer has connected to this core. What it sent on an earlier link, or while it had none, may be lost.
    PeerConnected(DiskId),
    /// The link to a peer is up, so messages sent from here on can arrive.
    PeerUp(DiskId),
    /// The link to a peer broke. Messages in flight on it are lost.
    PeerDown(DiskId),
    /// The driver's send queue to a peer has shrunk, because messages were sent or were dropped with the link.
    PeerDrained {
        /// The peer.
        to: DiskId,
        /// The payload and body bytes that left the queue.
        bytes: usize,
    },
    /// An [`Effect::Write`] ended; durable if `Ok`.
    Written {
        /// The write that completed.
        io: IoId,
        /// Whether the write succeeded.
        result: Result<(), DiskFault>,
    },
    /// An [`Effect::Read`] ended.
    Read {
        /// The read that completed.
        io: IoId,
        /// Exactly the bytes requested, or the error.
        result: Result<Bytes, DiskFault>,
    },
    /// A frontend opened a volume.
    OpenDevice {
        /// A new id for the opened device.
        device: DeviceId,
        /// The volume.
        spec: GroupSpec,
        /// The size and flags that the frontend was given for the volume.
        info: DeviceInfo,
        /// The volume's cipher, the same for all its devices; `None` if it is not encrypted.
        cipher: Option<Arc<VolumeCipher>>,
        /// The client, if it is named. The volume was then attached to it beforehand ([`Command::Attach`]).
        client: Option<ClientId>,
        /// The machine that the connection comes from, and when it was opened.
        admission: Admission,
    },
    /// The frontend is gone; replies to its outstanding requests are dropped.
    CloseDevice(DeviceId),
    /// A frontend's request.
    Device {
        /// The open device that the request is for.
        device: DeviceId,
        /// Identifies the request in its reply.
        tag: Tag,
        /// The block operation to perform.
        op: BlockOp,
    },
    /// A control command.
    Command {
        /// Identifies the command in its reply.
        id: CommandId,
        /// The command to execute.
        command: Command,
    },
}

/// An output of the core: an action that its driver must carry out.
#[derive(Debug)]
pub enum Effect {
    /// Send to a peer core, in order after what was sent before; dropped if the link is down.
    Send {
        /// The peer's disk.
        to: DiskId,
        /// The message.
        message: PeerMessage,
    },
    /// Write these buffers, in order, contiguously at `offset`, durably (`RWF_DSYNC`). Each buffer is whole blocks.
    Write {
        /// Identifies the write in its [`Event::Written`].
        io: IoId,
        /// Bytes from the start of the disk.
        offset: u64,
        /// The data to write.
        buffers: Vec<Bytes>,
    },
    /// Discard (TRIM) this range of the device, which may read as anything afterwards. Only emitted with
    /// [`SpaceSettings::discards`](crate::config::SpaceSettings::discards). It completes with [`Event::Written`], which
    /// is `Ok` even if the device has refused.
    Discard {
        /// Identifies the discard in its [`Event::Written`].
        io: IoId,
        /// Bytes from the start of the disk.
        offset: u64,
        /// The length in bytes; a multiple of the block size.
        length: u64,
    },
    /// Read a range of the disk, and complete with [`Event::Read`].
    Read {
        /// Identifies the read in its [`Event::Read`].
        io: IoId,
        /// The start in bytes from the beginning of the disk; block-aligned.
        offset: u64,
        /// The length in bytes; a multiple of the block size.
        length: u32,
    },
    /// Reply to a frontend's request.
    DeviceReply {
        /// The open device that the request was for.
        device: DeviceId,
        /// The tag of the request.
        tag: Tag,
        /// The request's result.
        result: Result<BlockReply, BlockError>,
    },
    /// Decrypt the data of a frontend's read, on any thread, and reply to the request with it.
    Decrypt {
        /// The open device that the read was for.
        device: DeviceId,
        /// The tag of the read request.
        tag: Tag,
        /// The encrypted data, with the means to decrypt it.
        read: Decryption,
    },
    /// Reply to a control command.
    CommandReply {
        /// The id of the command.
        id: CommandId,
        /// The command's result.
        result: Result<CommandReply, CommandError>,
    },
    /// Pass a report to the engine, for its state machines, log or metrics.
    Report(Report),
}

impl From<Report> for Effect {
    fn from(report: Report) -> Self {
        Self::Report(report)
    }
}
