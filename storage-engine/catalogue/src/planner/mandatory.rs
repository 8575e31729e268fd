//! Plans the mandatory moves: those of the replicas that `needs` finds, and those that bring a group to its replica count.
//!
//! A group changes one member at a time. Groups are ordered by the urgency of the reason; among equals the meta group comes first, then
//! those with the fewest live replicas.
//!
//! Failing disks are evacuated one at a time, in the order of their ids. Drives of one batch tend to show symptoms together, and a fault
//! that they share, such as bad memory, must not set the whole cluster in motion.
//!
//! If a lost replica returns while its replacement is being rebuilt, both continue, and the first to be up to date stays. The old one
//! fetches only what was written while it was offline, and the race makes it unnecessary to estimate which is cheaper.

use std::time::Duration;

use cairn_api::ids::{DiskId, GroupId, NodeId};
use cairn_core::event::Member;

use super::errors::Blocked;
use super::needs::{Need, can_shrink, evicts, is_awaited, of_group, place_for, pool_for, unmet};
use super::targets::Targets;
use super::{Planner, Proposal, counts, meta, obstacles, second_copy};
use crate::bin::spare_replica;
use crate::catalogue::Catalogue;
use crate::command::{Command, MaintenanceCommand};
use crate::group::Group;
use crate::indices::VolumeKey;
use crate::policy::PolicyChange;
use crate::shape::{Shape, WITNESS_COUNT};
use crate::undo::UndoCommand;

/// Why a group cannot be brought to its number of members.
#[derive(Debug, thiserror::Error)]
enum CountProblem {
    #[error(transparent)]
    Meta(meta::MetaProblem),
    #[error("{0} {1}, but {2}")]
    Volume(String, String, Blocked),
}

/// Whether the catalogue alone shows that a replica is moving, or may have to move.
pub(super) fn is_any(catalogue: &Catalogue) -> bool {
    let is_staying = |disk: DiskId| {
        !catalogue.is_lost_or_replaced(disk)
            && !catalogue.is_leaving(disk)
            && catalogue.node_of(disk).is_some_and(|node| !node.drain.is_requested())
    };
    let doubtful = catalogue
        .volumes
        .totals()
        .keys()
        .copied()
        .filter(|disk| !is_staying(*disk))
        .map(VolumeKey::OnDisk);
    meta::unmet(catalogue).is_some()
        || doubtful
            .chain([VolumeKey::Unsettled])
            .flat_map(|key| catalogue.groups_with(key))
            .any(|group| {
                let is_sent = group
                    .volume
                    .is_some_and(|volume| volume.policy.pool.is_some() || volume.policy.home.is_some());
                is_sent
                    || counts::unmet(&group).is_some() && !catalogue.is_only_binned(group.id)
                    || group.changes.is_under_way()
                    || group
                        .members
                        .iter()
                        .any(|member| evicts(catalogue, &group, member).is_some())
            })
}

