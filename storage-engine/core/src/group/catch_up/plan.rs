//! What one reply of a state transfer holds: rows for what the receiver lacks, and masks for what it keeps.

use std::collections::BTreeMap;
use std::ops::Range;

use bytes::Bytes;
use cairn_api::ids::LogIndex;
use cairn_api::units::Lba;
use cairn_format::peer::{CatchUpRequest, KEPT_MAX, KeptSlots, REPLY_PORTIONS_BYTES_MAX, SlotMask};
use cairn_format::portion::{PORTION_BLOCKS_MAX, PORTION_BYTES_MAX, Portion, Row, RowContent};
use cairn_format::transfer::END;

use crate::map::{BlockMap, Content, LEAF_SLOTS, Owner, Piece};
use crate::mutation::{Seeded, mutated};

/// A reply ends after this many bytes of rows, so that one more leaf still fits into a message. Rows that become masks
/// count too, because they take as long to scan.
const ANSWER_ROWS_BYTES_MAX: usize = REPLY_PORTIONS_BYTES_MAX / 4;
/// The most map leaves that are scanned for one reply. Many may contribute nothing to the transferred state.
const ANSWER_LEAVES_MAX: usize = KEPT_MAX;

/// A block map row of a reply, with the location of its data on the disk, and the data once it is read.
pub(super) struct Planned {
    owner: LogIndex,
    pub(super) row: Row,
    pub(super) block: u64,
    pub(super) data: Option<Bytes>,
}

/// The content of one reply of a state transfer, before its data is read.
#[derive(Default)]
pub(super) struct AnswerPlan {
    pub(super) rows: Vec<Planned>,
    pub(super) kept: Vec<KeptSlots>,
    /// The number of data blocks in the reply.
    pub(super) blocks: u64,
    /// The address at which the next reply starts; `None` if this is the last.
    pub(super) next: Option<Lba>,
}

impl AnswerPlan {
    fn keep(&mut self, number: u64, slots: SlotMask) {
        match self.kept.last_mut() {
            Some(last) if last.leaves.end == number && last.slots == slots => last.leaves.end += 1,
            _ if slots.count() == 0 => {}
            _ => self.kept.push(KeptSlots {
                leaves: number..number + 1,
                slots,
            }),
        }
    }

    /// Removes the rows of a leaf that a receiver at exactly the index `have` already has. It keeps the slots of its
    /// own snapshots in place, and a mask tells it which slots of the live volume to keep.
    fn leave_out_known(&mut self, number: u64, have: LogIndex, rows: &mut Vec<Planned>) {
        let mut slots = SlotMask::default();
        let is_known =
            |planned: &mut Planned| (LogIndex(1)..=have).contains(&planned.row.birth) && planned.owner <= have;
        for Planned { row, .. } in rows
            .extract_if(.., is_known)
            .filter(|planned| planned.owner == LogIndex(0))
        {
            let first: usize = (row.lba.0 % LEAF_SLOTS) as usize;
            slots.insert(first..first + row.slots as usize);
        }
        self.keep(number, slots);
    }

    fn ending_at(self, next: u64) -> Self {
        Self {
            next: (next != END).then_some(Lba(next)),
            ..self
        }
    }
}

/// Plans the reply that starts at `at`. A leaf that does not fit is left to the next, or split if it is the first.
pub(super) fn plan(
    map: &BlockMap,
    request: &CatchUpRequest,
    Lba(mut at): Lba,
    blocks_max: u64,
    seeded: Seeded,
) -> AnswerPlan {
    let end: u64 = request.stream.map_or(END, |grant| grant.end);
    let is_incremental: bool =
        request.stream.is_some_and(|grant| grant.is_incremental) && request.have < request.mark && !map.is_witness();
    let (mut answer, mut bytes, mut leaves): (AnswerPlan, usize, usize) = (AnswerPlan::default(), 0, 0);
    while let Some(number) = map
        .next_leaf(at / LEAF_SLOTS)
        .filter(|number| at.max(number * LEAF_SLOTS) < end)
    {
        let whole: Range<u64> = number * LEAF_SLOTS..(number + 1) * LEAF_SLOTS;
        let mut range: Range<u64> = at.max(whole.start)..end.min(whole.end);
        if is_incremental && range == whole && map.is_unchanged(number, request.have, request.filled_blocks) {
            answer.keep(number, SlotMask::ALL);
        } else {
            let mut found: Vec<Planned> = rows_of(map, request, range.clone());
            if answer.blocks > 0 && answer.blocks + data_blocks(&found) > blocks_max {
                return answer.ending_at(range.start);
            }
            while data_blocks(&found) > blocks_max && range.end - range.start > 1 {
                range.end = range.start + ((range.end - range.start) * blocks_max / data_blocks(&found)).max(1);
                found = rows_of(map, request, range.clone());
            }
            answer.blocks += data_blocks(&found);
            bytes += found.iter().map(|planned| planned.row.encoded_len()).sum::<usize>();
            if is_incremental {
                answer.leave_out_known(number, request.have, &mut found);
            }
            answer.rows.extend(found);
        }
        (at, leaves) = (range.end, leaves + 1);
        if map.has_enough_misses() || (mutated!(seeded, CatchUpEndsEarly) && answer.blocks > 0) {
            break;
        }
        if at < whole.end
            || answer.blocks >= blocks_max
            || bytes >= ANSWER_ROWS_BYTES_MAX
            || leaves == ANSWER_LEAVES_MAX
        {
            return answer.ending_at(at);
        }
    }
    answer.ending_at(end)
}

