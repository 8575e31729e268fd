//! Rebalancing: optional moves that spread a group's replicas over zones and racks, and even out how full disks are.
//!
//! A volume's *weight* is the data that it stores, but at least a tenth of its size, because empty volumes fill up. A disk's *load* `L`
//! is the total weight of its replicas, with moves in progress counted as complete. Its *fill* is `L / C`, where `C` is its capacity.
//!
//! # Termination
//! The potential function is the triple (pairs of a group's replicas that share a zone, pairs that share a rack, the sum of `L² / C`
//! over all disks), in lexicographic order. A move that improves the spread lowers the first component, or keeps it and lowers the
//! second. A move that evens out the fill does not raise that pair. It takes a weight `w` from disk `a` to disk `b` only if, with half
//! of the weight moved, `a` is still fuller by a gap `g`:
//!
//! ```text
//! (La - w/2) / Ca - (Lb + w/2) / Cb >= g
//! ```
//!
//! The sum then falls by `2w` times the left side, which is at least `2wg`. No component is negative and no volume's weight is 0, so
//! the number of moves is finite while disks and weights stay the same. Weights can fluctuate, so a volume that has moved has a
//! cool-down period before it is moved for the fill again.
//!
//! For data locality, rebalancing moves neither a volume's only replica nor the leader of an attached volume.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use cairn_api::ids::DiskId;
use cairn_api::ids::NodeId;
use cairn_core::event::Member;

use super::targets::Targets;
use super::{Planner, Proposal, needs};
use crate::catalogue::Catalogue;
use crate::command::Command;
use crate::group::Group;
use crate::layout::Candidate;
use crate::mutation::mutated;
use crate::observation::Observation;

/// The fill of a full disk, in fixed point.
const FULL: i128 = 1_000_000;
/// Disks whose fills differ by less than this count as balanced.
const GAP: i128 = FULL / 20;
/// A volume weighs at least its size divided by this.
const EMPTY_WEIGHT: u64 = 10;

/// The total weight of the replicas on each disk.
struct Loads<'a> {
    seen: &'a Observation,
    bytes: BTreeMap<DiskId, i128>,
}

impl<'a> Loads<'a> {
    fn new(targets: &Targets<'a>) -> Self {
        let mut loads = Self {
            seen: targets.seen,
            bytes: BTreeMap::new(),
        };
        for group in targets.catalogue.groups() {
            let weight: i128 = loads.weight(&group);
            group
                .planned()
                .filter(|member| !member.is_witness())
                .for_each(|member| loads.add(member.disk, weight));
        }
        loads
    }

    fn weight(&self, group: &Group<'_>) -> i128 {
        let least: Option<u64> = group.volume.map(|volume| volume.size_bytes / EMPTY_WEIGHT);
        least.map_or(0, |least| least.max(self.seen.stored_bytes(group)).into())
    }

    fn add(&mut self, disk: DiskId, weight: i128) {
        *self.bytes.entry(disk).or_default() += weight;
    }

    /// The disk's fill if `more` bytes of weight were added.
    fn fill(&self, disk: DiskId, more: i128) -> i128 {
        let capacity: u64 = self.seen.capacities.get(&disk).copied().unwrap_or(0);
        (self.bytes.get(&disk).unwrap_or(&0) + more) * FULL / i128::from(capacity.max(1))
    }

    fn is_worth_moving(&self, from: DiskId, to: DiskId, weight: i128) -> bool {
        let half: i128 = if mutated!(BalanceOvershoots) { 0 } else { weight / 2 };
        self.fill(from, -half) - self.fill(to, half) >= GAP
    }
}

impl Planner {
    /// Plans the rebalancing moves that can begin now.
    pub(super) fn plan_balance(&mut self, targets: &mut Targets<'_>, now: Duration) -> Vec<Proposal> {
        let is_free = |group: &Group<'_>| {
            group.members.len() > 1 && targets.seen.is_whole(group) && needs::of_group(targets, group).is_empty()
        };
        let groups: Vec<Group<'_>> = targets
            .catalogue
            .groups()
            .filter(is_free)
            .filter(|group| !targets.catalogue.is_only_binned(group.id))
            .collect();
        let mut proposals: Vec<Proposal> = spread(targets, &groups);
        if proposals.is_empty() {
            let volumes = groups.into_iter().filter(|group| group.volume.is_some());
            let (paused, ready): (Vec<Group<'_>>, Vec<Group<'_>>) =
                volumes.partition(|group| self.moved.contains_key(&group.id));
            proposals = level(targets, ready);
            self.optional.add(&proposals);
            if proposals.is_empty() {
                self.findings.balance_resumes_at = self.end_of_pause(&level(targets, paused));
            }
        }
        for (command, _) in &proposals {
            if let Command::MoveReplica { group, .. } = command {
                self.moved.insert(*group, now);
                self.findings.balance_moves += 1;
            }
        }
        proposals
    }

    /// When the first of these moves, which the cool-down holds back, may begin.
    fn end_of_pause(&self, held_back: &[Proposal]) -> Option<Duration> {
        let moved_at = |(command, _): &Proposal| match command {
            Command::MoveReplica { group, .. } => self.moved.get(group).copied(),
            _ => None,
        };
        Some(held_back.iter().filter_map(moved_at).min()? + self.settings.move_pause)
    }
}

