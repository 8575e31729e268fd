//! Mandatory moves: replicas that are lost, on a failing disk or a node that must be emptied, in the wrong pool or zone, or due back after a drain.
//!
//! A group changes one member at a time. Groups are ordered by the urgency of the reason; among equals the meta group comes first, then
//! those with the fewest live replicas.
//!
//! When several nodes retire and places are scarce, a node only becomes empty if all groups leave the same one first. So there is one
//! order for all of them: a node that somebody waits to delete, then the others by id.
//!
//! Failing disks are evacuated one at a time, in the order of their ids. Drives of one batch tend to show symptoms together, and a fault
//! that they share, such as bad memory, must not set the whole cluster in motion.
//!
//! If a lost replica returns while its replacement is being rebuilt, both continue, and the first to be up to date stays. The old one
//! fetches only what was written while it was offline, and the race makes it unnecessary to estimate which is cheaper.

use std::collections::BTreeSet;
use std::time::Duration;

use cairn_api::ids::{DiskId, GroupId, NodeId};
use cairn_core::event::Member;

use super::errors::{Blocked, Unmet};
use super::targets::Targets;
use super::{Planner, Proposal, counts, meta, obstacles};
use crate::bin::spare_replica;
use crate::catalogue::Catalogue;
use crate::command::{Command, MaintenanceCommand};
use crate::indices::VolumeKey;
use crate::layout;
use crate::shape::{Shape, WITNESS_COUNT};
use crate::undo::UndoCommand;

use crate::group::Group;
use crate::layout::Candidate;
use crate::limits::META_MEMBERS;
use crate::member_changes::{MemberChanges, Replacement};

use crate::policy::PolicyChange;
use crate::quorum;

/// Why a replica has to move, the most urgent first.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) enum Need {
    Lost,
    Stranded,
    Retire,
    Remove,
    Drain,
    Failing,
    Pool,
    Zone,
    Spread,
    Home(NodeId),
}

impl Need {
    pub(super) const fn reason(self) -> &'static str {
        match self {
            Self::Lost => "it is lost",
            Self::Stranded => "the volume that it is a clone of was rebuilt on another disk",
            Self::Retire => "its node is being retired",
            Self::Remove => "its disk is being removed",
            Self::Drain => "its node is drained, and it is the only one",
            Self::Failing => "its disk is failing",
            Self::Pool => "it belongs in another pool",
            Self::Zone => "it belongs in another zone",
            Self::Spread => {
                "the volume would stop without its node, or without its zone or rack despite a strict spread"
            }
            Self::Home(_) => "the node that it left for a drain is back",
        }
    }

    /// Whether a disk meets the need, if it can take the replica at all.
    fn is_met_by(self, own: &Candidate<'_>) -> bool {
        match self {
            Self::Lost | Self::Stranded => true,
            Self::Home(home) => own.node.id == home,
            Self::Retire | Self::Remove | Self::Drain | Self::Failing | Self::Pool | Self::Zone | Self::Spread => {
                !own.node.drain.is_requested()
            }
        }
    }
}

/// What the catalogue alone says of a replica's disk and node.
pub(super) fn evicts(catalogue: &Catalogue, group: &Group<'_>, member: &Member) -> Option<Need> {
    if catalogue
        .replacements
        .get(&member.disk)
        .is_some_and(Replacement::is_spread)
    {
        return Some(Need::Lost);
    }
    // A salvaged catalogue can learn of members on disks that it has never heard of, or that it is done with.
    let node = catalogue
        .nodes
        .get(&member.node)
        .filter(|node| node.disks.iter().any(|disk| disk.id == member.disk));
    let Some(node) = node.filter(|_| !catalogue.is_out_for_good(member.disk)) else {
        return (catalogue.generation() > 0).then_some(Need::Lost);
    };
    let drain = &node.drain;
    if drain.retires() {
        return Some(Need::Retire);
    }
    if catalogue.is_leaving(member.disk) {
        return Some(Need::Remove);
    }
    (drain.is_requested() && group.members.len() == 1 && !catalogue.is_only_binned(group.id)).then_some(Need::Drain)
}

