//! The observed state: what engines report about disks and replicas in one poll by the meta leader. The catalogue is the desired state.

use std::collections::{BTreeMap, BTreeSet};

use cairn_api::holder::Holder;
use cairn_api::ids::{DiskId, LogIndex, NodeId, ReplicaId};
use cairn_api::units::BLOCK_BYTES;
use cairn_core::event::{GroupStatus, Member, Role};

use crate::group::Group;
use crate::rebuilds::RebuildProgress;
use crate::steps::WITNESS_BEHIND_MAX;
use crate::vote::Verdict;

/// The description of a replica that is reachable but lags.
pub(crate) const CATCHING_UP: &str = "is catching up";

/// Why a node's disks cannot be used. Each text follows the node's name.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
#[allow(missing_docs, reason = "each message describes its case")]
pub enum NodeProblem {
    #[error("does not answer")]
    Unreachable,
    #[error("does not answer, another engine does")]
    OtherEngine,
    #[error("{}", cairn_api::features::TOO_OLD)]
    TooOld,
    #[error("is stopping")]
    Stopping,
}

/// A node's answer to the meta leader's latest poll.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct NodeReport {
    /// The node.
    pub node: NodeId,
    /// The node's usable disks with their free bytes, or why there are none.
    pub disks: Result<Vec<(DiskId, u64)>, NodeProblem>,
}

/// A replica's role in its group, as the replica itself reports it.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum ReplicaRole {
    /// The replica leads, in this term.
    Leader(u64),
    /// The replica is a follower or a candidate.
    #[default]
    Voter,
    /// The replica does not vote yet.
    Learner,
    /// The replica will never vote again: it was removed, or has disappeared from its disk.
    Void,
}

/// What an engine says of a replica.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct ReplicaReport {
    /// The replica's role in its group.
    pub role: ReplicaRole,
    /// The space that the replica takes on its disk, including its snapshots.
    pub stored_bytes: u64,
    /// The part of `stored_bytes` that the volume's present content uses.
    pub allocated_bytes: u64,
    /// The part of `stored_bytes` that any snapshot uses.
    pub snapshotted_bytes: u64,
    /// Whether the replica's disk lacks the free space that it needs to keep up.
    pub lacks_room: bool,
    /// Whether the replica hears from no leader, and is campaigning.
    pub is_candidate: bool,
    /// A counter that rises as the replica receives log entries or a state transfer.
    pub progress: u128,
    /// The offset up to which a clone is flattened.
    pub filled_bytes: u64,
    /// Who has the volume attached.
    pub holder: Option<Holder>,
    /// On the leader, the members that are unreachable or lagging. Only the leader sees all of them at one instant.
    pub lagging: Vec<ReplicaId>,
    /// On the leader, the members that are catching up, with how much of its log each lacks.
    pub backlogs: Vec<(ReplicaId, RebuildProgress)>,
    /// On the leader, whether it delays writes so that a rebuild converges.
    pub is_slowing_writes: bool,
    /// The bytes still to arrive of a state transfer that the replica is receiving.
    pub state_left_bytes: Option<u64>,
    /// Whether the replica lists corrupt blocks of which no replica could supply an intact copy.
    pub has_lost_blocks: bool,
    /// How many salvages the replica's history has had. On a fenced replica it is lower than the volume's.
    pub generation: u8,
}

impl ReplicaReport {
    /// The value of the `progress` field. It orders by the last log entry first, because each pass of a state transfer
    /// counts its blocks from 0.
    pub fn progress(last: u64, staged_blocks: Option<u64>) -> u128 {
        u128::from(last) << u64::BITS | u128::from(staged_blocks.unwrap_or(0))
    }

    /// The progress of this replica's rebuild, if its leader is bringing it up to date.
    pub fn rebuild(&self, id: ReplicaId, leader: &Self) -> Option<RebuildProgress> {
        let (_, log): &(ReplicaId, RebuildProgress) = leader.backlogs.iter().find(|(replica, _)| *replica == id)?;
        let left_bytes: u64 = match self.state_left_bytes {
            Some(state_bytes) => state_bytes + log.left_bytes,
            // The replica's state transfer may not have begun yet.
            None => log
                .left_bytes
                .max(leader.stored_bytes.saturating_sub(self.stored_bytes)),
        };
        Some(RebuildProgress { left_bytes, ..*log })
    }

