//! Flattening a clone: the leader repeatedly reads a range of the base and proposes it as an entry.
//!
//! `crate::map::fill` explains what such an entry does, and why it is safe at any time. This module sets the pace. Each clone has one
//! range in flight, at most one entry long, and all clones of a disk share a rate limit (`maintenance::flatten`). Client writes go
//! first: flattening counts as one more writer, and waits while they would be left too little space. After a restart or a change
//! of leader, it resumes where the clone is filled up to. A range that was in flight is applied at most once, because an entry must begin
//! exactly there.

use bytes::{Bytes, BytesMut};
use cairn_api::ids::GroupId;
use cairn_api::units::{BLOCK_BYTES, Lba};
use cairn_format::entry::{ENTRY_BLOCKS_MAX, EntryHeader};
use cairn_format::peer::{BlockPiece, GatewayResult};

use std::collections::BTreeMap;
use std::time::Duration;

use super::Group;
use super::admission::Payload;
use crate::disk::DiskContext;
use crate::disk::base::{self, Shown, ShownContent};
use crate::disk::pager::LookupError;
use crate::event::Report;
use crate::time::Timestamp;

/// The most block map rows that are scanned for one flattening entry.
const ROWS_MAX: usize = 1024;
/// The pause before flattening is retried after a failure.
const PAUSE: Duration = Duration::from_millis(500);

/// The next range that a leader copies from a clone's base.
pub(crate) struct FillPlan {
    term: u64,
    lba: u64,
    skip: u64,
    /// The consecutive data of the base to copy, which starts `skip` blocks after `lba`.
    pub(super) found: Vec<Shown<'static>>,
    crcs: Vec<u32>,
}

impl FillPlan {
    /// Identifies this range while it is being copied.
    const fn under_way(&self) -> FillUnderWay {
        FillUnderWay {
            term: self.term,
            lba: self.lba,
        }
    }

    /// The bytes that have to be read from the base for this range.
    pub(crate) const fn bytes(&self) -> u64 {
        self.crcs.len() as u64 * BLOCK_BYTES
    }

    /// Extends the range by the next extent of the base. Returns whether more can be added.
    fn take(&mut self, own: GroupId, mut shown: Shown<'static>) -> bool {
        let room = u64::from(ENTRY_BLOCKS_MAX) - self.crcs.len() as u64;
        match &mut shown.content {
            ShownContent::Data { home, crcs, .. } if *home != own => {
                shown.blocks = shown.blocks.min(room);
                #[allow(clippy::cast_possible_truncation, reason = "at most 256")]
                crcs.to_mut().truncate(shown.blocks as usize);
                self.crcs.extend_from_slice(crcs);
                self.found.push(shown);
                self.crcs.len() < ENTRY_BLOCKS_MAX as usize
            }
            _ if self.found.is_empty() => {
                self.skip += shown.blocks;
                true
            }
            _ => false,
        }
    }
}

/// The range of a clone that is being copied from its base.
#[derive(Clone, Copy, PartialEq, Eq)]
struct FillUnderWay {
    /// The term in which the copy was started.
    term: u64,
    /// The range's first block.
    lba: u64,
}

/// How long a clone's leader waits for the base to appear on its disk before it transfers leadership. It cannot serve
/// reads of the base meanwhile.
const BASE_TIMEOUT: Duration = Duration::from_secs(3);

/// A leader's progress in flattening a clone.
#[derive(Default)]
pub(super) struct Flattening {
    under_way: Option<FillUnderWay>,
    not_before: Timestamp,
    /// The term in which this disk was found to lack the base, and since when.
    baseless: Option<(u64, Timestamp)>,
    /// Whether this disk's replica of the clone's source, or of an ancestor of that, has diverged.
    is_base_set_aside: bool,
}

impl Group {
    /// Whether a local replica that this clone would read from has diverged from its volume.
    pub(crate) fn finds_base_set_aside(&self, groups: &BTreeMap<GroupId, Self>) -> bool {
        let source = |clone: &Self| groups.get(&clone.map.base().filter(|base| !base.is_backup())?.group);
        let sources = std::iter::successors(source(self), |clone| source(clone));
        sources.take(base::BASES_MAX).any(Self::is_itself_set_aside)
    }

    /// Caches the result of [`Self::finds_base_set_aside`].
    pub(crate) const fn note_base(&mut self, is_set_aside: bool) {
        self.flattening.is_base_set_aside = is_set_aside;
    }

    /// Whether this is a clone that could not read its base here, so that another replica should lead.
    pub(super) fn shuns_leading(&self) -> bool {
        self.flattening.is_base_set_aside && self.map.base().is_some()
    }

