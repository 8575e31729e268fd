//! The order in which a link sends what the core has queued. Every driver keeps one such queue for each link.
//!
//! Messages without payload go first, in order: heartbeats, votes, acknowledgements and grants never wait behind data. All others wait
//! in a *lane* of their volume, which is FIFO. So does a message without payload whose meaning depends on what is in that lane.
//!
//! Lanes share the link by bytes, by self-clocked fair queueing (Golestani, 1994): each message gets the virtual time at which it would
//! finish if its lane had the link alone, and the earliest goes next. The clock stands at the middle of the last message sent, not at
//! its end. A small write then waits for one long message at most, however many bulk writers there are; with round robin it would wait
//! for one of each.

use std::collections::{BTreeMap, VecDeque};

use cairn_api::ids::GroupId;
use cairn_format::peer::{GatewayOp, PeerMessage, RaftKind};

use super::message_bytes;

/// A driver puts no more into one frame, unless a single message is longer, and keeps no more unsent in the socket of a slow link.
/// Nothing can overtake these bytes: they take 2 ms at 1 Gbit/s.
pub const SEND_BYTES_MAX: usize = 256 << 10;

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
enum Lane {
    /// Appends, and the requests of gateways, for one volume.
    Volume(GroupId),
    /// Replies to reads. They have their own lane, so that a client on a node that catches up does not wait behind the
    /// appends to that node.
    Reads(GroupId),
    Transfer(GroupId),
    Repair,
}

/// `None` for a message that may overtake all payload.
const fn lane_of(message: &PeerMessage, has_payload: bool) -> Option<Lane> {
    match message {
        PeerMessage::Raft(raft) if matches!(raft.kind, RaftKind::Append) => Some(Lane::Volume(raft.group)),
        PeerMessage::Request(request) => match request.op {
            GatewayOp::KeepAlive { .. } | GatewayOp::TransferLeader { .. } | GatewayOp::Read { .. } => None,
            _ => Some(Lane::Volume(request.group)),
        },
        PeerMessage::Reply(reply) if has_payload => Some(Lane::Reads(reply.group)),
        PeerMessage::CatchUpReply(reply) => Some(Lane::Transfer(reply.group)),
        PeerMessage::RepairReply(_) => Some(Lane::Repair),
        _ => None,
    }
}

/// The messages that wait for one link, with priority for control messages and a fair share for each volume.
#[derive(Debug, Default)]
pub struct SendQueue {
    urgent: VecDeque<PeerMessage>,
    /// Messages in lanes, ordered by virtual finishing time.
    payload: BTreeMap<(u64, Lane), PeerMessage>,
    /// The finishing time of the last message of each lane that is not empty.
    lanes: BTreeMap<Lane, u64>,
    clock: u64,
}

impl SendQueue {
    /// Queues a message.
    pub fn push(&mut self, message: PeerMessage) {
        let is_data: bool = message.payload_bytes() > 0 || matches!(message, PeerMessage::CatchUpReply(_));
        match lane_of(&message, is_data).filter(|lane| is_data || self.lanes.contains_key(lane)) {
            None => self.urgent.push_back(message),
            Some(lane) => {
                let finish: &mut u64 = self.lanes.entry(lane).or_insert(self.clock);
                *finish += message_bytes(&message) as u64;
                self.payload.insert((*finish, lane), message);
            }
        }
    }

    /// The message that [`Self::pop`] would return.
    pub fn peek(&self) -> Option<&PeerMessage> {
        self.urgent.front().or_else(|| self.payload.values().next())
    }

    /// Takes the next message.
    pub fn pop(&mut self) -> Option<PeerMessage> {
        self.urgent.pop_front().or_else(|| {
            let ((finish, lane), message): ((u64, Lane), PeerMessage) = self.payload.pop_first()?;
            if self.lanes.get(&lane) == Some(&finish) {
                self.lanes.remove(&lane);
            }
            self.clock = self.clock.max(finish - message_bytes(&message) as u64 / 2);
            Some(message)
        })
    }

    /// How many messages wait.
    pub fn len(&self) -> usize {
        self.urgent.len() + self.payload.len()
    }

    /// Whether no message waits.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use cairn_api::ids::{LogIndex, ReplicaId, Term};
    use cairn_format::peer::{PeerEntry, RaftMessage};

    use super::*;

    fn raft(kind: RaftKind, group: u64, kib: usize) -> PeerMessage {
        let entry = PeerEntry {
            term: Term(1),
            index: LogIndex(1),
            header: Bytes::new(),
            payload: vec![0; kib << 10].into(),
        };
        PeerMessage::Raft(RaftMessage {
            group: GroupId(group),
            entries: Vec::from_iter((kib > 0).then_some(entry)),
            kind,
            from: ReplicaId(1),
            to: ReplicaId(2),
            term: Term(1),
            log_term: Term(0),
            index: LogIndex(0),
            commit: LogIndex(0),
            commit_term: Term(0),
            reject: false,
            reject_hint: LogIndex(0),
            context: Bytes::new(),
            stamp_ns: 0,
            free_blocks: 0,
            room_blocks: 0,
        })
    }

    /// Sends the next message, and queues it again. Returns its payload in KiB.
    fn cycle(queue: &mut SendQueue) -> usize {
        let message: PeerMessage = queue.pop().unwrap();
        let kib: usize = message.payload_bytes() >> 10;
        queue.push(message);
        kib
    }

    #[test]
    fn a_heartbeat_overtakes_payload_and_an_empty_append_does_not() {
        let [full, empty, beat]: [PeerMessage; 3] = [
            raft(RaftKind::Append, 2, 4),
            raft(RaftKind::Append, 2, 0),
            raft(RaftKind::Heartbeat, 2, 0),
        ];
        let mut queue = SendQueue::default();
        for message in [&full, &empty, &beat] {
            queue.push(message.clone());
        }
        assert_eq!(Vec::from_iter(std::iter::from_fn(|| queue.pop())), [beat, full, empty]);
        assert!(queue.lanes.is_empty());
    }

    #[test]
    fn a_small_write_goes_ahead_of_any_number_of_bulk_writers() {
        let mut queue = SendQueue::default();
        (0..32).for_each(|number| queue.push(raft(RaftKind::Append, 10 + number % 16, 1024)));
        for _ in 0..100 {
            assert_eq!(cycle(&mut queue), 1024);
            queue.push(raft(RaftKind::Append, 2, 8));
            assert_eq!(queue.pop().unwrap().payload_bytes(), 8 << 10);
        }
    }

    #[test]
    fn busy_volumes_get_equal_bytes_whatever_their_sizes_and_depths() {
        let mut queue = SendQueue::default();
        (0..2).for_each(|_| queue.push(raft(RaftKind::Append, 2, 64)));
        (0..16).for_each(|_| queue.push(raft(RaftKind::Append, 3, 1024)));
        assert_eq!((0..17 * 20).filter(|_| cycle(&mut queue) == 1024).count(), 20);
    }
}