    /// On the leader, whether a write that needs this member would wait for longer than a failover takes.
    pub fn finds_far_behind(&self, id: ReplicaId) -> bool {
        const WAIT_S_MAX: u64 = 5;
        /// The rate that is assumed for a member that has only just returned.
        const BYTES_PER_S_MIN: u64 = 4 << 20;
        self.backlogs
            .iter()
            .any(|(replica, log)| *replica == id && log.left_bytes / log.bytes_per_s.max(BYTES_PER_S_MIN) > WAIT_S_MAX)
    }

    /// Why this replica is not up to date; `None` if it is. Health, drain approvals and so upgrades all use this one
    /// rule.
    ///
    /// Only the leader can tell: a count of entries says nothing of their bytes, and the replicas' own reports are of
    /// different instants.
    pub fn trouble(&self, id: ReplicaId, leader: Option<&Self>) -> Option<&'static str> {
        match (self.role, leader) {
            (ReplicaRole::Void, _) => Some("has lost its replica"),
            _ if self.lacks_room => Some("has no space to keep up"),
            (_, None) => Some("knows no leader"),
            (ReplicaRole::Learner, _) => Some(CATCHING_UP),
            (_, Some(leader)) if !leader.lagging.contains(&id) => None,
            _ if self.is_candidate => Some("does not reach its leader"),
            _ => Some(CATCHING_UP),
        }
    }

    /// Builds the report from the replica's status in the core.
    pub fn of(status: &GroupStatus) -> Self {
        let is_behind = |(replica, matched): &&(ReplicaId, LogIndex)| {
            // A witness gets entries in batches, and may trail the log's start: a state without blocks replaces them.
            let is_late: bool = match status.membership.is_witness(*replica) {
                true => matched.get() == 0 || matched.get() + WITNESS_BEHIND_MAX < status.committed.get(),
                false => matched.get() < status.first.get().saturating_sub(1).max(1),
            };
            is_late || status.silent.contains(replica) || status.behind.contains(replica)
        };
        Self {
            role: match status.role {
                _ if status.membership.was_removed(status.replica) => ReplicaRole::Void,
                _ if !status.membership.is_voter(status.replica) => ReplicaRole::Learner,
                Role::Leader => ReplicaRole::Leader(status.term.get()),
                Role::Follower | Role::Candidate => ReplicaRole::Voter,
            },
            stored_bytes: status.space.stored() * BLOCK_BYTES,
            allocated_bytes: status.space.allocated * BLOCK_BYTES,
            snapshotted_bytes: (status.space.shared + status.space.snapshots + status.space.merging) * BLOCK_BYTES,
            lacks_room: status.lacking_blocks > 0,
            generation: status.membership.generation(),
            is_candidate: status.role == Role::Candidate,
            progress: Self::progress(
                status.last.get(),
                status.catch_up.map(|catch_up| catch_up.staged_blocks),
            ),
            filled_bytes: status.filled_blocks.saturating_mul(BLOCK_BYTES),
            holder: Some(status.holder).filter(|holder| !holder.is_nobody()),
            backlogs: status
                .backlogs
                .iter()
                .map(|own| {
                    (
                        own.replica,
                        RebuildProgress {
                            bytes_per_s: own.bytes_per_s,
                            left_bytes: own.log_bytes,
                        },
                    )
                })
                .collect(),
            is_slowing_writes: status.is_slowing_writes,
            has_lost_blocks: !status.lost.is_empty(),
            state_left_bytes: status
                .catch_up
                .map(|own| own.blocks.saturating_sub(own.staged_blocks) * BLOCK_BYTES),
            lagging: status
                .matched
                .iter()
                .filter(is_behind)
                .map(|(replica, _)| *replica)
                .collect(),
        }
    }
}

/// The result of one poll of the cluster. It is taken after the catalogue that it is compared with.
#[derive(Clone, Debug, Default)]
pub struct Observation {
    /// What each node answered.
    pub nodes: Vec<NodeReport>,
    /// The disks in service, with the most data that each can store.
    pub capacities: BTreeMap<DiskId, u64>,
    /// The bytes that the bin takes on each disk. They count as free.
    pub binned: BTreeMap<DiskId, u64>,
    /// Disks that their engines are opening, which may take minutes.
    pub recovering: BTreeSet<DiskId>,
    /// Disks that their engines report as failed.
    pub failed: BTreeSet<DiskId>,
    /// Disks in service that their engines expect to fail. They take no new replicas, and are evacuated.
    pub failing: BTreeSet<DiskId>,
    /// Failing disks that may not open again once their engine has stopped.
    pub fragile: BTreeSet<DiskId>,
    /// The failure detector's verdict on each node.
    pub verdicts: BTreeMap<NodeId, Verdict>,
    /// Nodes that answer, but are cut off from the replication network. They take no replicas.
    pub isolated: BTreeSet<NodeId>,
    /// Nodes that run the previous release, and so have older rules.
    pub outdated: BTreeSet<NodeId>,
    /// The report of each replica that an engine has.
    pub replicas: BTreeMap<ReplicaId, ReplicaReport>,
}

