//! The peer protocol: the messages between cores, and their wire format.
//!
//! A frame consists of a 64-byte header, a body with the messages' fields, and a payload of whole blocks. So a receiver
//! can place the payload in page-aligned memory, and write it to disk without a copy.

use bytes::Bytes;
use cairn_api::block::{BlockError, StatusExtent};
use cairn_api::holder::Holder;
use cairn_api::ids::{Epoch, GroupId, LogIndex, ReplicaId, SnapshotId, Term};
use cairn_api::units::Lba;

use crate::entry::EntryId;
use crate::member::Member;
use crate::standing::{Account, Opened, Standing};

mod catch_up;
mod comparison;
mod decode;
mod encode;
mod header;
mod hello;
mod repair;
mod signal;
mod stream;

pub use catch_up::{
    CatchUpOffer, CatchUpOutcome, CatchUpReply, CatchUpRequest, REPLY_PORTIONS_BYTES_MAX, REPLY_PORTIONS_MAX,
};
pub use comparison::{
    COMPARED_LEAVES_MAX, ComparisonMessage, ComparisonStep, Digests, LeafDigests, Question, RunningDigest,
};
pub use decode::decode_body;
#[cfg(feature = "mutations")]
pub use decode::decode_body_trusting;
pub use encode::{EncodedFrame, body_bytes_estimate, encode};
pub use header::{FrameHeader, decode_header};
pub use hello::{HELLO_BYTES, HELLO_REPLY_BYTES, Hello, HelloCode, HelloReply};
pub use repair::{FoundBlock, RepairRefusal, RepairReply, RepairRequest, RepairSource, WantedBlock};
pub use signal::{DiskBeat, Fitness, Notice, ReachMessage, ReachStep, Receipt, WindowGrant};
pub use stream::{KEPT_MAX, KeptSlots, SlotMask, StreamGrant, StreamPart, Urgency};

/// The version of the peer wire that this build speaks; a peer of another version is refused in the greeting.
pub const WIRE_VERSION: u16 = 4;
/// Length of a frame's header in bytes.
pub const HEADER_BYTES: usize = 64;
/// The longest frame body in bytes, which bounds what a receiver buffers before it can verify a frame.
pub const BODY_BYTES_MAX: usize = 1 << 20;
/// The longest payload of one frame in bytes: four full entries, so that no frame holds a link for long.
pub const PAYLOAD_BYTES_MAX: usize = 4 << 20;
/// The most messages that fit in one frame, given that the shortest takes 17 bytes of body.
pub const MESSAGES_MAX: usize = BODY_BYTES_MAX / 17;
/// The most extents in one [`GatewayResult::Status`].
pub const STATUS_EXTENTS_MAX: usize = 65_536;
/// The longest string, such as a node name or an error message, in bytes. Longer ones are truncated.
pub const TEXT_BYTES_MAX: usize = 255;

/// One entry of an append message.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct PeerEntry {
    /// Raft term.
    pub term: Term,
    /// Raft index.
    pub index: LogIndex,
    /// The encoded [`crate::entry::EntryHeader`]; empty for Raft's own no-op. At most `entry::HEADER_BYTES_MAX`.
    pub header: Bytes,
    /// The payload: whole blocks, as many as the header says.
    pub payload: Bytes,
}

/// Raft's message kinds that cross the wire (names as in raft-rs), in the order of their wire codes.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[allow(missing_docs, reason = "the names are Raft's")]
pub enum RaftKind {
    Append,
    AppendResponse,
    RequestVote,
    RequestVoteResponse,
    RequestPreVote,
    RequestPreVoteResponse,
    Heartbeat,
    HeartbeatResponse,
    TimeoutNow,
    TransferLeader,
    ReadIndex,
    ReadIndexResponse,
}

/// A Raft message of one group, fields as in raft-rs's `Message`.
#[derive(Clone, PartialEq, Eq, Debug)]
#[allow(missing_docs, reason = "fields as in raft-rs")]
pub struct RaftMessage {
    pub group: GroupId,
    pub kind: RaftKind,
    pub from: ReplicaId,
    pub to: ReplicaId,
    pub term: Term,
    pub log_term: Term,
    pub index: LogIndex,
    pub commit: LogIndex,
    /// Part of [`Self::mirrored`]. In a data replica's heartbeat response: 1 if it asks to be demoted, as those of 0.1.0 do.
    pub commit_term: Term,
    pub reject: bool,
    pub reject_hint: LogIndex,
    /// Raft's opaque context, such as a ReadIndex token or the marker of a leadership transfer. At most
    /// [`CONTEXT_BYTES_MAX`] bytes.
    pub context: Bytes,
    /// The leader's monotonic clock when it sent this, in nanoseconds; in a response, the stamp of what it answers.
    /// Opaque to the follower. 0 where there is none.
    pub stamp_ns: u64,
    /// In a follower's messages: blocks its disk can still take. In a leader's: blocks that a write waits for, or 0.
    pub free_blocks: u64,
    /// In a follower's messages: blocks that its disk could take once all garbage is collected. In a leader's: the rank of
    /// the waiting write, and in the highest bit whether the quorum can do without the recipient.
    pub room_blocks: u64,
    pub entries: Vec<PeerEntry>,
}

