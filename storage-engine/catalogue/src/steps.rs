//! Raft membership changes: how a group's leader gets from its current members to the planned ones, one change at a time.
//!
//! The next step is derived from the membership that the leader has applied, so after any crash the next leader resumes from there. The
//! core validates each change again and rejects one that would endanger the group; a rejected change is retried.
//!
//! - **A live replica is removed last**, so the group never has fewer live voters than before. Promotion and removal are one command of
//!   the core. Between the two, one zone may have two of four votes, but only for one round trip.
//! - **A lost replica is removed first.** With a dead voter in the group, every quorum would need the new replica's vote. A replica
//!   that is only unreachable is not removed first: if another voter died before the promotion, its return could no longer restore the
//!   quorum, and a single failure would have ended the group.
//! - **Additional replicas**, which replace none, are promoted only when all of them have caught up, because a group of two voters
//!   stops when either is offline.
//! - **Beside a witness, the second copy stays.** If a data replica is lost while another is about to leave, the lost one is demoted,
//!   and the other is removed only after the rebuild. A witness that is to leave stays until a replica that was offline has caught up.
//!
//! # A leader with a stale catalogue
//! A leader may still see a move that has been cancelled. It therefore changes no voter until the catalogue has recorded
//! [`MoveStep::Switch`], after which the catalogue refuses to cancel the move: the meta group's log decides the race. The worst that a
//! stale catalogue can cause is the addition of a learner. To rule that out as well, the new replica of a cancelled move is added, if
//! it has not been, and then removed: a group never accepts a replica id twice.
//!
//! # Withdrawing a move
//! A newcomer that dies after [`MoveStep::Switch`] is never promoted. Its move can still be marked [`MoveStep::Withdraw`], and then the
//! group's log decides: a leader that finds the voters unchanged removes the newcomer, and any other finishes the move. Once the newcomer
//! is removed, no leader takes a step of that move, however stale its catalogue is.
//!
//! # Late reports
//! A report that a replica has joined may arrive after its departure was planned. Taken for the end of that departure, it would have
//! a voter dropped. So the two ends are different steps: [`MoveStep::Joined`], and [`Catalogue::departure_step`].

use cairn_api::ids::{LogIndex, ReplicaId};
use cairn_core::event::{Command, GroupStatus, Member, MemberChange};
use cairn_core::membership::Membership;

use crate::catalogue::Catalogue;
use crate::divergence::differs;
use crate::group::Group;
use crate::member_changes::{MoveStep, ReplicaMove};
use crate::mutation::mutated;
use crate::shape::WITNESS_COUNT;

/// The most entries by which a learner may trail the commit index when voters change. Writes may wait for that many.
const BEHIND_MAX: u64 = 64;
/// Like [`BEHIND_MAX`], for a witness, which is sent its entries in batches and without payload.
pub(crate) const WITNESS_BEHIND_MAX: u64 = 2048;

/// What the leader does next.
#[derive(Clone, PartialEq, Debug)]
pub enum Step {
    /// Reports a new replica's progress to the catalogue.
    Report(ReplicaId, MoveStep),
    /// Asks the core for a membership change.
    Change(Box<Command>),
    /// Tells the catalogue that this replica has joined, was withdrawn or has departed, if [`is_known`].
    Settle(ReplicaId, MoveStep),
}

/// The next membership step for the group that the replica of `status` leads; `None` if there is none to take now.
pub fn next(view: &Catalogue, group: &Group<'_>, status: &GroupStatus) -> Option<Step> {
    // A leader from before a salvage must never get hold of a new replica.
    if status.membership.generation() < group.changes.generation() {
        return None;
    }
    // No membership change while replicas differ. The core refuses too, unless it has only just started.
    if !group.changes.set_aside.is_empty() {
        return None;
    }
    // A lost meta group's leader that has just heard of its successor must not report on that with its own members.
    let is_stranger: bool = !group.all().any(|member| member.replica == status.replica);
    if view.generation() > 0 && group.volume.is_none() && is_stranger {
        return None;
    }
    let Membership {
        voters,
        learners,
        revision,
        ..
    } = &status.membership;
    if view.generation() > 0
        && group
            .volume
            .is_some_and(|volume| differs(volume, voters, learners, *revision))
    {
        return None;
    }
    if let Some(lost) = lost_beside_witness(view, group, status) {
        return Some(change(status, MemberChange::Demote(lost)));
    }
    // Rebuilds go first: with a witness, another move may wait for one, and its step would be refused repeatedly.
    let is_rebuild = |own: &&ReplicaMove| {
        let is_lost = |member: &Member| group.members.contains(member) && view.is_lost_or_replaced(member.disk);
        group.members.iter().any(Member::is_witness) && own.leaving.iter().any(is_lost)
    };
    let moves = group.changes.moves.iter();
    let mut moves = moves
        .clone()
        .filter(is_rebuild)
        .chain(moves.filter(|own| !is_rebuild(own)));
    let step: Option<Step> = moves.find_map(|replica_move| next_of_move(view, group, status, replica_move));
    step.or_else(|| {
        // Remove an unreachable voter before a reachable one, without which the rest might have no quorum.
        let turn = |member: &&Member| {
            let replica: ReplicaId = member.replica;
            (
                !status.membership.was_removed(replica),
                !status.silent.contains(&replica),
            )
        };
        let may_go =
            |member: &&Member| !is_second_copy(group, status, member.replica) && !covers_laggard(group, status, member);
        let next: Option<&Member> = group.changes.departing.iter().filter(may_go).min_by_key(turn);
        next.map(|member| next_of_departure(view, status, member))
    })
}

