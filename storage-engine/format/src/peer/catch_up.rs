//! The messages of catch-up (Raft's snapshot transfer), for a replica whose log ends before the leader's begins, and their encoding.

use bytes::{BufMut, Bytes};
use cairn_api::ids::{GroupId, LogIndex, ReplicaId, Term};
use cairn_api::units::{BLOCK_SIZE, Lba};

use super::decode::{Decoder, damaged};
use super::encode::{
    Encoder, MESSAGE_CATCH_UP_OFFER, MESSAGE_CATCH_UP_REPLY, MESSAGE_CATCH_UP_REQUEST, MESSAGE_OFFER_BESIDE_WITNESS,
    MESSAGE_STREAM_REPLY, MESSAGE_STREAM_REQUEST, MESSAGE_WITNESS_OFFER,
};
use super::stream::{StreamGrant, StreamPart};
use crate::entry::{EntryId, LBA_END_MAX};
use crate::error::FormatError;
use crate::member::has_witness;
use crate::portion::Portion;
use crate::volume_state::{STATE_SNAPSHOTS_MAX, VolumeState};
use crate::wire::put_fields;

/// The most portions in one reply: enough for a block of every snapshot, if all have one at the same address.
pub const REPLY_PORTIONS_MAX: usize = STATE_SNAPSHOTS_MAX + 1;
/// The most bytes that the portions of one reply may take, without their data.
pub const REPLY_PORTIONS_BYTES_MAX: usize = 512 << 10;

/// A leader offers a state transfer to a replica that cannot catch up from the log: Raft's `MsgSnapshot`.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct CatchUpOffer {
    /// The Raft group of the lagging replica.
    pub group: GroupId,
    /// The leader.
    pub from: ReplicaId,
    /// The replica that is behind.
    pub to: ReplicaId,
    /// The leader's term.
    pub term: Term,
    /// The number of data blocks in the offered state, including snapshots: an estimate of the transfer's size.
    pub blocks: u64,
    /// The offered state, except its blocks.
    pub state: VolumeState,
    /// If the leader is a witness: it sends only the changes since this entry, and `blocks` counts only those.
    pub mirrored: Option<EntryId>,
}

/// A lagging replica asks for the next portions of a state transfer.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct CatchUpRequest {
    /// The Raft group of the lagging replica.
    pub group: GroupId,
    /// The Raft index of the state that is being transferred.
    pub mark: LogIndex,
    /// The term of the entry at `mark`.
    pub mark_term: Term,
    /// The requester has every block that was written up to this Raft index; 0 to be sent all data.
    pub have: LogIndex,
    /// The requester has every block below this address that was copied from a clone's base; 0 to be sent all data.
    pub filled_blocks: u64,
    /// The volume address at which the reply is to start.
    pub at: Lba,
    /// Flow-control credit for a stream of replies; `None` asks for a single reply.
    pub stream: Option<StreamGrant>,
}

/// The result of a request for part of a state transfer.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum CatchUpOutcome {
    /// The sender does not have the requested state, or has dropped it.
    Gone,
    /// The state's blocks from the requested address up to `next`. Addresses that no portion mentions are holes.
    Portions {
        /// The address to request next; `None` if the transfer is complete.
        next: Option<Lba>,
        /// The portions, each with its data.
        portions: Vec<(Portion, Bytes)>,
    },
}

/// The answer to a [`CatchUpRequest`].
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct CatchUpReply {
    /// The Raft group of the lagging replica.
    pub group: GroupId,
    /// The Raft index of the transferred state, echoed from the request.
    pub mark: LogIndex,
    /// The Raft index up to which the requester has all blocks, echoed from the request.
    pub have: LogIndex,
    /// The volume address at which this reply starts: the requested one, or where the stream's previous reply ended.
    pub at: Lba,
    /// The stream's fields, if the request asked for a stream of replies.
    pub stream: Option<StreamPart>,
    /// The blocks, or the news that the state is gone.
    pub outcome: CatchUpOutcome,
}

