//! Moves replicas off a filling disk, before its writers get ENOSPC.
//!
//! A disk is *filling* from [`FILLING_PERCENT`] of its capacity on. From half on, it also is if its recent growth would fill it within
//! [`HORIZON`], and its volumes can still grow by so much. Unlike rebalancing, this waits for no quiet period, and also moves a volume's
//! only replica and the leader of an attached one.
//!
//! # Termination
//! A replica moves only to a disk that stays below the threshold, and that then has more free space than the filling one has now. So each
//! move lowers the sum of the squares of all disks' free space, and a volume that outgrows every disk is not passed around. No move worsens
//! the spread, and moves for balance or locality fill no disk beyond the threshold unless they relieve one.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use cairn_api::ids::{DiskId, ReplicaId};
use cairn_core::event::Member;

use super::targets::{FILLING_PERCENT, Targets};
use super::{Proposal, balance};
use crate::catalogue::Catalogue;
use crate::command::Command;
use crate::group::Group;
use crate::indices::VolumeKey;
use crate::layout::Candidate;
use crate::observation::Observation;

/// How far into the future a disk's growth is extrapolated.
const HORIZON: Duration = Duration::from_secs(3600);
/// Growth is averaged over one to two such periods, so that a short burst moves nothing.
const PERIOD: Duration = Duration::from_secs(300);
/// A move's destination must have more free space than the filling disk, by its capacity divided by this.
const GAIN: u64 = 20;
/// A replica smaller than the disk's average one divided by this frees too little to be worth moving.
const NEGLIGIBLE: u64 = 10;

/// A time, and the bytes that a disk had in use then.
type Sample = (Duration, u64);

/// How full a disk is, and will be.
#[derive(Clone, Copy, Debug)]
struct Fill {
    capacity_bytes: u64,
    used_bytes: u64,
    /// The growth that is expected within [`HORIZON`].
    growth_bytes: u64,
}

impl Fill {
    fn percent(self) -> u64 {
        self.used_bytes.saturating_mul(100) / self.capacity_bytes.max(1)
    }

    const fn free_bytes(self) -> u64 {
        self.capacity_bytes.saturating_sub(self.used_bytes)
    }

    fn is_filling(self) -> bool {
        self.percent() >= FILLING_PERCENT || self.percent() >= 50 && self.growth_bytes >= self.free_bytes()
    }
}

/// A replica that stays on a filling disk unless it is moved.
struct Resident<'a> {
    group: Group<'a>,
    member: Member,
    stored_bytes: u64,
    /// How much the replica can still grow: its size, minus the blocks that it overwrites in place.
    growth_bytes_max: u64,
}

/// Tracks each disk's growth, and which disks are filling up.
#[derive(Debug, Default)]
pub(super) struct FillingDisks {
    /// Two usage samples of each disk, the older one first.
    samples: BTreeMap<DiskId, [Sample; 2]>,
    filling: BTreeMap<DiskId, Fill>,
    /// The replicas for which the last plan found no better disk.
    stranded: BTreeSet<ReplicaId>,
    /// Whether the last plan left a replica in place only because its volume could not move just then.
    pub(super) is_postponed: bool,
}

impl FillingDisks {
    /// Notes how full the disks are. Returns whether one has begun to fill, or has gained another percent.
    pub(super) fn watch(&mut self, catalogue: &Catalogue, seen: &Observation, now: Duration) -> bool {
        let before: BTreeMap<DiskId, Fill> = std::mem::take(&mut self.filling);
        // Data that arrives by a move does not count as growth.
        let receiving: BTreeSet<DiskId> = catalogue.moves().map(|(_, own)| own.joining.disk).collect();
        for &(disk, free_bytes) in seen.nodes.iter().flat_map(|node| &node.disks).flatten() {
            let capacity_bytes: u64 = seen.capacities.get(&disk).copied().unwrap_or(0);
            let used_bytes: u64 = capacity_bytes.saturating_sub(free_bytes);
            let [older, newer]: &mut [Sample; 2] = self.samples.entry(disk).or_insert([(now, used_bytes); 2]);
            if now >= newer.0 + PERIOD {
                *older = std::mem::replace(newer, (now, used_bytes));
            }
            let span_s: u64 = now.saturating_sub(older.0).max(PERIOD).as_secs();
            let growth_bytes: u64 = (used_bytes.saturating_sub(older.1) / span_s).saturating_mul(HORIZON.as_secs());
            let fill = Fill {
                capacity_bytes,
                used_bytes,
                growth_bytes,
            };
            self.filling.extend(fill.is_filling().then_some((disk, fill)));
        }
        self.samples
            .retain(|disk, _| seen.serves(*disk) && !receiving.contains(disk));
        self.filling
            .iter()
            .any(|(disk, fill)| before.get(disk).is_none_or(|known| known.percent() < fill.percent()))
    }

    pub(super) fn contains(&self, disk: DiskId) -> bool {
        self.filling.contains_key(&disk)
    }

    /// Says why a replica of the group stays on a filling disk, if one does.
    pub(super) fn explain(&self, catalogue: &Catalogue, group: &Group<'_>) -> Option<String> {
        let mut stranded = group
            .members
            .iter()
            .filter(|member| self.stranded.contains(&member.replica));
        stranded.find_map(|member| {
            Some(format!(
                "its disk on {} is {}% full, and no disk with more free space can take the replica: add a disk, or free space",
                catalogue.node_name(member.node),
                self.filling.get(&member.disk)?.percent()
            ))
        })
    }

