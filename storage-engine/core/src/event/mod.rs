//! What goes into a core and what comes out: the whole interface between the state machine and its driver.
//!
//! A driver collects what has happened, reads the clock, hands each event to `Core::handle`, then calls `Core::poll`
//! once, and carries out the effects in order. Group commit lives in that rhythm: everything handed over before one
//! `poll` may share a frame. A driver that can send meanwhile calls the halves of `poll`, `Core::answer` and `Core::settle`.

mod admission;
mod attachment;
mod changes;
mod comparison;
mod decryption;
mod history;
mod lost;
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
pub use self::lost::{LostBlocks, LostRange, RepairStep};
pub use self::rebuild::{Backlog, RebuildLimit};
pub use self::report::{RecoverySummary, Report, Stage};
pub use self::restore::{CHUNK_BLOCKS, RestoreStep, Supplied};
pub use self::row::{Row, Rows};
pub use self::space::{BIN_WAIT, CheckpointReport, CollectionReport, Shortages, SpaceStatus, Waiter};
pub use self::write_barrier::{BARRIER_TIME_MAX, BarrierRequest, BarrierStep};
pub use cairn_format::base::Base;
pub use cairn_format::member::{Member, MemberChange, MemberKind, Salvage};
pub use cairn_format::standing::{Account, Opened, Standing};

/// Names a disk operation until its completion.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct IoId(pub u64);

/// Bytes of the disk that are read together.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ReadRange {
    /// Bytes from the start of the disk; a multiple of the block.
    pub offset: u64,
    /// Bytes; a multiple of the block.
    pub length: u32,
}

/// Names an open device (a frontend connection's view of a volume) within one core; chosen by the driver.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct DeviceId(pub u64);

/// Names a control command until its reply; chosen by the driver.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct CommandId(pub u64);

/// Why the disk did not do what it was asked.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum DiskFault {
    /// The operating system refused, with this error.
    #[error("{0}")]
    Os(String),
    /// Fewer bytes than asked: the device is shorter than its superblock says.
    #[error("the disk ended early: {done} of {asked} bytes")]
    Short {
        /// Bytes transferred.
        done: u64,
        /// Bytes asked for.
        asked: u64,
    },
}

/// What a group is made of: the same on every member, fixed when it is created. [`Membership`] says who is a member now.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct GroupSpec {
    /// The id of the Raft group, unique in the cluster.
    pub group: GroupId,
    /// Size in blocks as it was created ([`Command::Resize`]); 0 for the meta group.
    pub size_blocks: u64,
    /// What it shows where it has nothing, if it was created as a clone: a snapshot that is on the same disks.
    pub base: Option<Base>,
    /// The members at the beginning of its log: 1, 3 or 5. The last of three may be a witness.
    pub members: Vec<Member>,
}

impl GroupSpec {
    /// The highest number of a replica that the group was created with: those that join later have higher ones.
    pub fn replica_last(&self) -> ReplicaId {
        replica_last(&self.members)
    }
}

