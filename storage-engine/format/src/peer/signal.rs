//! *Signals*: messages that have the layout of a Raft message on the wire, although Raft never sees them. Release 0.1.0
//! sends and expects these bytes. [`Layout`]'s constructors say which field holds what.
//!
//! | message | group | kind |
//! |---|---|---|
//! | [`DiskBeat`] | 0 | 8, as a heartbeat response |
//! | [`Notice`] that a replica hibernates | 0 | 7, as a heartbeat |
//! | [`Notice`] that it is awake | 0 | 13 |
//! | [`WindowGrant`] | 2^64 - 1 | 13 |
//! | [`Receipt`] | 2^64 - 2 | 13 |
//! | [`ReachMessage`] | its own | 13 |
//!
//! # Signals and Raft messages are never confused
//! The decoder takes a message for a signal exactly if its kind is 13 or its group is one of the three reserved numbers.
//! Every row of the table meets that condition, so no signal decodes as a Raft message.
//!
//! No Raft message meets it. [`RaftKind`] has no variant with the code 13, which stands for raft-rs's `MsgUnreachable`, a
//! message that never leaves its node. The meta group is 1, and the catalogue counts volumes upwards from 2, so no group
//! has a reserved number. The encoder asserts that, for a [`ReachMessage`] too, so the rows differ from each other as well.
//!
//! A signal has neither context nor entries. The decoder refuses one that has, and any pair of group and kind that meets
//! the condition but is not in the table. Unused fields are sent as 0 and ignored.

use std::time::Duration;

use bytes::BufMut;
use cairn_api::ids::{GroupId, LogIndex, ReplicaId, Term};

use super::decode::Decoder;
use super::encode::{Encoder, MESSAGE_RAFT, kind_code};
use super::{PeerMessage, RaftKind, RaftMessage};
use crate::error::FormatError;

const GROUP_DISKS: u64 = 0;
const GROUP_GRANTS: u64 = u64::MAX;
const GROUP_RECEIPTS: u64 = u64::MAX - 1;

const KIND_HIBERNATE: u8 = kind_code(RaftKind::Heartbeat);
const KIND_BEAT: u8 = kind_code(RaftKind::HeartbeatResponse);
const KIND_SIGNAL: u8 = 13;
/// The byte offset of the group id, counted from the kind byte.
const GROUP_AT: usize = 5;

const HAS_SPACE: u64 = 1;
const ABOUT_TO_FILL: u64 = 2;
/// A flag that is set in every window grant. Release 0.1.0 sends a placeholder of a lost block only to a peer that has
/// announced it.
const TAKES_PLACEHOLDERS: u64 = 1;

/// A disk's health and latency, which decide whether its replicas should be leaders. It travels in a [`DiskBeat`], and
/// in the fields of a heartbeat response that Raft ignores.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Fitness {
    /// Whether the sender prefers not to become the leader.
    pub avoids: bool,
    /// Whether the disk is stalled.
    pub is_stalled: bool,
    /// The disk's recent I/O wait time, in whole microseconds.
    pub recent_wait: Duration,
    /// The disk's worst service time in whole microseconds, or zero if it is not measured.
    pub service_time: Duration,
}

impl Fitness {
    /// Reads the sender's fitness from the spare fields of a heartbeat response.
    pub fn read(answer: &RaftMessage) -> Self {
        Self::from_fields(answer.reject, [answer.log_term.0, answer.index.0, answer.reject_hint.0])
    }

    /// Writes the fitness into the spare fields of a heartbeat response.
    pub fn write(&self, answer: &mut RaftMessage) {
        (answer.reject, [answer.log_term.0, answer.index.0, answer.reject_hint.0]) = self.fields();
    }

    fn from_fields(reject: bool, [log_term, index, reject_hint]: [u64; 3]) -> Self {
        Self {
            avoids: reject,
            is_stalled: log_term != 0,
            recent_wait: Duration::from_micros(index),
            service_time: Duration::from_micros(reject_hint),
        }
    }