/// Whether the catalogue alone shows that something moves, or may have to.
pub(super) fn is_any(catalogue: &Catalogue) -> bool {
    let is_staying = |disk: DiskId| {
        !catalogue.is_given_up(disk)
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

/// The group's replicas that have to move and could now, the most urgent first.
pub(super) fn of_group<'a>(targets: &Targets<'a>, group: &Group<'a>) -> Vec<(Need, Member)> {
    let (catalogue, seen) = (targets.catalogue, targets.seen);
    if group.changes.is_under_way() {
        let staying = (group.members.iter()).filter(|member| {
            group.changes.may_wait_for_rebuild(&group.members) && !group.changes.is_leaving(member.replica)
        });
        let lost = group
            .coming()
            .chain(staying)
            .filter(|member| evicts(catalogue, group, member) == Some(Need::Lost));
        return lost.map(|member| (Need::Lost, *member)).collect();
    }
    let need = |member: &Member| {
        if seen.is_void(member) {
            return Some(Need::Lost);
        }
        evicts(catalogue, group, member).or_else(|| {
            if targets.is_stranded(group, member) {
                return Some(Need::Stranded);
            }
            if seen.failing.contains(&member.disk) {
                return Some(Need::Failing);
            }
            let policy = &group.volume?.policy;
            if policy.wanted_pool().is_some_and(|pool| {
                !targets
                    .pool_at(member)
                    .is_some_and(|own| layout::is_in_pool(member.kind, own, pool))
            }) {
                return Some(Need::Pool);
            }
            if catalogue
                .nodes
                .get(&member.node)
                .is_some_and(|node| !policy.allows_zone(node.zone()))
            {
                return Some(Need::Zone);
            }
            if is_crowded(targets, group, member, policy.is_strict) {
                return Some(Need::Spread);
            }
            let home = catalogue.nodes.get(&policy.home?)?;
            let is_back = !home.drain.is_requested() && home.disks.iter().any(|disk| seen.serves(disk.id));
            (is_back && group.members.len() == 1 && member.node != home.id).then_some(Need::Home(home.id))
        })
    };
    let mut needs: Vec<(Need, Member)> = group
        .members
        .iter()
        .filter_map(|member| Some((need(member)?, *member)))
        .collect();
    needs.sort_by_key(|(need, member)| {
        let turn: Option<(bool, NodeId)> =
            (*need == Need::Retire).then(|| (!is_awaited(catalogue, member), member.node));
        (*need, turn, (*need == Need::Failing).then_some(member.disk))
    });
    needs
}

fn is_awaited(catalogue: &Catalogue, member: &Member) -> bool {
    let node = catalogue.nodes.get(&member.node);
    node.is_some_and(|node| node.drain.is_awaited())
}

/// Whether a replica that cannot stay where it is would move if there were one more node.
fn lacks_place<'a>(targets: &Targets<'a>, group: &Group<'a>, need: Need, member: &Member) -> bool {
    let needs_source: bool = group.volume.is_some_and(|volume| volume.reads_from().is_some());
    matches!(need, Need::Lost | Need::Retire | Need::Drain)
        && !needs_source
        && targets.seen.leader(group).is_some()
        && place_for(targets, group, need, member).is_err()
}

/// The command that sheds a replica of a volume in the bin, if that is all that keeps a disk from being taken out. While volumes in use
/// wait there too, another node is still to come.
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

/// Whether the replica shares its node, which a disk replacement allows for want of others, or breaks a strict spread.
fn is_crowded(targets: &Targets<'_>, group: &Group<'_>, member: &Member, is_strict: bool) -> bool {
    let is_spread = |own: &Candidate<'_>| {
        targets
            .layout
            .is_spread(own, &targets.beside(group, member), group.members.len())
    };
    group
        .members
        .iter()
        .any(|other| other != member && other.node == member.node)
        || is_strict && !targets.layout.disks.get(&member.disk).is_none_or(is_spread)
}

/// The pool to look in. What is urgent does not wait for room in the pool that the volume is moving to, nor in one that its disks have left.
fn pool_for<'a>(targets: &Targets<'a>, group: &Group<'a>, need: Need, member: &Member) -> Option<&'a str> {
    let wanted: &str = targets.pool(group)?;
    let pools = [
        Some(wanted),
        group.volume?.policy.settled_pool.as_deref(),
        targets.pool_at(member).filter(|_| !member.is_witness()),
    ];
    if need >= Need::Pool || pools.iter().flatten().all(|pool| *pool == wanted) {
        return Some(wanted);
    }
    let has_place = |pool: &&str| {
        targets
            .candidates(group, member, Some(pool), |own| need.is_met_by(own))
            .is_ok()
    };
    pools.into_iter().flatten().find(has_place).or(Some(wanted))
}