/// What a control plane asks of a core.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Command {
    /// Make the local replica of a group. Done already is done.
    ///
    /// A replica that joins later gets the specification of the group's creation and a number of its own. It is a member
    /// once [`MemberChange::AddLearner`] has been committed.
    CreateGroup {
        /// What the group was created with.
        spec: GroupSpec,
        /// The number of the replica on this disk.
        replica: ReplicaId,
    },
    /// Drop the local replica of a group for good. Gone already is done. A removed replica is dropped only when a majority
    /// of the remaining voters knows from its own disks that the removal is committed ([`GroupStatus::durable_revision`]): to have applied it is not enough.
    DropGroup(GroupId),
    /// Change the members of a group by one step, on its leader. Replies when the change is applied there; made already
    /// is done. Refused with the reason and the remedy while it would endanger the group. [`MemberChange::Salvage`] is asked of its
    /// survivor instead, which need not lead.
    ChangeMembers {
        /// The group.
        group: GroupId,
        /// The step.
        change: MemberChange,
    },
    /// Promote a learner and remove another member, on the group's leader: the removal is proposed in the turn that applies the promotion.
    /// Replies when the removal is applied there; made already is done. A leader that is to leave hands over and refuses. After an error the
    /// promotion may have been made: ask again, or go on with [`MemberChange::Remove`].
    SwapMember {
        /// The group.
        group: GroupId,
        /// The learner.
        promote: ReplicaId,
        /// The member that leaves.
        remove: ReplicaId,
    },
    /// Make a volume at least this large, on its group's leader. Replies when that is applied there; done already is done.
    Resize {
        /// The volume.
        group: GroupId,
        /// Its size in blocks from then on.
        size_blocks: u64,
    },
    /// Tell the local gateway of a volume, if there is one, how large the volume is by now, or is about to be: requests up to
    /// there wait for the group to be that large, and a smaller size than is known is ignored. And what it may be asked for:
    /// requests that wait are held to the new limits at once.
    UpdateVolume {
        /// The volume.
        group: GroupId,
        /// Its size.
        size_bytes: u64,
        /// Its limits.
        limits: VolumeLimits,
        /// Who writes, if it is shared. An earlier term than is known is ignored.
        writer: Writer,
    },
    /// Answers [`Report::WantsTakeover`]: the client cannot become the writer now.
    RefuseTakeover {
        /// The volume.
        group: GroupId,
        /// The client that asked.
        client: ClientId,
        /// What its writes fail with.
        error: BlockError,
    },
    /// Tell the local gateway of a volume, if there is one, who its members are by now. Gateways hear of changes from
    /// the members themselves; one that was idle while all of them were replaced knows nobody any more.
    UpdateMembers {
        /// The volume.
        group: GroupId,
        /// The index of the change that made them (`Membership::revision`): what is known already is ignored.
        revision: LogIndex,
        /// Those who vote now.
        voters: Vec<Member>,
    },
    /// Make a snapshot of a volume, on its leader. Replies when it is made there, with the index of the entry that made it;
    /// made already is done. Numbers of one volume rise.
    CreateSnapshot {
        /// The volume.
        group: GroupId,
        /// Its number, above those of all that were made or deleted before.
        snapshot: SnapshotId,
    },
    /// Delete a snapshot of a volume, on its leader. Gone already is gone.
    DeleteSnapshot {
        /// The volume.
        group: GroupId,
        /// The id of the snapshot within its volume.
        snapshot: SnapshotId,
    },
    /// What changed from one snapshot to a later one, on any replica that has both: the first part from a block on.
    Changes(ChangesRequest),
    /// Hold a volume's writes back, or make a snapshot while they are, on its leader: for a snapshot of several volumes.
    WriteBarrier(BarrierRequest),
    /// On the leader of a volume that is being restored.
    Restore(GroupId, RestoreStep),
    /// On any replica of a volume: the repair of its lost blocks.
    Repair(GroupId, RepairStep),
    /// On a volume's leader: recovery points and reverts.
    History(GroupId, HistoryStep),
    /// What a revert to the snapshot `to` would write: the first part from a block on. `from` is ignored.
    ChangesBack(ChangesRequest),
    /// Compare the block maps of a volume's replicas, on its leader. Replies when all of them are compared.
    Compare(GroupId, ComparisonPace),
    /// Whether replicas are compared, and the differences that the catalogue has. Replies at once, and holds until the core ends.
    SetComparison(ComparisonMode, Vec<(GroupId, Difference)>),
    /// The snapshots of a local replica, and what they take.
    Snapshots(GroupId),
    /// Commit a command of an external state machine (the meta group). Replies when it is committed and has been
    /// handed over in [`Report::Apply`], or with [`CommandError::NotLeader`].
    Propose {
        /// The group.
        group: GroupId,
        /// The command: 1 byte to 1 MiB.
        data: Bytes,
    },
    /// A linearizable point in the group's log: replies when this leader has applied all that was committed before.
    ReadBarrier(GroupId),
    /// Commands of `group` up to `index` are applied in the external state machine; re-deliver what follows. Sent once,
    /// before the first `Apply` of the group is delivered.
    StartApply {
        /// The group.
        group: GroupId,
        /// The last index the state machine holds.
        applied: LogIndex,
    },
    /// Let the local replica forget entries of an external state machine's group: later commands hold all that came of them. Done already is
    /// done. A restart before the next checkpoint undoes it.
    CutLog {
        /// The group.
        group: GroupId,
        /// The last entry to be forgotten.
        behind: LogIndex,
        /// The last of those later commands. Refused until it is applied here.
        complete: LogIndex,
    },
    /// Take the attachment away from whoever holds it.
    Detach {
        /// The volume, with its members.
        spec: GroupSpec,
        /// Even if the holder is alive.
        force: bool,
    },
    /// Give the volume to a client that names itself, or take it back from one. Replies with the new epoch.
    Attach {
        /// The volume, with its members.
        spec: GroupSpec,
        /// What is asked for.
        change: AttachmentChange,
    },
    /// Ask a volume's leader, wherever that is. [`CommandError::Busy`] if none has answered in time; a record may be made even so.
    Inquire {
        /// The volume, with its members.
        spec: GroupSpec,
        /// What is asked.
        inquiry: Inquiry,
        /// For how long a leader is looked for.
        timeout: Duration,
    },
    /// Open the disk for writing: the answer to [`Report::AsksToOpen`].
    Open,
    /// Hand every leadership to another member, and refuse new ones; replies when none is left.
    HandOver,
    /// Whether to leave leading to other disks wherever one can take over. The disk serves and votes as before, and leads where nobody else
    /// does. Replies at once, and holds until the core ends.
    AvoidLeading(bool),
    /// Limit or pause rebuilds. Replies at once, and holds until the core ends.
    LimitRebuilds(RebuildLimit),
    /// The nodes in this core's zone, where its gateways want their volumes to be led. Replies at once, and holds until the core ends.
    SetZone(BTreeSet<NodeId>),
    /// The nodes that cannot read when a request's connection was opened, such as one that was rolled back. Replies at once, and holds
    /// until the core ends.
    SetNodesWithoutStandings(BTreeSet<NodeId>),
    /// The volumes that are exported over iSCSI, whose writes wait only briefly on a full disk. Replies at once, and holds until the core
    /// ends.
    SetIscsiVolumes(BTreeSet<GroupId>),
    /// The volumes that go on with one copy when their witness is full, instead of waiting. Replies at once, and holds until the core ends.
    SetAloneVolumes(BTreeSet<GroupId>),
    /// The members of volumes with a witness that have finished joining. Only these are promoted again after a demotion. Replies at
    /// once, and holds until the core ends.
    SetJoinedReplicas(BTreeSet<ReplicaId>),
    /// Change `Limits::map_bytes_max`. Replies at once; later turns evict any excess. Refused if the old or the new value is 0.
    SetMapMemory(u64),
    /// The device has so many bytes now. Replies once both superblocks say so; the space is free a checkpoint later.
    Grow(u64),
    /// The state of every local group.
    Inspect,
    /// The state of those of these groups that are here.
    InspectOnly(Vec<GroupId>),
    /// How many groups are here.
    CountGroups,
    /// The groups whose state may have changed since the last such command: all but those that hibernated undisturbed.
    TakeActive,
    /// Read all that the disk holds for damage.
    Scrub(ScrubRequest),
    /// How far the scrubbing of the disk is.
    ScrubStatus,
    /// Make a checkpoint soon, whether or not one is due.
    Checkpoint,
    /// What the disk's space is used for.
    Space,
    /// Names the cluster's disks that have data in the bin, each with the time of its last deletion, and asks what has found no capacity
    /// on them since the last time.
    TakeShortages(Arc<BTreeMap<DiskId, u64>>),
    /// A digest of a volume's contents, equal on replicas that hold the same; takes time in proportion to the volume.
    Digest(GroupId),
}