/// A lost data voter that is in the way of a witness. Beside two others, it keeps the witness from freeing space. Beside
/// one, it keeps a witness that yields its node from leaving, since the rest would have no quorum. But there the two are
/// the second copy, so a timeout is no reason to demote it.
fn lost_beside_witness(view: &Catalogue, group: &Group<'_>, status: &GroupStatus) -> Option<ReplicaId> {
    let members: &Membership = &status.membership;
    let is_yielding: bool = matches!(group.changes.departing[..], [only] if only.is_witness() && group.members.contains(&only))
        && group
            .volume
            .is_some_and(|volume| volume.replicas_wanted() == WITNESS_COUNT);
    let is_third: bool = members.data_voters().count() >= 3;
    if !members.has_voting_witness() || !is_third && !is_yielding {
        return None;
    }
    let is_out = |own: &Member| view.is_written_off(own.disk) || is_third && view.is_lost_or_replaced(own.disk);
    let is_lost = |own: &&Member| status.silent.contains(&own.replica) && is_out(own);
    let mut staying = members
        .data_voters()
        .filter(|own| !group.changes.is_leaving(own.replica));
    staying.find(is_lost).map(|own| own.replica)
}

/// Whether the replica answers, and is one of only two data voters of a volume that is to keep two copies beside a
/// witness.
fn is_second_copy(group: &Group<'_>, status: &GroupStatus, replica: ReplicaId) -> bool {
    let members: &Membership = &status.membership;
    members.all().any(Member::is_witness)
        && group.volume.is_some_and(|volume| volume.replicas_wanted() > 1)
        && members.data_voters().count() <= 2
        && members.data_voters().any(|own| own.replica == replica)
        && !status.silent.contains(&replica)
}

/// Whether the member is a voting witness, and has the second copy of writes that one of the two data voters lacks.
fn covers_laggard(group: &Group<'_>, status: &GroupStatus, member: &Member) -> bool {
    let members: &Membership = &status.membership;
    let lags = |own: &Member| {
        let mut matched = status.matched.iter();
        own.replica != status.replica
            && !group.changes.is_leaving(own.replica)
            && !matched.any(|(id, index)| *id == own.replica && index.get() + BEHIND_MAX >= status.committed.get())
    };
    member.is_witness()
        && members.is_voter(member.replica)
        && members.data_voters().count() == 2
        && members.data_voters().any(lags)
}

/// Whether a quorum has stored the present membership durably. Until then, former members' votes may be needed.
pub fn is_known(members: &Membership, durable_revision: impl Fn(&Member) -> Option<LogIndex>) -> bool {
    let knowing = members
        .voters
        .iter()
        .filter(|voter| durable_revision(voter) >= Some(members.revision));
    knowing.count() * 2 > members.voters.len()
}

fn change(status: &GroupStatus, change: MemberChange) -> Step {
    let group = status.spec.group;
    Step::Change(Box::new(Command::ChangeMembers { group, change }))
}

fn next_of_departure(view: &Catalogue, status: &GroupStatus, member: &Member) -> Step {
    // A salvaged catalogue may have planned a newcomer on a disk where the lost one put a member. It cannot be added.
    let is_barred: bool = view.generation() > 0 && status.membership.on_disk(member.disk).is_some();
    if status.membership.member(member.replica).is_some() {
        change(status, MemberChange::Remove(member.replica))
    } else if status.membership.was_removed(member.replica) || is_barred || mutated!(NumberLeftUnused) {
        Step::Settle(member.replica, view.departure_step())
    } else {
        change(status, MemberChange::AddLearner(*member))
    }
}

