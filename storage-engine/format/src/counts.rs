//! The block counts of a checkpoint: what a start would otherwise have to read all pages for.
//!
//! They are optional, and stand among the table's free ranges, four bytes in each, with a length of 0. Such a range names no segment,
//! so earlier releases pass over it, and an upgrade can be rolled back. Their own tables have no counts.
//!
//! The words are: a marker, the number of segments, each segment's live blocks, eight for each [`SlotCount`], and the marker again.

use bytes::{BufMut, BytesMut};
use cairn_api::ids::GroupId;

/// No disk has a segment of this number.
const MARKER: u32 = u32::MAX - 1;
const SLOT_COUNT_WORDS: usize = 8;
/// Bytes of an encoded range.
pub(crate) const RANGE_BYTES: usize = 8;

/// The sums over all pages of a checkpoint.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Counts {
    /// For each segment, the blocks that the pages refer to. The payloads of kept entries are not among them.
    pub live_blocks: Vec<u32>,
    /// None of them is 0.
    pub slots: Vec<SlotCount>,
}

/// The data slots of one owner that were written between two snapshots.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct SlotCount {
    /// The volume.
    pub group: GroupId,
    /// As [`crate::page::LeafKey::owner`].
    pub owner: u64,
    /// The Raft index of the first snapshot at or after their birth, or `u64::MAX` if there is none.
    pub interval: u64,
    /// How many there are.
    pub slots: u64,
}

impl Counts {
    /// By how much they lengthen a table.
    pub const fn encoded_bytes(&self) -> usize {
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
            let fields: [u64; 4] = [count.group.0, count.owner, count.interval, count.slots];
            let words: [[[u8; RANGE_BYTES]; 2]; 4] =
                fields.map(|field| [field & u64::from(u32::MAX), field >> 32].map(u64::to_le_bytes));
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
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_earlier_release_sees_only_empty_ranges() {
        let slots: SlotCount = SlotCount {
            group: GroupId(u64::MAX),
            owner: u64::MAX,
            interval: u64::MAX,
            slots: u64::MAX,
        };
        let (counts, mut bytes): (Counts, BytesMut) = (
            Counts {
                live_blocks: vec![u32::MAX; 3],
                slots: vec![slots],
            },
            BytesMut::new(),
        );
        counts.encode_into(&mut bytes);
        assert_eq!(bytes.len(), counts.encoded_bytes());
        assert!(bytes.chunks(RANGE_BYTES).all(|range| range[4..] == [0; 4]));
    }
}