/// Why a command failed.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum CommandError {
    /// Another member leads.
    #[error("this replica does not lead the group")]
    NotLeader {
        /// Who does, where known.
        leader: Option<Member>,
    },
    /// No such group here.
    #[error("group {0} is not on this disk")]
    UnknownGroup(GroupId),
    /// Leadership moved before the command was committed: it may or may not be.
    #[error("leadership moved before the command was committed")]
    Uncertain,
    /// The disk is full.
    #[error("no space left on the disk")]
    NoSpace,
    /// Not possible now, with the reason. The same command may succeed soon.
    #[error("{0}: ask again")]
    Busy(&'static str),
    /// Refused, with the reason.
    #[error("{0}")]
    Refused(String),
}

/// A command's success.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum CommandReply {
    /// Done.
    Done,
    /// Committed at this index.
    Committed(LogIndex),
    /// The volume was handed over, under this epoch.
    Attached(Epoch),
    /// For [`Inquiry::Account`].
    Account(Account),
    /// The local groups.
    Groups(Vec<GroupStatus>),
    /// For [`Command::CountGroups`] and [`RepairStep::Supply`].
    Count(usize),
    /// For [`RepairStep::Verify`].
    Verified(bool),
    /// For [`Command::TakeActive`].
    Active(Vec<GroupId>),
    /// A volume's digest.
    Digest(u32),
    /// For [`Command::Compare`].
    Compared(Comparison),
    /// What changed.
    Changes(ChangesPart),
    /// The numbers of chunks that clients wait for.
    Wanted(Vec<u64>),
    /// The snapshots of a replica, oldest first.
    Snapshots(Vec<SnapshotSpace>),
    /// The scrubbing of the disk.
    Scrub(ScrubStatus),
    /// What the disk's space is used for.
    Space(SpaceStatus),
    /// What waits for the space of the bin.
    Shortages(Shortages),
}

