//! Former replicas supply blocks to their volume's leader, until [`cairn_catalogue::donors`] lets them be dropped.

use cairn_api::ids::{DiskId, GroupId, ReplicaId};
use cairn_catalogue::donors::{self, Donor, Verdict};
use cairn_catalogue::observation::ReplicaReport;
use cairn_catalogue::{Catalogue, VolumeRecord};
use cairn_core::event::{Command, CommandId, GroupStatus, Member, RepairStep, Role};

use crate::cluster::disk_id;
use crate::run::ScenarioRun;

impl ScenarioRun<'_> {
    /// Fences a node's former replica and offers it; whether it may be dropped now.
    pub(super) fn donate(&mut self, node: usize, view: &Catalogue, group: GroupId, replica: ReplicaId) -> bool {
        self.cluster.tell(node, Command::Repair(group, RepairStep::Fence));
        let volume: &VolumeRecord = &view.volumes[&group];
        let planner = self
            .leader_of(node)
            .and_then(|leader| self.reach(node, leader)?.planner.as_ref());
        let donor: Donor = Donor {
            disk: disk_id(node),
            // As with a retention of 0, so that a run comes to rest.
            is_recent: false,
            is_obstacle: planner.is_some_and(|planner| planner.findings().obstacles.contains(&replica)),
            is_fenced: donors::is_fenced(volume, &self.engine(node).groups[&group]),
            has_read_errors: self.engine(node).groups[&group].has_read_errors,
        };
        let leader: Option<(usize, ReplicaReport)> = volume
            .members_and_coming()
            .filter_map(|member| self.status_of(node, group, member))
            .filter(|(_, status)| status.role == Role::Leader)
            .max_by_key(|(_, status)| status.term)
            .map(|(leader, status)| (leader, ReplicaReport::of(status)));
        let verdict: Verdict = donors::judge(view, volume, donor, leader.as_ref().map(|(_, report)| report));
        let Some((leader, _)) = leader.filter(|_| verdict != Verdict::Drop) else {
            return verdict == Verdict::Drop;
        };
        if verdict == Verdict::Verify && self.engine(leader).verified.contains(&(group, donor.disk)) {
            self.note("former replicas dropped after a verification", replica);
            return true;
        }
        let answering = volume
            .member_changes
            .removed
            .iter()
            .filter(|member| self.status_of(leader, group, **member).is_some());
        let disks: Vec<DiskId> = answering.map(|member| member.disk).collect();
        self.cluster
            .tell(leader, Command::Repair(group, RepairStep::SetDonors(disks)));
        if verdict == Verdict::Verify {
            let id: CommandId = self
                .cluster
                .start_command(leader, Command::Repair(group, RepairStep::Verify));
            self.engine(leader).verifying.insert(id, (group, donor.disk));
        }
        false
    }

    /// A replica's node and state, if that node answers.
    fn status_of(&self, asker: usize, group: GroupId, member: Member) -> Option<(usize, &GroupStatus)> {
        let node: usize = self.number(member.node);
        let status: &GroupStatus = self.reach(asker, node)?.groups.get(&group)?;
        (status.replica == member.replica && self.cluster.nodes[node].is_running()).then_some((node, status))
    }
}
