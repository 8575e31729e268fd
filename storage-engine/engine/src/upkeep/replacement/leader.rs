//! Takes every group whose replicas are being replaced, or are to be more or fewer, from one step to the next: the part of the engine whose
//! replica leads.
//!
//! What is to be done follows from what the leader's replica itself knows of its group's members ([`next`]), never from how
//! far the catalogue says it is: whoever leads next, after whatever crash, goes on from there. The core checks each change
//! once more and refuses what would endanger the group; what it refuses is asked again.
//!
//! The order of the last two changes depends on whether the replica that leaves lives. If it does, the new replica is promoted
//! first: the group never has fewer live voters than before. If it does not, it is removed first, since beside it the
//! new replica's vote would be needed for every majority, and a new replica that dies in that moment would stop the group.
//!
//! New replicas that take nobody's place are promoted when all of them have caught up: a group of two voters, which stops when either
//! is away, then lasts for a moment only. In the same way replicas go one right after the other.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use cairn_api::control as api;
use cairn_api::ids::{DiskId, GroupId, LogIndex, NodeId, ReplicaId};
use cairn_catalogue::{Catalogue, MoveStep, ReplicaMove};
use cairn_core::event::{Command as CoreCommand, GroupStatus, Member, MemberChange, Role};
use cairn_core::membership::Membership;
use tonic::Request;

use crate::disks::ask;
use crate::peers::report::advance_swap;
use crate::peers::survey::{self, Survey};
use crate::state::Engine;
use crate::upkeep::watch::Task;

/// How long a change of members may take: a few round trips, or the leader has lost its majority.
const CHANGE_PATIENCE: Duration = Duration::from_secs(5);
/// How far a learner's log may end behind the leader's for voters to be changed. The core promotes at less.
const BEHIND_MAX: u64 = 256;

/// The background task's memory: what it said of each move last.
#[derive(Default)]
pub(in crate::upkeep) struct MoveDriver {
    problems: BTreeMap<ReplicaId, String>,
}

impl Task for MoveDriver {
    /// The pause between two looks while a group that is led here has something to do.
    const BUSY_PAUSE: Duration = Duration::from_millis(200);
    /// The pause between two looks otherwise: leadership may have moved here.
    const IDLE_PAUSE: Duration = Duration::from_secs(1);

    /// Takes every move of a group that is led here one step further; whether there is any.
    async fn pass(&mut self, engine: &Arc<Engine>) -> bool {
        let view = engine.meta.view();
        if view.moves().next().is_none() && view.departing().next().is_none() {
            self.problems.clear();
            return false;
        }
        let mut is_busy = false;
        for (disk, status) in survey::local_groups(engine).await {
            let group = status.spec.group;
            if group == GroupId::META && status.membership.was_removed(status.replica) {
                engine.meta.note_removed(disk);
            }
            if status.role != Role::Leader {
                continue;
            }
            let scene = Scene {
                engine,
                view: &view,
                disk,
                status: &status,
            };
            for (_, replica_move) in view.moves().filter(|(of, _)| *of == group) {
                is_busy = true;
                self.note(
                    &view,
                    group,
                    replica_move.joining.replica,
                    scene.step(replica_move).await,
                );
            }
            // One at a time: each leaves the leader with another group.
            if let Some((_, member)) = view.departing().find(|(of, _)| *of == group) {
                is_busy = true;
                self.note(&view, group, member.replica, scene.remove(member).await);
            }
        }
        is_busy
    }
}

impl MoveDriver {
    /// Says what holds a replica up once, not five times a second.
    fn note(&mut self, view: &Catalogue, group: GroupId, replica: ReplicaId, step: Result<(), String>) {
        match step {
            Ok(()) => {
                self.problems.remove(&replica);
            }
            Err(problem) if self.problems.get(&replica) == Some(&problem) => {}
            Err(problem) => {
                let name = view.group_name(group);
                tracing::info!(group = name, %replica, problem, "a replica neither comes nor goes yet");
                self.problems.insert(replica, problem);
            }
        }
    }
}

/// What is to be done next.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Action {
    /// Somebody else has to do something first.
    Wait,
    /// Ask for this.
    Change(MemberChange),
    /// All changes are made.
    Complete,
}

