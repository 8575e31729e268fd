//! Rereads lost blocks and requests them from peers, one run at a time, in rounds with exponential backoff.

use std::ops::Bound;
use std::time::Duration;

use cairn_api::ids::GroupId;
use cairn_format::lost::LostWord;
use cairn_format::peer::RepairSource;

use super::Groups;
use super::survey::listed_blocks;
use crate::disk::DiskContext;
use crate::disk::base::BASES_MAX;
use crate::disk::repair::Consumer;
use crate::disk::repair::loss::Loss;
use crate::disk::repair::lost::WordKey;
use crate::map::{LocatedBlock, Owner};
use crate::mutation::mutated;
use crate::time::Timestamp;

/// The delay before a requested retry. A peer that has just connected answers on its own link, which may come up later.
const REQUESTED_RETRY_DELAY: Duration = Duration::from_millis(500);
/// The pause between rounds doubles from the minimum to the maximum. Each round reads the bad sectors, which may take a
/// drive seconds.
const PAUSE_MIN: Duration = Duration::from_secs(2);
const PAUSE_MAX: Duration = Duration::from_secs(300);

/// The position at which a round of retries continues.
#[derive(Clone, Copy)]
struct Cursor {
    group: GroupId,
    from: Bound<WordKey>,
    /// In the bitmap word that `from` includes, the blocks before this address were already requested.
    lba: u64,
}

impl Cursor {
    const fn at(group: GroupId) -> Self {
        Self {
            group,
            from: Bound::Unbounded,
            lba: 0,
        }
    }
}

#[derive(Default)]
pub(super) struct Retry {
    cursor: Option<Cursor>,
    next_round: Timestamp,
    pause: Duration,
    /// Whether the next round was explicitly requested, and whether the current one was.
    is_next_asked: bool,
    is_asked: bool,
}

impl Retry {
    pub(super) fn soon(&mut self, now: Timestamp) {
        (self.next_round, self.pause) = (self.next_round.min(now.after(REQUESTED_RETRY_DELAY)), Duration::ZERO);
        self.is_next_asked = true;
    }

    /// Resets the backoff, because more blocks are listed as lost.
    pub(super) fn after_change(&mut self, now: Timestamp) {
        (self.next_round, self.pause) = (self.next_round.min(now.after(PAUSE_MIN)), Duration::ZERO);
    }

    pub(super) fn step(&mut self, context: &mut DiskContext, groups: &Groups) {
        if self.cursor.is_none() && context.now >= self.next_round && !mutated!(context.seeded, LossNeverRetried) {
            self.pause = (self.pause * 2).clamp(PAUSE_MIN, PAUSE_MAX);
            (self.cursor, self.next_round) = (Some(Cursor::at(GroupId(0))), context.now.after(self.pause));
            self.is_asked = std::mem::take(&mut self.is_next_asked);
        }
        while let Some(cursor) = self.cursor
            && !context.repairs.is_working_for(Consumer::Listed)
            && self.request_next(context, groups, cursor)
        {}
        self.is_asked &= self.cursor.is_some();
        context.repairs.note_retry(self.is_next_asked || self.is_asked);
    }

    /// Requests the next run of lost blocks. Returns whether the round can continue in this turn.
    fn request_next(&mut self, context: &mut DiskContext, groups: &Groups, cursor: Cursor) -> bool {
        let word: Option<LostWord> = context.lost.word(cursor.group, cursor.from);
        let Some((word, group)) = word.zip(groups.get(&cursor.group)) else {
            self.cursor = context.lost.groups_from(cursor.group.next()).next().map(Cursor::at);
            return true;
        };
        let key: WordKey = (word.lba, word.birth);
        let first: u64 = if cursor.from == Bound::Included(key) {
            cursor.lba
        } else {
            0
        };
        let loss: Option<Loss> = match listed_blocks(group, word) {
            Ok(found) => first_run(cursor.group, &found, first),
            Err(missing) => {
                context.load(cursor.group, group.map(), missing);
                return false;
            }
        };
        let Some(loss) = loss else {
            let from: Bound<WordKey> = Bound::Excluded(key);
            self.cursor = Some(Cursor { from, ..cursor });
            return true;
        };
        self.cursor = Some(Cursor {
            from: Bound::Included(key),
            lba: loss.at + loss.crcs.len() as u64,
            ..cursor
        });
        let family = std::iter::successors(Some(group), |clone| groups.get(&clone.source()?));
        family
            .take(1 + BASES_MAX)
            .for_each(|own| own.read_twins(context, &loss));
        group.find_lost(context, &loss, Consumer::Listed);
        false
    }
}

/// The first blocks from an address on that are consecutive in the volume and on the disk.
fn first_run(group: GroupId, found: &[(Owner, LocatedBlock)], from: u64) -> Option<Loss> {
    let rest = found.iter().map(|(_, located)| located).filter(|own| own.lba.0 >= from);
    let first: &LocatedBlock = rest.clone().next()?;
    let run = rest
        .zip(0..)
        .take_while(|(own, offset)| (own.lba.0, own.block) == (first.lba.0 + offset, first.block.advance(*offset)));
    Some(Loss {
        group,
        source: RepairSource::Volume,
        at: first.lba.0,
        block: first.block.0,
        crcs: run.map(|(own, _)| own.crc).collect(),
        data: None,
    })
}
