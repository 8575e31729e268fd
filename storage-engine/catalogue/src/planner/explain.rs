//! Explanations of the planner's decisions for users, derived from the same functions that make the decisions.

use std::collections::{BTreeMap, BTreeSet};

use cairn_api::ids::{DiskId, GroupId, NodeId};
use cairn_api::units::ByteSize;
use cairn_core::event::Member;

use super::endangered::endangered;
use super::errors::Rejection;
use super::targets::Targets;
use super::{PAUSED, Planner, admission, counts, forecast, needs};
use crate::catalogue::Catalogue;
use crate::group::Group;
use crate::layout::Candidate;
use crate::member_changes::Replacement;
use crate::observation::{CATCHING_UP, Observation, ReplicaRole};
use crate::quorum;
use crate::rebuilds::RebuildProgress;
use crate::records::VolumeRecord;
use crate::shape::Shape;

/// The explanation of a group's state for users.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Explanation {
    /// For each replica: its location, its health, and the best other disk.
    pub replicas: Vec<String>,
    /// What the planner is doing about the group, or why it cannot act.
    pub plan: String,
    /// Which replicas a write needs.
    pub writes: String,
}

impl Explanation {
    /// Adds how far the group's rebuilds are, what limits them, and what they cost its writers.
    fn add_rebuilds(&mut self, catalogue: &Catalogue, seen: &Observation, group: &Group<'_>) {
        let Some((_, leader)) = seen.leader(group) else { return };
        for member in group.all() {
            let progress: Option<RebuildProgress> = seen
                .replicas
                .get(&member.replica)
                .and_then(|own| own.rebuild(member.replica, leader));
            if let Some(progress) = progress {
                self.plan += &format!("; the rebuild on {} has {progress}", catalogue.node_name(member.node));
            }
        }
        if group.coming().next().is_some()
            || group
                .all()
                .any(|member| seen.trouble(group, member) == Some(CATCHING_UP))
        {
            if catalogue.rebuilds().is_paused {
                self.plan += &format!("; {PAUSED}");
            } else if let Some(rate) = catalogue.rebuilds().bytes_per_s {
                self.plan += &format!("; rebuilds are limited to {}/s per disk", ByteSize(rate.get()));
            }
        }
        let is_missing = |member: &&Member| !member.is_witness() && seen.trouble_with_writes(group, member).is_some();
        if let Some(missing) = group.members.iter().find(is_missing)
            && let Some(volume) = group.volume.filter(|volume| volume.relies_on_witness())
            && volume.origin.as_ref().is_some_and(|origin| !origin.is_released)
        {
            self.plan += &format!(
                "; until the replica on {} is back or rebuilt, its restore or flattening pauses at a quarter of the witness's free space",
                catalogue.node_name(missing.node)
            );
        }
        if leader.is_slowing_writes {
            self.writes += "; they are being slowed so that a rebuild can finish";
        }
    }
}

/// The predicted effects of losing or draining some nodes.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct WhatIf {
    /// Groups that would lose their quorum.
    pub stopped: BTreeMap<GroupId, String>,
    /// Groups that would serve with fewer replicas.
    pub degraded: BTreeMap<GroupId, String>,
    /// Degraded groups that could not be rebuilt, because no disk could take the new replica.
    pub unrestorable: BTreeMap<GroupId, String>,
    /// Groups that a drain moves off the node first.
    pub moved: BTreeMap<GroupId, String>,
    /// Groups that a drain would have to move, and cannot.
    pub blocked: BTreeMap<GroupId, String>,
}