fn data_blocks(rows: &[Planned]) -> u64 {
    rows.iter().map(|planned| u64::from(planned.row.data_blocks())).sum()
}

/// The rows of the transferred state in a range of one leaf. A witness has only changes, and must omit obsolete ones.
fn rows_of(map: &BlockMap, request: &CatchUpRequest, range: Range<u64>) -> Vec<Planned> {
    let (number, first) = (range.start / LEAF_SLOTS, range.start % LEAF_SLOTS);
    let origin = number * LEAF_SLOTS;
    #[allow(clippy::cast_possible_truncation, reason = "slots of a leaf")]
    let slots = first as usize..(range.end - origin) as usize;
    let mut rows = Vec::new();
    for (owner, pieces) in map.state_at(request.mark, number, slots) {
        let owner = match owner {
            Owner::Head => LogIndex(0),
            Owner::Delta(at) => LogIndex(at),
        };
        rows.extend(pieces.iter().map(|piece| planned(owner, origin, piece, request)));
    }
    if map.is_witness() {
        rows.retain(|Planned { row, .. }| {
            row.content != RowContent::Kept && !(LogIndex(1)..=request.have).contains(&row.birth)
        });
    }
    rows
}

fn planned(owner: LogIndex, origin: u64, piece: &Piece<'_>, request: &CatchUpRequest) -> Planned {
    let birth = LogIndex(piece.birth);
    let end = origin + piece.range().end as u64;
    let is_there = match birth {
        // Birth 0 marks blocks copied from a clone's base, which happens in address order.
        LogIndex(0) => end <= request.filled_blocks,
        birth => birth <= request.have,
    };
    let (block, content) = match piece.content {
        Content::Data { .. } if is_there => (0, RowContent::Kept),
        Content::Data { block, crcs } => (block.0, RowContent::Data(crcs.to_vec())),
        Content::Trimmed => (0, RowContent::Trimmed),
        Content::Zero | Content::Hole => (0, RowContent::Zero),
    };
    let row = Row {
        lba: Lba(origin + piece.start as u64),
        #[allow(clippy::cast_possible_truncation, reason = "slots of a leaf")]
        slots: piece.slots as u32,
        birth,
        content,
    };
    Planned {
        owner,
        row,
        block,
        data: None,
    }
}

/// Groups rows into portions, each with its data in one buffer, which the receiver can write to its log unchanged.
pub(super) fn portions_of(rows: Vec<Planned>) -> Vec<(Portion, Bytes)> {
    let mut owned: BTreeMap<LogIndex, Vec<Planned>> = BTreeMap::new();
    for planned in rows {
        owned.entry(planned.owner).or_default().push(planned);
    }
    let mut portions = Vec::new();
    for (owner, rows) in owned {
        let mut portion = Portion {
            owner,
            rows: Vec::new(),
        };
        let mut data: Vec<Bytes> = Vec::new();
        for planned in rows {
            let bytes = portion.encoded_len() + planned.row.encoded_len();
            let blocks = portion.data_blocks() + planned.row.data_blocks();
            if bytes > PORTION_BYTES_MAX || blocks > PORTION_BLOCKS_MAX {
                let full = std::mem::replace(
                    &mut portion,
                    Portion {
                        owner,
                        rows: Vec::new(),
                    },
                );
                portions.push((full, joined(&std::mem::take(&mut data))));
            }
            portion.rows.push(planned.row);
            data.extend(planned.data);
        }
        portions.push((portion, joined(&data)));
    }
    portions
}

fn joined(data: &[Bytes]) -> Bytes {
    match data {
        [] => Bytes::new(),
        [single] => single.clone(),
        many => many.concat().into(),
    }
}