/// What is to be done next for a move, by the members that the group's leader has applied.
fn next(
    members: &Membership,
    replica_move: &ReplicaMove,
    has_caught_up: bool,
    lives: impl Fn(ReplicaId) -> bool,
) -> Action {
    let joining = replica_move.joining;
    let mut leaving = replica_move.leaving.iter().map(|member| member.replica);
    if replica_move.step == MoveStep::Make {
        return Action::Wait;
    }
    if members.member(joining.replica).is_none() {
        return if members.was_removed(joining.replica) {
            Action::Wait
        } else {
            Action::Change(MemberChange::AddLearner(joining))
        };
    }
    if !members.is_voter(joining.replica) {
        if !has_caught_up {
            return Action::Wait;
        }
        let dead = leaving.find(|replica| members.is_voter(*replica) && !lives(*replica));
        return Action::Change(match dead {
            Some(dead) if members.voters.len() > 1 => MemberChange::Remove(dead),
            _ => MemberChange::Promote(joining.replica),
        });
    }
    match leaving.find(|replica| members.member(*replica).is_some()) {
        Some(leaving) => Action::Change(MemberChange::Remove(leaving)),
        None => Action::Complete,
    }
}

/// Whether a new replica may be added. A group takes a number below the last one that was added for that of a member which was removed: they have to
/// come in the order of their numbers, whichever is made first.
fn is_next<'a>(members: &Membership, moves: impl Iterator<Item = &'a ReplicaMove>, joining: ReplicaId) -> bool {
    let mut earlier = moves
        .map(|replica_move| replica_move.joining.replica)
        .filter(|replica| *replica < joining);
    earlier.all(|replica| members.member(replica).is_some())
}

/// The step that the members themselves show.
fn shown_step(members: &Membership, replica_move: &ReplicaMove) -> MoveStep {
    let joining = replica_move.joining.replica;
    let is_gone = |replica: ReplicaId| members.was_removed(replica);
    if members.is_voter(joining) {
        MoveStep::Switch
    } else if members.member(joining).is_none() {
        replica_move.step
    } else if replica_move.leaving.iter().any(|member| is_gone(member.replica)) {
        MoveStep::Switch
    } else {
        MoveStep::CatchUp
    }
}

/// A group that is led here, and whose members are to be others.
struct Scene<'a> {
    engine: &'a Arc<Engine>,
    view: &'a Catalogue,
    disk: DiskId,
    status: &'a GroupStatus,
}