fn next_of_move(view: &Catalogue, group: &Group<'_>, status: &GroupStatus, replica_move: &ReplicaMove) -> Option<Step> {
    let members: &Membership = &status.membership;
    let joining: ReplicaId = replica_move.joining.replica;
    let leaving = replica_move.leaving.iter().map(|member| member.replica);
    let mut leaving = leaving.filter(|replica| members.member(*replica).is_some());
    let is_as_before = |member: &Member| members.is_voter(member.replica) == group.members.contains(member);
    let withdraws: bool = replica_move.step == MoveStep::Withdraw
        && !members.is_voter(joining)
        && replica_move.leaving.iter().all(is_as_before);
    if replica_move.step == MoveStep::Make || members.was_removed(joining) && !withdraws {
        return None;
    }
    // Failed newcomers would use up the group's member slots. A demoted member stays while its move can be cancelled.
    let may_stay: bool = members.all().any(Member::is_witness) && group.can_cancel(replica_move);
    if let Some(failed) = leaving.clone().find(|replica| !may_stay && !members.is_voter(*replica)) {
        return Some(change(status, MemberChange::Remove(failed)));
    }
    if withdraws && members.was_removed(joining) {
        return Some(Step::Settle(joining, MoveStep::Withdrawn));
    }
    if withdraws && members.member(joining).is_some() {
        return Some(change(status, MemberChange::Remove(joining)));
    }
    if members.member(joining).is_none() {
        // Add learners in id order: an id below the last one added is taken for that of a removed member.
        let is_next = group
            .coming()
            .all(|other| other.replica >= joining || other.replica <= members.replica_last);
        return is_next.then(|| change(status, MemberChange::AddLearner(replica_move.joining)));
    }
    if !members.is_voter(joining) && !have_caught_up(group, status, replica_move) {
        return (replica_move.step < MoveStep::CatchUp).then_some(Step::Report(joining, MoveStep::CatchUp));
    }
    if replica_move.step < MoveStep::Switch && !mutated!(SwitchUnannounced) {
        return Some(Step::Report(joining, MoveStep::Switch));
    }
    let is_lost = |member: &&Member| status.silent.contains(&member.replica) && view.is_lost_or_replaced(member.disk);
    if let Some(lost) = replica_move
        .leaving
        .iter()
        .filter(is_lost)
        .find(|lost| members.is_voter(lost.replica))
    {
        return Some(change(status, MemberChange::Remove(lost.replica)));
    }
    // A group with a witness has at most four voters, and an interrupted swap may have left it with four.
    if members.has_voting_witness()
        && members.voters.len() >= 4
        && !members.is_voter(joining)
        && let Some(first) = leaving.clone().min_by_key(|replica| !status.silent.contains(replica))
    {
        return Some(change(status, MemberChange::Remove(first)));
    }
    Some(match (members.is_voter(joining), leaving.next()) {
        (true, None) => Step::Settle(joining, MoveStep::Joined),
        (true, Some(remove)) if is_second_copy(group, status, remove) => return None,
        (true, Some(remove)) => change(status, MemberChange::Remove(remove)),
        // A swap needs another data voter that could take over the leadership; otherwise promote first.
        (false, Some(remove)) if has_successor(status) => Step::Change(Box::new(Command::SwapMember {
            group: group.id,
            promote: joining,
            remove,
        })),
        (false, _) => change(status, MemberChange::Promote(joining)),
    })
}

/// Whether another data voter could lead. In a group with a witness, it must also be reachable.
fn has_successor(status: &GroupStatus) -> bool {
    let members: &Membership = &status.membership;
    let mut others = members.data_voters().filter(|own| own.replica != status.replica);
    others.any(|own| !members.has_voting_witness() || !status.silent.contains(&own.replica))
}

/// Whether the new replica has caught up and, if it is an addition, all other additions have too.
fn have_caught_up(group: &Group<'_>, status: &GroupStatus, replica_move: &ReplicaMove) -> bool {
    let beside = group
        .changes
        .moves
        .iter()
        .filter(|other| group.is_addition(replica_move) && group.is_addition(other));
    beside.chain([replica_move]).all(|own| {
        let joining: ReplicaId = own.joining.replica;
        let behind_max: u64 = if own.joining.is_witness() {
            WITNESS_BEHIND_MAX
        } else {
            BEHIND_MAX
        };
        let is_near = |matched: u64| matched > 0 && matched + behind_max >= status.committed.get();
        status.membership.is_voter(joining)
            || status
                .matched
                .iter()
                .any(|(replica, matched)| *replica == joining && is_near(matched.get()))
    })
}
