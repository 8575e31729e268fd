//! Keeps the list of lost blocks current: adds what repairs find, drops what is overwritten, and has checkpoints store
//! it (`docs/internals/repair.md`).
//!
//! Writes and trims never look at the list. A [`survey`] compares it with the block maps instead, and derives what each replica reports.
//! Listed blocks are requested again and again ([`retry`]), because a member with an intact copy may return.
//!
//! A step that needs evicted leaves is repeated in each turn, which keeps them in memory once they arrive.

mod retry;
mod survey;

use std::collections::BTreeMap;
use std::time::Duration;

use cairn_api::ids::{DiskId, GroupId, LogIndex};
use cairn_api::units::Lba;
use cairn_format::moved::Stamp;
use cairn_format::peer::RepairSource;

use crate::disk::DiskContext;
use crate::disk::repair::Consumer;
use crate::disk::repair::findings::{Finding, Verdict};
use crate::disk::repair::loss::Loss;
use crate::group::Group;
use crate::map::DiskBlock;
use crate::time::Timestamp;
use retry::Retry;
use survey::Survey;

/// The minimum interval between checkpoints that only store the list, unless a client or a scrub waits for one.
const SAVE_PAUSE: Duration = Duration::from_secs(2);

type Groups = BTreeMap<GroupId, Group>;

#[derive(Default)]
pub(crate) struct LostReview {
    survey: Survey,
    retry: Retry,
    next_save: Timestamp,
}

impl LostReview {
    /// Does the work on the list that is due. On a disk without lost blocks, that costs three comparisons.
    #[inline]
    pub(crate) fn step(&mut self, context: &mut DiskContext, groups: &Groups) {
        if !(context.repairs.first_finding().is_none() && context.lost.is_empty() && context.lost.is_saved()) {
            self.review(context, groups);
        }
    }

    #[cold]
    fn review(&mut self, context: &mut DiskContext, groups: &Groups) {
        take_findings(context, groups);
        if self.survey.step(context, groups) {
            self.retry.after_change(context.now);
        }
        self.retry.step(context, groups);
        if !context.lost.is_saved() && context.now >= self.next_save {
            self.next_save = context.now.after(SAVE_PAUSE);
            context.checkpointed.request();
        }
    }

    /// Schedules a retry of the lost blocks, after an event that may allow their repair.
    pub(crate) fn retry_soon(&mut self, now: Timestamp) {
        self.retry.soon(now);
    }

    /// Schedules a retry if the disk whose link has come up may supply lost blocks.
    pub(crate) fn peer_up(&mut self, context: &DiskContext, groups: &Groups, disk: DiskId) {
        let mut listed = context.lost.groups_from(GroupId(0));
        if listed.any(|group| {
            groups
                .get(&group)
                .is_some_and(|own| own.may_be_supplied_by(context, disk))
        }) {
            self.retry.soon(context.now);
        }
    }
}

/// Moves what repairs have found into the list, as far as the leaves are in memory.
pub(crate) fn take_findings(context: &mut DiskContext, groups: &Groups) {
    while let Some(finding) = context.repairs.first_finding() {
        if let Some(group) = groups.get(&finding.group) {
            let (lba, block): (Lba, DiskBlock) = (Lba(finding.lba), DiskBlock(finding.block));
            match group.map().look(|map| map.stamp_of(lba, block)) {
                Ok(Some(stamp)) => take_finding(context, group, finding, stamp),
                Ok(None) => {}
                Err(missing) => return context.load(finding.group, group.map(), missing),
            }
        }
        context.repairs.pop_finding();
    }
}

fn take_finding(context: &mut DiskContext, replica: &Group, finding: Finding, stamp: Stamp) {
    let Finding { group, lba, block, .. }: Finding = finding;
    match finding.verdict {
        Verdict::Lost => context.lost.insert(group, lba, stamp.birth, LogIndex(0)),
        Verdict::Intact => context.lost.remove(group, lba, stamp.birth),
        Verdict::Suspect if context.repairs.refers_to(&(block..block + 1)) => {}
        Verdict::Suspect => {
            let loss = Loss {
                group,
                source: RepairSource::Volume,
                at: lba,
                block,
                crcs: vec![stamp.crc],
                data: None,
            };
            replica.find_lost(context, &loss, Consumer::Later);
        }
    }
}
