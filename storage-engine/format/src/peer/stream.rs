//! What a streamed state transfer adds to the requests and replies of catch-up.
//!
//! These are message kinds of their own. They are sent only to a peer that has announced them.

use std::ops::Range;

use bytes::BufMut;

use super::decode::Decoder;
use super::encode::Encoder;
use crate::entry::LBA_END_MAX;
use crate::error::FormatError;
use crate::portion::ROW_SLOTS_MAX;

/// The most [`KeptSlots`] in one reply.
pub const KEPT_MAX: usize = 4096;
const MASK_WORDS: usize = ROW_SLOTS_MAX as usize / 64;

/// Flow-control credit for a streamed state transfer. Both byte counts are cumulative, so a lost or repeated grant is
/// harmless.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct StreamGrant {
    /// The stream's id. A new stream starts at the address in its request.
    pub id: u64,
    /// The bytes of this stream that the receiver has accepted.
    pub received_bytes: u64,
    /// The sender may start a reply while it has sent less than this.
    pub limit_bytes: u64,
    /// The stream ends before this block of the volume.
    pub end: u64,
    /// Whether the receiver's block map in the stream's range is exactly its state at index `have`, so that older
    /// blocks need not be listed.
    pub is_incremental: bool,
    /// Whether an administrator's rate limit keeps the receiver from granting more.
    pub is_rate_limited: bool,
}

/// Which rate limits the receiver of a state transfer is to ignore.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum Urgency {
    /// All limits apply.
    #[default]
    Normal = 0,
    /// The receiver ignores its throttle, because the volume is written too fast for the transfer to converge.
    FallingBehind = 1,
    /// The receiver also ignores the administrator's limit, because the volume has no quorum without this replica.
    Needed = 2,
}

/// One bit for each slot of a leaf of the block map.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct SlotMask(pub [u64; MASK_WORDS]);

impl SlotMask {
    /// The mask with every slot set.
    pub const ALL: Self = Self([u64::MAX; MASK_WORDS]);

    /// Sets the bits of these slots.
    pub fn insert(&mut self, slots: Range<usize>) {
        slots.for_each(|slot| self.0[slot / 64] |= 1 << (slot % 64));
    }

    /// Whether this slot's bit is set.
    pub const fn contains(&self, slot: usize) -> bool {
        self.0[slot / 64] & (1 << (slot % 64)) != 0
    }

    /// The number of slots that are set.
    pub fn count(&self) -> usize {
        self.0.iter().map(|word| word.count_ones() as usize).sum()
    }
}

/// Slots of the volume that have not changed since the receiver's state.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct KeptSlots {
    /// The numbers of consecutive leaves; not empty.
    pub leaves: Range<u64>,
    /// The unchanged slots, which are the same in each of these leaves.
    pub slots: SlotMask,
}

/// The extra fields of a reply that is part of a stream.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct StreamPart {
    /// The stream's id, from the grant.
    pub id: u64,
    /// How much the group needs this transfer.
    pub urgency: Urgency,
    /// The slots that the receiver keeps unchanged, in address order; at most [`KEPT_MAX`] masks.
    pub kept: Vec<KeptSlots>,
}

impl StreamGrant {
    pub(super) const BODY_BYTES: usize = 4 * 8 + 2;
}

impl StreamPart {
    pub(super) const fn body_bytes(&self) -> usize {
        8 + 1 + 8 + self.kept.len() * (2 + MASK_WORDS) * 8
    }
}

impl Encoder {
    pub(super) fn stream_grant(&mut self, grant: &StreamGrant) {
        for field in [grant.id, grant.received_bytes, grant.limit_bytes, grant.end] {
            self.body.put_u64_le(field);
        }
        self.body.put_u8(grant.is_incremental.into());
        self.body.put_u8(grant.is_rate_limited.into());
    }

    pub(super) fn stream_part(&mut self, part: &StreamPart) {
        assert!(part.kept.len() <= KEPT_MAX, "at most 4,096 masks in a reply");
        self.body.put_u64_le(part.id);
        self.body.put_u8(part.urgency as u8);
        self.body.put_u64_le(part.kept.len() as u64);
        for KeptSlots { leaves, slots } in &part.kept {
            for word in [leaves.start, leaves.end].into_iter().chain(slots.0) {
                self.body.put_u64_le(word);
            }
        }
    }
}

impl Decoder<'_> {
    pub(super) fn stream_grant(&mut self) -> Result<StreamGrant, FormatError> {
        Ok(StreamGrant {
            id: self.reader.u64("stream")?,
            received_bytes: self.reader.u64("bytes received")?,
            limit_bytes: self.reader.u64("bytes granted")?,
            end: self.reader.u64("end of the stream")?,
            is_incremental: self.reader.bool("whether it is incremental")?,
            is_rate_limited: self.reader.bool("whether its rate is limited")?,
        })
    }

    pub(super) fn stream_part(&mut self) -> Result<StreamPart, FormatError> {
        let id: u64 = self.reader.u64("stream")?;
        let urgency: Urgency = match self.reader.u8("urgency")? {
            0 => Urgency::Normal,
            1 => Urgency::FallingBehind,
            2 => Urgency::Needed,
            found => return Err(self.reader.unknown("urgency", found.into(), "0 to 2")),
        };
        let count: u64 = self.reader.u64("mask count")?;
        if count > KEPT_MAX as u64 {
            return Err(self.reader.out_of_range("mask count", count, "at most 4,096"));
        }
        let mut kept: Vec<KeptSlots> = Vec::new();
        for _ in 0..count {
            let leaves: Range<u64> = self.reader.u64("first leaf")?..self.reader.u64("end of the leaves")?;
            let is_rising: bool = kept.last().is_none_or(|before| before.leaves.end <= leaves.start);
            if !is_rising || leaves.is_empty() || leaves.end > LBA_END_MAX / u64::from(ROW_SLOTS_MAX) {
                return Err(self
                    .reader
                    .out_of_range("first leaf", leaves.start, "rising ranges within 2^51 blocks"));
            }
            let mut slots = SlotMask::default();
            for word in &mut slots.0 {
                *word = self.reader.u64("mask")?;
            }
            kept.push(KeptSlots { leaves, slots });
        }
        Ok(StreamPart { id, urgency, kept })
    }
}