/// The members that rebalancing may move.
pub(super) fn movable(catalogue: &Catalogue, seen: &Observation, group: &Group<'_>) -> Vec<Member> {
    let followed: Option<NodeId> = super::follow::user(catalogue, seen, group);
    let near: Option<Member> = seen
        .leader(group)
        .filter(|(_, report)| report.holder.is_some())
        .map(|(leader, _)| leader);
    group
        .members
        .iter()
        .copied()
        .filter(|member| Some(*member) != near && Some(member.node) != followed)
        .filter(|member| !super::counts::holds_second_copy(group, member))
        .collect()
}

/// Moves replicas to zones and racks that have fewer replicas of their group.
pub(super) fn spread<'a>(targets: &mut Targets<'a>, groups: &[Group<'a>]) -> Vec<Proposal> {
    let (catalogue, seen): (&Catalogue, &Observation) = (targets.catalogue, targets.seen);
    // One disk stands for its rack and pool, so that a well-placed group needs no scan of all disks.
    let mut racks: BTreeSet<(&str, &str, &str)> = BTreeSet::new();
    let samples = targets.layout.candidates(&[]).into_iter();
    let samples = samples.filter(|own| racks.insert((&own.disk.pool, own.node.zone(), own.node.rack())));
    let samples: Vec<DiskId> = samples.map(|own| own.disk.id).collect();
    let mut begin = |group: &Group<'a>, member: &Member| {
        let beside = targets.beside(group, member);
        let shared = targets.layout.disks.get(&member.disk)?.shared(&beside);
        let is_better = |own: &Candidate<'a>| own.shared(&beside) < shared;
        if shared == (0, 0) || !targets.layout.get(&samples).into_iter().any(is_better) {
            return None;
        }
        let better = targets
            .layout
            .disks
            .values()
            .filter(|own| is_better(own) && !own.node.drain.is_requested())
            .filter(|own| !targets.would_crowd_bin(own.disk.id, seen.copied_bytes(group, member)));
        let better: BTreeSet<DiskId> = better.map(|own| own.disk.id).collect();
        targets
            .begin(group, member, targets.pool(group), |own| better.contains(&own.disk.id))
            .ok()?
    };
    let begun = groups.iter().filter_map(|group| {
        movable(catalogue, seen, group)
            .iter()
            .find_map(|member| begin(group, member))
    });
    begun
        .map(|(command, _)| (command, "it shares a zone or a rack, and need not"))
        .collect()
}

/// Moves replicas from full disks to empty ones, the heaviest first: they even out most with the fewest moves.
fn level<'a>(targets: &mut Targets<'a>, mut groups: Vec<Group<'a>>) -> Vec<Proposal> {
    let mut loads = Loads::new(targets);
    let mut emptiest: Vec<DiskId> = targets.layout.candidates(&[]).iter().map(|own| own.disk.id).collect();
    emptiest.sort_by_cached_key(|disk| loads.fill(*disk, 0));
    groups.sort_by_cached_key(|group| Reverse(loads.weight(group)));
    let mut proposals: Vec<Proposal> = Vec::new();
    for group in &groups {
        let weight: i128 = loads.weight(group);
        let stored_bytes: u64 = targets.seen.stored_bytes(group);
        let mut members: Vec<Member> = movable(targets.catalogue, targets.seen, group);
        members.retain(|member| !member.is_witness());
        members.sort_by_key(|member| Reverse(loads.fill(member.disk, 0)));
        for member in &members {
            let beside = targets.beside(group, member);
            let shared = |disk: &DiskId| targets.layout.disks.get(disk).map(|own| own.shared(&beside));
            let emptier = emptiest
                .iter()
                .copied()
                .take_while(|to| loads.is_worth_moving(member.disk, *to, 0));
            let better = emptier
                .filter(|to| loads.is_worth_moving(member.disk, *to, weight) && shared(to) <= shared(&member.disk));
            let is_relief: bool = targets.would_fill(member.disk, 0);
            let better: BTreeSet<DiskId> = better
                .filter(|to| is_relief || !targets.would_fill(*to, stored_bytes))
                .filter(|to| !targets.would_crowd_bin(*to, stored_bytes))
                .collect();
            if !better.is_empty()
                && let Ok(Some((command, to))) =
                    targets.begin(group, member, targets.pool(group), |own| better.contains(&own.disk.id))
            {
                loads.add(member.disk, -weight);
                loads.add(to, weight);
                emptiest.sort_by_cached_key(|disk| loads.fill(*disk, 0));
                proposals.push((command, "its disk is fuller than another"));
                break;
            }
        }
    }
    proposals
}
