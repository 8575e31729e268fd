//! The block counts that a checkpoint stores, so that startup need not read every block map page to compute them.
//!
//! They are optional. In a table of version 1 or 2 they are stored among the table's free ranges, four bytes in each,
//! with a length of 0. Such a range names no segment, so earlier releases skip it, and an upgrade can be rolled back.
//! Their own tables have no counts.
//!
//! The words are: a marker, the number of segments, each segment's live blocks, eight for each [`SlotCount`], and the marker again.
//!
//! A table of version 3 ends with them: the slot counts, and then one record for each segment, in numbers of variable
//! length. A record also repeats what startup needs of the segment's header ([`SegmentUse`]).

use std::ops::Range;

use bytes::{BufMut, BytesMut};
use cairn_api::ids::GroupId;

use crate::error::FormatError;
use crate::segment::HeadKind;
use crate::table::{put_count, take_list};
use crate::wire::{Reader, VARINT_BYTES_MAX, put_varint};

/// No disk has a segment of this number.
const MARKER: u32 = u32::MAX - 1;
const SLOT_COUNT_WORDS: usize = 8;
/// Bytes of an encoded range.
pub(crate) const RANGE_BYTES: usize = 8;
/// The segment types, indexed by the lowest two bits of a record's first number. The higher bits are the live block
/// count.
const HEADS: [Option<HeadKind>; 4] = [None, Some(HeadKind::Hot), Some(HeadKind::Cold), Some(HeadKind::Index)];
const RECORD_BYTES_MAX: usize = 5 + 2 * VARINT_BYTES_MAX;

/// The sums over all pages of a checkpoint.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Counts {
    /// For each segment, the blocks that the pages refer to. The payloads of kept entries are not among them.
    pub live_blocks: Vec<u32>,
    /// The data slots of each volume, counted by snapshot interval. No count is 0.
    pub slots: Vec<SlotCount>,
    /// In version 3, what each segment is used for; `None` if it is free or part of the log.
    pub uses: Vec<Option<SegmentUse>>,
}

/// The fields of a segment's header that startup needs.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct SegmentUse {
    /// Whether the segment contains log frames, moved blocks or checkpoints.
    pub head: HeadKind,
    /// The segment's epoch (reuse counter).
    pub epoch: u64,
    /// The log's sequence number at about the time when the segment was started.
    pub sequence: u64,
}

/// The number of data blocks, in a live volume or one snapshot's delta, that were written between two snapshots.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct SlotCount {
    /// The volume.
    pub group: GroupId,
    /// 0 for the live volume, otherwise the snapshot's Raft index, as in [`crate::page::LeafKey::owner`].
    pub owner: u64,
    /// The Raft index of the first snapshot at or after the blocks' write, or `u64::MAX` if there is none.
    pub interval: u64,
    /// The number of such blocks.
    pub slots: u64,
}

impl Counts {
    /// The bytes that the counts add to a table. In version 3 this is an upper bound.
    pub const fn encoded_bytes(&self) -> usize {
        if !self.uses.is_empty() {
            return 8 + self.uses.len() * RECORD_BYTES_MAX + self.slots.len() * SLOT_COUNT_WORDS * 4;
        }
        (3 + self.live_blocks.len() + self.slots.len() * SLOT_COUNT_WORDS) * RANGE_BYTES
    }

    pub(crate) fn encode_into(&self, buffer: &mut BytesMut) {
        buffer.reserve(self.encoded_bytes());
        buffer.put_u64_le(MARKER.into());
        buffer.put_u64_le(self.live_blocks.len() as u64);
        let live: Vec<[u8; RANGE_BYTES]> = self
            .live_blocks
            .iter()
            .map(|blocks| u64::from(*blocks).to_le_bytes())
            .collect();
        buffer.put_slice(live.as_flattened());
        for count in &self.slots {
            let words: [[[u8; RANGE_BYTES]; 2]; 4] = count
                .fields()
                .map(|field| [field & u64::from(u32::MAX), field >> 32].map(u64::to_le_bytes));
            buffer.put_slice(words.as_flattened().as_flattened());
        }
        buffer.put_u64_le(MARKER.into());
    }

