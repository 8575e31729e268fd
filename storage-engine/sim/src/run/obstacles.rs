//! What may keep a volume from serving, or its work from ending. The cores and their ledgers are asked, not what the run has planned.
//!
//! A lack of space excuses a volume only if a replica's status names it, because the status is all that a person has to go by.

use cairn_api::ids::GroupId;
use cairn_core::event::{Base, GroupStatus, Member, Role, SpaceStatus};
use cairn_core::membership::Membership;

use super::ScenarioRun;
use crate::scenario::Fate;

/// A disk with fewer free blocks may refuse an entry: each writer has only a share of what is left beyond a margin.
const FULL_WITHIN_BLOCKS: u64 = 3072;

/// What has been admitted, and must end.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Work {
    Revert,
    Restore,
    Flatten,
    Snapshot,
    Expansion,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Obstacle {
    NoQuorum,
    /// A stranded node still leads with the witness. The healed data replica cannot reach it, and cannot replace it.
    LedThroughWitness,
    /// A replica that the quorum needs has fallen behind, and its disk cannot hold the volume.
    ReplicaDoesNotFit,
    /// A data replica is missing, and the witness has no space for what it misses.
    WitnessFull,
    /// A revert, a restore or a flattening has filled a disk.
    DiskFull,
    /// Unreadable blocks keep a disk's garbage from being collected. Its writes fail after a minute.
    SpacePinned,
    /// The charge for the uncommitted entries of volumes without a quorum takes a disk beyond its capacity.
    InDebt,
}

