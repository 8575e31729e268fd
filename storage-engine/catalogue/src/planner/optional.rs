//! Moves that only rebalance or improve locality. They never justify purging anything from the bin.
//!
//! None begins unless it fits beside the bin. The catalogue records that it is optional, so the disk that receives it purges nothing for
//! it, and any leader cancels it once it no longer fits. If it has become a rebuild meanwhile and lacks space, it is cancelled as stuck,
//! and planned again as a rebuild. Engines of 0.1.0 cannot record that, so while one runs only the leader that began a move knows.
//!
//! Unless it improves the spread, that leader also cancels a move that slows its volume's writers for long. It is planned again after
//! the volume's cool-down period.

use std::collections::BTreeMap;
use std::time::Duration;

use cairn_api::ids::{DiskId, GroupId};

use super::Proposal;
use super::targets::Targets;
use crate::catalogue::Catalogue;
use crate::command::{Command, PlacementCommand};
use crate::observation::Observation;

/// The total time for which an optional move may slow writers. A short burst should not waste what was copied.
const SLOWING_MAX: Duration = Duration::from_secs(60);

#[derive(Debug, Default)]
pub(super) struct OptionalMoves {
    /// How long each optional move has slowed writers, by its group and destination.
    slowed: BTreeMap<(GroupId, DiskId), Duration>,
    observed_at: Duration,
}

impl OptionalMoves {
    pub(super) fn add(&mut self, proposals: &[Proposal]) {
        for (command, _) in proposals {
            if let Command::MoveReplica { group, place, .. } = command {
                self.slowed.insert((*group, place.1), Duration::ZERO);
            }
        }
    }

    /// Turns proposed moves into optional ones: those that were [added](Self::add), and all rebalancing moves.
    pub(super) fn mark(&self, seen: &Observation, proposals: &mut [Proposal], are_for_balance: bool) {
        for (command, _) in proposals {
            if let Command::MoveReplica { group, replica, place } = *command
                && seen.outdated.is_empty()
                && (are_for_balance || self.slowed.contains_key(&(group, place.1)))
            {
                *command = PlacementCommand::OptionalMove { group, replica, place }.into();
            }
        }
    }

    /// Counts the time since the last observation, and forgets the moves that have ended.
    pub(super) fn observe(&mut self, catalogue: &Catalogue, seen: &Observation, now: Duration) {
        let passed: Duration = now.saturating_sub(std::mem::replace(&mut self.observed_at, now));
        self.slowed.retain(|(id, disk), slowed| {
            let Some(group) = catalogue.group(*id) else {
                return false;
            };
            if seen.leader(&group).is_some_and(|(_, leader)| leader.is_slowing_writes) {
                *slowed += passed;
            }
            group.changes.moves.iter().any(|own| own.joining.disk == *disk)
        });
    }

    pub(super) fn why_too_costly(&self, targets: &Targets<'_>, group: GroupId, to: DiskId) -> Option<&'static str> {
        let slowed: Option<&Duration> = self.slowed.get(&(group, to));
        if slowed.is_some_and(|time| *time >= SLOWING_MAX) {
            return Some("the move is optional, and slows the volume's writes");
        }
        let is_optional: bool = slowed.is_some() || targets.catalogue.is_optional_on(group, to);
        (is_optional && targets.would_crowd_bin(to, 0))
            .then_some("the move is optional, and would take space from the bin")
    }
}