    fn fields(&self) -> (bool, [u64; 3]) {
        let micros = |time: Duration| u64::try_from(time.as_micros()).unwrap_or(u64::MAX);
        let numbers: [u64; 3] = [
            self.is_stalled.into(),
            micros(self.recent_wait),
            micros(self.service_time),
        ];
        (self.avoids, numbers)
    }
}

/// A heartbeat between two disks. It replaces the Raft heartbeats of all hibernating groups that have replicas on both.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct DiskBeat {
    /// The sender's session, which is new with each link.
    pub session: u64,
    /// The sender's monotonic clock, in nanoseconds.
    pub stamp_ns: u64,
    /// The receiver's session, as the sender knows it.
    pub echoed_session: u64,
    /// The timestamp of the receiver's last heartbeat in that session, or 0.
    pub echoed_stamp_ns: u64,
    /// Whether the sender's disk is about to fill.
    pub is_about_to_fill: bool,
    /// Whether the sender asks for heartbeats in return.
    pub wants_beats: bool,
    /// How fit the sender's disk is to lead.
    pub fitness: Fitness,
    /// The free space of the sender's disk, in blocks.
    pub free_blocks: u64,
    /// The free space that the disk would have after all garbage is collected, in blocks.
    pub room_blocks: u64,
}

/// A replica's notice to another that it has suspended its Raft heartbeats (hibernates), or has resumed them.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Notice {
    /// The Raft group of both replicas.
    pub group: GroupId,
    /// The sender.
    pub from: ReplicaId,
    /// The receiver.
    pub to: ReplicaId,
    /// The sender's term.
    pub term: Term,
    /// The index of the last log entry, if the sender is a leader that hibernates; `None` if the sender is awake.
    pub last: Option<LogIndex>,
}

/// A disk tells a peer how much payload it may have in flight.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct WindowGrant {
    /// The most payload bytes that the peer may have in flight.
    pub window_bytes: u64,
    /// Asks for a grant in return. Release 0.1.0 does so before it sends a placeholder of a lost block.
    pub wants_answer: bool,
}

/// Measures by how much a congested link delays messages.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Receipt {
    /// The sender's monotonic clock, in nanoseconds.
    pub stamp_ns: u64,
    /// The timestamp of the last receipt that the sender has received.
    pub echoed_stamp_ns: u64,
    /// Whether frames have arrived slowly since the sender's last receipt.
    pub is_receiving: bool,
}

/// The purpose of a [`ReachMessage`].
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ReachStep {
    /// A probe of a voter, the order to send one, or its answer.
    Probe,
    /// A request for leadership.
    Request,
    /// A request for leadership was granted, and the transfer has started.
    Grant,
}

/// Moves leadership away from a leader that reaches only some of its peers or gateways.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ReachMessage {
    /// The Raft group of both replicas.
    pub group: GroupId,
    /// The sender.
    pub from: ReplicaId,
    /// The receiver.
    pub to: ReplicaId,
    /// The sender's term.
    pub term: Term,
    /// Whether this is a probe, a request for leadership, or a grant.
    pub step: ReachStep,
    /// In a probe, the voter to probe. In a request, the voter on whose behalf leadership is requested (0 for a
    /// gateway). In a grant, the new leader.
    pub about: ReplicaId,
    /// The sender's monotonic clock, in nanoseconds.
    pub stamp_ns: u64,
}

/// Whether this group id is reserved for messages that are not Raft's.
pub(super) const fn is_reserved(group: u64) -> bool {
    matches!(group, GROUP_DISKS | GROUP_GRANTS | GROUP_RECEIPTS)
}

/// Whether a message in Raft's layout is a signal. `bytes` begin with its kind.
#[inline]
pub(super) fn is_signal(bytes: &[u8]) -> bool {
    let group: Option<&[u8; 8]> = bytes.get(GROUP_AT..).and_then(<[u8]>::first_chunk);
    group.is_some_and(|group| bytes[0] == KIND_SIGNAL || is_reserved(u64::from_le_bytes(*group)))
}