    /// Removes the counts from the end of a table's free ranges. Anything else is left as it is.
    pub(crate) fn take_from(ranges: &mut Vec<(u32, u32)>) -> Option<Self> {
        let start: usize = ranges.iter().position(|range| *range == (MARKER, 0))?;
        let words: Vec<u32> = ranges[start..]
            .iter()
            .map(|(word, length)| (*length == 0).then_some(*word))
            .collect::<Option<_>>()?;
        let [MARKER, segments, body @ .., MARKER] = words.as_slice() else {
            return None;
        };
        let (live_blocks, slots): (&[u32], &[u32]) = body.split_at_checked(*segments as usize)?;
        let (slots, []) = slots.as_chunks::<SLOT_COUNT_WORDS>() else {
            return None;
        };
        let decode = |words: &[u32; SLOT_COUNT_WORDS]| {
            let [group, owner, interval, slots]: [u64; 4] =
                [0, 2, 4, 6].map(|at| u64::from(words[at]) | u64::from(words[at + 1]) << 32);
            SlotCount {
                group: GroupId(group),
                owner,
                interval,
                slots,
            }
        };
        ranges.truncate(start);
        Some(Self {
            live_blocks: live_blocks.to_vec(),
            slots: slots.iter().map(decode).collect(),
            uses: Vec::new(),
        })
    }

    /// Version 3: encodes the part of the counts that precedes the segment records.
    pub(crate) fn encode_head(&self, buffer: &mut BytesMut) {
        put_count(buffer, self.slots.len());
        for field in self.slots.iter().flat_map(SlotCount::fields) {
            buffer.put_u64_le(field);
        }
        put_count(buffer, self.live_blocks.len());
    }

    /// Version 3: appends the records of some segments.
    ///
    /// # Panics
    /// If `segments` reaches beyond `live_blocks` or `uses`.
    pub fn encode_segments(&self, segments: Range<usize>, buffer: &mut BytesMut) {
        for (live, used) in self.live_blocks[segments.clone()].iter().zip(&self.uses[segments]) {
            let kind: Option<usize> = HEADS.iter().position(|head| *head == used.map(|used| used.head));
            put_varint(buffer, u64::from(*live) << 2 | kind.unwrap_or(0) as u64);
            if let Some(used) = used {
                put_varint(buffer, used.epoch);
                put_varint(buffer, used.sequence);
            }
        }
    }

    /// Version 3: decodes a presence flag, and the counts if it is set.
    pub(crate) fn take(reader: &mut Reader<'_>) -> Result<Option<Self>, FormatError> {
        if !reader.bool("whether there are counts")? {
            return Ok(None);
        }
        let slots: Vec<SlotCount> = take_list(reader, "count of slot counts", SLOT_COUNT_WORDS * 4, |reader| {
            Ok(SlotCount {
                group: GroupId(reader.u64("group")?),
                owner: reader.u64("owner")?,
                interval: reader.u64("interval")?,
                slots: reader.u64("slots")?,
            })
        })?;
        let segments: Vec<(u32, Option<SegmentUse>)> = take_list(reader, "segment count", 1, take_segment)?;
        let (live_blocks, uses): (Vec<u32>, Vec<Option<SegmentUse>>) = segments.into_iter().unzip();
        Ok(Some(Self {
            live_blocks,
            slots,
            uses,
        }))
    }
}

fn take_segment(reader: &mut Reader<'_>) -> Result<(u32, Option<SegmentUse>), FormatError> {
    let first: u64 = reader.varint("live blocks")?;
    let live: u32 = u32::try_from(first >> 2).map_err(|_| reader.out_of_range("live blocks", first >> 2, "32 bits"))?;
    let Some(head) = HEADS[(first % 4) as usize] else {
        return Ok((live, None));
    };
    let (epoch, sequence): (u64, u64) = (reader.varint("epoch")?, reader.varint("sequence")?);
    Ok((live, Some(SegmentUse { head, epoch, sequence })))
}

impl SlotCount {
    const fn fields(&self) -> [u64; 4] {
        [self.group.0, self.owner, self.interval, self.slots]
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_earlier_release_sees_only_empty_ranges() {
        let slots = SlotCount {
            group: GroupId(u64::MAX),
            owner: u64::MAX,
            interval: u64::MAX,
            slots: u64::MAX,
        };
        let (counts, mut bytes): (Counts, BytesMut) = (
            Counts {
                live_blocks: vec![u32::MAX; 3],
                slots: vec![slots],
                uses: Vec::new(),
            },
            BytesMut::new(),
        );
        counts.encode_into(&mut bytes);
        assert_eq!(bytes.len(), counts.encoded_bytes());
        assert!(bytes.chunks(RANGE_BYTES).all(|range| range[4..] == [0; 4]));
    }
}