impl Planner {
    /// Explains a group's state to users.
    pub fn explain<'a>(&self, catalogue: &'a Catalogue, seen: &'a Observation, group: &Group<'a>) -> Explanation {
        let targets = Targets::new(catalogue, seen);
        let leader: Option<Member> = seen.leader(group).map(|(leader, _)| leader);
        let replica = |member: &Member| {
            let beside = targets.beside(group, member);
            let own = targets.layout.disks.get(&member.disk);
            let place: String = own.map_or_else(|| catalogue.node_name(member.node), |own| describe(own, &beside));
            let state: &str = seen.trouble(group, member).unwrap_or(if leader == Some(*member) {
                "leads"
            } else if member.is_witness() {
                "is the witness"
            } else {
                "is up to date"
            });
            let state: String = self
                .laggards
                .describe(member.replica)
                .unwrap_or_else(|| state.to_owned());
            match targets.best(group, member, targets.pool(group), |_| true) {
                Ok(other) => format!("{place} {state}; the best other place is {}", describe(other, &beside)),
                Err(why) => format!("{place} {state}; it could not move, since {why}"),
            }
        };
        let counting = group
            .members
            .iter()
            .filter(|member| seen.trouble_with_writes(group, member).is_none());
        let counting: Vec<String> = counting.map(|member| catalogue.node_name(member.node)).collect();
        let needed: usize = group.members.len() / 2 + 1;
        let witnesses: Vec<&Member> = group.members.iter().filter(|member| member.is_witness()).collect();
        let is_demoted = |own: &&Member| {
            seen.replicas
                .get(&own.replica)
                .is_some_and(|it| it.role == ReplicaRole::Learner)
        };
        let is_alone: bool = seen.leader(group).is_some() && witnesses.iter().any(is_demoted);
        let mut explanation = Explanation {
            replicas: group.members.iter().map(replica).collect(),
            plan: self.intention(&targets, group),
            writes: match counting.len().checked_sub(needed) {
                None if is_alone => format!("need only {}, and have one copy", counting.join(" and ")),
                Some(1..) if !witnesses.is_empty() => "need both replicas, or one and the witness".to_owned(),
                None => format!(
                    "wait until {needed} of {} replicas answer and are up to date",
                    group.members.len()
                ),
                Some(0) => format!("need {}; no further replica may fail", counting.join(" and ")),
                Some(_) => format!("need the fastest {needed} of {}", counting.join(", ")),
            },
        };
        if let Some(stall) = self.findings.stalled.get(&group.id) {
            explanation.plan += &format!("; {stall}");
        }
        match about_difference(catalogue, group) {
            Some(standstill) => explanation.plan = standstill,
            None => explanation.add_rebuilds(catalogue, seen, group),
        }
        explanation
    }

    fn about_laggard(&self, catalogue: &Catalogue, group: &Group<'_>) -> Option<String> {
        if catalogue.rebuilds().is_paused {
            return None;
        }
        group.members.iter().find_map(|member| {
            Some(format!(
                "the replica on {0} {1}; if it stays so, rebuild it elsewhere with `cairn volume move {2} --from {0}`",
                catalogue.node_name(member.node),
                self.laggards.describe(member.replica)?,
                group.volume?.name
            ))
        })
    }

    fn intention<'a>(&self, targets: &Targets<'a>, group: &Group<'a>) -> String {
        let name = |member: &Member| targets.catalogue.node_name(member.node);
        if let Some(text) = self.findings.waiting.get(&group.id) {
            return text.clone();
        }
        if let Some(own) = group.changes.moves.first() {
            let replaced: String = own
                .leaving
                .first()
                .map(|old| format!(", to replace the one on {}", name(old)))
                .unwrap_or_default();
            return format!(
                "a replica is being added on {}{replaced} (step: {})",
                name(&own.joining),
                own.step.name()
            );
        }
        if let Some(member) = group.changes.departing.first() {
            return format!("the replica on {} is being removed", name(member));
        }
        if let Some(count) = counts::unmet(group) {
            return format!(
                "it {}, which is corrected when it is its turn",
                counts::difference(Shape::of(&group.members), count)
            );
        }
        if let Some((need, member)) = needs::of_group(targets, group).first() {
            return format!(
                "the replica on {} moves when it is its turn, since {}",
                name(member),
                need.reason()
            );
        }
        let Some(member) = group.members.iter().find(|member| !targets.seen.serves(member.disk)) else {
            return self
                .about_laggard(targets.catalogue, group)
                .or_else(|| self.filling.explain(targets.catalogue, group))
                .unwrap_or_else(|| "nothing has to move".to_owned());
        };
        match (&self.findings.outage, self.settings.lost_after) {
            _ if targets.catalogue.is_permitted(member.node) => {
                format!(
                    "{} is drained, and is waited for until its drain approval expires",
                    name(member)
                )
            }
            (_, None) => format!(
                "{} is waited for until you run `cairn cluster remove`: lost_after_s is 0",
                name(member)
            ),
            (Some(outage), _) => outage.clone(),
            (None, Some(after)) => format!(
                "the replica on {} is rebuilt when it has been missing for {} s",
                name(member),
                after.as_secs()
            ),
        }
    }
}

/// Explains why a volume whose replicas differ is not moved or rebuilt, and how to resolve that.
pub(super) fn about_difference(catalogue: &Catalogue, group: &Group<'_>) -> Option<String> {
    let volume: &VolumeRecord = group.volume.filter(|volume| volume.difference().is_some())?;
    let nodes = |members: Vec<Member>| {
        let names: BTreeSet<String> = members.iter().map(|own| catalogue.node_name(own.node)).collect();
        Vec::from_iter(names).join(", ")
    };
    let standstill: String = match Vec::from_iter(group.coming().copied()) {
        coming if coming.is_empty() => "none is moved, rebuilt or removed".to_owned(),
        coming => format!("the move to {} stands still", nodes(coming)),
    };
    Some(format!(
        "the replicas of volume '{0}' differ on {1}, and {standstill} until you choose one with `cairn volume salvage {0} --from NODE`: \
         see `cairn runbook ReplicasDiffer`",
        volume.name,
        nodes(volume.set_aside())
    ))
}

