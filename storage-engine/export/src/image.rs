//! The content of a volume or snapshot: its own layer, over those of the snapshots that it is a clone of.

use std::ops::Range;

use bytes::Bytes;
use cairn_api::ids::{GroupId, SnapshotId};
use cairn_api::units::Lba;
use cairn_core::BASES_MAX;
use cairn_core::map::LEAF_SLOTS;
use cairn_format::checksum::crc32c;

use crate::history::History;
use crate::layer::{Layer, Loss, NOW, Slot};
use crate::region::Region;
use crate::replica::{Replica, Snapshot};

/// A block of an image that is not simply zeros.
pub enum Piece {
    /// The block's 4 KiB as stored, verified against their checksum.
    Data(Bytes),
    /// The block cannot be recovered from this disk.
    Lost(Loss),
}

/// The readable content of one volume or snapshot, including the blocks that it shares with its clone sources.
pub struct Image<'a> {
    region: &'a Region<'a>,
    /// The volume's own layer, then those of its clone sources. Never empty.
    layers: Vec<Layer<'a>>,
}

impl<'a> Region<'a> {
    /// Opens a volume, or one of its snapshots; `None` if the region does not have it.
    pub fn image(&'a self, group: GroupId, snapshot: Option<SnapshotId>) -> Option<Image<'a>> {
        let mut layers: Vec<Layer<'a>> = vec![self.layer(group, snapshot)?];
        while layers.len() <= BASES_MAX
            && let Some(base) = layers.last()?.history.base()
            && let Some(below) = self.layer(base.group, Some(base.snapshot))
        {
            layers.push(below);
        }
        Some(Image { region: self, layers })
    }

    fn layer(&'a self, group: GroupId, snapshot: Option<SnapshotId>) -> Option<Layer<'a>> {
        let replica: &Replica = self.replicas.get(&group)?;
        let history: History = replica.history();
        let (at, size_blocks): (u64, u64) = match snapshot {
            Some(id) => {
                let found: &Snapshot = history.snapshots().iter().find(|own| own.id == id)?;
                (found.at, found.size_blocks)
            }
            None => (NOW, history.size_blocks()),
        };
        Some(Layer::new(self, replica, history, at, size_blocks))
    }
}

impl Image<'_> {
    /// The size of the volume or snapshot, in blocks.
    pub fn size_blocks(&self) -> u64 {
        self.layers[0].size_blocks
    }

    /// Messages that say why this replica is known to lag behind its volume. It still has every write that it
    /// acknowledged.
    pub fn caveats(&self) -> Vec<String> {
        let Layer {
            replica, history, at, ..
        } = &self.layers[0];
        let mut caveats: Vec<String> = Vec::new();
        if let Some((mark, _)) = replica
            .receiving
            .filter(|(mark, _)| *at == NOW && *mark > history.last_index())
        {
            let last: u64 = history.last_index();
            caveats.push(format!(
                "this replica was catching up: it ends at log entry {last}, the volume had reached {mark}"
            ));
        }
        if *at == NOW && history.end.members.was_removed(replica.id) && replica.id.get() != 0 {
            caveats.push("this replica was removed from its volume, and has no write from after that".to_owned());
        }
        caveats
    }

    /// Messages about data that may be missing at unknown addresses.
    pub fn doubts(&self) -> Vec<String> {
        let mut doubts: Vec<String> = doubts_of(&self.layers[0]);
        for layer in &self.layers[1..] {
            let source: GroupId = layer.replica.group;
            doubts.extend(
                doubts_of(layer)
                    .iter()
                    .map(|doubt| format!("in the clone's source, volume {source}, {doubt}")),
            );
        }
        doubts
    }

    /// Whether this image and another of the same region map every address to the same disk block. No data is read.
    pub fn is_same_as(&self, other: &Self) -> bool {
        let mut next: u64 = 0;
        while let Some(leaf) = self.next_leaf(next).into_iter().chain(other.next_leaf(next)).min() {
            let own: Vec<(usize, Slot)> = self.slots(leaf);
            let others: Vec<(usize, Slot)> = other.slots(leaf);
            let slot = |slots: &[(usize, Slot)], at: usize| slots.get(at).map_or(Slot::Hole, |(_, slot)| *slot);
            if (0..own.len().max(others.len())).any(|at| slot(&own, at) != slot(&others, at)) {
                return false;
            }
            next = leaf + 1;
        }
        true
    }

    /// Passes every block that is not a hole or zeros to `take`, in address order.
    pub fn read<E>(&self, take: &mut dyn FnMut(Lba, Piece) -> Result<(), E>) -> Result<(), E> {
        let mut next: u64 = 0;
        while let Some(leaf) = self.next_leaf(next) {
            let slots: Vec<(usize, Slot)> = self.slots(leaf);
            let mut lba: u64 = leaf * LEAF_SLOTS;
            for run in slots.chunk_by(|(_, one), (_, next)| are_contiguous(*one, *next)) {
                let mut blocks: Vec<Option<Bytes>> = match run[0].1 {
                    Slot::Data { block, .. } => self.region.source.read_each(block, run.len()),
                    _ => Vec::new(),
                };
                for (at, (depth, slot)) in run.iter().enumerate() {
                    match *slot {
                        Slot::Hole | Slot::Zeros => {}
                        Slot::Lost(loss) => take(Lba(lba), Piece::Lost(loss))?,
                        Slot::Data { block, crc } => {
                            let loss: Loss = if blocks[at].is_some() {
                                Loss::Corrupt
                            } else {
                                Loss::Unreadable
                            };
                            let found: Option<Bytes> = blocks[at].take().filter(|bytes| crc32c(bytes) == crc);
                            let again = || self.region.find(self.layers[*depth].replica, lba, block, crc);
                            take(Lba(lba), found.or_else(again).map_or(Piece::Lost(loss), Piece::Data))?;
                        }
                    }
                    lba += 1;
                }
            }
            next = leaf + 1;
        }
        Ok(())
    }

    fn next_leaf(&self, leaf: u64) -> Option<u64> {
        // If the last layer has a base, that base is not on this disk, and its whole range must be reported as lost.
        let missing: Range<u64> = self.layers.last()?.base_range();
        let missing: Option<u64> = Some(leaf.max(missing.start / LEAF_SLOTS))
            .filter(|leaf| !missing.is_empty() && leaf * LEAF_SLOTS < missing.end);
        let next: u64 = self
            .layers
            .iter()
            .filter_map(|layer| layer.next_leaf(leaf))
            .chain(missing)
            .min()?;
        (next * LEAF_SLOTS < self.size_blocks()).then_some(next)
    }

    /// The slots of a block map leaf, each with the index of the layer that supplies it.
    fn slots(&self, leaf: u64) -> Vec<(usize, Slot)> {
        let mut slots: Vec<(usize, Slot)> = self.layers[0].slots(leaf).into_iter().map(|slot| (0, slot)).collect();
        for (depth, layer) in self.layers.iter().enumerate() {
            let Some(base) = layer.history.base() else { break };
            let missing: Slot = Slot::Lost(if base.is_backup() { Loss::Backup } else { Loss::Base });
            let below: Option<Vec<Slot>> = self.layers.get(depth + 1).map(|below| below.slots(leaf));
            let shows: Range<u64> = layer.base_range();
            for (at, slot) in slots.iter_mut().enumerate() {
                if *slot == (depth, Slot::Hole) && shows.contains(&(leaf * LEAF_SLOTS + at as u64)) {
                    *slot = (depth + 1, below.as_ref().map_or(missing, |below| below[at]));
                }
            }
        }
        slots
    }
}

const fn are_contiguous(one: Slot, next: Slot) -> bool {
    matches!((one, next), (Slot::Data { block, .. }, Slot::Data { block: next, .. }) if block + 1 == next)
}

fn doubts_of(
    Layer {
        replica,
        history,
        at,
        is_directory_damaged,
        ..
    }: &Layer<'_>,
) -> Vec<String> {
    let mut doubts: Vec<String> = Vec::new();
    let lost: u64 = history
        .lost
        .iter()
        .filter(|lost| lost.start <= *at)
        .map(|lost| lost.end - lost.start)
        .sum();
    if let Some(first) = history.lost.first().filter(|_| lost > 0) {
        doubts.push(format!(
            "the log is damaged: {lost} of the volume's entries cannot be read, from entry {} on. Each wrote up to 1 MiB or \
             trimmed a range, at an unknown place that now has older content",
            first.start
        ));
    }
    if replica.is_end_in_doubt && *at == NOW {
        let last: u64 = history.last_index();
        doubts.push(format!(
            "the log is damaged after the volume's entry {last}: any later writes are missing"
        ));
    }
    if let Some(first) = replica.replaced_from.filter(|first| first <= at) {
        doubts.push(format!(
            "the log is damaged where a new leader may have replaced the entries from {first} on"
        ));
    }
    if replica.is_state_in_doubt {
        doubts.push(
            "the record of this replica's rebuild is damaged: some blocks may have older content, or wrongly read as zeros".to_owned(),
        );
    }
    if *is_directory_damaged {
        doubts.push(
            "the directory of the block maps is damaged: some blocks may have older content, or wrongly read as zeros"
                .to_owned(),
        );
    }
    let members = &history.end.members;
    let is_joining: bool = !members.is_voter(replica.id) && !members.was_removed(replica.id);
    if *at == NOW && (is_joining || replica.floor.is_some_and(|floor| floor > history.last_index())) {
        doubts.push("this replica was still being rebuilt, and may lack any part of the volume".to_owned());
    }
    doubts
}
