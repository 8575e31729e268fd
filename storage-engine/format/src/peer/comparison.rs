//! The messages by which a leader compares a follower with itself. They carry digests, and no payload.

use bytes::BufMut;
use cairn_api::ids::{GroupId, LogIndex, ReplicaId, Term};

use super::decode::Decoder;
use super::encode::{Encoder, MESSAGE_COMPARISON};
use crate::error::FormatError;
use crate::member::MEMBERS_MAX;
use crate::wire::put_fields;

/// The most block map leaves whose digests one answer carries.
pub const COMPARED_LEAVES_MAX: usize = 128;
/// The most replicas in a list: all voters and all learners.
const REPLICAS_MAX: usize = 2 * MEMBERS_MAX;

const QUESTION: u8 = 1;
const ANSWER: u8 = 2;
const MISSED: u8 = 3;

/// A digest of the entries that a replica has applied. Two can be compared only if they began at the same index.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct RunningDigest {
    /// The digest covers the entries after this index.
    pub since: LogIndex,
    /// The wrapping sum of the entries' hashes.
    pub sum: u64,
}

/// A leader's request for a follower's digests.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Question {
    /// The first block map leaf whose digest is wanted; `None` if no leaf digests are.
    pub first_leaf: Option<u64>,
    /// The index of the leader's last question, and its running digest there.
    pub previous: Option<(LogIndex, RunningDigest)>,
    /// The replicas that are known to have diverged.
    pub set_aside: Vec<ReplicaId>,
}

/// The digests of a part of a block map.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct LeafDigests {
    /// Number and digest of each leaf that is not empty, in rising order; at most [`COMPARED_LEAVES_MAX`].
    pub leaves: Vec<(u64, u64)>,
    /// The first leaf that is not covered; `None` at the end of the map.
    pub next: Option<u64>,
}

/// The digests of a replica at one index of its log.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Digests {
    /// The digest of the applied entries.
    pub running: RunningDigest,
    /// The digest of the replicated state outside the block map.
    pub state: u64,
    /// The digests of the requested block map leaves.
    pub map: LeafDigests,
    /// The last term in which the replica served clients as the leader; 0 if it knows of none.
    pub served: Term,
}

impl Digests {
    /// Whether two replicas' digests match. The digests of entries are compared only if they begin at the same index.
    pub fn agrees_with(&self, other: &Self) -> bool {
        self.state == other.state
            && (self.running.since != other.running.since || self.running.sum == other.running.sum)
    }
}

/// The content of a [`ComparisonMessage`]: a request for digests, or a reply.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum ComparisonStep {
    /// The leader asks for a follower's digests.
    Question(Question),
    /// A follower's digests at the requested log index.
    Answer(Digests),
    /// The follower has already applied entries beyond the requested index, or has no state to compare.
    Missed,
}

/// A request for a replica's digests at one log index, or the reply to it.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ComparisonMessage {
    /// The volume.
    pub group: GroupId,
    /// The sender.
    pub from: ReplicaId,
    /// The recipient.
    pub to: ReplicaId,
    /// The leader's term.
    pub term: Term,
    /// The number of the comparison within the leader's term.
    pub round: u64,
    /// The log index at which the replicas are compared.
    pub at: LogIndex,
    /// The request or the reply.
    pub step: ComparisonStep,
}

impl ComparisonMessage {
    pub(super) const fn body_bytes(&self) -> usize {
        50 + match &self.step {
            ComparisonStep::Question(question) => 35 + 8 * question.set_aside.len(),
            ComparisonStep::Answer(digests) => 42 + 16 * digests.map.leaves.len(),
            ComparisonStep::Missed => 0,
        }
    }
}