/// Describes a disk by the properties that decide its rank for placement.
fn describe<'a>(own: &Candidate<'a>, beside: &[&Candidate<'a>]) -> String {
    let (in_zone, in_rack) = own.shared(beside);
    let mut facts: Vec<String> = vec![format!("pool {}", own.disk.pool)];
    for (kind, name, shared) in [("zone", own.node.zone(), in_zone), ("rack", own.node.rack(), in_rack)] {
        match shared {
            _ if name.is_empty() => {}
            0 => facts.push(format!("{kind} {name}")),
            _ => facts.push(format!("{kind} {name} with {shared} more")),
        }
    }
    facts.extend((own.free_bytes > 0).then(|| format!("{} free", ByteSize(own.free_bytes))));
    format!("{} ({})", own.node.name, facts.join(", "))
}

/// Describes how many replicas a group would have left, and how much changed data its witness could store.
fn served_without(catalogue: &Catalogue, seen: &Observation, group: &Group<'_>, without: &BTreeSet<NodeId>) -> String {
    let (witnesses, data): (Vec<&Member>, Vec<&Member>) = group.planned().partition(|member| member.is_witness());
    let left: usize = data.iter().filter(|member| !without.contains(&member.node)).count();
    let replicas = format!("with {left} of {} replicas", data.len());
    match witnesses.first() {
        None => replicas,
        Some(witness) if without.contains(&witness.node) => format!("{replicas} and no witness"),
        Some(witness) => format!(
            "{replicas}, until the volumes that use the witness on {} have changed {} of data",
            catalogue.node_name(witness.node),
            ByteSize(seen.free_bytes(witness.disk).unwrap_or(0))
        ),
    }
}

/// Predicts which groups would stop without these nodes, and whether the other nodes could rebuild the rest.
pub fn what_if(catalogue: &Catalogue, seen: &Observation, without: &BTreeSet<NodeId>) -> WhatIf {
    let mut lost: Catalogue = catalogue.clone();
    for node in catalogue.nodes.values().filter(|node| without.contains(&node.id)) {
        for old in node.disks.iter().map(|disk| disk.id) {
            let declared_lost = Replacement {
                old,
                old_node: node.id,
                new: DiskId::NIL,
                new_node: NodeId::NIL,
                groups: 1,
                left: 1,
                was_lost: false,
            };
            lost.replacements.insert(old, declared_lost);
        }
    }
    let mut targets = Targets::new(&lost, seen);
    let mut result = WhatIf::default();
    let is_away = |member: &Member| without.contains(&member.node);
    for group in catalogue.groups().filter(|group| !catalogue.is_only_binned(group.id)) {
        let is_hit: bool = group.all().any(is_away);
        if is_hit && let Some(loss) = quorum::loss(catalogue, seen, &group, without) {
            result.stopped.insert(group.id, loss);
            continue;
        }
        // Rebuilds that are already due take free space too.
        let fates: Vec<forecast::Fate> = forecast::play(&mut targets, &group, |need| need == needs::Need::Lost);
        if !is_hit {
            continue;
        }
        let name: String = catalogue.group_name(group.id);
        result.degraded.insert(
            group.id,
            format!(
                "{name} would serve {}",
                served_without(catalogue, seen, &group, without)
            ),
        );
        if let Some(why) = fates.into_iter().find_map(|fate| fate.successor.err()) {
            result
                .unrestorable
                .insert(group.id, format!("{name} could not be rebuilt, since {why}"));
        }
    }
    result
}

/// Predicts what a drain of the node would move first, and how the other groups would fare while it is offline.
pub fn what_if_drained(
    catalogue: &Catalogue,
    seen: &Observation,
    node: NodeId,
    retires: bool,
) -> Result<WhatIf, Rejection> {
    let mut result: WhatIf = if retires {
        WhatIf::default()
    } else {
        what_if(catalogue, seen, &BTreeSet::from([node]))
    };
    for (group, successor) in admission::evacuation(&admission::with_drain(catalogue, node, retires)?, seen, node) {
        for findings in [&mut result.stopped, &mut result.degraded, &mut result.unrestorable] {
            findings.remove(&group);
        }
        let name: String = catalogue.group_name(group);
        match successor {
            Ok(Some(to)) => result.moved.insert(
                group,
                format!("the replica of {name} would move to {}", catalogue.node_name(to)),
            ),
            Ok(None) => result
                .moved
                .insert(group, format!("{name} would continue with fewer members")),
            Err(why) => result.blocked.insert(group, why.to_string()),
        };
    }
    let record = catalogue.nodes.get(&node).into_iter();
    for (group, why) in record.flat_map(|record| endangered(catalogue, seen, record, retires)) {
        if !result.moved.contains_key(&group) {
            result.degraded.remove(&group);
            result.blocked.entry(group).or_insert(why);
        }
    }
    Ok(result)
}