impl RaftMessage {
    /// In a leader's message, or a witness's acknowledgement of an append: the last entry that all data replicas have. It takes two fields
    /// that raft-rs does not use there.
    pub const fn mirrored(&self) -> EntryId {
        EntryId {
            index: self.reject_hint,
            term: self.commit_term,
        }
    }

    /// Sets [`Self::mirrored`].
    pub const fn set_mirrored(&mut self, entry: EntryId) {
        (self.reject_hint, self.commit_term) = (entry.index, entry.term);
    }
}

/// The longest [`RaftMessage::context`], in bytes.
pub const CONTEXT_BYTES_MAX: usize = 64;

/// The condition under which a volume may be attached.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum AttachMode {
    /// Attach unless another live node has the attachment.
    Take,
    /// Attach only if the requester is still the holder. Unacknowledged writes are resent under this condition, so a
    /// node that was unreachable while another one wrote can never overwrite that node's data.
    Resume,
    /// Take the attachment from its current holder, even a live one.
    Force,
}

/// What a gateway asks of a group's leader.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum GatewayOp {
    /// Commit a write of whole blocks: 1 to `ENTRY_BLOCKS_MAX`.
    Write {
        /// The attachment's epoch.
        epoch: Epoch,
        /// First block.
        lba: Lba,
        /// CRC32C of each block.
        block_crcs: Vec<u32>,
        /// The data to write.
        payload: Bytes,
    },
    /// Commit a zeroing of a range.
    Zero {
        /// The attachment's epoch.
        epoch: Epoch,
        /// First block.
        lba: Lba,
        /// The number of blocks.
        blocks: u64,
        /// Keep the range allocated instead of leaving a hole.
        allocate: bool,
    },
    /// Read blocks: 1 to `ENTRY_BLOCKS_MAX`.
    Read {
        /// First block.
        lba: Lba,
        /// The number of blocks.
        blocks: u32,
        /// The snapshot to read; `None` for the live volume.
        snapshot: Option<SnapshotId>,
    },
    /// Report which blocks of a range are data, zeros or holes.
    Status {
        /// First block.
        lba: Lba,
        /// The number of blocks.
        blocks: u64,
        /// The most extents to return.
        extents_max: u32,
        /// The snapshot to read; `None` for the live volume.
        snapshot: Option<SnapshotId>,
    },
    /// Take the attachment for `holder`, raising the epoch.
    Attach {
        /// The new writer; [`Holder::NOBODY`] to detach.
        holder: Holder,
        /// Whether the attachment may be taken from another holder.
        mode: AttachMode,
        /// The sender of the request. It differs from `holder` only for a detach.
        requester: Holder,
    },
    /// Release the attachment of `epoch`. Has no effect if a newer attachment has replaced it.
    Detach {
        /// The attachment's epoch.
        epoch: Epoch,
    },
    /// Attachment heartbeat: the holder of `epoch` is alive.
    KeepAlive {
        /// The attachment's epoch.
        epoch: Epoch,
    },
    /// Transfer leadership to replica `to`. A follower that is itself the target forwards this to its leader. With
    /// replica 0 it is a probe, which a leader answers with `Done` and a follower with `NotLeader`.
    TransferLeader {
        /// The replica to lead.
        to: ReplicaId,
    },
    /// Read the table of persistent reservations.
    ReadReservations,
    /// Commit a new table of persistent reservations.
    WriteReservations {
        /// The attachment's epoch.
        epoch: Epoch,
        /// The new table, as opaque bytes.
        table: Vec<u8>,
    },
    /// Read the volume's current metadata linearizably, as an [`Account`].
    Consult {
        /// A snapshot whose existence is to be reported too.
        snapshot: Option<SnapshotId>,
    },
    /// Commit these staleness bounds, unless the volume has recorded them already.
    Record(Standing),
}

/// A flag in the id of a request to read a snapshot: the read yields to client I/O, and a follower may serve it.
pub const BACKGROUND_REQUEST: u64 = 1 << 63;

/// A request of a gateway.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct GatewayRequest {
    /// The volume.
    pub group: GroupId,
    /// The sender's id for the request, which the reply echoes. See [`BACKGROUND_REQUEST`].
    pub request: u64,
    /// The log index of the membership that the gateway knows; 0 for the initial one. A replica that knows a newer one
    /// sends it back.
    pub revision: LogIndex,
    /// When the client's connection was opened, if the leader is to check that it is not stale. Release 0.1.0 cannot
    /// parse such a request.
    pub opened: Option<Opened>,
    /// The requested operation.
    pub op: GatewayOp,
}

