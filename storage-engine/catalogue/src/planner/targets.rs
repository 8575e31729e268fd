//! Choosing the target disk of a move, and limiting the number of concurrent moves.
//!
//! Moving a volume's replica never uses the last tenth of a disk: it is better for one volume to stay degraded than to
//! fill the disks that other volumes depend on. The exception is a salvaged volume that is down to its last copy. Data
//! that unfinished work has yet to write counts as written (`space`), but a rebuild does not yield to a clone or a
//! restore.

use std::collections::{BTreeMap, BTreeSet};

use cairn_api::ids::{DiskId, GroupId, NodeId, ReplicaId};
use cairn_api::units::ByteSize;
use cairn_core::event::{Member, MemberKind};

use super::errors::Blocked;
use super::space::{self, Owed};
use crate::catalogue::Catalogue;
use crate::command::{Command, PlacementCommand};
use crate::commands::deletion::clones_of;
use crate::decide::decide;
use crate::donors::was_fenced;
use crate::group::Group;
use crate::layout::{self, Candidate, Layout};
use crate::observation::Observation;
use crate::policy::VolumePolicy;
use crate::records::VolumeRecord;
use crate::shape::WITNESS_POOL;

/// Moves leave free a disk's capacity divided by this.
const RESERVE: u64 = 10;
/// Replicas are moved off a disk once this much of its capacity is used.
pub(super) const FILLING_PERCENT: u64 = 80;
/// The most concurrent moves into a disk, and out of one. More would only share the disk's bandwidth.
const MOVES_MAX: usize = 2;
/// The most concurrent small moves. It is higher because they wait for round trips, not for the disk.
const SMALL_MOVES_MAX: usize = 8;
/// The most data that concurrent small moves may copy in total.
const SMALL_BYTES_MAX: u64 = 256 << 20;

/// The moves into a disk, or out of it.
#[derive(Clone, Copy, Default)]
struct Traffic {
    moves: usize,
    bytes: u64,
}

impl Traffic {
    const fn takes(&self, bytes: u64) -> bool {
        self.moves < MOVES_MAX || self.moves < SMALL_MOVES_MAX && self.bytes + bytes <= SMALL_BYTES_MAX
    }

    const fn add(&mut self, bytes: u64) {
        self.moves += 1;
        self.bytes += bytes;
    }
}

/// The pools that could take a member, as the end of a sentence.
fn in_pool(pool: Option<&str>, member: &Member) -> String {
    match pool {
        Some(pool) if member.is_witness() => format!(" in pool '{pool}' or '{WITNESS_POOL}'"),
        Some(pool) => format!(" in pool '{pool}'"),
        None => String::new(),
    }
}

/// A stand-in for a member that has no disk yet. `number` tells several of them apart.
pub(super) fn unplaced(number: u64, kind: MemberKind) -> Member {
    Member {
        kind,
        ..Member::data(ReplicaId(u64::MAX - number), NodeId::NIL, DiskId::NIL)
    }
}

/// The cluster's disks during one plan. Each planned move counts when the next one is placed.
pub(super) struct Targets<'a> {
    pub(super) catalogue: &'a Catalogue,
    pub(super) seen: &'a Observation,
    pub(super) layout: Layout<'a>,
    pub(super) owed: Owed,
    /// In a forecast, the disks that each group would be on by now.
    pub(super) foreseen: BTreeMap<GroupId, Vec<DiskId>>,
    /// The groups that this plan gives a new replica.
    pub(super) moving: BTreeSet<GroupId>,
    /// The failing disk that is being evacuated. Only one is at a time.
    pub(super) evacuated: Option<DiskId>,
    incoming: BTreeMap<DiskId, Traffic>,
    /// The moves out of each disk, counted at the group's leader, which supplies the data.
    outgoing: BTreeMap<DiskId, Traffic>,
}

impl<'a> Targets<'a> {
    pub(super) fn new(catalogue: &'a Catalogue, seen: &'a Observation) -> Self {
        let mut targets = Self {
            catalogue,
            seen,
            layout: Layout::new(catalogue, seen),
            owed: Owed::new(catalogue, seen),
            foreseen: BTreeMap::new(),
            moving: BTreeSet::new(),
            evacuated: catalogue
                .moves()
                .filter(|(_, own)| seen.serves(own.joining.disk))
                .flat_map(|(_, own)| &own.leaving)
                .filter(|member| seen.failing.contains(&member.disk))
                .map(|member| member.disk.whole())
                .min(),
            incoming: BTreeMap::new(),
            outgoing: BTreeMap::new(),
        };
        // A move that is stalled by differing replicas must not count against the limits of others.
        for group in catalogue.groups().filter(|group| group.changes.set_aside.is_empty()) {
            for member in group.coming().filter(|member| seen.serves(member.disk)) {
                targets.count_traffic(&group, member, member.disk);
            }
        }
        targets
    }