    /// Whether this replica leads a clone, and should copy its next range from the base now.
    pub(crate) fn is_to_fill(&self, context: &DiskContext) -> bool {
        let next = FillUnderWay {
            term: self.term(),
            lba: self.map.filled_blocks(),
        };
        let is_under_way = self.flattening.under_way == Some(next);
        let may = self.leads_with_all_applied() && !self.is_transferring() && !context.directives.is_draining();
        self.map.base().is_some_and(|base| !base.is_backup())
            && may
            && !is_under_way
            && context.now >= self.flattening.not_before
    }

    /// Plans the next range to copy from the base. Fails if a base is not on this disk, or map leaves are evicted.
    pub(crate) fn plan_fill(&self, groups: &BTreeMap<GroupId, Self>) -> Result<FillPlan, LookupError<GatewayResult>> {
        let range = base::step_of(groups, self.map.oldest_time(), self.map.base_range());
        let own = self.spec.group;
        let mut plan = FillPlan {
            term: self.term(),
            lba: range.start,
            skip: 0,
            found: Vec::new(),
            crcs: Vec::new(),
        };
        let mut rows = 0;
        // Walk the clone's oldest view: a block of the base that is hidden there is hidden in all later ones.
        base::walk(groups, (own, self.map.oldest_time()), range, &mut |shown| {
            rows += 1;
            plan.take(own, shown.into_owned()) && rows < ROWS_MAX
        })?;
        Ok(plan)
    }

    /// Starts copying the planned range. Without a plan the base is missing: waits, then hands over leadership.
    pub(crate) fn begin_fill(&mut self, context: &mut DiskContext, plan: Option<FillPlan>) {
        let (term, was) = (self.term(), self.flattening.baseless.take());
        if plan.is_none() {
            let since: Timestamp = was
                .filter(|(then, _)| *then == term)
                .map_or(context.now, |(_, since)| since);
            self.flattening.baseless = Some((term, since));
            if context.now.since(since) >= BASE_TIMEOUT {
                self.hand_over_to_any(context);
            }
        }
        let Some(plan) = plan.filter(|plan| self.may_fill(context, plan)) else {
            return self.fill_later(context);
        };
        self.flattening.under_way = Some(plan.under_way());
        self.gather_fill(context, plan);
    }

    /// Proposes a range that has been read from the clone's base as a log entry.
    pub(super) fn fill_read(
        &mut self,
        context: &mut DiskContext,
        plan: &FillPlan,
        pieces: &[BlockPiece],
        failure: Option<&GatewayResult>,
    ) {
        if self.flattening.under_way != Some(plan.under_way()) {
            return;
        }
        if failure.is_some() || !self.may_fill(context, plan) {
            if let Some(GatewayResult::Failed(error)) = failure {
                tracing::error!(group = %self.spec.group, lba = plan.lba, %error, "a clone cannot be filled from its base");
            }
            return self.fill_later(context);
        }
        let header = EntryHeader::Fill {
            lba: Lba(plan.lba),
            skip: plan.skip,
            block_crcs: plan.crcs.clone(),
        };
        let payload = joined(pieces);
        assert_eq!(payload.len() as u64, plan.bytes(), "all that was planned was read");
        if !self.append(context, &header, payload) {
            return self.fill_later(context);
        }
        if let blocks @ 1.. = plan.crcs.len() as u64 {
            context.report(Report::Filled { blocks });
        }
    }

    fn fill_later(&mut self, context: &DiskContext) {
        self.flattening.under_way = None;
        self.flattening.not_before = context.now.after(PAUSE);
    }

    fn may_fill(&mut self, context: &mut DiskContext, plan: &FillPlan) -> bool {
        let is_due = (plan.term, plan.lba) == (self.term(), self.map.filled_blocks());
        if !is_due || !self.leads_with_all_applied() || self.is_transferring() {
            return false;
        }
        let blocks: u64 = plan.crcs.len() as u64;
        self.admit(context, Payload::Flatten { blocks }).is_ok()
    }
}

pub(super) fn joined(pieces: &[BlockPiece]) -> Bytes {
    let data = |piece: &BlockPiece| match piece {
        BlockPiece::Data(data) => data.clone(),
        BlockPiece::Zeros(_) => Bytes::new(),
    };
    match pieces {
        [single] => data(single),
        many => {
            let mut all = BytesMut::new();
            many.iter().for_each(|piece| all.extend_from_slice(&data(piece)));
            all.freeze()
        }
    }
}
