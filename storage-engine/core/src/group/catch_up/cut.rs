//! Splits received portions into records that pack well into segments.
//!
//! A record never spans segments. A reply carries up to 1 MiB of data, and two of those with their headers do not fit into the 2 MiB
//! segment of a small disk. Unsplit, they would waste half of the disk, and a state that should fit would not.

use bytes::Bytes;
use cairn_api::units::{BLOCK_SIZE, Lba};
use cairn_format::portion::{Portion, Row, RowContent};
use cairn_format::superblock::Geometry;

/// A record's data is at most a segment divided by this, which bounds the waste at the segment's end.
const SEGMENT_PART: u64 = 16;

/// The most data blocks that one log record of a state transfer carries.
#[allow(clippy::cast_possible_truncation, reason = "a segment has at most 2^18 blocks")]
pub(super) fn record_blocks(geometry: &Geometry) -> u32 {
    (geometry.segment_blocks() / SEGMENT_PART) as u32
}

/// Splits a received portion into portions of at most `blocks_max` data blocks each.
pub(super) fn cut(portion: Portion, mut data: Bytes, blocks_max: u32) -> Vec<(Portion, Bytes)> {
    if portion.data_blocks() <= blocks_max {
        return vec![(portion, data)];
    }
    let owner = portion.owner;
    let mut parts: Vec<Vec<Row>> = Vec::new();
    let mut part: Vec<Row> = Vec::new();
    let mut room = blocks_max;
    for mut row in portion.rows {
        while row.data_blocks() > room {
            let rest = split_off(&mut row, room);
            if row.slots > 0 {
                part.push(row);
            }
            parts.push(std::mem::take(&mut part));
            (row, room) = (rest, blocks_max);
        }
        room -= row.data_blocks();
        part.push(row);
    }
    parts.push(part);
    let with_data = |rows: Vec<Row>| {
        let portion = Portion { owner, rows };
        let bytes = (portion.data_blocks() * BLOCK_SIZE) as usize;
        (portion, data.split_to(bytes))
    };
    parts
        .into_iter()
        .filter(|rows| !rows.is_empty())
        .map(with_data)
        .collect()
}

/// Truncates a data row to `slots`, and returns the remainder.
fn split_off(row: &mut Row, slots: u32) -> Row {
    let mut rest = row.clone();
    if let (RowContent::Data(first), RowContent::Data(others)) = (&mut row.content, &mut rest.content) {
        *others = first.split_off(slots as usize);
    }
    rest.lba = Lba(row.lba.0 + u64::from(slots));
    rest.slots -= slots;
    row.slots = slots;
    rest
}

#[cfg(test)]
mod tests {
    use cairn_api::ids::LogIndex;

    use super::*;

    fn row(lba: u64, content: RowContent, slots: u32) -> Row {
        Row {
            lba: Lba(lba),
            slots,
            birth: LogIndex(9),
            content,
        }
    }

    #[test]
    fn nothing_is_lost_or_moved_by_cutting() {
        let crcs: Vec<u32> = (0..100).collect();
        let whole = Portion {
            owner: LogIndex(0),
            rows: vec![
                row(0, RowContent::Data(crcs[..7].to_vec()), 7),
                row(10, RowContent::Zero, 300),
                row(400, RowContent::Data(crcs[7..].to_vec()), 93),
                row(600, RowContent::Kept, 5),
            ],
        };
        let data: Bytes = (0..100_u8).flat_map(|block| vec![block; BLOCK_SIZE as usize]).collect();
        for blocks_max in [1, 7, 8, 32, 99, 100] {
            let parts = cut(whole.clone(), data.clone(), blocks_max);
            let mut found = Vec::new();
            for (portion, data) in &parts {
                assert!(
                    portion.is_sound() && portion.data_blocks() <= blocks_max,
                    "{blocks_max}: {portion:?}"
                );
                assert_eq!(data.len(), (portion.data_blocks() * BLOCK_SIZE) as usize);
                found.extend(
                    portion
                        .crcs()
                        .zip(data.chunks(BLOCK_SIZE as usize).map(|block| u32::from(block[0]))),
                );
            }
            assert!(found.iter().all(|(crc, block)| crc == block), "{blocks_max}");
            assert_eq!(found.len(), 100);
            let slots = parts.iter().flat_map(|(portion, _)| &portion.rows).map(|row| row.slots);
            assert_eq!(slots.sum::<u32>(), 405);
        }
    }
}