/// What may be asked of the scrubbing of a disk.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ScrubRequest {
    /// Begin a pass now. One that goes on goes on, at this pace.
    Begin {
        /// Bytes a second; `None` for the pace that is set.
        bytes_per_s: Option<u64>,
    },
    /// The same, with a scan of the disk's whole surface. A pass without one is replaced.
    BeginSurface {
        /// As above.
        bytes_per_s: Option<u64>,
    },
    /// End the pass that goes on. The next one begins when it would have.
    Stop,
    /// The engine is about to stop. Replace the pass by a short one, of the superblocks and the unused space that the next start reads.
    BeforeStop,
}

/// What a pass of scrubbing has read and found.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct ScrubReport {
    /// Blocks read.
    pub blocks: u64,
    /// What was found and repaired on the disk meanwhile, by the pass or by readers, and all that the pass could not repair, whether or
    /// not that was known before. A corrupt structure of the disk counts as one block.
    pub damage: DamageCounts,
    /// How long it took, or has taken so far.
    pub took: Duration,
}

/// The scrubbing of a disk.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ScrubStatus {
    /// The pass that goes on.
    pub running: Option<ScrubReport>,
    /// Its pace, or that of the next, in bytes a second; 0 for none that begins by itself.
    pub bytes_per_s: u64,
    /// About how many blocks the pass that goes on will have read.
    pub blocks_expected: u64,
    /// The last whole pass since the core started, and how long ago it ended.
    pub last: Option<(ScrubReport, Duration)>,
    /// When the next pass begins.
    pub next_in: Option<Duration>,
}