impl CatchUpOffer {
    fn kind(&self) -> u8 {
        match self.mirrored {
            Some(_) => MESSAGE_WITNESS_OFFER,
            None if has_witness(self.state.voters.iter().chain(&self.state.learners)) => MESSAGE_OFFER_BESIDE_WITNESS,
            None => MESSAGE_CATCH_UP_OFFER,
        }
    }

    pub(super) const fn body_bytes(&self) -> usize {
        1 + 5 * 8 + self.state.encoded_len() + if self.mirrored.is_some() { 16 } else { 0 }
    }
}

impl CatchUpRequest {
    pub(super) fn body_bytes(&self) -> usize {
        1 + 6 * 8 + self.stream.map_or(0, |_| StreamGrant::BODY_BYTES)
    }
}

impl CatchUpReply {
    pub(super) fn body_bytes(&self) -> usize {
        let portions = match &self.outcome {
            CatchUpOutcome::Gone => 0,
            CatchUpOutcome::Portions { portions, .. } => {
                portions.iter().map(|(portion, _)| portion.encoded_len()).sum::<usize>()
            }
        };
        1 + 4 * 8 + 1 + 8 + 2 + portions + self.stream.as_ref().map_or(0, StreamPart::body_bytes)
    }

    pub(super) fn payload_bytes(&self) -> usize {
        match &self.outcome {
            CatchUpOutcome::Gone => 0,
            CatchUpOutcome::Portions { portions, .. } => portions.iter().map(|(_, data)| data.len()).sum(),
        }
    }
}

impl Encoder {
    pub(super) fn catch_up_offer(&mut self, offer: &CatchUpOffer) {
        self.body.put_u8(offer.kind());
        for field in [offer.group.0, offer.from.0, offer.to.0, offer.term.0, offer.blocks] {
            self.body.put_u64_le(field);
        }
        offer.state.encode_into(&mut self.body);
        if let Some(EntryId { index, term }) = offer.mirrored {
            self.body.put_u64_le(index.0);
            self.body.put_u64_le(term.0);
        }
    }

    pub(super) fn catch_up_request(&mut self, request: &CatchUpRequest) {
        assert!(request.at.0 < LBA_END_MAX, "a block within the largest volume");
        self.body.put_u8(
            request
                .stream
                .map_or(MESSAGE_CATCH_UP_REQUEST, |_| MESSAGE_STREAM_REQUEST),
        );
        for field in [
            request.group.0,
            request.mark.0,
            request.mark_term.0,
            request.have.0,
            request.filled_blocks,
            request.at.0,
        ] {
            self.body.put_u64_le(field);
        }
        if let Some(grant) = &request.stream {
            self.stream_grant(grant);
        }
    }

    pub(super) fn catch_up_reply(&mut self, reply: &CatchUpReply) {
        self.body.put_u8(
            reply
                .stream
                .as_ref()
                .map_or(MESSAGE_CATCH_UP_REPLY, |_| MESSAGE_STREAM_REPLY),
        );
        put_fields(&mut self.body, [reply.group.0, reply.mark.0, reply.have.0, reply.at.0]);
        if let Some(part) = &reply.stream {
            self.stream_part(part);
        }
        match &reply.outcome {
            CatchUpOutcome::Gone => self.body.put_u8(1),
            CatchUpOutcome::Portions { next, portions } => {
                assert!(
                    portions.len() <= REPLY_PORTIONS_MAX,
                    "at most 1,001 portions in a reply"
                );
                self.body.put_u8(2);
                let next = next.map_or(u64::MAX, |next| next.0);
                assert!(next > reply.at.0, "a reply that goes on");
                self.body.put_u64_le(next);
                #[allow(clippy::cast_possible_truncation, reason = "asserted above")]
                self.body.put_u16_le(portions.len() as u16);
                for (portion, data) in portions {
                    let blocks = data.len() / BLOCK_SIZE as usize;
                    assert_eq!(
                        blocks,
                        portion.data_blocks() as usize,
                        "a portion's data is as long as it says"
                    );
                    portion.encode_into(&mut self.body);
                    self.push_payload(data);
                }
            }
        }
    }
}

