//! A victim's live blocks that were read, batched by address zone until they are written to a cold segment.

use bytes::Bytes;
use cairn_api::units::BLOCK_BYTES;

use crate::disk::DiskContext;
use crate::group::Moving;

/// With this many blocks in memory, the largest batch is written whatever its size: 8 MiB with the usual buffers.
pub(super) fn gathered_blocks_max(context: &DiskContext) -> u64 {
    (context.config.limits.receive_bytes_max as u64 / 4 / BLOCK_BYTES).clamp(512, 2048)
}

/// The blocks that wait to be written for one address zone.
#[derive(Default)]
pub(super) struct Batch {
    items: Vec<(Moving, Bytes)>,
    pub(super) blocks: u64,
    /// The length of the longest item. The payload of an entry of the meta group cannot be split.
    pub(super) piece_blocks_max: u64,
}

impl Batch {
    fn push(&mut self, item: (Moving, Bytes)) {
        self.blocks += item.0.blocks();
        self.piece_blocks_max = self.piece_blocks_max.max(item.0.blocks());
        self.items.push(item);
    }

    fn refill(&mut self, items: impl IntoIterator<Item = (Moving, Bytes)>) {
        *self = Self::default();
        items.into_iter().for_each(|item| self.push(item));
    }

    /// Takes the items with the lowest volume addresses: up to `blocks_max` blocks, but at least one item.
    pub(super) fn take(&mut self, blocks_max: u64) -> Vec<(Moving, Bytes)> {
        let mut items: Vec<(Moving, Bytes)> = std::mem::take(&mut self.items);
        items.sort_by_key(|(moving, _)| (moving.group, moving.lba));
        let mut blocks: u64 = 0;
        let fitting = items.iter().take_while(|(moving, _)| {
            blocks += moving.blocks();
            blocks <= blocks_max
        });
        let count: usize = fitting.count().max(1).min(items.len());
        self.refill(items.split_off(count));
        items
    }

    /// Returns items to the batch, because there was no space to write them.
    pub(super) fn put_back(&mut self, items: Vec<(Moving, Bytes)>) {
        items.into_iter().for_each(|item| self.push(item));
    }
}

/// The batches, indexed by address zone.
#[derive(Default)]
pub(super) struct Batches {
    pub(super) zones: Vec<Batch>,
}

impl Batches {
    pub(super) fn push(&mut self, zone: usize, item: (Moving, Bytes)) {
        if self.zones.len() <= zone {
            self.zones.resize_with(zone + 1, Batch::default);
        }
        self.zones[zone].push(item);
    }

    pub(super) fn blocks(&self) -> u64 {
        self.zones.iter().map(|batch| batch.blocks).sum()
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = &Moving> {
        self.zones
            .iter()
            .flat_map(|batch| &batch.items)
            .map(|(moving, _)| moving)
    }

    pub(super) fn retain(&mut self, is_kept: impl Fn(&Moving) -> bool) {
        for batch in &mut self.zones {
            if !batch.items.iter().all(|(moving, _)| is_kept(moving)) {
                let items: Vec<(Moving, Bytes)> = std::mem::take(&mut batch.items);
                batch.refill(items.into_iter().filter(|(moving, _)| is_kept(moving)));
            }
        }
    }
}