    fn count_traffic(&mut self, group: &Group<'_>, member: &Member, to: DiskId) {
        if let Some((leader, _)) = self.seen.leader(group) {
            let bytes: u64 = self.seen.copied_bytes(group, member);
            self.incoming.entry(to).or_default().add(bytes);
            self.outgoing.entry(leader.disk).or_default().add(bytes);
        }
    }

    /// The pool that the group belongs in; the meta group may be in any.
    pub(super) fn pool(&self, group: &Group<'a>) -> Option<&'a str> {
        Some(self.catalogue.pool_of(group.volume?))
    }

    /// The volume that the group reads from, while it is a clone that is not flattened.
    fn source(&self, group: &Group<'_>) -> Option<&'a VolumeRecord> {
        self.catalogue.volumes.get(&group.volume?.reads_from()?)
    }

    /// Whether this is a replica of a clone whose source was rebuilt away from its disk. If the snapshot is lost, no
    /// other disk is better.
    pub(super) fn is_stranded(&self, group: &Group<'_>, member: &Member) -> bool {
        let is_lost = |volume: &VolumeRecord| volume.origin.as_ref().is_some_and(|origin| origin.is_lost);
        self.source(group)
            .filter(|_| !group.volume.is_some_and(is_lost) && !member.is_witness())
            .is_some_and(|source| source.data_replicas().all(|replica| replica.disk != member.disk))
    }

    /// Whether the replica is unusable, so that moving it is a rebuild.
    pub(super) fn is_lost(&self, group: &Group<'_>, member: &Member) -> bool {
        self.catalogue.is_lost(member.disk) || self.seen.is_void(member) || self.is_stranded(group, member)
    }

    /// The pool that a replica is in.
    pub(super) fn pool_at(&self, member: &Member) -> Option<&'a str> {
        self.layout.disks.get(&member.disk).map(|own| own.disk.pool.as_str())
    }

    /// The disks of the group's other replicas. Lost ones are left out, so that their zones can be used again.
    pub(super) fn beside(&self, group: &Group<'_>, member: &Member) -> Vec<&Candidate<'a>> {
        let others = group
            .planned()
            .filter(|other| *other != member && !self.catalogue.is_lost_or_replaced(other.disk));
        others.filter_map(|other| self.layout.disks.get(&other.disk)).collect()
    }

    /// The disks that could take the place of `member`'s, or why there are none.
    pub(super) fn candidates(
        &self,
        group: &Group<'_>,
        member: &Member,
        pool: Option<&str>,
        is_wanted: impl Fn(&Candidate<'a>) -> bool,
    ) -> Result<Vec<&Candidate<'a>>, Blocked> {
        if !group.changes.set_aside.is_empty() {
            return Err(Blocked::ReplicasDiffer);
        }
        let beside = self.beside(group, member);
        let mut found = self.layout.candidates(&beside);
        let source: Option<&VolumeRecord> = self
            .source(group)
            .filter(|_| self.is_lost(group, member) && !member.is_witness());
        let pool: Option<&str> = pool.filter(|_| source.is_none());
        let mut keep = |holds: &dyn Fn(&Candidate<'a>) -> bool, otherwise: &dyn Fn() -> Blocked| {
            found.retain(|own| holds(own));
            if found.is_empty() { Err(otherwise()) } else { Ok(()) }
        };
        let in_pool = || in_pool(pool, member);
        let is_free = |own: &Candidate<'a>| {
            !group.changes.has_on(&group.members, own.disk.id)
                && group
                    .planned()
                    .all(|other| other == member || other.node != own.node.id)
        };
        keep(
            &|own| pool.is_none_or(|pool| layout::is_in_pool(member.kind, &own.disk.pool, pool)) && is_free(own),
            &|| self.why_no_node(group, member, in_pool()),
        )?;
        keep(&|own| !group.occupies(own.disk.id), &|| self.why_occupied(group))?;
        keep(
            &|own| !own.node.drain.is_permitted && !own.node.drain.retires() && is_wanted(own),
            &|| Blocked::Drained { in_pool: in_pool() },
        )?;
        if let Some(source) = source {
            keep(&|own| self.holds(source, own.disk.id), &|| Blocked::SourceNotRebuilt {
                volume: source.name.clone(),
            })?;
        }
        self.keep_promises(group, &beside, &in_pool(), &mut keep)?;
        self.keep_space(group, member, &mut keep)?;
        self.avoid_other_kind_in_clones(group, member, &mut found);
        if member.is_witness() {
            layout::prefer_witness_pool(&mut found, &beside);
        }
        Ok(found)
    }

    /// Why a disk with a former replica cannot be used. While rebuilds are paused, no fenced replica is dropped.
    fn why_occupied(&self, group: &Group<'_>) -> Blocked {
        let is_fenced = |member: &Member| group.volume.is_some_and(|volume| was_fenced(volume, member.replica));
        if self.catalogue.rebuilds().is_paused && group.changes.removed.iter().any(is_fenced) {
            Blocked::FencedReplicasKept
        } else {
            Blocked::NotDroppedYet
        }
    }

    fn why_no_node(&self, group: &Group<'_>, member: &Member, in_pool: String) -> Blocked {
        let policy: Option<&VolumePolicy> = group.volume.map(|volume| &volume.policy);
        let witness: Option<&Member> = group.members.iter().find(|own| own.is_witness());
        if let Some(policy) = policy
            && let Some(node) = witness.and_then(|witness| self.catalogue.nodes.get(&witness.node))
            && !policy.allows_zone(node.zone())
        {
            let zones: String = policy.terms.zones.join(", ");
            return Blocked::NoNodeInZones { zones, in_pool };
        }
        let is_in_pool = |witness: &Member| {
            let mut disks = self.layout.disks.values().filter(|own| own.node.id == witness.node);
            disks.any(|own| {
                own.free_bytes > 0
                    && Some(own.disk.pool.as_str()) == group.volume.map(|volume| self.catalogue.pool_of(volume))
            })
        };
        match witness {
            Some(witness) if !member.is_witness() && is_in_pool(witness) => Blocked::OnlyWitnessNode {
                in_pool,
                node: self.catalogue.node_name(witness.node),
            },
            _ => Blocked::NoNode { in_pool },
        }
    }

    /// Avoids nodes where a clone has a member of the other kind. A clone's data replica cannot read from a witness,
    /// and cannot follow its source to the node of its own witness.
    fn avoid_other_kind_in_clones(&self, group: &Group<'_>, member: &Member, found: &mut Vec<&Candidate<'a>>) {
        let clones = clones_of(self.catalogue, group.id).filter(|(clone, _)| clone.reads_from().is_some());
        let members = clones.flat_map(|(clone, _)| clone.members());
        let avoided: BTreeSet<NodeId> = members
            .filter(|own| own.kind != member.kind)
            .map(|own| own.node)
            .collect();
        if found.iter().any(|own| !avoided.contains(&own.node.id)) {
            found.retain(|own| !avoided.contains(&own.node.id));
        }
    }

    /// Narrows candidates down to those with enough free space.
    fn keep_space(
        &self,
        group: &Group<'_>,
        member: &Member,
        mut keep: impl FnMut(&dyn Fn(&Candidate<'a>) -> bool, &dyn Fn() -> Blocked) -> Result<(), Blocked>,
    ) -> Result<(), Blocked> {
        let Some(volume) = group.volume.filter(|_| !member.is_witness()) else {
            return Ok(());
        };
        let (bytes, owed) = self.demand(group, member);
        let is_last_copy: bool =
            group.changes.generation() > 0 && volume.replicas.len() == 1 && volume.replicas_wanted() > 1;
        let usable_bytes = |own: &Candidate<'a>| match owed(&self.owed, own.disk.id) {
            owed_bytes if is_last_copy => own.free_bytes.saturating_sub(owed_bytes),
            owed_bytes => self.spare_bytes(own, owed_bytes),
        };
        let reserve: &'static str = if is_last_copy { "" } else { " and a tenth to spare" };
        // A witness that the group is assumed to be without frees what it stores.
        let former: Option<Member> =
            (volume.members().into_iter()).find(|own| own.is_witness() && !group.members.contains(own));
        let freed_bytes = |own: &Candidate<'a>| {
            let report = former
                .filter(|witness| witness.disk == own.disk.id)
                .and_then(|witness| self.seen.replicas.get(&witness.replica));
            report.map_or(0, |report| report.stored_bytes)
        };
        keep(
            &|own| usable_bytes(own) > bytes.saturating_sub(freed_bytes(own)),
            &|| Blocked::NoSpace {
                needed: ByteSize(bytes),
                reserve,
            },
        )
    }

    /// Narrows candidates down to the volume's zones and its spread.
    fn keep_promises(
        &self,
        group: &Group<'_>,
        beside: &[&Candidate<'a>],
        in_pool: &str,
        mut keep: impl FnMut(&dyn Fn(&Candidate<'a>) -> bool, &dyn Fn() -> Blocked) -> Result<(), Blocked>,
    ) -> Result<(), Blocked> {
        let Some(policy) = group.volume.map(|volume| &volume.policy) else {
            return Ok(());
        };
        keep(&|own| policy.allows_zone(own.node.zone()), &|| Blocked::NoNodeInZones {
            zones: policy.terms.zones.join(", "),
            in_pool: in_pool.to_owned(),
        })?;
        let (replicas, kind): (usize, &str) = (group.votes_with(group.planned().count()), self.layout.domain_kind());
        keep(
            &|own| !policy.is_strict || self.layout.is_spread(own, beside, replicas),
            &|| Blocked::StrictSpread {
                domain: kind.to_owned(),
                in_pool: in_pool.to_owned(),
            },
        )
    }

    /// The bytes that a successor of `member` needs, and the pending writes that take priority over it.
    fn demand(&self, group: &Group<'_>, member: &Member) -> (u64, fn(&Owed, DiskId) -> u64) {
        let stored: u64 = self.seen.stored_bytes(group);
        if self.is_lost(group, member) {
            (stored, Owed::copying)
        } else {
            (
                stored + space::unfilled_bytes(self.catalogue, self.seen, group),
                Owed::all,
            )
        }
    }

    fn holds(&self, volume: &VolumeRecord, disk: DiskId) -> bool {
        volume.data_replicas().any(|replica| replica.disk == disk)
            || self
                .foreseen
                .get(&volume.group)
                .is_some_and(|disks| disks.contains(&disk))
    }

    /// The disk's free space beyond its reserve and `owed_bytes`.
    pub(super) fn spare_bytes(&self, own: &Candidate<'_>, owed_bytes: u64) -> u64 {
        let reserve: u64 = self
            .seen
            .capacities
            .get(&own.disk.id)
            .map_or(0, |capacity| capacity / RESERVE);
        own.free_bytes.saturating_sub(reserve + owed_bytes)
    }

    /// What the disk has free once all unfinished work is done.
    pub(super) fn free_bytes(&self, disk: DiskId) -> u64 {
        self.layout
            .disks
            .get(&disk)
            .map_or(0, |own| own.free_bytes.saturating_sub(self.owed.all(disk)))
    }

    /// Whether the disk would reach [`FILLING_PERCENT`] with all unfinished work and `bytes` more.
    pub(super) fn would_fill(&self, disk: DiskId, bytes: u64) -> bool {
        let capacity_bytes: u64 = self.seen.capacities.get(&disk).copied().unwrap_or(0);
        self.free_bytes(disk).saturating_sub(bytes) <= capacity_bytes / 100 * (100 - FILLING_PERCENT)
    }

    /// Whether unfinished work and `bytes` more would take space from the bin, or leave less than the reserve free.
    pub(super) fn would_crowd_bin(&self, disk: DiskId, bytes: u64) -> bool {
        let [bin_bytes, capacity_bytes]: [u64; 2] =
            [&self.seen.binned, &self.seen.capacities].map(|all| all.get(&disk).copied().unwrap_or(0));
        bin_bytes > 0 && self.free_bytes(disk) < bytes + bin_bytes + capacity_bytes / RESERVE
    }

    /// The best of [`Self::candidates`], ignoring the limit on concurrent moves.
    pub(super) fn best(
        &self,
        group: &Group<'_>,
        member: &Member,
        pool: Option<&str>,
        is_wanted: impl Fn(&Candidate<'a>) -> bool,
    ) -> Result<&Candidate<'a>, Blocked> {
        let candidates = self.candidates(group, member, pool, is_wanted)?;
        layout::best(&candidates, &self.beside(group, member)).ok_or(Blocked::NoDisk)
    }

    /// Whether the node of the group's witness could have a data replica instead, once the witness is gone.
    pub(super) fn could_replace_witness(&self, group: &Group<'_>) -> bool {
        let is_beside = |own: &&Candidate<'a>| {
            group
                .members
                .iter()
                .any(|member| member.is_witness() && member.node == own.node.id)
        };
        self.layout.disks.values().filter(is_beside).any(|own| {
            Some(own.disk.pool.as_str()) == group.volume.map(|volume| self.catalogue.pool_of(volume))
                && !own.node.drain.is_requested()
                && self.spare_bytes(own, self.owed.all(own.disk.id)) > self.seen.stored_bytes(group)
        })
    }

    /// Whether the leader's disk is below its limit on concurrent outgoing moves.
    pub(super) fn can_send(&self, group: &Group<'_>) -> bool {
        let traffic = self
            .seen
            .leader(group)
            .and_then(|(leader, _)| self.outgoing.get(&leader.disk));
        traffic.is_none_or(|traffic| traffic.takes(self.seen.stored_bytes(group)))
    }

    /// Whether the disk is below its limit on concurrent incoming moves.
    pub(super) fn can_receive(&self, disk: DiskId, bytes: u64) -> bool {
        self.incoming.get(&disk).is_none_or(|traffic| traffic.takes(bytes))
    }

    /// Plans a move to the best disk that can take one now, and returns that disk; `None` if the move must wait for
    /// others. It waits rather than choose a worse zone, from which it would have to move again.
    pub(super) fn begin(
        &mut self,
        group: &Group<'_>,
        member: &Member,
        pool: Option<&str>,
        is_wanted: impl Fn(&Candidate<'a>) -> bool,
    ) -> Result<Option<(Command, DiskId)>, Blocked> {
        let (beside, bytes) = (self.beside(group, member), self.seen.copied_bytes(group, member));
        let mut candidates = self.candidates(group, member, pool, is_wanted)?;
        let spread = layout::best(&candidates, &beside).map(|own| own.shared(&beside));
        candidates.retain(|own| Some(own.shared(&beside)) <= spread);
        candidates.retain(|own| self.can_receive(own.disk.id, bytes));
        let Some(place) = layout::best(&candidates, &beside)
            .map(Candidate::place)
            .filter(|_| self.can_send(group))
        else {
            return Ok(None);
        };
        let command: Command = self.command(group, member, place)?;
        self.count(group, member, place.1);
        Ok(Some((command, place.1)))
    }

    /// The command, if the catalogue would accept it.
    pub(super) fn accepted(&self, command: Command) -> Result<Command, Blocked> {
        decide(self.catalogue, &command)?;
        Ok(command)
    }

    /// The command for a move, if the catalogue would accept it.
    fn command(&self, group: &Group<'_>, member: &Member, place: (NodeId, DiskId)) -> Result<Command, Blocked> {
        let may_rebuild: bool = self.is_lost(group, member);
        let (group, replica): (GroupId, ReplicaId) = (group.id, member.replica);
        match self.accepted(Command::MoveReplica { group, replica, place }) {
            Err(_) if may_rebuild => self.accepted(PlacementCommand::Rebuild { group, replica, place }.into()),
            verdict => verdict,
        }
    }

    /// Chooses disks for more members of these kinds, all or none. They count for the rest of the plan.
    pub(super) fn add(&mut self, group: &Group<'_>, more: &[MemberKind]) -> Result<Vec<(NodeId, DiskId)>, Blocked> {
        let larger: Group<'_> = self.places(group, more)?;
        let added: &[Member] = &larger.members[group.members.len()..];
        added.iter().for_each(|member| self.count(&larger, member, member.disk));
        Ok(added.iter().map(|member| (member.node, member.disk)).collect())
    }

    /// The group with more members of these kinds, each in its best place.
    pub(super) fn places<'g>(&self, group: &Group<'g>, more: &[MemberKind]) -> Result<Group<'g>, Blocked> {
        let mut larger: Group<'g> = group.clone();
        let before: usize = larger.members.len();
        larger
            .members
            .extend((0..).zip(more).map(|(number, kind)| unplaced(number, *kind)));
        for index in before..before + more.len() {
            let member: Member = larger.members[index];
            let best = self.best(&larger, &member, self.pool(group), |own| !own.node.drain.is_requested())?;
            let (node, disk) = best.place();
            larger.members[index] = Member { node, disk, ..member };
        }
        Ok(larger)
    }

    /// Counts a move of `member` to a disk.
    pub(super) fn count(&mut self, group: &Group<'_>, member: &Member, to: DiskId) {
        let beside: Vec<DiskId> = self.beside(group, member).iter().map(|own| own.disk.id).collect();
        let volume: Option<&VolumeRecord> = group.volume.filter(|_| !member.is_witness());
        self.layout
            .add(to, &beside, volume.map_or(0, |volume| volume.size_bytes));
        if !member.is_witness() {
            self.owed.add(self.catalogue, self.seen, group, to);
        }
        self.count_traffic(group, member, to);
        self.moving.insert(group.id);
    }
}