impl Planner {
    /// Plans the mandatory moves, and records the groups whose moves are blocked.
    pub(super) fn plan_needs(&mut self, targets: &mut Targets<'_>, now: Duration) -> Vec<Proposal> {
        let (catalogue, seen) = (targets.catalogue, targets.seen);
        self.contested = catalogue
            .moves()
            .map(|(_, own)| own.joining.replica)
            .filter(|own| self.contested.contains(own))
            .collect();
        self.findings.waiting.clear();
        self.findings.unplaced.clear();
        second_copy::reserve(targets);
        let mut proposals: Vec<Proposal> = Vec::new();
        let mut needy: Vec<(Group<'_>, Vec<(Need, Member)>)> = Vec::new();
        for group in catalogue.groups() {
            let needs = of_group(targets, &group);
            if let Some(proposal) = self.cancellation(targets, &group, now) {
                proposals.push(proposal);
            } else if let Some(proposal) = self.plan_count(targets, &group, &needs) {
                proposals.push(proposal);
            } else if needs.is_empty() {
                proposals.extend(arrival(catalogue, &group));
                self.note_stuck(targets, &group, now);
            } else {
                needy.push((group, needs));
            }
        }
        needy.sort_by_cached_key(|(group, needs)| {
            let live = group
                .members
                .iter()
                .filter(|member| seen.trouble(group, member).is_none());
            let (need, member) = needs[0];
            let can_wait: bool = need != Need::Retire || !is_awaited(catalogue, &member);
            (
                catalogue.is_only_binned(group.id),
                need,
                can_wait,
                (need == Need::Failing).then_some(member.disk.whole()),
                group.volume.is_some(),
                live.count(),
            )
        });
        for (group, needs) in needy {
            proposals.extend(self.meet_first(targets, &group, needs));
        }
        self.findings.obstacles = obstacles::find(targets, self.findings.waiting.keys().copied());
        proposals
    }

    /// Meets the first of a group's needs that can be met.
    fn meet_first<'a>(
        &mut self,
        targets: &mut Targets<'a>,
        group: &Group<'a>,
        needs: Vec<(Need, Member)>,
    ) -> Vec<Proposal> {
        let catalogue: &Catalogue = targets.catalogue;
        for (need, member) in needs {
            match meet(targets, group, need, &member) {
                // This failing disk waits for its turn, but the group may also be on the one that is being evacuated.
                Ok(commands) if commands.is_empty() && need == Need::Failing => {}
                Ok(commands) => {
                    self.findings.waiting.remove(&group.id);
                    return commands.into_iter().map(|command| (command, need.reason())).collect();
                }
                Err(_) if catalogue.is_only_binned(group.id) && !matches!(need, Need::Retire | Need::Remove) => {}
                Err(_) if spare_replica(catalogue, group.id, member.disk).is_some() => {
                    return Vec::from_iter(shedding(catalogue, group.id, &member));
                }
                Err(why) => {
                    let text: String = unmet(catalogue, group.id, need, &member, why).to_string();
                    self.findings.waiting.entry(group.id).or_insert(text);
                    if lacks_place(targets, group, need, &member) {
                        *self.findings.unplaced.entry(member.node).or_default() += 1;
                    }
                }
            }
        }
        Vec::new()
    }

    /// The next step towards a group's target size, unless a rebuild comes first. For the meta group, also towards its
    /// spread.
    fn plan_count<'a>(
        &mut self,
        targets: &mut Targets<'a>,
        group: &Group<'a>,
        needs: &[(Need, Member)],
    ) -> Option<Proposal> {
        // A volume in the bin may have shed replicas, and gets them back when it is undeleted.
        if group.changes.is_under_way() || targets.catalogue.is_only_binned(group.id) {
            return None;
        }
        let planned: Result<Option<Proposal>, CountProblem> = if group.volume.is_none() && needs.is_empty() {
            meta::plan(targets, group).map_err(CountProblem::Meta)
        } else {
            let (count, shape): (u32, Shape) = (counts::unmet(group)?, Shape::of(&group.members));
            let is_wanted = |member: &Member| {
                !member.is_witness() || (count as usize, shape.data) == (WITNESS_COUNT, WITNESS_COUNT)
            };
            if needs
                .first()
                .is_some_and(|(need, member)| *need == Need::Lost && is_wanted(member) && shape.data <= count as usize)
                || second_copy::goes_first(targets, group)
            {
                return None;
            }
            let name: String = targets.catalogue.group_name(group.id);
            counts::plan(targets, group, count)
                .map(|command| command.map(|command| (command, "a volume is brought to its replica count")))
                .map_err(|why| CountProblem::Volume(name, counts::difference(shape, count), why))
        };
        planned.unwrap_or_else(|problem| {
            self.findings.waiting.insert(group.id, problem.to_string());
            None
        })
    }

    /// Reports a move that will not end, and that the planner does not cancel.
    fn note_stuck(&mut self, targets: &Targets<'_>, group: &Group<'_>, now: Duration) {
        for own in (group.changes.moves.iter()).filter(|_| !targets.catalogue.is_only_binned(group.id)) {
            let Some(why) = self.why_stuck(targets, group, &own.joining, now) else {
                continue;
            };
            let remedy: String = targets
                .catalogue
                .replaced_disk(own)
                .map(|old| {
                    format!(
                        "; `cairn disk replace {0} --cancel` cancels the disk's replacement",
                        old.whole()
                    )
                })
                .unwrap_or_default();
            let (name, node) = (
                targets.catalogue.group_name(group.id),
                targets.catalogue.node_name(own.joining.node),
            );
            self.findings.waiting.insert(
                group.id,
                format!("a replica of {name} is being added on {node}, but {why}{remedy}"),
            );
        }
    }
}