/// The fixed fields of Raft's layout, named as in [`RaftMessage`].
#[derive(Default)]
pub(super) struct Layout {
    kind: u8,
    reject: bool,
    group: u64,
    from: u64,
    to: u64,
    term: u64,
    log_term: u64,
    index: u64,
    commit: u64,
    commit_term: u64,
    reject_hint: u64,
    stamp_ns: u64,
    free_blocks: u64,
    room_blocks: u64,
}

impl Layout {
    pub(super) fn of_beat(beat: &DiskBeat) -> Self {
        let (reject, [log_term, index, reject_hint]): (bool, [u64; 3]) = beat.fitness.fields();
        Self {
            kind: KIND_BEAT,
            reject,
            group: GROUP_DISKS,
            from: if beat.is_about_to_fill {
                ABOUT_TO_FILL
            } else {
                HAS_SPACE
            },
            to: beat.echoed_session,
            term: beat.wants_beats.into(),
            log_term,
            index,
            commit: beat.echoed_stamp_ns,
            commit_term: beat.session,
            reject_hint,
            stamp_ns: beat.stamp_ns,
            free_blocks: beat.free_blocks,
            room_blocks: beat.room_blocks,
        }
    }

    pub(super) fn of_notice(session: u64, notice: &Notice) -> Self {
        Self {
            kind: if notice.last.is_some() {
                KIND_HIBERNATE
            } else {
                KIND_SIGNAL
            },
            group: GROUP_DISKS,
            from: notice.from.0,
            to: notice.to.0,
            term: notice.term.0,
            index: notice.last.unwrap_or_default().0,
            commit: notice.group.0,
            commit_term: session,
            ..Self::default()
        }
    }

    pub(super) fn of_grant(grant: &WindowGrant) -> Self {
        Self {
            kind: KIND_SIGNAL,
            reject: grant.wants_answer,
            group: GROUP_GRANTS,
            index: grant.window_bytes,
            commit: TAKES_PLACEHOLDERS,
            ..Self::default()
        }
    }

    pub(super) fn of_receipt(receipt: &Receipt) -> Self {
        Self {
            kind: KIND_SIGNAL,
            reject: receipt.is_receiving,
            group: GROUP_RECEIPTS,
            commit: receipt.echoed_stamp_ns,
            stamp_ns: receipt.stamp_ns,
            ..Self::default()
        }
    }

    pub(super) fn of_reach(message: &ReachMessage) -> Self {
        assert!(!is_reserved(message.group.0), "a group that can exist");
        Self {
            kind: KIND_SIGNAL,
            reject: message.step != ReachStep::Probe,
            group: message.group.0,
            from: message.from.0,
            to: message.to.0,
            term: message.term.0,
            index: message.about.0,
            reject_hint: (message.step == ReachStep::Grant).into(),
            stamp_ns: message.stamp_ns,
            ..Self::default()
        }
    }