impl ScenarioRun<'_> {
    /// Whether most of these voters have healed.
    pub(super) fn is_quorum(&self, voters: &[Member]) -> bool {
        let healed = voters
            .iter()
            .filter(|voter| self.is_healed(self.cluster.number_of(voter.disk)));
        2 * healed.count() > voters.len()
    }

    /// The newest members of a group that one of these nodes has applied.
    fn newest_members(&self, group: GroupId, nodes: &[usize]) -> Option<&Membership> {
        let cores = nodes.iter().filter_map(|node| self.cluster.nodes[*node].core.as_ref());
        cores
            .filter_map(|core| core.membership(group))
            .max_by_key(|members| members.revision)
    }

    /// The healed nodes that have the replicas of these members.
    fn holders(&self, group: GroupId, members: &[Member]) -> Vec<usize> {
        let holder = |member: &Member| {
            let node: usize = Some(self.cluster.number_of(member.disk)).filter(|node| self.is_healed(*node))?;
            (self.cluster.nodes[node].core.as_ref()?.replica(group)?.replica() == member.replica).then_some(node)
        };
        members.iter().filter_map(holder).collect()
    }

    /// Whether the healed nodes are a quorum of the voters that they know, and of the newest that anybody knows.
    pub(super) fn has_quorum(&self, volume: usize) -> bool {
        let group: GroupId = self.group_of(volume);
        let known = [self.healed(), self.present()].map(|nodes| self.newest_members(group, &nodes));
        known.iter().all(|members| {
            members.is_some_and(|members| 2 * self.holders(group, &members.voters).len() > members.voters.len())
        })
    }

    pub(super) fn work(&self, volume: usize) -> Option<Work> {
        let (own, group) = (&self.volumes[volume], self.group_of(volume));
        let cores = self
            .healed()
            .into_iter()
            .filter_map(|node| self.cluster.nodes[node].core.as_ref());
        let replica = cores
            .filter_map(|core| core.replica(group))
            .max_by_key(|replica| replica.applied());
        let work: [(Work, bool); 5] = [
            (
                Work::Revert,
                replica.is_some_and(|replica| replica.holder().revert().is_some()),
            ),
            (Work::Restore, own.restore.is_some()),
            (
                Work::Flatten,
                self.maps(volume).all(|map| map.base().is_some() || map.is_witness()),
            ),
            (
                Work::Snapshot,
                own.snapshots.wanted.is_some() || own.snapshots.points.revert.is_some(),
            ),
            (Work::Expansion, own.is_growing),
        ];
        work.into_iter().find_map(|(work, is_open)| is_open.then_some(work))
    }

    pub(super) fn obstacle(&mut self, volume: usize) -> Option<Obstacle> {
        let group: GroupId = self.group_of(volume);
        if !self.has_quorum(volume) {
            return Some(Obstacle::NoQuorum);
        }
        let members: Membership = self.newest_members(group, &self.healed())?.clone();
        let leader: Option<usize> = self.cluster.leader(group);
        let stranded: Option<usize> =
            leader.filter(|leader| !self.is_healed(*leader) && self.scenario.fate == Fate::Unchanged);
        if members.has_voting_witness() && stranded.is_some() {
            return Some(Obstacle::LedThroughWitness);
        }
        let mut voters: Vec<usize> = self.holders(group, &members.voters);
        // A stranded node that has no fault goes on as a voter.
        let others = members.voters.iter().map(|voter| self.cluster.number_of(voter.disk));
        let takes_part = |node: &usize| {
            let own = &self.cluster.nodes[*node];
            let is_led: bool = own.leaders.get(&group).is_some_and(|(leader, _)| leader.is_some());
            self.scenario.fate == Fate::Unchanged
                && !self.is_healed(*node)
                && is_led
                && own.paused_until <= self.cluster.now
        };
        let healed: usize = voters.len();
        voters.extend(others.filter(takes_part));
        let states: Vec<GroupStatus> = voters.iter().map(|node| self.cluster.status(*node, group)).collect();
        let mut short: Vec<usize> = self.cluster.short_of_room(&voters[..healed], group);
        // Nothing is discarded for a witness, so both versions must fit.
        if states
            .iter()
            .any(|state| state.mirrored.is_some() && state.role == Role::Leader)
        {
            short.extend(
                voters
                    .iter()
                    .zip(&states)
                    .filter(|(_, state)| state.lacking_blocks > 0)
                    .map(|(node, _)| node),
            );
        }
        let fitting: usize = voters[..healed].iter().filter(|node| !short.contains(node)).count();
        if 2 * fitting <= members.voters.len() && states.iter().any(|state| state.lacking_blocks > 0) {
            return Some(Obstacle::ReplicaDoesNotFit);
        }
        let work: Option<Work> = self.work(volume);
        if let Some(full) = self.full_disk(volume, (&voters, &states), healed < members.voters.len()) {
            return Some(full);
        }
        // A clone reads through its source.
        let base: Option<Base> = self.volumes[volume]
            .created
            .base
            .filter(|_| work == Some(Work::Flatten));
        self.obstacle(self.volume_of(base?.group)?)
    }

    /// What the disks of these voters, which have these states, are too full for.
    fn full_disk(
        &mut self,
        volume: usize,
        (voters, states): (&[usize], &[GroupStatus]),
        is_degraded: bool,
    ) -> Option<Obstacle> {
        let work: Option<Work> = self.work(volume);
        for (node, state) in voters.iter().zip(states) {
            let space: SpaceStatus = self.cluster.space_of(*node);
            let is_witness: bool = state.mirrored.is_some();
            // A witness leaves its neighbours as much as it has.
            let left: u64 = FULL_WITHIN_BLOCKS + u64::from(is_witness) * state.space.stored();
            let is_full: bool = space.used_blocks() + space.transfer_blocks + left > space.capacity_blocks;
            let waits: bool = states.iter().any(|state| state.is_witness_full) && !self.volumes[volume].plan.goes_alone;
            // Copying in the background leaves most of a witness to the clients.
            let yields: bool =
                matches!(work, Some(Work::Restore | Work::Flatten)) && is_degraded && self.scenario.has_small_disks();
            if is_witness && (waits && is_full || yields) {
                return Some(Obstacle::WitnessFull);
            }
            if space.pinned_blocks > 0 {
                return Some(Obstacle::SpacePinned);
            }
            if space.charged_blocks > 0 && space.used_blocks() > space.capacity_blocks {
                return Some(Obstacle::InDebt);
            }
            let is_named: bool = match work {
                Some(Work::Revert) => states.iter().any(|state| state.history.obstacle.is_some()),
                work => matches!(work, Some(Work::Restore | Work::Flatten)),
            };
            if is_full && is_named && !is_witness {
                return Some(Obstacle::DiskFull);
            }
        }
        None
    }
}