/// The commands that meet a need; none while the move is queued behind others.
fn meet<'a>(
    targets: &mut Targets<'a>,
    group: &Group<'a>,
    need: Need,
    member: &Member,
) -> Result<Vec<Command>, Blocked> {
    if targets.seen.leader(group).is_none() {
        return Err(Blocked::NoQuorum);
    }
    if counts::holds_second_copy(group, member) {
        return Err(Blocked::SingleReplica);
    }
    let pool: Option<&str> = pool_for(targets, group, need, member);
    if need == Need::Failing && targets.evacuated.is_some_and(|disk| disk != member.disk.whole()) {
        return place_for(targets, group, need, member).map(|_| Vec::new());
    }
    let begun = targets.begin(group, member, pool, |own| need.is_met_by(own));
    if need == Need::Failing && begun.is_ok() {
        targets.evacuated = Some(member.disk.whole());
    }
    match begun {
        Ok(None) => Ok(Vec::new()),
        Ok(Some((command, _)))
            if need == Need::Drain && group.volume.is_some_and(|volume| volume.policy.home.is_none()) =>
        {
            Ok(vec![set_home(group.id, member.node), command])
        }
        Ok(Some((command, _))) => Ok(vec![command]),
        // Keep a member on a failing disk if it has no destination: it is better than none.
        Err(why) if need == Need::Failing => Err(why),
        // The replica's former node cannot take it back, and it serves as well where it is.
        Err(_)
            if matches!(need, Need::Home(_))
                && group.changes.removed.iter().all(|old| !targets.seen.serves(old.disk)) =>
        {
            Ok(vec![set_home(group.id, NodeId::NIL)])
        }
        Err(_) if can_shrink(targets, group, member) => Ok(vec![
            MaintenanceCommand::SetMetaMembers {
                coming: Vec::new(),
                going: vec![member.replica],
            }
            .into(),
        ]),
        Err(why) => match counts::vacate(targets, group, member) {
            Some(command) => Ok(vec![command]),
            None => second_copy::begin(targets, group, (need, member), why).map(Vec::from_iter),
        },
    }
}

/// Whether a replica that cannot stay where it is would move if there were one more node.
fn lacks_place<'a>(targets: &Targets<'a>, group: &Group<'a>, need: Need, member: &Member) -> bool {
    let needs_source: bool = group.volume.is_some_and(|volume| volume.reads_from().is_some());
    matches!(need, Need::Lost | Need::Retire | Need::Drain)
        && !needs_source
        && targets.seen.leader(group).is_some()
        && place_for(targets, group, need, member).is_err()
}

/// The command that sheds a replica of a volume in the bin, if only such volumes block the disk's removal. While live
/// volumes wait there too, another node has to be added anyway.
fn shedding(catalogue: &Catalogue, group: GroupId, member: &Member) -> Option<Proposal> {
    let is_last: bool = catalogue
        .groups_on(member.disk)
        .all(|other| catalogue.is_only_binned(other));
    let shed: UndoCommand = UndoCommand::Shed(group, spare_replica(catalogue, group, member.disk).filter(|_| is_last)?);
    Some((
        Command::Undo(shed),
        "a replica of a volume in the bin has to move, and cannot",
    ))
}

fn set_home(group: GroupId, home: NodeId) -> Command {
    let change = PolicyChange {
        home: Some(home),
        ..PolicyChange::default()
    };
    MaintenanceCommand::SetPolicy { group, change }.into()
}

/// Clears a volume's target pool or home node, once none of its replicas has to move.
fn arrival(catalogue: &Catalogue, group: &Group<'_>) -> Option<Proposal> {
    let policy = &group.volume.filter(|_| !group.changes.is_under_way())?.policy;
    let is_over = |home: &NodeId| group.is_on(*home) || group.members.len() > 1 || !catalogue.nodes.contains_key(home);
    let command: Command = match (&policy.pool, policy.home.filter(is_over)) {
        (Some(pool), _) => MaintenanceCommand::EndPoolMove {
            group: group.id,
            pool: pool.clone(),
        }
        .into(),
        (None, Some(_)) => set_home(group.id, NodeId::NIL),
        (None, None) => return None,
    };
    Some((command, "a volume is where it belongs"))
}