impl Scene<'_> {
    /// Takes a move one step further.
    async fn step(&self, replica_move: &ReplicaMove) -> Result<(), String> {
        let members = &self.status.membership;
        let joining = replica_move.joining.replica;
        let shown = shown_step(members, replica_move);
        if shown > replica_move.step {
            report(self.engine, self.status.spec.group, joining, shown, LogIndex(0)).await?;
        }
        if members.member(joining).is_none() && !is_next(members, self.moves(), joining) {
            return Ok(());
        }
        let is_voter = members.is_voter(joining);
        let has_caught_up = self.have_caught_up(replica_move);
        // Whether anybody lives is asked only where it matters.
        let survey = if is_voter || has_caught_up {
            self.survey(&replica_move.leaving).await
        } else {
            Survey::default()
        };
        match next(members, replica_move, has_caught_up, |replica| survey.is_alive(replica)) {
            Action::Wait => Ok(()),
            Action::Change(change) => self.change(change).await,
            Action::Complete => {
                self.complete(&survey, joining).await?;
                let (group, leaving) = (self.view.group_name(self.status.spec.group), &replica_move.leaving);
                tracing::info!(group, replica = %joining, ?leaving, "a replica has taken its place");
                Ok(())
            }
        }
    }

    /// All moves of the group.
    fn moves(&self) -> impl Iterator<Item = &ReplicaMove> {
        let group = self.status.spec.group;
        self.view
            .moves()
            .filter(move |(of, _)| *of == group)
            .map(|(_, replica_move)| replica_move)
    }

    /// Removes a member whose place nobody takes.
    async fn remove(&self, member: &Member) -> Result<(), String> {
        let replica = member.replica;
        if self.status.membership.member(replica).is_some() {
            return self.change(MemberChange::Remove(replica)).await;
        }
        let survey = self.survey(&[]).await;
        self.complete(&survey, replica).await
    }

    /// Whether the new replica has, and all that come beside it if it takes nobody's place.
    fn have_caught_up(&self, replica_move: &ReplicaMove) -> bool {
        let beside = self
            .moves()
            .filter(|other| replica_move.leaving.is_empty() && other.leaving.is_empty());
        beside
            .chain([replica_move])
            .all(|replica_move| self.has_caught_up(replica_move.joining.replica))
    }

    fn has_caught_up(&self, joining: ReplicaId) -> bool {
        let matched = self.status.matched.iter().find(|(replica, _)| *replica == joining);
        matched.is_some_and(|(_, matched)| matched.get() + BEHIND_MAX >= self.status.last.get())
    }

    async fn survey(&self, leaving: &[Member]) -> Survey {
        let members = self.status.membership.all().chain(leaving);
        let nodes: BTreeSet<NodeId> = members.map(|member| member.node).collect();
        survey::survey_group(self.engine, self.view, self.status.spec.group, &nodes).await
    }

    async fn change(&self, change: MemberChange) -> Result<(), String> {
        let group = self.status.spec.group;
        let thread = self
            .engine
            .disks
            .thread_of(self.disk)
            .ok_or("its disk does not serve")?;
        ask(&thread, CoreCommand::ChangeMembers { group, change }, CHANGE_PATIENCE)
            .await
            .map_err(|error| error.to_string())?;
        tracing::info!(group = self.view.group_name(group), ?change, "changed members");
        Ok(())
    }

    /// Those who left may be dropped when a majority knows that they are no members: until then their answers may be needed.
    async fn complete(&self, survey: &Survey, replica: ReplicaId) -> Result<(), String> {
        let members = &self.status.membership;
        let knows = |voter: ReplicaId| {
            let status = survey.replicas.get(&voter);
            status.is_some_and(|status| status.members_revision >= members.revision.get())
        };
        let knowing = members.voters.iter().filter(|member| knows(member.replica)).count();
        if knowing * 2 <= members.voters.len() {
            return Err(format!(
                "{knowing} of {} voters have heard of the change so far",
                members.voters.len()
            ));
        }
        let group = self.status.spec.group;
        report(self.engine, group, replica, MoveStep::Settled, members.revision).await
    }
}

