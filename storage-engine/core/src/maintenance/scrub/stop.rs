//! The scrub pass before a shutdown, which reads only the superblocks and the space that the next recovery searches.
//!
//! It first runs while the engine hands its leaderships over, and still serves. That space moves on meanwhile if clients write, so the
//! pass is repeated once all connections are closed.

use std::time::Duration;

use cairn_api::ids::GroupId;
use cairn_api::units::Lba;

use super::Scrub;
use super::pass::{Pass, Scope};
use super::stretch::ScrubPlace;
use super::unused::UnusedScrub;
use crate::disk::DiskContext;

/// How long the pass before a shutdown may continue once all connections are closed, without and with known bad
/// sectors.
const WIND_DOWN: Duration = Duration::from_secs(1);
const WIND_DOWN_WITH_BAD_SECTORS: Duration = Duration::from_secs(5);

/// The state that determines which space recovery would search.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) struct LogPosition {
    segments_begun: u64,
    checkpoint: u64,
}

impl LogPosition {
    pub(super) const fn of(context: &DiskContext) -> Self {
        Self {
            segments_begun: context.log.segments_begun(),
            checkpoint: context.checkpointed.generation(),
        }
    }
}

impl Scrub {
    pub(super) fn begin_before_stop(&mut self, context: &DiskContext) {
        let nowhere: ScrubPlace = ScrubPlace::in_volume(GroupId(0), Lba(0));
        let short: &mut Pass = self
            .pass
            .insert(Pass::new(context, nowhere, u64::MAX, Scope::BeforeStop));
        (short.rounds, short.unused) = (1, Some(UnusedScrub::from_end_of_log(context)));
        self.before_stop = Some(LogPosition::of(context));
    }

    /// Called once nothing appends to the log any more. Returns whether the engine can stop. The pass before the
    /// shutdown is repeated until it has read all that recovery would search, or it times out, since clients wait for
    /// the restart.
    pub(crate) fn wind_down(&mut self, context: &DiskContext) -> bool {
        let is_first_call: bool = self.winding_down_since.is_none();
        let waited: Duration = context.now.since(*self.winding_down_since.get_or_insert(context.now));
        let Some(position) = self.before_stop else {
            return true;
        };
        let is_reading: bool = self.pass.as_ref().is_some_and(|pass| pass.scope == Scope::BeforeStop);
        let (has_moved, is_moving): (bool, bool) =
            (position != LogPosition::of(context), context.checkpointed.is_writing());
        if !is_reading && !has_moved && !is_moving {
            return true;
        }
        let is_late: bool = match context.repairs.is_surface_owed() {
            true => waited > WIND_DOWN_WITH_BAD_SECTORS,
            // The pass already ran during the leadership transfers, so it gets more time only if the log has moved.
            false => waited > WIND_DOWN || (is_first_call && !has_moved && !is_moving),
        };
        if is_late {
            tracing::info!("a disk stops before it has read all that its next start searches");
        } else if has_moved && !is_moving && (is_first_call || !is_reading) {
            self.begin_before_stop(context);
        }
        is_late
    }

    pub(crate) const fn is_winding_down(&self) -> bool {
        self.winding_down_since.is_some()
    }
}
