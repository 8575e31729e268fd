//! Tracks the blocks known to be corrupt, so that each is logged and counted only once.

use std::collections::BTreeMap;
use std::ops::Range;
use std::time::Duration;

use cairn_api::ids::GroupId;

use crate::event::{Damage, DamageCounts};
use crate::time::Timestamp;

/// The limit on corrupt blocks that are tracked for one disk. Further ones may be counted more than once.
const KNOWN_MAX: usize = 4096;
/// A block that has not failed for this long is forgotten, since it may have left its volume.
const KNOWN_TIME_MAX: Duration = Duration::from_secs(600);

/// After a group's members were waited for in vain, background readers do not wait for them again for this long.
const UNANSWERED_TIME: Duration = Duration::from_secs(60);

struct Block {
    group: GroupId,
    since: Timestamp,
    last: Timestamp,
    /// How many reads of this block on its own have failed.
    failures: u32,
    is_lost: bool,
}

#[derive(Default)]
pub(super) struct KnownDamage {
    blocks: BTreeMap<u64, Block>,
    counts: BTreeMap<GroupId, DamageCounts>,
    unanswered: BTreeMap<GroupId, Timestamp>,
    /// When the drive last failed to read a block of each group for a peer.
    read_errors: BTreeMap<GroupId, Timestamp>,
}

impl KnownDamage {
    /// Records that a disk block is corrupt. Returns `true` if that was not known.
    pub(super) fn damaged(&mut self, group: GroupId, block: u64, now: Timestamp) -> bool {
        if let Some(known) = self.blocks.get_mut(&block) {
            (known.last, known.failures) = (now, known.failures.saturating_add(1));
            return false;
        }
        // Evict a block that is already lost, because the verdict on the new block needs its history.
        if self.blocks.len() >= KNOWN_MAX
            && let Some((&decided, _)) = self.blocks.iter().find(|(_, known)| known.is_lost)
        {
            self.blocks.remove(&decided);
        }
        if self.blocks.len() < KNOWN_MAX {
            let known = Block {
                group,
                since: now,
                last: now,
                failures: 1,
                is_lost: false,
            };
            self.blocks.insert(block, known);
        }
        true
    }

    pub(super) fn failures(&self, block: u64) -> u32 {
        self.blocks.get(&block).map_or(0, |known| known.failures)
    }

    pub(super) fn is_lost(&self, block: u64) -> bool {
        self.blocks.get(&block).is_some_and(|known| known.is_lost)
    }

    /// Records that a block of the group was declared lost although a member had not answered.
    pub(super) fn note_unanswered(&mut self, group: GroupId, now: Timestamp) {
        self.unanswered.insert(group, now);
    }

    pub(super) fn was_unanswered(&self, group: GroupId) -> bool {
        self.unanswered.contains_key(&group)
    }

    pub(super) fn note_read_error(&mut self, group: GroupId, now: Timestamp) {
        self.read_errors.insert(group, now);
    }

    pub(super) fn has_read_errors(&self, group: GroupId) -> bool {
        self.read_errors.contains_key(&group)
    }

    /// Whether a disk block may still be corrupt. While the table is full, any block may be.
    pub(super) fn may_be_damaged(&self, block: u64) -> bool {
        self.blocks.contains_key(&block) || self.blocks.len() >= KNOWN_MAX
    }

    /// Forgets these disk blocks, because they are about to be reused.
    pub(super) fn forget_blocks(&mut self, blocks: &Range<u64>) {
        self.blocks.retain(|block, _| !blocks.contains(block));
    }

    /// Since when a disk block is known to be corrupt.
    pub(super) fn since(&self, block: u64) -> Option<Timestamp> {
        self.blocks.get(&block).map(|known| known.since)
    }

    /// Records that no replica has an intact copy of the block. Returns `true` if that was not known.
    pub(super) fn lost(&mut self, block: u64) -> bool {
        match self.blocks.get_mut(&block) {
            Some(known) => !std::mem::replace(&mut known.is_lost, true),
            None => true,
        }
    }

    /// Records that the block is intact again.
    pub(super) fn healed(&mut self, block: u64) {
        self.blocks.remove(&block);
    }

    pub(super) fn count(&mut self, group: GroupId, damage: Damage, blocks: u64) {
        self.counts.entry(group).or_default().add(damage, blocks);
    }

    pub(super) fn counts(&self, group: GroupId) -> DamageCounts {
        self.counts.get(&group).copied().unwrap_or_default()
    }

    pub(super) fn forget(&mut self, group: GroupId) {
        self.blocks.retain(|_, known| known.group != group);
        self.counts.remove(&group);
        self.unanswered.remove(&group);
        self.read_errors.remove(&group);
    }

    pub(super) fn tick(&mut self, now: Timestamp) {
        self.blocks.retain(|_, known| now.since(known.last) <= KNOWN_TIME_MAX);
        if !self.unanswered.is_empty() {
            self.unanswered.retain(|_, at| now.since(*at) <= UNANSWERED_TIME);
        }
        if !self.read_errors.is_empty() {
            self.read_errors.retain(|_, at| now.since(*at) <= KNOWN_TIME_MAX);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const GROUP: GroupId = GroupId(7);

    fn at(seconds: u64) -> Timestamp {
        Timestamp::default().after(Duration::from_secs(seconds))
    }

    #[test]
    fn damage_is_news_once_until_it_is_healed_or_forgotten() {
        let mut known = KnownDamage::default();
        assert!(known.damaged(GROUP, 5, at(1)));
        assert!(!known.damaged(GROUP, 5, at(2)));
        assert_eq!(known.since(5), Some(at(1)));
        assert!(known.lost(5) && !known.lost(5));
        assert!(known.may_be_damaged(5));
        known.healed(5);
        assert!(!known.may_be_damaged(5));
        assert!(known.damaged(GROUP, 5, at(3)));
        known.tick(at(600));
        assert!(!known.damaged(GROUP, 5, at(602)));
        known.tick(at(1300));
        assert!(
            known.damaged(GROUP, 5, at(1301)),
            "nobody has asked for it in ten minutes"
        );
    }

    #[test]
    fn what_is_remembered_is_bounded() {
        let mut known = KnownDamage::default();
        for block in 0..2 * KNOWN_MAX as u64 {
            assert!(known.damaged(GROUP, block, at(0)));
        }
        assert_eq!(known.blocks.len(), KNOWN_MAX);
        assert!(known.may_be_damaged(u64::MAX));
        known.forget(GROUP);
        assert!(known.blocks.is_empty());
    }
}
