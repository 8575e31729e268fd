//! The received replies of a state transfer that are not in the block map yet. Their data goes to the log first, and a
//! reply is merged into the map (*staged*) once that is durable.

use std::collections::{BTreeMap, VecDeque};

use bytes::Bytes;
use cairn_api::ids::{GroupId, LogIndex};
use cairn_format::peer::{KeptSlots, SlotMask};
use cairn_format::portion::{Portion, Row};

use super::cut::{cut, record_blocks};
use super::flow::reply_cost;
use crate::disk::DiskContext;
use crate::group::lost_blocks::note_received;
use crate::log::{Record, Ticket};
use crate::map::{DiskBlock, LEAF_SLOTS, StagedRow};

/// How much of the volume's state a reply of a state transfer contains.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Extent {
    /// All block map slots of its range, but only the data that the replica lacks.
    Slots,
    /// All block map slots of its range, with all their data.
    Full,
    /// Only the slots that have changed, which is all that a witness has.
    Changes,
}

/// One reply of a state transfer, waiting to be merged into the block map.
pub(super) struct Batch {
    /// The first block address after the range that the reply covers.
    pub(super) end: u64,
    pub(super) extent: Extent,
    /// The received block map rows, by leaf number.
    pub(super) rows: BTreeMap<u64, Vec<StagedRow>>,
    kept: Vec<KeptSlots>,
    /// Rows whose data has no location on the disk yet, by the ticket of their log record.
    unplaced: BTreeMap<Ticket, Portion>,
    /// The ticket of the reply's last log record. `sequence` is a log frame at or before its first record.
    last: Ticket,
    sequence: u64,
    cost_bytes: u64,
}

impl Batch {
    /// The first leaf from `number` on in which the receiver keeps some of its own slots, and the mask of those.
    pub(super) fn next_kept(&self, number: u64) -> Option<(u64, &SlotMask)> {
        let kept: &KeptSlots = self
            .kept
            .get(self.kept.partition_point(|kept| kept.leaves.end <= number))?;
        Some((kept.leaves.start.max(number), &kept.slots))
    }

    pub(super) fn kept(&self, number: u64) -> Option<&SlotMask> {
        self.next_kept(number)
            .and_then(|(next, slots)| (next == number).then_some(slots))
    }

    /// Whether the transferred state equals the receiver's own in this leaf.
    pub(super) fn is_unchanged(&self, number: u64) -> bool {
        self.kept(number) == Some(&SlotMask::ALL) && !self.rows.contains_key(&number)
    }

    /// Whether merging this reply needs the map leaves of this number in memory.
    pub(super) fn touches(&self, number: u64) -> bool {
        match self.extent {
            Extent::Changes => self.rows.contains_key(&number),
            Extent::Slots | Extent::Full => !self.is_unchanged(number),
        }
    }

    fn add(&mut self, owner: LogIndex, rows: Vec<Row>, mut block: DiskBlock) {
        for row in rows {
            let next: DiskBlock = block.advance(row.data_blocks().into());
            self.rows
                .entry(row.lba.0 / LEAF_SLOTS)
                .or_default()
                .push(StagedRow { owner, row, block });
            block = next;
        }
    }
}

/// The replies of a state transfer that wait to be merged into the block map, in address order.
#[derive(Default)]
pub(super) struct Batches {
    queue: VecDeque<Batch>,
    /// The group's last log record that is durable.
    pub(super) durable: Ticket,
}

impl Batches {
    /// The bytes that the waiting replies use of the transfer's flow-control window.
    pub(super) fn waiting_bytes(&self) -> u64 {
        self.queue.iter().map(|batch| batch.cost_bytes).sum()
    }

    /// The first block address after the waiting replies.
    pub(super) fn end(&self) -> Option<u64> {
        self.queue.back().map(|batch| batch.end)
    }

    /// The first log frame that must be kept, because it has received data that no map refers to yet.
    pub(super) fn first_frame(&self) -> Option<u64> {
        self.queue.front().map(|batch| batch.sequence)
    }

    /// Queues a reply, and writes its data to the log. Returns the bytes of data, or `None` if the log has no space.
    pub(super) fn push(
        &mut self,
        context: &mut DiskContext,
        group: GroupId,
        portions: Vec<(Portion, Bytes)>,
        kept: Vec<KeptSlots>,
        (end, extent): (u64, Extent),
    ) -> Option<u64> {
        let bytes: u64 = portions.iter().map(|(_, data)| data.len() as u64).sum();
        let mut batch = Batch {
            end,
            extent,
            rows: BTreeMap::new(),
            unplaced: BTreeMap::new(),
            last: Ticket(0),
            sequence: context.log.next_sequence(),
            kept,
            cost_bytes: reply_cost(bytes),
        };
        let mut records: Vec<(Portion, Bytes)> = Vec::new();
        for (Portion { owner, rows }, data) in portions {
            let (rows, others): (Vec<Row>, Vec<Row>) = rows.into_iter().partition(|row| row.data_blocks() > 0);
            batch.add(owner, others, DiskBlock(0));
            if !rows.is_empty() {
                records.extend(cut(
                    Portion { owner, rows },
                    data,
                    record_blocks(&context.config.geometry),
                ));
            }
        }
        if records
            .iter()
            .map(|(portion, _)| u64::from(portion.data_blocks()) + 1)
            .sum::<u64>()
            > context.log.free_blocks()
        {
            return None;
        }
        for (portion, payload) in records {
            note_received(context, group, &portion, &payload);
            batch.last = context.log.push(Record::StageBlocks {
                group,
                portion: portion.clone(),
                payload,
            });
            batch.unplaced.insert(batch.last, portion);
        }
        self.queue.push_back(batch);
        Some(bytes)
    }

    /// Records the disk block at which a log record's data was placed.
    pub(super) fn placed(&mut self, ticket: Ticket, block: DiskBlock) {
        for batch in &mut self.queue {
            if let Some(Portion { owner, rows }) = batch.unplaced.remove(&ticket) {
                return batch.add(owner, rows, block);
            }
        }
    }

    /// The first waiting reply, if its data is durable.
    pub(super) fn ready(&self) -> Option<&Batch> {
        self.queue.front().filter(|batch| batch.last <= self.durable)
    }

    /// Drops the first reply, once it is merged into the map.
    pub(super) fn pop(&mut self) {
        self.queue.pop_front();
    }
}
