//! The digests by which replicas are compared, each taken at one log index.
//!
//! The running digest is kept in memory only, so it begins at another index after each start or state transfer. A follower then adopts
//! the leader's value at an index that both have reported, and they can be compared from there on, also under later leaders. What lies
//! before is covered by the digests of the state and of the map.

use bytes::Bytes;
use cairn_api::ids::{LogIndex, ReplicaId, Term};
use cairn_format::peer::{
    ComparisonMessage, ComparisonStep, Digests, LeafDigests, PeerMessage, Question, RunningDigest,
};

use super::{Comparer, Comparing};
use crate::disk::DiskContext;

use crate::map::{Missing, mix};

/// A leader's request for digests, which waits until this replica has applied the entry that it names.
#[derive(Clone, Copy)]
pub(super) struct Asked {
    /// The leader that asks, which may be this replica.
    pub(super) by: ReplicaId,
    pub(super) term: Term,
    pub(super) round: u64,
    pub(super) first_leaf: Option<u64>,
}

/// Adds a word to a hash. It is a bijection in each argument, so a change of one word is always detected. A CRC costs
/// four times as much.
const fn step(hash: u64, word: u64) -> u64 {
    (hash.rotate_left(23) ^ word).wrapping_mul(0x9E37_79B9_7F4A_7C15)
}

impl Comparing {
    /// Adds an applied entry to the running digest. Its header covers its payload, through the block checksums.
    #[inline]
    pub(in crate::group) fn add_entry(&mut self, index: u64, term: u64, header: &Bytes) {
        let (words, rest): (&[[u8; 8]], &[u8]) = header.as_chunks();
        let last: u64 = rest.iter().fold(1, |word: u64, byte: &u8| word << 8 | u64::from(*byte));
        let words = words.iter().map(|word| u64::from_le_bytes(*word));
        let hash: u64 = step(words.fold(step(index, term), step), last);
        self.running.sum = self.running.sum.wrapping_add(mix(hash));
    }

    /// Rebases the running digest on the leader's, if at their last comparison they started at different indices.
    fn adopt(&mut self, (at, theirs): (LogIndex, RunningDigest)) {
        if let Some((_, own)) = self
            .last
            .take_if(|(index, own)| *index == at && own.since != theirs.since)
        {
            self.running = RunningDigest {
                since: theirs.since,
                sum: self.running.sum.wrapping_sub(own.sum).wrapping_add(theirs.sum),
            };
        }
    }
}

impl Comparer<'_> {
    /// Handles the leader's request for this follower's digests at a log index.
    pub(super) fn take_question(
        &mut self,
        context: &mut DiskContext,
        message: &ComparisonMessage,
        question: &Question,
    ) {
        let asked = Asked {
            by: message.from,
            term: message.term,
            round: message.round,
            first_leaf: question.first_leaf,
        };
        self.comparing
            .note_difference(self.members, message.from, &question.set_aside);
        question.previous.into_iter().for_each(|own| self.comparing.adopt(own));
        if self.applied.index() > message.at.get() {
            return self.answer_question(context, asked, message.at, ComparisonStep::Missed);
        }
        (self.comparing.due, self.comparing.asked) = (message.at.get(), Some(asked));
    }

    #[cold]
    pub(super) fn take_digests(&mut self, context: &mut DiskContext) -> bool {
        let (Some(asked), at) = (self.comparing.asked, LogIndex(self.applied.index())) else {
            return true;
        };
        let has_own_state: bool = self.map.transfer().is_none() && !self.map.is_witness() && !self.is_renewed;
        let (map, missing): (LeafDigests, Missing) = match asked.first_leaf {
            Some(first) if has_own_state => self.map.leaf_digests(first),
            _ => Default::default(),
        };
        context.load(self.spec.group, self.map, missing);
        if asked.first_leaf.is_some() && map.next == asked.first_leaf {
            context.pager.wait(self.spec.group);
            return false;
        }
        (self.comparing.due, self.comparing.asked) = (u64::MAX, None);
        self.comparing.last = Some((at, self.comparing.running));
        let digests: Option<Digests> = has_own_state.then(|| Digests {
            running: self.comparing.running,
            state: self.state_digest(),
            served: self.comparing.served,
            map,
        });
        if asked.by == self.replica {
            self.take_answer(self.replica, asked.round, digests);
        } else {
            self.answer_question(
                context,
                asked,
                at,
                digests.map_or(ComparisonStep::Missed, ComparisonStep::Answer),
            );
        }
        true
    }

    fn answer_question(&self, context: &mut DiskContext, asked: Asked, at: LogIndex, step: ComparisonStep) {
        let message = ComparisonMessage {
            group: self.spec.group,
            from: self.replica,
            to: asked.by,
            term: asked.term,
            round: asked.round,
            at,
            step,
        };
        self.send_comparison(context, message);
    }

    pub(super) fn send_comparison(&self, context: &mut DiskContext, message: ComparisonMessage) {
        if let Some(disk) = self.members.address(message.to) {
            context.send(disk, PeerMessage::Comparison(Box::new(message)));
        }
    }

    fn state_digest(&self) -> u64 {
        let (members, attachment) = (self.members.applied(), self.attachment);
        let numbers: [u64; 8] = [
            self.applied.term(),
            attachment.epoch().get(),
            crc32c::crc32c(&attachment.holder().to_bytes()).into(),
            crc32c::crc32c(attachment.reservations()).into(),
            self.map.size_blocks(),
            self.map.filled_blocks(),
            members.revision.get(),
            members
                .voters
                .iter()
                .map(|voter| mix(voter.replica.get()))
                .fold(0, u64::wrapping_add),
        ];
        let standing = attachment.standing().into_iter();
        let bounds = standing.flat_map(|own| {
            [
                own.deleted_at.get(),
                own.snapshot_unnamed_at.get(),
                own.rewritten_at.get(),
            ]
        });
        let digest: u64 = numbers.into_iter().chain(bounds).fold(1, step);
        mix(self.map.state_snapshots().fold(digest, |digest: u64, own| {
            step(step(step(digest, own.id.get()), own.at.get()), own.size_blocks)
        }))
    }
}