/// What a replica is in its group.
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
    /// The group, as it was created.
    pub spec: GroupSpec,
    /// Its members, as far as the log is applied here.
    pub membership: Membership,
    /// The last change of them that is sure to be known after a restart; a removed replica is dropped only when a majority
    /// of those who stay has its removal here.
    pub durable_revision: LogIndex,
    /// The local replica.
    pub replica: ReplicaId,
    /// What it is.
    pub role: Role,
    /// Who leads, where known.
    pub leader: Option<ReplicaId>,
    /// Its term.
    pub term: Term,
    /// The last committed index it knows.
    pub committed: LogIndex,
    /// The last index in its map.
    pub applied: LogIndex,
    /// The last index in its log.
    pub last: LogIndex,
    /// The term of that entry.
    pub last_term: Term,
    /// It has discarded its data for a rebuild that is not complete.
    pub is_discarded: bool,
    /// The attachment's epoch.
    pub epoch: Epoch,
    /// Who holds it; [`Holder::NOBODY`] if it is detached.
    pub holder: Holder,
    /// Its size, as far as the log is applied here.
    pub size_blocks: u64,
    /// What it shows where it has nothing, if it is a clone that is not whole yet.
    pub base: Option<Base>,
    /// Up to which block it is filled from its base, or was when it became whole.
    pub filled_blocks: u64,
    /// What it takes on the disk.
    pub space: HeadSpace,
    /// How many snapshots it has.
    pub snapshots: usize,
    /// Its recovery points, which are not counted as snapshots, and its revert.
    pub history: HistoryStatus,
    /// On the leader, each other member's matched index.
    pub matched: Vec<(ReplicaId, LogIndex)>,
    /// Damaged blocks that were noticed on this disk since the core started.
    pub damage: DamageCounts,
    /// Its blocks that no replica could supply.
    pub lost: LostBlocks,
    /// Whether the drive has lately failed to read a block that a peer asked for. Unlike a wrong checksum, that may pass.
    pub has_read_errors: bool,
    /// The first index in its log: what is before was truncated.
    pub first: LogIndex,
    /// The entry whose state is kept for replicas that are behind the log.
    pub mark: Option<LogIndex>,
    /// The state that the replica receives, if it is behind the leader's log.
    pub catch_up: Option<CatchUpStatus>,
    /// Blocks that it needs to keep up and for which its disk has had no room for long; 0 if it has.
    pub lacking_blocks: u64,
    /// Whether any volume of the disk was read or written in the last second. Reads of snapshots do not count.
    pub is_disk_busy: bool,
    /// On the leader, voters that are not up to date: they have not caught up since they were offline, or have lagged for long.
    pub behind: Vec<ReplicaId>,
    /// On the leader, the members that are catching up.
    pub backlogs: Vec<Backlog>,
    /// On the leader, whether writes are being delayed so that one of them can.
    pub is_slowing_writes: bool,
    /// On the leader, voters that have not answered within an election time-out, or whose disks are stalled.
    pub silent: Vec<ReplicaId>,
    /// If the replica is a witness: the index up to which it stores nothing.
    pub mirrored: Option<LogIndex>,
    /// If the replica is a witness: the capacity that its map takes beside [`Self::space`].
    pub witness_index_blocks: u64,
    /// On the leader, whether writes wait because a data replica is missing and the witness is full.
    pub is_witness_full: bool,
}

impl GroupStatus {
    /// Whether it leads a volume with a witness as the only data replica that votes.
    pub fn has_one_copy(&self) -> bool {
        self.role == Role::Leader
            && self.membership.all().any(Member::is_witness)
            && self.membership.data_voters().count() == 1
    }
}

/// How far a replica is that receives a state.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct CatchUpStatus {
    /// The entry whose state it is.
    pub mark: LogIndex,
    /// Bytes of data that came.
    pub bytes: u64,
    /// Blocks with data that are in place, those included that the replica had.
    pub staged_blocks: u64,
    /// Blocks with data in the leader's map when it offered the state: about as many as there will be.
    pub blocks: u64,
    /// How much of the volume's addresses is behind, in thousandths.
    pub permille: u16,
}

/// What became of a block that the disk did not return as it was written.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub enum Damage {
    /// It was noticed.
    Found,
    /// It was fetched from a peer and written back.
    Repaired,
    /// No other replica has it either, or none that answers.
    Unrepairable,
}

/// Damaged blocks, each counted once until it is repaired.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct DamageCounts {
    /// Noticed.
    pub found: u64,
    /// Fetched from a peer and written back.
    pub repaired: u64,
    /// Not to be had from any peer.
    pub unrepairable: u64,
}

impl DamageCounts {
    /// Counts more.
    pub fn add(&mut self, damage: Damage, blocks: u64) {
        match damage {
            Damage::Found => self.found += blocks,
            Damage::Repaired => self.repaired += blocks,
            Damage::Unrepairable => self.unrepairable += blocks,
        }
    }
}