/// A piece of a gateway read: at most `ENTRY_BLOCKS_MAX` blocks in all.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum BlockPiece {
    /// Whole blocks of data.
    Data(Bytes),
    /// This many blocks of zeros.
    Zeros(u32),
}

/// How a gateway's request ended.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum GatewayResult {
    /// A write was committed, or another request without a result was accepted.
    Done,
    /// A read's pieces, in order.
    Read(Vec<BlockPiece>),
    /// The allocation extents of the requested range, with lengths in bytes.
    Status(Vec<StatusExtent>),
    /// The table of persistent reservations.
    Reservations(Vec<u8>),
    /// For [`GatewayOp::Consult`]. It is boxed, because its size would slow every reply.
    Account(Box<Account>),
    /// Attached under this epoch.
    Attached {
        /// The new epoch.
        epoch: Epoch,
    },
    /// This replica is not the leader, so the gateway must retry elsewhere. Any effect that the request has had is
    /// fenced by the attachment's epoch.
    NotLeader {
        /// The current leader, if this replica knows it.
        leader: Option<ReplicaId>,
    },
    /// A transient refusal, because leadership is moving or a limit is reached. The gateway should retry.
    Retry,
    /// A permanent failure, which the gateway does not retry.
    Failed(BlockError),
    /// An unsolicited reply, with request id 0: the volume's membership is newer than the gateway knows.
    Members {
        /// The log index of the last membership change.
        revision: LogIndex,
        /// The voters; at most [`crate::member::MEMBERS_MAX`].
        voters: Vec<Member>,
    },
}

/// A reply to a gateway.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct GatewayReply {
    /// The volume.
    pub group: GroupId,
    /// The id of the request that this answers.
    pub request: u64,
    /// The request's result.
    pub result: GatewayResult,
}

/// A message between cores.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum PeerMessage {
    /// A Raft message of one group.
    Raft(RaftMessage),
    /// A gateway's request to a leader.
    Request(GatewayRequest),
    /// The reply to a gateway's request.
    Reply(GatewayReply),
    /// A replica asks for blocks that its disk has lost.
    RepairRequest(RepairRequest),
    /// The reply to a repair request, with the blocks that were found.
    RepairReply(RepairReply),
    /// A leader offers a state transfer to a replica that has fallen behind the start of its log. It is boxed, because
    /// its size would slow every message.
    CatchUpOffer(Box<CatchUpOffer>),
    /// A lagging replica asks for the next part of a state transfer.
    CatchUpRequest(CatchUpRequest),
    /// The next part of a state transfer.
    CatchUpReply(CatchUpReply),
    /// A consistency check between a leader and a follower. Engines before version 14 of the cluster's rules close the
    /// link when they receive it.
    Comparison(Box<ComparisonMessage>),
    /// A heartbeat between two disks.
    Beat(DiskBeat),
    /// A replica announces that it has suspended its Raft heartbeats, or resumed them.
    Hibernation {
        /// The sender's link session, as in its disk heartbeats.
        session: u64,
        /// The replica, and whether it hibernates.
        notice: Notice,
    },
    /// A window for flow control.
    Grant(WindowGrant),
    /// A measurement of a congested link.
    Receipt(Receipt),
    /// A reachability probe of a voter, a request for leadership, or the grant of that request.
    Reach(ReachMessage),
}

impl PeerMessage {
    /// Bytes of payload that travel with the message.
    pub fn payload_bytes(&self) -> usize {
        match self {
            Self::Raft(message) => message.entries.iter().map(|entry| entry.payload.len()).sum(),
            Self::Request(GatewayRequest {
                op: GatewayOp::Write { payload, .. },
                ..
            }) => payload.len(),
            Self::Reply(GatewayReply {
                result: GatewayResult::Read(pieces),
                ..
            }) => pieces
                .iter()
                .map(|piece| match piece {
                    BlockPiece::Data(data) => data.len(),
                    BlockPiece::Zeros(_) => 0,
                })
                .sum(),
            Self::RepairReply(reply) => reply.blocks.iter().map(|block| block.data.len()).sum(),
            Self::CatchUpReply(reply) => reply.payload_bytes(),
            Self::Request(_)
            | Self::Reply(_)
            | Self::RepairRequest(_)
            | Self::CatchUpOffer(_)
            | Self::Comparison(_)
            | Self::CatchUpRequest(_)
            | Self::Beat(_)
            | Self::Hibernation { .. }
            | Self::Grant(_)
            | Self::Receipt(_)
            | Self::Reach(_) => 0,
        }
    }
}
