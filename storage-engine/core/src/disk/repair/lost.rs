//! The list of a disk's lost blocks, which checkpoints store (`docs/internals/repair.md`).
//!
//! No read depends on it: a lost block fails its checksum whether it is listed or not. So the list may lag, and may be truncated.
//! `maintenance::lost` keeps it in step with the block maps.

use std::collections::BTreeMap;
use std::ops::{Bound, Range};

use cairn_api::ids::{GroupId, LogIndex};
use cairn_format::lost::{LostReplica, LostWord, WORD_BLOCKS};

use crate::event::LostBlocks;

/// The limit on one disk's bitmap words of lost blocks: from 16 MiB of scattered blocks to 1 GiB of consecutive ones.
/// They add less than one chunk to a checkpoint, which has that much to spare.
const WORDS_MAX: usize = 4096;

/// Identifies a bitmap word of lost blocks: its first volume address, and the birth index of its blocks.
pub(crate) type WordKey = (u64, u64);

#[derive(Default)]
struct Losses {
    words: BTreeMap<WordKey, LostWord>,
    is_truncated: bool,
    /// The list's version when it was truncated.
    truncated_at: u64,
    /// The list's version at the last change.
    version: u64,
    shown: LostBlocks,
    /// The list's version and the applied index from which `shown` was derived.
    shown_at: (u64, u64),
}

#[derive(Default)]
pub(crate) struct LostList {
    groups: BTreeMap<GroupId, Losses>,
    words: usize,
    /// Incremented by each change of the list.
    version: u64,
    /// The version that the last checkpoint began with, and that of the last durable one.
    saved: u64,
    stored: u64,
    /// For each word's address, the version that last added a block there. Removed once a durable checkpoint has it.
    unstored: BTreeMap<(GroupId, u64), u64>,
    /// How many losses did not fit in the list.
    overflows: u64,
}

const fn key_and_bit(lba: u64, birth: u64) -> (WordKey, u64) {
    ((lba - lba % WORD_BLOCKS, birth), 1 << (lba % WORD_BLOCKS))
}

impl LostList {
    /// Restores the list from a checkpoint's table.
    pub(crate) fn from_table(replicas: &[LostReplica]) -> Self {
        let losses = |replica: &LostReplica| Losses {
            words: BTreeMap::from_iter(replica.words.iter().map(|word| ((word.lba, word.birth), *word))),
            is_truncated: replica.is_truncated,
            version: 1,
            ..Losses::default()
        };
        let groups: BTreeMap<GroupId, Losses> = replicas.iter().map(|own| (own.group, losses(own))).collect();
        Self {
            words: groups.values().map(|losses| losses.words.len()).sum(),
            groups,
            version: 1,
            saved: 1,
            stored: 1,
            unstored: BTreeMap::new(),
            overflows: 0,
        }
    }

    /// The list in the form that a checkpoint stores. Called when a checkpoint begins.
    pub(crate) fn save(&mut self) -> Vec<LostReplica> {
        self.saved = self.version;
        let replicas = self.groups.iter().map(|(group, losses)| LostReplica {
            group: *group,
            is_truncated: losses.is_truncated,
            words: losses.words.values().copied().collect(),
        });
        replicas
            .filter(|replica| replica.is_truncated || !replica.words.is_empty())
            .collect()
    }

    /// Whether a checkpoint has begun since the last change.
    pub(crate) const fn is_saved(&self) -> bool {
        self.saved == self.version
    }

    /// Records that the checkpoint that began last is durable.
    pub(crate) fn note_stored(&mut self) {
        self.stored = self.saved;
        self.unstored.retain(|_, version| *version > self.stored);
    }

    /// Whether a durable checkpoint has all losses that are listed at these addresses, and any truncation of the list.
    pub(crate) fn is_stored(&self, group: GroupId, addresses: &Range<u64>) -> bool {
        let ((first, _), _): (WordKey, u64) = key_and_bit(addresses.start, 0);
        let mut unstored = self.unstored.range((group, first)..(group, addresses.end));
        let losses: Option<&Losses> = self.groups.get(&group);
        unstored.next().is_none() && losses.is_none_or(|losses| losses.truncated_at <= self.stored)
    }

