//! The replies of a transfer that are not in the map yet. Their data goes to the log first, and a reply is staged once that is durable.

use std::collections::{BTreeMap, VecDeque};

use bytes::Bytes;
use cairn_api::ids::{GroupId, LogIndex};
use cairn_format::portion::{Portion, Row};

use super::cut::{cut, record_blocks};
use crate::disk::Shared;
use crate::log::{Record, Ticket};
use crate::map::{DiskBlock, LEAF_SLOTS, StagedRow};

/// No more is asked for while more blocks or rows than this wait. It is enough to keep the disk busy.
const WAITING_MAX: u64 = 1024;

/// One reply.
pub(super) struct Batch {
    /// The first address after it.
    pub(super) end: u64,
    /// All of its data was asked for.
    pub(super) is_in_full: bool,
    /// By the number of their leaf.
    pub(super) rows: BTreeMap<u64, Vec<StagedRow>>,
    /// The rows with data that wait for a frame.
    unplaced: BTreeMap<Ticket, Portion>,
    /// Its last record, and a frame at or before that of its first.
    last: Ticket,
    sequence: u64,
    /// What it counts for against [`WAITING_MAX`].
    weight: u64,
}

impl Batch {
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

/// In address order.
#[derive(Default)]
pub(super) struct Batches {
    queue: VecDeque<Batch>,
    /// The group's records are durable up to here.
    pub(super) durable: Ticket,
}

impl Batches {
    pub(super) fn is_full(&self) -> bool {
        self.queue.iter().map(|batch| batch.weight).sum::<u64>() > WAITING_MAX
    }

    /// The first address after all of them.
    pub(super) fn end(&self) -> Option<u64> {
        self.queue.back().map(|batch| batch.end)
    }

    /// The log must be kept from this frame on: no map refers to their data yet.
    pub(super) fn first_frame(&self) -> Option<u64> {
        self.queue.front().map(|batch| batch.sequence)
    }

    /// Adds a reply, and writes its data. Returns the bytes of that, or `None` if the log has no space for them.
    pub(super) fn push(
        &mut self,
        shared: &mut Shared,
        group: GroupId,
        portions: Vec<(Portion, Bytes)>,
        (end, is_in_full): (u64, bool),
    ) -> Option<u64> {
        let rows = portions.iter().flat_map(|(portion, _)| &portion.rows);
        let mut batch: Batch = Batch {
            end,
            is_in_full,
            rows: BTreeMap::new(),
            unplaced: BTreeMap::new(),
            last: Ticket(0),
            sequence: shared.log.next_sequence(),
            weight: 1 + rows.map(|row| u64::from(row.data_blocks().max(1))).sum::<u64>(),
        };
        let mut records: Vec<(Portion, Bytes)> = Vec::new();
        for (Portion { owner, rows }, data) in portions {
            let (rows, others): (Vec<Row>, Vec<Row>) = rows.into_iter().partition(|row| row.data_blocks() > 0);
            batch.add(owner, others, DiskBlock(0));
            if !rows.is_empty() {
                records.extend(cut(
                    Portion { owner, rows },
                    data,
                    record_blocks(&shared.config.geometry),
                ));
            }
        }
        if records
            .iter()
            .map(|(portion, _)| u64::from(portion.data_blocks()) + 1)
            .sum::<u64>()
            > shared.log.free_blocks()
        {
            return None;
        }
        let bytes: u64 = records.iter().map(|(_, data)| data.len() as u64).sum();
        for (portion, payload) in records {
            batch.last = shared.log.push(Record::StageBlocks {
                group,
                portion: portion.clone(),
                payload,
            });
            batch.unplaced.insert(batch.last, portion);
        }
        self.queue.push_back(batch);
        Some(bytes)
    }

    /// The frame of a record was composed.
    pub(super) fn placed(&mut self, ticket: Ticket, block: DiskBlock) {
        for batch in &mut self.queue {
            if let Some(Portion { owner, rows }) = batch.unplaced.remove(&ticket) {
                return batch.add(owner, rows, block);
            }
        }
    }

    /// The first, if its data is durable.
    pub(super) fn ready(&self) -> Option<&Batch> {
        self.queue.front().filter(|batch| batch.last <= self.durable)
    }

    /// The first is in the map.
    pub(super) fn pop(&mut self) {
        self.queue.pop_front();
    }
}
