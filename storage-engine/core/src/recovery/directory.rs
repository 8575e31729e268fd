//! Reads the directory of a checkpoint (`cairn_format::directory`), newest chunk first, so that a leaf's first entry is the one that
//! counts. Chunks are read ahead, and taken in order.

use std::collections::{BTreeMap, BTreeSet};

use cairn_format::directory::{Directory, DirectoryChunk};
use cairn_format::listing::{Entry, StoredLeaf};
use cairn_format::page::LeafKey;

/// The limit on chunks that are being read, or that wait for a newer one.
const AHEAD_MAX: usize = 16;

pub(super) struct DirectoryReader {
    pub(super) directory: Directory,
    /// The chunks below `unasked` are not requested yet, and those below `untaken` are not processed yet.
    unasked: usize,
    untaken: usize,
    arrived: BTreeMap<usize, Vec<Entry>>,
    /// Leaves for which a removal was processed, so that older entries are ignored. They may have an even newer entry.
    removed: BTreeSet<LeafKey>,
}

impl DirectoryReader {
    pub(super) const fn new(directory: Directory) -> Self {
        Self {
            unasked: directory.chunks.len(),
            untaken: directory.chunks.len(),
            directory,
            arrived: BTreeMap::new(),
            removed: BTreeSet::new(),
        }
    }

    /// The next chunk to read now, and its number.
    pub(super) fn next_wanted(&mut self) -> Option<(usize, DirectoryChunk)> {
        self.unasked = self
            .unasked
            .checked_sub(1)
            .filter(|next| self.untaken - next <= AHEAD_MAX)?;
        Some((self.unasked, self.directory.chunks[self.unasked]))
    }

    /// Takes the entries of a chunk. `put` gets the leaves that no newer entry has removed, with their checkpoint's generation.
    pub(super) fn arrived<E>(
        &mut self,
        number: usize,
        entries: Vec<Entry>,
        mut put: impl FnMut(LeafKey, StoredLeaf, u64) -> Result<(), E>,
    ) -> Result<(), E> {
        self.arrived.insert(number, entries);
        while let Some(entries) = self.untaken.checked_sub(1).and_then(|next| self.arrived.remove(&next)) {
            self.untaken -= 1;
            // A checkpoint lists a leaf once, so the order within a chunk does not matter.
            for (key, stored) in entries {
                match stored {
                    Some(_) if self.removed.contains(&key) => {}
                    Some(stored) => put(key, stored, self.directory.chunks[self.untaken].generation)?,
                    None => drop(self.removed.insert(key)),
                }
            }
        }
        Ok(())
    }

    pub(super) const fn is_done(&self) -> bool {
        self.untaken == 0
    }
}