impl Observation {
    /// Whether the disk is in service.
    pub fn serves(&self, disk: DiskId) -> bool {
        self.capacities.contains_key(&disk)
    }

    /// Whether the disk is in service, or is being opened.
    pub(crate) fn is_alive(&self, disk: DiskId) -> bool {
        self.serves(disk) || self.recovering.contains(&disk)
    }

    /// Whether a quorum of the group's members is reachable and has its replica, even during an election.
    pub fn has_quorum(&self, group: &Group<'_>) -> bool {
        let is_there = |member: &&Member| self.serves(member.disk) && !self.is_void(member);
        group.members.iter().filter(is_there).count() * 2 > group.members.len()
    }

    /// Whether the member is known never to vote again.
    pub(crate) fn is_void(&self, member: &Member) -> bool {
        self.replicas
            .get(&member.replica)
            .is_some_and(|own| own.role == ReplicaRole::Void)
    }

    /// The free space of a disk, if it is in service.
    pub(crate) fn free_bytes(&self, disk: DiskId) -> Option<u64> {
        let mut disks = self.nodes.iter().flat_map(|report| &report.disks).flatten();
        disks.find(|(own, _)| *own == disk).map(|(_, bytes)| *bytes)
    }

    /// The group's leader. A deposed one may still claim to lead, so the highest term wins. A witness that leads is
    /// ignored, since it serves no I/O.
    pub(crate) fn leader(&self, group: &Group<'_>) -> Option<(Member, &ReplicaReport)> {
        let leaving = group
            .changes
            .moves
            .iter()
            .flat_map(|replica_move| &replica_move.leaving);
        let leaders = group
            .all()
            .chain(leaving)
            .filter(|member| !member.is_witness())
            .filter_map(|member| {
                let report = self.replicas.get(&member.replica)?;
                let ReplicaRole::Leader(term) = report.role else {
                    return None;
                };
                Some((term, (*member, report)))
            });
        leaders.max_by_key(|(term, _)| *term).map(|(_, leader)| leader)
    }

    /// Why a member does not count towards a quorum now; `None` if it does.
    pub(crate) fn trouble(&self, group: &Group<'_>, member: &Member) -> Option<&'static str> {
        if group.changes.set_aside.contains(&member.replica) && self.answer(member).is_some() {
            return Some("differs from the version that clients use");
        }
        self.trouble_with_writes(group, member)
    }

    /// Why a member acknowledges no writes now. One that is set aside for differing data still acknowledges them.
    pub(crate) fn trouble_with_writes(&self, group: &Group<'_>, member: &Member) -> Option<&'static str> {
        let Some(report) = self.answer(member) else {
            return Some("does not answer");
        };
        report.trouble(member.replica, self.leader(group).map(|(_, leader)| leader))
    }

    fn answer(&self, member: &Member) -> Option<&ReplicaReport> {
        self.replicas.get(&member.replica).filter(|_| self.serves(member.disk))
    }

    /// Whether the group is healthy: all members are up to date, and none is joining or leaving.
    pub(crate) fn is_whole(&self, group: &Group<'_>) -> bool {
        !group.changes.is_under_way() && group.members.iter().all(|member| self.trouble(group, member).is_none())
    }

    /// The space that one replica of the group takes on a disk.
    pub(crate) fn stored_bytes(&self, group: &Group<'_>) -> u64 {
        let reports = group.all().filter_map(|member| self.replicas.get(&member.replica));
        reports.map(|report| report.stored_bytes).max().unwrap_or(0)
    }

    /// The bytes that must be copied to a new member of the same kind as `member`.
    pub(crate) fn copied_bytes(&self, group: &Group<'_>, member: &Member) -> u64 {
        if member.is_witness() {
            0
        } else {
            self.stored_bytes(group)
        }
    }
}