    /// Whether every replica's reported losses reflect the current version of its list.
    pub(crate) fn is_shown(&self) -> bool {
        self.groups.values().all(|losses| losses.shown_at.0 == losses.version)
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.groups.is_empty()
    }

    /// An upper bound on the number of lost blocks.
    pub(crate) fn blocks(&self) -> u64 {
        if self.groups.values().any(|losses| losses.is_truncated) {
            return u64::MAX;
        }
        let words = self.groups.values().flat_map(|losses| losses.words.values());
        words.map(|word| u64::from(word.mask.count_ones())).sum()
    }

    pub(crate) fn has(&self, group: GroupId) -> bool {
        self.groups.contains_key(&group)
    }

    /// The groups that have a list of lost blocks, from `group` on.
    pub(crate) fn groups_from(&self, group: GroupId) -> impl Iterator<Item = GroupId> {
        self.groups.range(group..).map(|(group, _)| *group)
    }

    /// A group's first bitmap word from the bound `from` on.
    pub(crate) fn word(&self, group: GroupId, from: Bound<WordKey>) -> Option<LostWord> {
        let (_, word) = self.groups.get(&group)?.words.range((from, Bound::Unbounded)).next()?;
        Some(*word)
    }

    /// The birth indices of the lost versions of the block at `lba`.
    pub(crate) fn births_at(&self, group: GroupId, lba: u64) -> impl Iterator<Item = u64> {
        let ((first, _), bit): (WordKey, u64) = key_and_bit(lba, 0);
        let words = self.groups.get(&group).into_iter();
        let words = words.flat_map(move |losses| losses.words.range((first, 0)..=(first, u64::MAX)));
        words.filter_map(move |(_, word)| (word.mask & bit != 0).then_some(word.birth))
    }

    /// Lists a block as lost. The map contains that block once `entry` is applied.
    pub(crate) fn insert(&mut self, group: GroupId, lba: u64, birth: u64, entry: LogIndex) {
        let (key, bit): (WordKey, u64) = key_and_bit(lba, birth);
        let losses: &mut Losses = self.groups.entry(group).or_default();
        if self.words >= WORDS_MAX && !losses.words.contains_key(&key) {
            return self.truncate(group);
        }
        let word: &mut LostWord = losses.words.entry(key).or_insert_with(|| {
            self.words += 1;
            LostWord {
                lba: key.0,
                birth,
                mask: 0,
                entry,
            }
        });
        if word.mask & bit == 0 || word.entry < entry {
            (word.mask, word.entry) = (word.mask | bit, word.entry.max(entry));
            self.changed(group);
            self.unstored.insert((group, key.0), self.version);
        }
    }

    /// Marks a group's list as incomplete, because a lost block could not be listed.
    pub(crate) fn truncate(&mut self, group: GroupId) {
        self.overflows += 1;
        let losses: &mut Losses = self.groups.entry(group).or_default();
        if !std::mem::replace(&mut losses.is_truncated, true) {
            losses.truncated_at = self.version + 1;
            self.changed(group);
        }
    }

    pub(crate) const fn overflows(&self) -> u64 {
        self.overflows
    }

    /// Clears all marks of truncation, because every lost block of the disk is listed.
    pub(crate) fn complete(&mut self) {
        for group in Vec::from_iter(self.groups.keys().copied()) {
            if self
                .groups
                .get_mut(&group)
                .is_some_and(|losses| std::mem::take(&mut losses.is_truncated))
            {
                self.changed(group);
            }
        }
    }

    /// Removes a block that is intact again.
    pub(crate) fn remove(&mut self, group: GroupId, lba: u64, birth: u64) {
        let (key, bit): (WordKey, u64) = key_and_bit(lba, birth);
        self.remove_bits(group, key, bit);
    }

