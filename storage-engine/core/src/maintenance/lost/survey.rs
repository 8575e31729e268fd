//! Compares the list of lost blocks with the block maps, one replica after the other, and derives the ranges that each reports.

use std::ops::Bound;
use std::time::Duration;

use cairn_api::ids::GroupId;
use cairn_format::lost::{LostWord, WORD_BLOCKS};

use super::Groups;
use crate::disk::DiskContext;
use crate::disk::repair::lost::WordKey;
use crate::event::{LostBlocks, LostRange};
use crate::group::Group;
use crate::map::{LocatedBlock, Missing, Owner};
use crate::time::Timestamp;

/// How many bitmap words of the list one turn compares.
const STEP_WORDS: usize = 256;
/// The pause between two rounds, so that a volume that is being written does not pay for its list in every turn.
const PAUSE: Duration = Duration::from_millis(40);

/// The survey of one replica.
struct Walk {
    group: GroupId,
    from: Bound<WordKey>,
    /// The list's version and the applied index when the walk began. If either changes meanwhile, another walk follows.
    begun_at: (u64, u64),
    ranges: Vec<LostRange>,
}

#[derive(Default)]
pub(super) struct Survey {
    walk: Option<Walk>,
    /// The group with which the round continues.
    from: GroupId,
    next_round: Timestamp,
}

impl Survey {
    /// Continues the survey. Returns whether a replica reports more lost blocks than before.
    pub(super) fn step(&mut self, context: &mut DiskContext, groups: &Groups) -> bool {
        let Some(mut walk) = self.walk.take().or_else(|| self.begin(context, groups)) else {
            return false;
        };
        // During a state transfer, blocks may be listed that are not in the map yet.
        let Some(group) = groups.get(&walk.group).filter(|group| !group.is_staging()) else {
            return false;
        };
        for _ in 0..STEP_WORDS {
            let Some(word) = context.lost.word(walk.group, walk.from) else {
                return walk.publish(context);
            };
            if let Err(missing) = walk.visit(context, group, word) {
                context.load(walk.group, group.map(), missing);
                break;
            }
        }
        self.walk = Some(walk);
        false
    }

    fn begin(&mut self, context: &mut DiskContext, groups: &Groups) -> Option<Walk> {
        while context.now >= self.next_round {
            let Some(number) = context.lost.groups_from(self.from).next() else {
                (self.from, self.next_round) = (GroupId(0), context.now.after(PAUSE));
                break;
            };
            self.from = number.next();
            let Some(group) = groups.get(&number) else {
                context.lost.forget(number);
                continue;
            };
            if let Some(version) = context.lost.outdated(number, group.applied()) {
                return Some(Walk {
                    group: number,
                    from: Bound::Unbounded,
                    begun_at: (version, group.applied()),
                    ranges: Vec::new(),
                });
            }
        }
        None
    }
}

impl Walk {
    fn visit(&mut self, context: &mut DiskContext, group: &Group, word: LostWord) -> Result<(), Missing> {
        let found: Vec<(Owner, LocatedBlock)> = listed_blocks(group, word)?;
        let mut present: u64 = 0;
        for (owner, located) in found {
            present |= 1 << (located.lba.0 - word.lba);
            let range = LostRange {
                lba: located.lba,
                blocks: 1,
                is_in_volume: owner == Owner::Head,
                snapshots: group.map().snapshots_with(owner, word.birth),
            };
            // Otherwise only a state transfer's internal snapshot or a deleted snapshot has the block, and no client
            // reads it.
            if range.is_in_volume || range.snapshots.is_some() {
                push_joined(&mut self.ranges, range);
            }
        }
        let key: WordKey = (word.lba, word.birth);
        if !group.awaits(word.entry) {
            context.lost.remove_bits(self.group, key, !present);
        }
        self.from = Bound::Excluded(key);
        Ok(())
    }

    fn publish(mut self, context: &mut DiskContext) -> bool {
        self.ranges
            .sort_by_key(|range| (range.is_in_volume, range.snapshots, range.lba));
        let mut ranges: Vec<LostRange> = Vec::new();
        self.ranges
            .into_iter()
            .for_each(|range| push_joined(&mut ranges, range));
        ranges.sort_by_key(|range| range.lba);
        let shown = LostBlocks {
            ranges: ranges.into(),
            is_truncated: false,
        };
        let has_grown: bool = shown.blocks() > context.lost.shown(self.group).blocks();
        if context.lost.show(self.group, shown, self.begun_at) {
            context.beats.note_change(self.group);
        }
        has_grown
    }
}

/// The lost blocks of a bitmap word that the map still has, in address order.
pub(super) fn listed_blocks(group: &Group, word: LostWord) -> Result<Vec<(Owner, LocatedBlock)>, Missing> {
    let mut found: Vec<(Owner, LocatedBlock)> = group
        .map()
        .look(|map| map.born_at(&(word.lba..word.lba + WORD_BLOCKS), word.birth))?;
    found.retain(|(_, located)| word.mask & (1 << (located.lba.0 - word.lba)) != 0);
    Ok(found)
}

fn push_joined(ranges: &mut Vec<LostRange>, next: LostRange) {
    let is_continued = |last: &&mut LostRange| {
        (last.lba.0 + last.blocks, last.is_in_volume, last.snapshots) == (next.lba.0, next.is_in_volume, next.snapshots)
    };
    match ranges.last_mut().filter(is_continued) {
        Some(last) => last.blocks += next.blocks,
        None => ranges.push(next),
    }
}
