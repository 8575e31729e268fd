//! Cancels replica moves that are no longer needed, cannot finish, or block a rebuild.
//!
//! A group changes one member at a time, so any move delays the rebuild of another replica. The move yields only if
//! that rebuild has a destination; otherwise it would be cancelled and restarted forever. The request behind the move
//! stays in the catalogue, and is fulfilled afterwards.

use std::time::Duration;

use cairn_core::event::Member;

use super::errors::SINGLE_REPLICA;
use super::needs::{self, Need};
use super::targets::Targets;
use super::{Planner, Proposal, counts};
use crate::shape::Shape;

use crate::command::{Command, MaintenanceCommand, PlacementCommand};
use crate::decide::decide;
use crate::group::Group;
use crate::member_changes::{MemberChanges, ReplicaMove};

/// How long a new replica's disk may be missing before its move is cancelled. An engine restarts in less time.
const NEWCOMER_TIMEOUT: Duration = Duration::from_secs(60);

impl Planner {
    /// The command that cancels one of the group's moves, if one should be and the catalogue would accept that.
    pub(super) fn cancellation(&self, targets: &Targets<'_>, group: &Group<'_>, now: Duration) -> Option<Proposal> {
        let (catalogue, seen) = (targets.catalogue, targets.seen);
        group.changes.moves.iter().find_map(|own| {
            let (id, joining) = (group.id, own.joining.replica);
            let stuck: Option<&'static str> = self.why_stuck(targets, group, &own.joining, now);
            let blocking = || blocks_rebuild(targets, group, own).then_some("a rebuild has priority");
            let (command, why): (Command, &'static str) = if let Some(old) = catalogue.replaced_disk(own) {
                // A user chose the new disk, and other groups are moving to it too, so cancel only if it is stuck.
                stuck?;
                (PlacementCommand::cancel_replacement(catalogue, old).into(), blocking()?)
            } else if group.is_addition(own) {
                // Without a stored replica count, nothing would add the cancelled replicas again.
                let count: Option<u32> = group.volume.map_or(Some(u32::MAX), |volume| volume.policy.replicas);
                let unwanted = (!Shape::of(&group.members).lacks(own.joining.kind, count? as usize))
                    .then_some("the replica count was lowered");
                (
                    PlacementCommand::CancelMoves { group: id, joining }.into(),
                    unwanted.or(stuck).or_else(blocking)?,
                )
            } else if !group.can_cancel(own) {
                (PlacementCommand::CancelMoves { group: id, joining }.into(), stuck?)
            } else {
                let old: &Member = own.leaving.first()?;
                let is_back: bool = seen.trouble(group, old).is_none()
                    && needs::evicts(catalogue, group, old).is_none()
                    && !seen.failing.contains(&old.disk);
                let back =
                    (is_back && self.contested.contains(&joining)).then_some("the lost replica is back and up to date");
                let costly: Option<&'static str> = (self.optional.why_too_costly(targets, id, own.joining.disk))
                    .filter(|_| is_back && !self.filling.contains(old.disk));
                (
                    MaintenanceCommand::CancelMove { group: id, joining }.into(),
                    back.or(costly).or(stuck).or_else(blocking)?,
                )
            };
            decide(catalogue, &command)
                .is_ok_and(|(_, changes)| !changes.is_empty())
                .then_some((command, why))
        })
    }

    /// Why a newcomer will not catch up.
    pub(super) fn why_stuck(
        &self,
        targets: &Targets<'_>,
        group: &Group<'_>,
        new: &Member,
        now: Duration,
    ) -> Option<&'static str> {
        let is_missing: bool = self
            .missing
            .get(&new.disk)
            .is_some_and(|since| now >= *since + NEWCOMER_TIMEOUT);
        if is_missing || needs::evicts(targets.catalogue, group, new).is_some() {
            return Some("the new replica's disk is missing, or is to be emptied");
        }
        if counts::holds_second_copy(group, new) {
            return Some(SINGLE_REPLICA);
        }
        targets
            .seen
            .replicas
            .get(&new.replica)?
            .lacks_room
            .then_some("the new replica's disk is full")
    }
}

/// Whether the move is no rebuild itself, and a lost replica could be rebuilt without it.
fn blocks_rebuild(targets: &Targets<'_>, group: &Group<'_>, replica_move: &ReplicaMove) -> bool {
    if replica_move.leaving.iter().any(|old| targets.is_lost(group, old)) {
        return false;
    }
    let none = MemberChanges::default();
    let settled = Group {
        changes: &none,
        ..group.clone()
    };
    let mut lost = group
        .members
        .iter()
        .filter(|member| targets.is_lost(group, member) && !group.changes.is_leaving(member.replica));
    lost.any(|member| needs::place_for(targets, &settled, Need::Lost, member).is_ok())
        || counts::holds_second_copy(group, &replica_move.joining) && counts::has_places(targets, &settled)
}
