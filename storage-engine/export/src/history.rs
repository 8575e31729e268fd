//! The effect of a replica's whole log, committed or not, by the rules of the core's `group::apply`.
//!
//! Behind lost entries the rules are relaxed, because an attachment or a resize may be among them: a write counts unless its epoch is
//! an older one, and one beyond the end makes the volume larger.

use std::ops::Range;

use cairn_api::ids::{Epoch, LogIndex, SnapshotId};
use cairn_core::membership::first_epoch;
use cairn_format::base::Base;
use cairn_format::entry::EntryHeader;

use crate::replica::{Replica, State};

/// A snapshot that a replica has.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Snapshot {
    /// The id of the snapshot within its volume.
    pub id: SnapshotId,
    /// The index of the entry that made it.
    pub at: u64,
    /// The volume's size then.
    pub size_blocks: u64,
}

/// A replica at the end of its log.
pub struct History {
    pub(crate) end: State,
    /// The entries that change blocks, in order: their indices, and the blocks.
    pub(crate) changes: Vec<(u64, Range<u64>)>,
    /// The indices of lost entries, in order.
    pub(crate) lost: Vec<Range<u64>>,
}

impl Replica {
    /// Applies its log.
    pub fn history(&self) -> History {
        let mut history: History = History {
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

    /// What a clone still reads from.
    pub const fn base(&self) -> Option<Base> {
        self.end.base
    }

    /// The log had all entries up to `index`.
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
            EntryHeader::Attach { epoch, .. } => {
                if epoch == end.epoch.next() || (is_behind_loss && epoch > end.epoch) {
                    end.epoch = epoch;
                }
            }
            EntryHeader::Members { change } => {
                end.members.apply(LogIndex(index), &change);
                // A salvage fences all earlier writers.
                end.epoch = end.epoch.max(first_epoch(end.members.generation()));
            }
            EntryHeader::Resize { size_blocks } => end.size_blocks = end.size_blocks.max(size_blocks),
            EntryHeader::SnapshotCreate { snapshot } if snapshot > end.snapshot_last => {
                end.snapshot_last = snapshot;
                end.snapshots.push(Snapshot {
                    id: snapshot,
                    at: index,
                    size_blocks: end.size_blocks,
                });
            }
            EntryHeader::SnapshotDelete { snapshot } => {
                end.snapshot_last = end.snapshot_last.max(snapshot);
                end.snapshots.retain(|own| own.id != snapshot);
            }
            EntryHeader::Fill { lba, skip, .. } => {
                let blocks: Range<u64> = lba.0 + skip..lba.0 + skip + u64::from(header.payload_blocks());
                if lba.0 == end.filled_blocks && end.base.is_some_and(|base| blocks.end <= base.blocks) {
                    end.filled_blocks = blocks.end;
                    end.base.take_if(|base| base.blocks == blocks.end);
                    self.changes.push((index, blocks));
                } else if is_behind_loss && end.base.is_some_and(|base| blocks.end <= base.blocks) {
                    // The entry before it may be among the lost. It fills holes only, and with what the base has there.
                    self.changes.push((index, blocks));
                }
            }
            EntryHeader::SnapshotCreate { .. } | EntryHeader::Command { .. } | EntryHeader::Reservations { .. } => {}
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
