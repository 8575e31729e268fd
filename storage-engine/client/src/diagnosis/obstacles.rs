//! What a volume waits for although enough of its replicas are up, as a remark after its name.

use std::collections::BTreeSet;

use cairn_api::control::{ClusterStatus, DiskCondition, Replica, ReplicaStatus, Volume};
use cairn_api::status::MemberRole;
use cairn_api::units::ByteSize;

/// The disks and regions on which writes wait for free space.
pub(super) struct FullDisks<'a>(BTreeSet<&'a str>);

impl<'a> FullDisks<'a> {
    pub(super) fn of(cluster: &'a ClusterStatus) -> Self {
        let disks = cluster
            .nodes
            .iter()
            .flat_map(|node| &node.info)
            .flat_map(|info| &info.disks);
        let full = disks.filter(|disk| matches!(disk.condition(), DiskCondition::Full | DiskCondition::NearlyFull));
        Self(full.map(|disk| disk.disk_id.as_str()).collect())
    }

    fn under(&self, volume: &Volume) -> impl Iterator<Item = String> {
        let full = volume
            .replicas
            .iter()
            .filter(|own| self.0.contains(own.disk_id.as_str()));
        full.map(|own| format!("its disk on {} is short of space", own.node))
    }

    /// The remark on a volume whose restore makes no progress.
    pub(super) fn of_restore(&self, volume: &Volume) -> String {
        super::witnesses::paused_restore(volume) + &remark(self.under(volume))
    }

    /// The remark on a volume that does not serve. Without a quorum of replicas, the missing nodes are the problem.
    pub(super) fn of_unavailable(&self, volume: &Volume) -> String {
        let (up, down): (Vec<&Replica>, Vec<&Replica>) = volume.replicas.iter().partition(|own| own.status.is_some());
        if volume.leader.is_empty() || up.len() <= down.len() {
            return of_degraded(volume);
        }
        let silent = down
            .iter()
            .map(|own| format!("the {} on {} does not answer", kind(own), own.node));
        let behind = volume.rebuilds.iter().map(|own| {
            format!(
                "the replica on {} has {} to catch up",
                own.node,
                ByteSize(own.left_bytes)
            )
        });
        remark(
            stuck_replicas(volume)
                .chain(silent)
                .chain(behind)
                .chain(self.under(volume)),
        )
    }
}

/// The remark on a degraded volume: the replicas that will not catch up automatically.
pub(super) fn of_degraded(volume: &Volume) -> String {
    remark(stuck_replicas(volume))
}

const fn kind(replica: &Replica) -> &'static str {
    if replica.witness { "witness" } else { "replica" }
}

/// Describes the replicas that answer and cannot keep up. One that campaigns although there is a leader answers on the
/// control network, but does not hear from that leader.
fn stuck_replicas(volume: &Volume) -> impl Iterator<Item = String> {
    volume.replicas.iter().filter_map(|replica| {
        let (status, node): (&ReplicaStatus, &str) = (replica.status.as_ref()?, &replica.node);
        if status.disk_unresponsive {
            Some(format!("its disk on {node} does not respond"))
        } else if status.lacking_bytes > 0 {
            let (kind, lacking): (&str, ByteSize) = (kind(replica), ByteSize(status.lacking_bytes));
            Some(format!("the {kind} on {node} needs {lacking} of free space to keep up"))
        } else {
            (status.role == MemberRole::Candidate && !volume.leader.is_empty())
                .then(|| format!("no link from its leader on {} to {node}", volume.leader))
        }
    })
}

fn remark(causes: impl Iterator<Item = String>) -> String {
    match Vec::from_iter(causes).join("; ") {
        none if none.is_empty() => none,
        causes => format!(" ({causes})"),
    }
}