    /// Plans the moves that can begin now, for the fullest disk first.
    pub(super) fn plan(&mut self, targets: &mut Targets<'_>) -> Vec<Proposal> {
        let mut disks: Vec<(DiskId, Fill)> = self.filling.clone().into_iter().collect();
        disks.sort_by_key(|(_, fill)| std::cmp::Reverse(fill.percent()));
        self.is_postponed = false;
        self.stranded.clear();
        disks
            .into_iter()
            .flat_map(|(disk, fill)| self.relieve(targets, disk, fill))
            .map(|command| (command, "its disk is filling up"))
            .collect()
    }

    /// Moves replicas until the disk is no longer filling.
    fn relieve(&mut self, targets: &mut Targets<'_>, disk: DiskId, mut fill: Fill) -> Vec<Command> {
        let residents: Vec<Resident<'_>> = residents(targets, disk);
        // The disk's own figure includes replicas that are leaving, or whose space is still being reclaimed.
        fill.used_bytes = fill.used_bytes.min(residents.iter().map(|own| own.stored_bytes).sum());
        let mut growth_bytes_max: u64 = residents
            .iter()
            .fold(0, |sum, own| sum.saturating_add(own.growth_bytes_max));
        let negligible_bytes: u64 = fill.used_bytes / (residents.len() as u64).max(1) / NEGLIGIBLE;
        let with_space: Vec<DiskId> = with_more_space(targets, targets.layout.disks.keys(), fill, negligible_bytes);
        let mut commands: Vec<Command> = Vec::new();
        for own in residents.iter().filter(|own| own.stored_bytes > negligible_bytes) {
            fill.growth_bytes = fill.growth_bytes.min(growth_bytes_max);
            if !fill.is_filling() {
                break;
            }
            let places: Vec<DiskId> = with_more_space(targets, with_space.iter(), fill, own.stored_bytes);
            let Some(places) = best_places(targets, own, &places) else {
                self.stranded.insert(own.member.replica);
                continue;
            };
            if !can_move(targets, own) {
                self.is_postponed = true;
                continue;
            }
            let pool: Option<&str> = targets.pool(&own.group);
            // A replica whose move is queued counts as gone, or a larger one would move in its place.
            if let Ok(begun) = targets.begin(&own.group, &own.member, pool, |to| places.contains(&to.disk.id)) {
                commands.extend(begun.map(|(command, _)| command));
                fill.used_bytes = fill.used_bytes.saturating_sub(own.stored_bytes);
                growth_bytes_max = growth_bytes_max.saturating_sub(own.growth_bytes_max);
            }
        }
        commands
    }
}

/// The disk's replicas, cheapest to move first: those that no client needs for locality, then the smallest.
fn residents<'a>(targets: &Targets<'a>, disk: DiskId) -> Vec<Resident<'a>> {
    let (catalogue, seen): (&'a Catalogue, &Observation) = (targets.catalogue, targets.seen);
    let resident = |group: Group<'a>| {
        let unshared_bytes: u64 = seen
            .leader(&group)
            .map_or(0, |(_, own)| own.stored_bytes.saturating_sub(own.snapshotted_bytes));
        let member: Member = *group
            .planned()
            .find(|member| member.disk == disk && !member.is_witness())?;
        Some(Resident {
            member,
            stored_bytes: seen.stored_bytes(&group),
            growth_bytes_max: group.volume?.size_bytes.saturating_sub(unshared_bytes),
            group,
        })
    };
    let mut all: Vec<Resident<'a>> = catalogue
        .groups_with(VolumeKey::OnDisk(disk))
        .filter(|group| !catalogue.is_only_binned(group.id))
        .filter_map(resident)
        .collect();
    all.sort_by_cached_key(|own| {
        (
            !balance::movable(catalogue, seen, &own.group).contains(&own.member),
            own.stored_bytes,
        )
    });
    all
}

/// The `disks` that, after taking `bytes`, would still have more free space than the filling disk.
fn with_more_space<'d>(
    targets: &Targets<'_>,
    disks: impl Iterator<Item = &'d DiskId>,
    fill: Fill,
    bytes: u64,
) -> Vec<DiskId> {
    let wanted_bytes: u64 = fill.free_bytes() + fill.capacity_bytes / GAIN + bytes;
    disks
        .copied()
        .filter(|disk| targets.free_bytes(*disk) >= wanted_bytes && !targets.would_fill(*disk, bytes))
        .collect()
}

/// The `disks`, which are sorted, that can take the replica without worsening the spread. If some are on its own node,
/// only those.
fn best_places<'a>(targets: &Targets<'a>, own: &Resident<'a>, disks: &[DiskId]) -> Option<BTreeSet<DiskId>> {
    if disks.is_empty() {
        return None;
    }
    let beside: Vec<&Candidate<'a>> = targets.beside(&own.group, &own.member);
    let shared: (usize, usize) = targets.layout.disks.get(&own.member.disk)?.shared(&beside);
    let is_wanted = |to: &Candidate<'a>| {
        disks.binary_search(&to.disk.id).is_ok() && !to.node.drain.is_requested() && to.shared(&beside) <= shared
    };
    let mut found: Vec<&Candidate<'a>> = targets
        .candidates(&own.group, &own.member, targets.pool(&own.group), is_wanted)
        .ok()?;
    if found.iter().any(|to| to.node.id == own.member.node) {
        found.retain(|to| to.node.id == own.member.node);
    }
    Some(found.iter().map(|to| to.disk.id).collect())
}

/// Whether the volume has a leader, and no other change of members is under way or planned.
fn can_move(targets: &Targets<'_>, Resident { group, .. }: &Resident<'_>) -> bool {
    !group.changes.is_under_way() && !targets.moving.contains(&group.id) && targets.seen.leader(group).is_some()
}