impl Decoder<'_> {
    pub(super) fn catch_up_offer(&mut self, is_from_witness: bool) -> Result<CatchUpOffer, FormatError> {
        Ok(CatchUpOffer {
            group: GroupId(self.reader.u64("group")?),
            from: ReplicaId(self.reader.u64("sender")?),
            to: ReplicaId(self.reader.u64("receiver")?),
            term: Term(self.reader.u64("term")?),
            blocks: self.reader.u64("blocks")?,
            state: VolumeState::take(&mut self.reader)?,
            mirrored: is_from_witness.then(|| self.mirrored()).transpose()?,
        })
    }

    fn mirrored(&mut self) -> Result<EntryId, FormatError> {
        Ok(EntryId {
            index: LogIndex(self.reader.u64("mirrored index")?),
            term: Term(self.reader.u64("mirrored term")?),
        })
    }

    pub(super) fn catch_up_request(&mut self, is_streamed: bool) -> Result<CatchUpRequest, FormatError> {
        Ok(CatchUpRequest {
            group: GroupId(self.reader.u64("group")?),
            mark: LogIndex(self.reader.u64("mark")?),
            mark_term: Term(self.reader.u64("term of the mark")?),
            have: LogIndex(self.reader.u64("index at hand")?),
            filled_blocks: self.reader.u64("blocks filled")?,
            at: self.block()?,
            stream: is_streamed.then(|| self.stream_grant()).transpose()?,
        })
    }

    pub(super) fn catch_up_reply(&mut self, is_streamed: bool) -> Result<CatchUpReply, FormatError> {
        let group = GroupId(self.reader.u64("group")?);
        let mark = LogIndex(self.reader.u64("mark")?);
        let have = LogIndex(self.reader.u64("index at hand")?);
        let at = self.block()?;
        let stream: Option<StreamPart> = is_streamed.then(|| self.stream_part()).transpose()?;
        let outcome = match self.reader.u8("outcome")? {
            1 => CatchUpOutcome::Gone,
            2 => self.portions(at)?,
            found => return Err(self.reader.unknown("outcome", u64::from(found), "1 gone, 2 portions")),
        };
        Ok(CatchUpReply {
            group,
            mark,
            have,
            at,
            stream,
            outcome,
        })
    }

    fn portions(&mut self, at: Lba) -> Result<CatchUpOutcome, FormatError> {
        let next = match self.reader.u64("next block")? {
            u64::MAX => None,
            next if next > at.0 && next < LBA_END_MAX => Some(Lba(next)),
            next => {
                let expected = "above the block that was asked for, and within 2^51 blocks";
                return Err(self.reader.out_of_range("next block", next, expected));
            }
        };
        let count = usize::from(self.reader.u16("portion count")?);
        if count > REPLY_PORTIONS_MAX {
            return Err(self.reader.out_of_range("portion count", count as u64, "at most 1,001"));
        }
        let mut portions = Vec::with_capacity(count);
        for _ in 0..count {
            let portion = Portion::take(&mut self.reader)?;
            let data = self.blocks(portion.data_blocks())?;
            portion.verify(&data).map_err(damaged)?;
            portions.push((portion, data));
        }
        Ok(CatchUpOutcome::Portions { next, portions })
    }

    fn block(&mut self) -> Result<Lba, FormatError> {
        let at = self.reader.u64("first block")?;
        if at < LBA_END_MAX {
            Ok(Lba(at))
        } else {
            Err(self.reader.out_of_range("first block", at, "within 2^51 blocks"))
        }
    }
}

const _: () = assert!(REPLY_PORTIONS_BYTES_MAX <= super::BODY_BYTES_MAX / 2);
const _: () = assert!(REPLY_PORTIONS_MAX * BLOCK_SIZE as usize <= super::PAYLOAD_BYTES_MAX);