    /// Removes blocks from a bitmap word, because they are intact or have left the map.
    pub(crate) fn remove_bits(&mut self, group: GroupId, key: WordKey, bits: u64) {
        let Some(losses) = self.groups.get_mut(&group) else {
            return;
        };
        let Some(word) = losses.words.get_mut(&key).filter(|word| word.mask & bits != 0) else {
            return;
        };
        word.mask &= !bits;
        if word.mask == 0 {
            losses.words.remove(&key);
            self.words -= 1;
        }
        self.changed(group);
    }

    /// Drops the list of a replica that has left the disk, or has discarded its blocks.
    pub(crate) fn forget(&mut self, group: GroupId) {
        if let Some(losses) = self.groups.remove(&group) {
            self.words -= losses.words.len();
            self.version += 1;
        }
    }

    fn changed(&mut self, group: GroupId) {
        self.version += 1;
        if let Some(losses) = self.groups.get_mut(&group) {
            losses.version = self.version;
        }
    }

    /// The lost blocks that a replica reports in its status.
    pub(crate) fn shown(&self, group: GroupId) -> LostBlocks {
        self.groups
            .get(&group)
            .map(|losses| losses.shown.clone())
            .unwrap_or_default()
    }

    /// The version of a group's list, if its reported losses were derived from another version or applied index.
    pub(crate) fn outdated(&self, group: GroupId, applied: u64) -> Option<u64> {
        let losses: &Losses = self.groups.get(&group)?;
        (losses.shown_at != (losses.version, applied)).then_some(losses.version)
    }

    /// Sets the losses that a replica reports, as of a version and an applied index. Returns whether they changed.
    pub(crate) fn show(&mut self, group: GroupId, mut shown: LostBlocks, at: (u64, u64)) -> bool {
        let Some(losses) = self.groups.get_mut(&group) else {
            return false;
        };
        shown.is_truncated = losses.is_truncated;
        let has_changed: bool = losses.shown != shown;
        (losses.shown, losses.shown_at) = (shown, at);
        if losses.words.is_empty() && losses.shown.is_empty() {
            self.groups.remove(&group);
        }
        has_changed
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const GROUP: GroupId = GroupId(2);

    #[test]
    fn a_checkpoint_keeps_each_version_of_a_block_apart() {
        let mut list = LostList::default();
        for (lba, birth) in [(70, 5), (70, 9), (71, 9)] {
            list.insert(GROUP, lba, birth, LogIndex(0));
        }
        list.remove(GROUP, 71, 9);
        assert!(!list.is_saved());
        let loaded: LostList = LostList::from_table(&list.save());
        assert!(list.is_saved() && loaded.is_saved());
        assert_eq!(Vec::from_iter(loaded.births_at(GROUP, 70)), [5, 9]);
        assert_eq!(loaded.births_at(GROUP, 71).count(), 0);
    }

    #[test]
    fn a_loss_is_stored_only_by_a_checkpoint_that_began_after_it() {
        let mut list = LostList::default();
        list.insert(GROUP, 70, 5, LogIndex(0));
        list.save();
        list.insert(GROUP, 200, 5, LogIndex(0));
        assert!(!list.is_stored(GROUP, &(70..71)) && list.is_stored(GROUP, &(0..64)));
        list.note_stored();
        assert!(list.is_stored(GROUP, &(70..71)) && !list.is_stored(GROUP, &(100..201)));
        list.truncate(GROUP);
        assert!(!list.is_stored(GROUP, &(70..71)));
        list.save();
        list.note_stored();
        assert!(list.is_stored(GROUP, &(0..256)));
    }

    #[test]
    fn a_full_list_says_so_until_all_losses_fit() {
        let mut list = LostList::default();
        (0..=WORDS_MAX as u64).for_each(|birth| list.insert(GROUP, 0, birth, LogIndex(0)));
        (0..WORDS_MAX as u64).for_each(|birth| list.remove(GROUP, 0, birth));
        assert!(list.save()[0].is_truncated);
        list.complete();
        assert_eq!(list.save(), []);
    }
}