impl Encoder {
    pub(super) fn comparison(&mut self, message: &ComparisonMessage) {
        self.body.put_u8(MESSAGE_COMPARISON);
        put_fields(&mut self.body, [message.group.0, message.from.0, message.to.0]);
        put_fields(&mut self.body, [message.term.0, message.round, message.at.0]);
        match &message.step {
            ComparisonStep::Question(question) => {
                self.body.put_u8(QUESTION);
                self.optional(question.first_leaf.map(|leaf| [leaf]));
                self.optional(question.previous.map(|(at, own)| [at.0, own.since.0, own.sum]));
                self.list_length(question.set_aside.len(), REPLICAS_MAX);
                for replica in &question.set_aside {
                    self.body.put_u64_le(replica.0);
                }
            }
            ComparisonStep::Answer(Digests {
                running,
                state,
                map,
                served,
            }) => {
                self.body.put_u8(ANSWER);
                put_fields(&mut self.body, [running.since.0, running.sum, *state, served.0]);
                self.optional(map.next.map(|leaf| [leaf]));
                self.list_length(map.leaves.len(), COMPARED_LEAVES_MAX);
                for (number, digest) in &map.leaves {
                    put_fields(&mut self.body, [*number, *digest]);
                }
            }
            ComparisonStep::Missed => self.body.put_u8(MISSED),
        }
    }

    fn optional<const N: usize>(&mut self, numbers: Option<[u64; N]>) {
        self.body.put_u8(numbers.is_some().into());
        if let Some(numbers) = numbers {
            put_fields(&mut self.body, numbers);
        }
    }

    #[allow(clippy::cast_possible_truncation, reason = "asserted first")]
    fn list_length(&mut self, length: usize, length_max: usize) {
        assert!(length <= length_max, "a list of at most {length_max}");
        self.body.put_u8(length as u8);
    }
}

impl Decoder<'_> {
    pub(super) fn comparison(&mut self) -> Result<ComparisonMessage, FormatError> {
        Ok(ComparisonMessage {
            group: GroupId(self.reader.u64("group")?),
            from: ReplicaId(self.reader.u64("sender")?),
            to: ReplicaId(self.reader.u64("recipient")?),
            term: Term(self.reader.u64("term")?),
            round: self.reader.u64("round")?,
            at: LogIndex(self.reader.u64("index")?),
            step: match self.reader.u8("step of a comparison")? {
                QUESTION => ComparisonStep::Question(Question {
                    first_leaf: self.optional(Self::leaf_number)?,
                    previous: self.optional(|own| Ok((LogIndex(own.reader.u64("index")?), own.running_digest()?)))?,
                    set_aside: self.list(REPLICAS_MAX, |own| own.reader.u64("replica").map(ReplicaId))?,
                }),
                ANSWER => ComparisonStep::Answer(Digests {
                    running: self.running_digest()?,
                    state: self.reader.u64("digest of the state")?,
                    served: Term(self.reader.u64("term that was served")?),
                    map: LeafDigests {
                        next: self.optional(Self::leaf_number)?,
                        leaves: self.list(COMPARED_LEAVES_MAX, |own| {
                            Ok((own.leaf_number()?, own.reader.u64("digest of a leaf")?))
                        })?,
                    },
                }),
                MISSED => ComparisonStep::Missed,
                found => {
                    let known: &str = "1 question, 2 answer, 3 missed";
                    return Err(self.reader.unknown("step of a comparison", found.into(), known));
                }
            },
        })
    }

    fn leaf_number(&mut self) -> Result<u64, FormatError> {
        match self.reader.u64("leaf")? {
            number if number > crate::entry::LBA_END_MAX => {
                Err(self.reader.out_of_range("leaf", number, "at most 2^51"))
            }
            number => Ok(number),
        }
    }

    fn running_digest(&mut self) -> Result<RunningDigest, FormatError> {
        Ok(RunningDigest {
            since: LogIndex(self.reader.u64("beginning of a digest")?),
            sum: self.reader.u64("digest of entries")?,
        })
    }

    fn optional<T>(&mut self, take: fn(&mut Self) -> Result<T, FormatError>) -> Result<Option<T>, FormatError> {
        self.reader.bool("presence")?.then(|| take(self)).transpose()
    }

    fn list<T>(
        &mut self,
        length_max: usize,
        take: fn(&mut Self) -> Result<T, FormatError>,
    ) -> Result<Vec<T>, FormatError> {
        let length: u8 = self.reader.u8("length of a list")?;
        if usize::from(length) > length_max {
            let expected: &str = "at most 32 replicas or 128 leaves";
            return Err(self.reader.out_of_range("length of a list", length.into(), expected));
        }
        (0..length).map(|_| take(self)).collect()
    }
}
