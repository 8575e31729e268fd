//! A chunk of blocks that garbage collection moves: it is written to a cold segment, and then the maps are updated.

use std::collections::{BTreeMap, VecDeque};
use std::ops::Range;

use bytes::Bytes;
use cairn_api::ids::{GroupId, LogIndex};
use cairn_api::units::BLOCK_BYTES;
use cairn_format::chunk::{self, ChunkInfo, ChunkKind, chunk_blocks};
use cairn_format::frame::MovedRun;
use cairn_format::moved::{self, MovedBlocks, Stamp};

use super::leaves::{Groups, Need};
use crate::disk::DiskContext;
use crate::disk::space::head::Head;
use crate::event::IoId;
use crate::group::Moving;
use crate::log::Record;
use crate::map::DiskRun;
use crate::time::Timestamp;

pub(super) struct Chunk {
    /// The chunk's write and its start time, until it is durable.
    write: Option<(IoId, Timestamp)>,
    /// The blocks whose maps are not updated yet, each with its new disk address.
    blocks: VecDeque<(Moving, u64)>,
}

impl Chunk {
    /// Starts writing `items` as a chunk. Returns them as the error if the head cannot allocate space.
    pub(super) fn write(
        context: &mut DiskContext,
        head: &mut Head,
        items: Vec<(Moving, Bytes)>,
    ) -> Result<Self, Vec<(Moving, Bytes)>> {
        let names: Vec<MovedBlocks> = names_of(items.iter().map(|(moving, _)| moving));
        let stamped = items.iter().filter(|_| context.pager.is_large());
        let stamps: Vec<Stamp> = stamped.flat_map(|(moving, _)| moving.stamps()).collect();
        let body = moved::encode_stamped(&names, &stamps);
        let header_blocks: u32 = chunk_blocks(body.len());
        let length: u32 = header_blocks + names.iter().map(|name| name.blocks).sum::<u32>();
        let floor: usize = context.ledger.collection_floor();
        let Some(place) = head.place(length, floor, &mut context.log, &mut context.segments) else {
            return Err(items);
        };
        let info = ChunkInfo {
            disk: context.config.disk,
            block: place.block,
            epoch: place.epoch,
            kind: ChunkKind::Moved,
            generation: 0,
            previous_block: 0,
            previous_blocks: 0,
        };
        let offset: u64 = (place.block - u64::from(place.header.is_some())) * BLOCK_BYTES;
        let mut buffers: Vec<Bytes> = Vec::with_capacity(2 + items.len());
        buffers.extend(place.header);
        buffers.push(chunk::encode(&info, &body));
        let mut blocks: VecDeque<(Moving, u64)> = VecDeque::with_capacity(items.len());
        let mut next: u64 = place.block + u64::from(header_blocks);
        for (moving, data) in items {
            let new: u64 = next;
            next += moving.blocks();
            blocks.push_back((moving, new));
            buffers.push(data);
        }
        let write: Option<(IoId, Timestamp)> = Some((context.io.write(offset, buffers), context.now));
        Ok(Self { write, blocks })
    }

    /// If the write was this chunk's, returns when it began.
    pub(super) fn written(&mut self, io: IoId) -> Option<Timestamp> {
        self.write.take_if(|(own, _)| *own == io).map(|(_, since)| since)
    }

    pub(super) fn is_placed(&self) -> bool {
        self.write.is_none() && self.blocks.is_empty()
    }

    pub(super) fn forget_blocks(&mut self, reused: &Range<u64>) {
        self.blocks.retain(|(moving, _)| !reused.contains(&moving.from));
    }

    /// Once the chunk is durable, updates the maps whose leaves are in memory. Returns how many blocks were moved.
    pub(super) fn place(&mut self, context: &mut DiskContext, groups: &mut Groups) -> u64 {
        let is_next_awaited = |(first, _): &(Moving, u64)| Need::Move.is_awaited(context, groups, &first.named());
        if self.write.is_some() || self.blocks.front().is_some_and(is_next_awaited) {
            return 0;
        }
        let mut runs: BTreeMap<GroupId, Vec<MovedRun>> = BTreeMap::new();
        let mut moved: u64 = 0;
        self.blocks.retain(|(moving, new)| {
            let is_moved = match groups.get_mut(&moving.group) {
                // The lost block was repaired while its placeholder was being written, or may be soon.
                Some(_) if moving.is_lost && !context.stays_lost(moving.from) => Ok(false),
                Some(group) => group.relocate(&moving.named(), *new, context.segments.bitmap()),
                None => Ok(false),
            };
            match is_moved {
                Ok(false) => {}
                Ok(true) => {
                    context.segments.moved(DiskRun::new(moving.from, moving.blocks()), *new);
                    moved += moving.blocks();
                    if moving.is_lost {
                        context.lost.insert(moving.group, moving.lba, moving.birth, LogIndex(0));
                    }
                    note_moved(runs.entry(moving.group).or_default(), moving, *new);
                }
                Err(_) => Need::Move.load(context, groups, &moving.named()),
            }
            is_moved.is_err()
        });
        for (group, runs) in runs {
            if let Some(state) = groups.get_mut(&group) {
                context.pager.weigh(state.map_mut());
            }
            context.log.push(Record::Moved { group, runs });
        }
        moved
    }
}

/// Adds moved blocks to the runs of their group.
fn note_moved(runs: &mut Vec<MovedRun>, moving: &Moving, new: u64) {
    #[allow(clippy::cast_possible_truncation, reason = "at most 256")]
    let run = MovedRun {
        lba: moving.lba,
        from: moving.from,
        to: new,
        blocks: moving.blocks() as u32,
    };
    match runs.last_mut() {
        Some(last) if is_followed(last, &run) => last.blocks += 1,
        _ => runs.push(run),
    }
}

/// Whether `next` is one block that continues `run`, in the volume and at both the old and the new location.
fn is_followed(run: &MovedRun, next: &MovedRun) -> bool {
    let blocks = u64::from(run.blocks);
    next.blocks == 1 && (run.lba + blocks, run.from + blocks, run.to + blocks) == (next.lba, next.from, next.to)
}

/// Encodes the volume addresses of blocks as runs, for the chunk's header.
fn names_of<'a>(blocks: impl Iterator<Item = &'a Moving>) -> Vec<MovedBlocks> {
    let mut names: Vec<MovedBlocks> = Vec::new();
    for moving in blocks {
        let is_next = |last: &MovedBlocks| {
            moving.blocks() == 1 && last.group == moving.group && last.lba + u64::from(last.blocks) == moving.lba
        };
        match names.last_mut() {
            Some(last) if is_next(last) => last.blocks += 1,
            #[allow(clippy::cast_possible_truncation, reason = "at most 256")]
            _ => names.push(MovedBlocks {
                group: moving.group,
                lba: moving.lba,
                blocks: moving.blocks() as u32,
            }),
        }
    }
    names
}