/// Where the replica would go when it is its turn.
pub(super) fn place_for<'a>(
    targets: &Targets<'a>,
    group: &Group<'a>,
    need: Need,
    member: &Member,
) -> Result<(NodeId, DiskId), Blocked> {
    let pool: Option<&str> = pool_for(targets, group, need, member);
    targets
        .best(group, member, pool, |own| need.is_met_by(own))
        .map(Candidate::place)
}

/// Says that a need cannot be met.
pub(super) fn unmet(catalogue: &Catalogue, group: GroupId, need: Need, member: &Member, why: Blocked) -> Unmet {
    let purge: Option<String> = (catalogue.volumes.get(&group))
        .filter(|_| catalogue.is_only_binned(group))
        .map(|volume| {
            format!(
                "; the volume is in the bin, and `cairn bin empty {}` purges it",
                volume.name
            )
        });
    Unmet {
        group: catalogue.group_name(group),
        node: catalogue.node_name(member.node),
        reason: need.reason(),
        why: Box::new(why),
        remedy: purge.unwrap_or_default(),
    }
}

impl Planner {
    /// Plans what has to be, and notes what cannot.
    pub(super) fn plan_needs(&mut self, targets: &mut Targets<'_>, now: Duration) -> Vec<Proposal> {
        let (catalogue, seen) = (targets.catalogue, targets.seen);
        self.contested = catalogue
            .moves()
            .map(|(_, own)| own.joining.replica)
            .filter(|own| self.contested.contains(own))
            .collect();
        self.findings.waiting.clear();
        self.findings.unplaced.clear();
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
                // The group may have a replica on the disk whose turn it is, too.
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

    /// The step towards the right number of members, unless a rebuild comes first. For the meta group, also towards its spread.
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
        let planned: Result<Option<Proposal>, String> = if group.volume.is_none() && needs.is_empty() {
            meta::plan(targets, group).map_err(|problem| problem.to_string())
        } else {
            let (count, shape): (u32, Shape) = (counts::unmet(group)?, Shape::of(&group.members));
            let is_wanted = |member: &Member| {
                !member.is_witness() || (count as usize, shape.data) == (WITNESS_COUNT, WITNESS_COUNT)
            };
            if needs
                .first()
                .is_some_and(|(need, member)| *need == Need::Lost && is_wanted(member) && shape.data <= count as usize)
            {
                return None;
            }
            let name: String = targets.catalogue.group_name(group.id);
            counts::plan(targets, group, count)
                .map(|command| command.map(|command| (command, "a volume is brought to its replica count")))
                .map_err(|why| format!("{name} {}, but {why}", counts::difference(shape, count)))
        };
        planned.unwrap_or_else(|text| {
            self.findings.waiting.insert(group.id, text);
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

/// The commands that meet a need; none while it waits for its turn.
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
        // A member that still serves is better than none.
        Err(why) if need == Need::Failing => Err(why),
        // Its place was taken meanwhile; it serves as well where it is.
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
        Err(why) => Ok(vec![counts::vacate(targets, group, member).ok_or(why)?]),
    }
}

/// Whether this is the meta group, and it can do without a member for whom there is no other node: a cluster may become smaller.
pub(super) fn can_shrink(targets: &Targets<'_>, group: &Group<'_>, member: &Member) -> bool {
    let changes = MemberChanges {
        departing: vec![*member],
        ..MemberChanges::default()
    };
    let smaller = Group {
        changes: &changes,
        ..group.clone()
    };
    group.id == GroupId::META
        && !group.changes.is_under_way()
        && group.members.len() > *META_MEMBERS.start()
        && quorum::loss(targets.catalogue, targets.seen, &smaller, &BTreeSet::new()).is_none()
}

fn set_home(group: GroupId, home: NodeId) -> Command {
    let change = PolicyChange {
        home: Some(home),
        ..PolicyChange::default()
    };
    MaintenanceCommand::SetPolicy { group, change }.into()
}

/// Forgets where a volume was to go, now that none of its replicas has to move.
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