/// Tells the meta leader how far a replica is that comes, or that one which goes is gone.
pub(in crate::upkeep) async fn report(
    engine: &Arc<Engine>,
    group: GroupId,
    replica: ReplicaId,
    step: MoveStep,
    revision: LogIndex,
) -> Result<(), String> {
    let request = api::AdvanceSwapRequest {
        volume_id: group.get(),
        replica_id: replica.get(),
        step: step.name().to_owned(),
        revision: revision.get(),
    };
    match advance_swap(engine, Request::new(request)).await {
        Ok(_) => Ok(()),
        Err(status) => Err(format!("not reported: {}", status.message())),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use cairn_catalogue::samples::{disk, node};

    fn member(number: u8) -> Member {
        Member {
            replica: ReplicaId(u64::from(number)),
            node: node(number),
            disk: disk(number),
        }
    }

    fn members(voters: &[u8], learners: &[u8], last: u8) -> Membership {
        Membership {
            revision: LogIndex(9),
            voters: voters.iter().copied().map(member).collect(),
            learners: learners.iter().copied().map(member).collect(),
            replica_last: ReplicaId(u64::from(last)),
        }
    }

    fn replica_move(leaving: &[u8], joining: u8) -> ReplicaMove {
        ReplicaMove {
            leaving: leaving.iter().copied().map(member).collect(),
            joining: member(joining),
            step: MoveStep::Join,
        }
    }

    /// The actions from `members` until the move is settled, with everything that is asked for done at once.
    fn course(mut members: Membership, replica_move: &ReplicaMove, lives: impl Fn(ReplicaId) -> bool) -> Vec<String> {
        let mut course = Vec::new();
        loop {
            match next(&members, replica_move, true, &lives) {
                Action::Wait => panic!("waits for ever at {members:?}"),
                Action::Complete => return course,
                Action::Change(MemberChange::AddLearner(new)) => {
                    course.push(format!("add {}", new.replica));
                    members.learners.push(new);
                    members.replica_last = new.replica;
                }
                Action::Change(MemberChange::Promote(replica)) => {
                    course.push(format!("promote {replica}"));
                    members.learners.retain(|member| member.replica != replica);
                    members.voters.push(replica_move.joining);
                }
                Action::Change(MemberChange::Remove(replica)) => {
                    course.push(format!("remove {replica}"));
                    assert!(members.voters.len() > 1, "the last voter is never removed");
                    members.voters.retain(|member| member.replica != replica);
                    members.learners.retain(|member| member.replica != replica);
                }
            }
            assert!(course.len() < 10, "{course:?}");
        }
    }

    #[test]
    fn one_that_lives_goes_last_and_one_that_does_not_goes_first() {
        let alive = course(members(&[1, 2, 3], &[], 3), &replica_move(&[3], 4), |_| true);
        assert_eq!(alive, ["add 4", "promote 4", "remove 3"]);
        let dead = course(members(&[1, 2, 3], &[], 3), &replica_move(&[3], 4), |replica| {
            replica != ReplicaId(3)
        });
        assert_eq!(dead, ["add 4", "remove 3", "promote 4"]);
        let only = course(members(&[1], &[], 1), &replica_move(&[1], 4), |_| true);
        assert_eq!(only, ["add 4", "promote 4", "remove 1"]);
    }

    #[test]
    fn a_new_replica_that_failed_half_way_goes_with_the_one_it_was_to_replace() {
        let dead = |replica: ReplicaId| replica.get() < 3;
        let learner = course(members(&[1, 2, 3], &[4], 4), &replica_move(&[3, 4], 5), dead);
        assert_eq!(learner, ["add 5", "remove 3", "promote 5", "remove 4"]);
        let voter = course(members(&[1, 2, 4], &[], 4), &replica_move(&[3, 4], 5), dead);
        assert_eq!(voter, ["add 5", "remove 4", "promote 5"]);
    }

    #[test]
    fn new_replicas_come_in_the_order_of_their_numbers() {
        let moves = [replica_move(&[], 5), replica_move(&[], 4)];
        let before = members(&[1], &[], 1);
        assert!(is_next(&before, moves.iter(), ReplicaId(4)));
        assert!(!is_next(&before, moves.iter(), ReplicaId(5)), "4 could never come then");
        assert!(is_next(&members(&[1], &[4], 4), moves.iter(), ReplicaId(5)));
    }

    #[test]
    fn nothing_is_asked_for_too_early_or_too_late() {
        let early = ReplicaMove {
            step: MoveStep::Make,
            ..replica_move(&[3], 4)
        };
        assert_eq!(next(&members(&[1, 2, 3], &[], 3), &early, true, |_| true), Action::Wait);
        let behind = next(&members(&[1, 2, 3], &[4], 4), &replica_move(&[3], 4), false, |_| false);
        assert_eq!(behind, Action::Wait);
        // An old view of the catalogue: the new replica was replaced itself meanwhile.
        let late = next(&members(&[1, 2, 5], &[], 5), &replica_move(&[3], 4), true, |_| true);
        assert_eq!(late, Action::Wait);
    }

    #[test]
    fn the_step_follows_from_the_members() {
        let replica_move = replica_move(&[3], 4);
        for (members, step) in [
            (members(&[1, 2, 3], &[], 3), MoveStep::Join),
            (members(&[1, 2, 3], &[4], 4), MoveStep::CatchUp),
            (members(&[1, 2], &[4], 4), MoveStep::Switch),
            (members(&[1, 2, 3, 4], &[], 4), MoveStep::Switch),
            (members(&[1, 2, 4], &[], 4), MoveStep::Switch),
        ] {
            assert_eq!(shown_step(&members, &replica_move), step, "{members:?}");
        }
    }
}