/// Something that happened.
#[derive(Debug)]
pub enum Event {
    /// Time has passed. At least every `Timing::tick`.
    Tick,
    /// A frame of a peer core has arrived whole and its checksums hold.
    Peer {
        /// The sender's disk.
        from: DiskId,
        /// What it carried.
        messages: Vec<PeerMessage>,
    },
    /// Frames of a peer are arriving, but slowly, as judged by [`crate::Arrivals`].
    PeerSlow(DiskId),
    /// A peer has connected to this core. What it sent on an earlier link, or while it had none, may be lost.
    PeerConnected(DiskId),
    /// The link to a peer stands: what is sent from here on may arrive.
    PeerUp(DiskId),
    /// The link broke: what was sent and not yet received is gone.
    PeerDown(DiskId),
    /// The driver's queue to a peer shrank by so many payload and body bytes (sent, or dropped with the link).
    PeerDrained {
        /// The peer.
        to: DiskId,
        /// Bytes.
        bytes: usize,
    },
    /// An [`Effect::Write`] ended; durable if `Ok`.
    Written {
        /// Which.
        io: IoId,
        /// How.
        result: Result<(), DiskFault>,
    },
    /// An [`Effect::Read`] ended.
    Read {
        /// Which.
        io: IoId,
        /// Exactly the bytes asked for, or why not.
        result: Result<Bytes, DiskFault>,
    },
    /// A frontend opened a volume.
    OpenDevice {
        /// A fresh id.
        device: DeviceId,
        /// The volume.
        spec: GroupSpec,
        /// What the frontend was told of it.
        info: DeviceInfo,
        /// What it is encrypted with; `None` for a volume that is not. The same for every device of a volume.
        cipher: Option<Arc<VolumeCipher>>,
        /// Who uses it, if it named itself: then the volume was handed to it before ([`Command::Attach`]).
        client: Option<ClientId>,
        /// Where its connection comes from, and since when.
        admission: Admission,
    },
    /// The frontend is gone; replies to its outstanding requests are dropped.
    CloseDevice(DeviceId),
    /// A frontend's request.
    Device {
        /// On which device.
        device: DeviceId,
        /// Its name.
        tag: Tag,
        /// What to do.
        op: BlockOp,
    },
    /// A control command.
    Command {
        /// Its name.
        id: CommandId,
        /// What to do.
        command: Command,
    },
}

/// Something to be done.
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
        /// Its name.
        io: IoId,
        /// Bytes from the start of the disk.
        offset: u64,
        /// What to write.
        buffers: Vec<Bytes>,
    },
    /// Tell the device that it need not keep these bytes, which may read as anything afterwards. Only with
    /// [`SpaceSettings::discards`](crate::config::SpaceSettings::discards). It ends with [`Event::Written`] once the device is done with it,
    /// and that is `Ok` even if the device has refused.
    Discard {
        /// Its name.
        io: IoId,
        /// Bytes from the start of the disk.
        offset: u64,
        /// Bytes, in whole blocks.
        length: u64,
    },
    /// Read.
    Read {
        /// Its name.
        io: IoId,
        /// Bytes from the start of the disk; a multiple of the block.
        offset: u64,
        /// Bytes; a multiple of the block.
        length: u32,
    },
    /// A frontend's request has ended.
    DeviceReply {
        /// On which device.
        device: DeviceId,
        /// Its name.
        tag: Tag,
        /// How.
        result: Result<BlockReply, BlockError>,
    },
    /// Decrypt what a frontend has read, here or on another thread, and answer its request with that.
    Decrypt {
        /// On which device.
        device: DeviceId,
        /// Its name.
        tag: Tag,
        /// What was read.
        read: Decryption,
    },
    /// A control command has ended.
    CommandReply {
        /// Its name.
        id: CommandId,
        /// How.
        result: Result<CommandReply, CommandError>,
    },
    /// Tell whoever watches the disk.
    Report(Report),
}

impl From<Report> for Effect {
    fn from(report: Report) -> Self {
        Self::Report(report)
    }
}