    /// `None` if group and kind are those of no signal.
    fn message(&self) -> Option<PeerMessage> {
        Some(match (self.group, self.kind) {
            (GROUP_DISKS, KIND_BEAT) => PeerMessage::Beat(DiskBeat {
                session: self.commit_term,
                stamp_ns: self.stamp_ns,
                echoed_session: self.to,
                echoed_stamp_ns: self.commit,
                is_about_to_fill: self.from == ABOUT_TO_FILL,
                wants_beats: self.term != 0,
                fitness: Fitness::from_fields(self.reject, [self.log_term, self.index, self.reject_hint]),
                free_blocks: self.free_blocks,
                room_blocks: self.room_blocks,
            }),
            (GROUP_DISKS, KIND_HIBERNATE | KIND_SIGNAL) => PeerMessage::Hibernation {
                session: self.commit_term,
                notice: Notice {
                    group: GroupId(self.commit),
                    from: ReplicaId(self.from),
                    to: ReplicaId(self.to),
                    term: Term(self.term),
                    last: (self.kind == KIND_HIBERNATE).then_some(LogIndex(self.index)),
                },
            },
            (GROUP_GRANTS, KIND_SIGNAL) => PeerMessage::Grant(WindowGrant {
                window_bytes: self.index,
                wants_answer: self.reject,
            }),
            (GROUP_RECEIPTS, KIND_SIGNAL) => PeerMessage::Receipt(Receipt {
                stamp_ns: self.stamp_ns,
                echoed_stamp_ns: self.commit,
                is_receiving: self.reject,
            }),
            (group, KIND_SIGNAL) => PeerMessage::Reach(ReachMessage {
                group: GroupId(group),
                from: ReplicaId(self.from),
                to: ReplicaId(self.to),
                term: Term(self.term),
                step: match (self.reject_hint, self.reject) {
                    (0, false) => ReachStep::Probe,
                    (0, true) => ReachStep::Request,
                    _ => ReachStep::Grant,
                },
                about: ReplicaId(self.index),
                stamp_ns: self.stamp_ns,
            }),
            _ => return None,
        })
    }
}

impl PeerMessage {
    /// Four of the numbers that are sent for a Raft message or a signal, to tell messages apart in a digest without
    /// encoding them. `None` for other messages.
    pub fn digest_words(&self) -> Option<[u64; 4]> {
        let layout: Layout = match self {
            Self::Raft(raft) => return Some([raft.term.0, raft.index.0, raft.commit.0, raft.stamp_ns]),
            Self::Beat(beat) => Layout::of_beat(beat),
            Self::Hibernation { session, notice } => Layout::of_notice(*session, notice),
            Self::Grant(grant) => Layout::of_grant(grant),
            Self::Receipt(receipt) => Layout::of_receipt(receipt),
            Self::Reach(message) => Layout::of_reach(message),
            _ => return None,
        };
        Some([layout.term, layout.index, layout.commit, layout.stamp_ns])
    }
}

impl Encoder {
    pub(super) fn signal(&mut self, layout: &Layout) {
        // The zeros are the length of the context and the number of entries.
        self.body
            .put_slice(&[MESSAGE_RAFT, layout.kind, layout.reject.into(), 0, 0, 0]);
        for field in [
            layout.group,
            layout.from,
            layout.to,
            layout.term,
            layout.log_term,
            layout.index,
            layout.commit,
            layout.commit_term,
            layout.reject_hint,
            layout.stamp_ns,
            layout.free_blocks,
            layout.room_blocks,
        ] {
            self.body.put_u64_le(field);
        }
    }
}

impl Decoder<'_> {
    #[inline(never)]
    pub(super) fn signal(&mut self) -> Result<PeerMessage, FormatError> {
        let reader = &mut self.reader;
        let (kind, reject): (u8, bool) = (reader.u8("Raft kind")?, reader.bool("rejection")?);
        let (context_len, count): (u8, u16) = (reader.u8("context length")?, reader.u16("entry count")?);
        for (field, found) in [
            ("context length", u64::from(context_len)),
            ("entry count", u64::from(count)),
        ] {
            if found != 0 {
                return Err(reader.out_of_range(field, found, "0 in a message that is not Raft's"));
            }
        }
        let layout = Layout {
            kind,
            reject,
            group: reader.u64("group")?,
            from: reader.u64("sender")?,
            to: reader.u64("receiver")?,
            term: reader.u64("term")?,
            log_term: reader.u64("log term")?,
            index: reader.u64("index")?,
            commit: reader.u64("commit index")?,
            commit_term: reader.u64("commit term")?,
            reject_hint: reader.u64("rejection hint")?,
            stamp_ns: reader.u64("stamp")?,
            free_blocks: reader.u64("free blocks")?,
            room_blocks: reader.u64("room")?,
        };
        let expected: &str = "13 for a reserved group, and also 7 or 8 for the group 0";
        layout
            .message()
            .ok_or_else(|| reader.unknown("Raft kind", u64::from(kind), expected))
    }
}
