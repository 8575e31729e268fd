//! The effect of a replica's whole log, committed or not, by the rules of the core's `group::apply`.
//!
//! After lost entries the rules are relaxed, because an attachment or a resize may be among them: a write applies
//! unless its epoch is older, and a write beyond the end expands the volume.

use std::ops::Range;

use cairn_api::history::{Point, Revert};
use cairn_api::holder::{Holder, HolderKind};
use cairn_api::ids::{Epoch, LogIndex, SnapshotId};
use cairn_core::membership::first_epoch;
use cairn_format::base::Base;
use cairn_format::entry::EntryHeader;

use crate::replica::{Replica, Snapshot, State};

/// A replica's state after its whole log is applied, and the blocks that each entry changed.
pub struct History {
    pub(crate) end: State,
    /// The entries that change blocks, in order: their indices, and the blocks.
    pub(crate) changes: Vec<(u64, Range<u64>)>,
    /// The indices of lost entries, in order.
    pub(crate) lost: Vec<Range<u64>>,
}

impl Replica {
    /// Replays the replica's whole log, including uncommitted entries.
    pub fn history(&self) -> History {
        let mut history = History {
            end: self.state.clone(),
            changes: Vec::new(),
            lost: Vec::new(),
        };
        for (index, entry) in self.log() {
            history.reach(index - 1);
            history.end.index = index;
            // Raft's own entries have no header. All others were decoded with their frames.
            if let Ok(header) = EntryHeader::decode(&entry.header) {
                history.apply(index, &header);
            }
        }
        history.reach(self.commit);
        history
    }
}

impl History {
    /// The volume's size.
    pub const fn size_blocks(&self) -> u64 {
        self.end.size_blocks
    }

    /// The index of the last entry.
    pub const fn last_index(&self) -> u64 {
        self.end.index
    }

    /// The snapshots that are not deleted, oldest first.
    pub fn snapshots(&self) -> &[Snapshot] {
        &self.end.snapshots
    }

    /// The snapshot or backup that an unflattened clone still reads from.
    pub const fn base(&self) -> Option<Base> {
        self.end.base
    }

    /// The snapshot that the volume is being reverted to. Until the revert ends, the volume has a mix of old and new
    /// blocks.
    pub fn revert_target(&self) -> Option<SnapshotId> {
        let revert: Revert = self.end.holder.revert()?;
        Some(self.snapshots().iter().find(|own| own.at == revert.target.get())?.id)
    }

    /// Whether the volume is the standby of asynchronous replication. During a sync cycle it has a mix of old and new
    /// blocks.
    pub fn is_standby(&self) -> bool {
        matches!(self.end.holder.kind(), HolderKind::Standby(_))
    }

    /// Notes that the log reached `index`, and records any entries up to it that were not seen as lost.
    fn reach(&mut self, index: u64) {
        if index > self.end.index {
            self.lost.push(self.end.index + 1..index + 1);
        }
    }

    fn apply(&mut self, index: u64, header: &EntryHeader) {
        let is_behind_loss: bool = !self.lost.is_empty();
        let end: &mut State = &mut self.end;
        match *header {
            EntryHeader::Write { epoch, lba, .. } => {
                self.write(index, epoch, lba.0..lba.0 + u64::from(header.payload_blocks()));
            }
            EntryHeader::Zero { epoch, lba, blocks, .. } => self.write(index, epoch, lba.0..lba.0 + blocks),
            EntryHeader::Attach { epoch, holder } => {
                if epoch == end.epoch.next() || (is_behind_loss && epoch > end.epoch) {
                    (end.epoch, end.holder) = (epoch, holder);
                }
            }
            EntryHeader::Members { change } => {
                end.members.apply(LogIndex(index), &change);
                // A salvage fences all earlier writers.
                if end.epoch < first_epoch(end.members.generation()) {
                    end.epoch = first_epoch(end.members.generation());
                    if !end.holder.may_rewrite() {
                        end.holder = Holder::NOBODY;
                    }
                }
            }
            EntryHeader::Resize { size_blocks } => end.size_blocks = end.size_blocks.max(size_blocks),
            EntryHeader::SnapshotCreate { snapshot }
            | EntryHeader::SnapshotDelete { snapshot }
            | EntryHeader::Keep { snapshot, .. }
            | EntryHeader::Revert { snapshot, .. } => end.change_snapshots(index, header, snapshot),
            EntryHeader::Fill { lba, skip, .. } => {
                let blocks: Range<u64> = lba.0 + skip..lba.0 + skip + u64::from(header.payload_blocks());
                if lba.0 == end.filled_blocks && end.base.is_some_and(|base| blocks.end <= base.blocks) {
                    end.filled_blocks = blocks.end;
                    end.base.take_if(|base| base.blocks == blocks.end);
                    self.changes.push((index, blocks));
                } else if is_behind_loss && end.base.is_some_and(|base| blocks.end <= base.blocks) {
                    // The previous fill may be lost. Applying this one is safe: it only copies the base's blocks into
                    // holes.
                    self.changes.push((index, blocks));
                }
            }
            EntryHeader::Command { .. }
            | EntryHeader::Reservations { .. }
            | EntryHeader::Elided { .. }
            | EntryHeader::Standing(_) => {}
        }
    }

    fn write(&mut self, index: u64, epoch: Epoch, blocks: Range<u64>) {
        if epoch == self.end.epoch || (!self.lost.is_empty() && epoch > self.end.epoch) {
            self.end.epoch = epoch;
            self.end.size_blocks = self.end.size_blocks.max(blocks.end);
            self.changes.push((index, blocks));
        }
    }
}

impl State {
    fn change_snapshots(&mut self, at: u64, header: &EntryHeader, id: SnapshotId) {
        let index_of = |id: SnapshotId| Some(LogIndex(self.snapshots.iter().find(|own| own.id == id)?.at));
        let (is_new, revert): (bool, Option<Revert>) =
            (id > self.snapshot_last && index_of(id).is_none(), self.holder.revert());
        let new = Snapshot {
            id,
            at,
            size_blocks: self.size_blocks,
        };
        match *header {
            EntryHeader::SnapshotDelete { .. }
                if revert.zip(index_of(id)).is_none_or(|(revert, at)| !revert.needs(at)) =>
            {
                self.snapshots.retain(|own| own.id != id);
            }
            EntryHeader::SnapshotCreate { .. } if is_new && revert.is_none() => self.snapshots.push(new),
            EntryHeader::Keep { point, .. } if is_new => self
                .snapshots
                .iter_mut()
                .filter(|own| own.id == point)
                .for_each(|own| own.id = id),
            EntryHeader::Revert { target, .. } if is_new => {
                if let Some(target) = index_of(target).filter(|_| self.holder.is_nobody() && self.base.is_none()) {
                    (self.epoch, self.holder) = (
                        self.epoch.next(),
                        Revert {
                            target,
                            begun: LogIndex(at),
                        }
                        .into(),
                    );
                    self.snapshots.push(new);
                }
            }
            _ => return,
        }
        if Point::of(id).is_none() {
            self.snapshot_last = self.snapshot_last.max(id);
        }
    }
}
