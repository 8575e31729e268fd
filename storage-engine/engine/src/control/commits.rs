//! Whether a volume commits. Voters that respond may be a quorum and still commit nothing, because one of them cannot
//! catch up, or because they do not reach each other.
//!
//! A volume commits if a data replica leads it, has committed all that it had when it was first seen, and a quorum
//! follows it that far. An idle volume passes too: nothing keeps its next entry from committing.

use std::sync::Arc;
use std::time::Duration;

use cairn_api::control as api;
use cairn_catalogue::{Catalogue, Remains, VolumeRecord};
use cairn_core::event::Member;
use tokio::time::Instant;

use crate::peers::survey::{self, Survey};
use crate::state::Engine;

/// Long enough for two elections, each of which takes 1 to 3 s.
pub(super) const WATCHED_FOR: Duration = Duration::from_secs(6);
const PAUSE: Duration = Duration::from_millis(200);

/// Watches the volume until it is seen to commit, for at most [`WATCHED_FOR`]. The most recent of its replicas in
/// `found` names the voters.
pub(super) async fn watch(
    engine: &Arc<Engine>,
    catalogue: &Catalogue,
    volume: &VolumeRecord,
    found: &[Remains],
) -> bool {
    let own = found.iter().filter(|one| one.spec.group == volume.group);
    let voters: &[Member] = own.max_by_key(|one| one.recency()).map_or(&[], |one| &one.voters);
    let (end, mut goal): (Instant, Option<u64>) = (Instant::now() + WATCHED_FOR, None);
    loop {
        // The last survey begins after the end, so that a pause of this process is not taken for one of the volume.
        let is_last: bool = Instant::now() >= end;
        let seen: Survey = survey::survey(engine, catalogue, Some(volume)).await;
        if let Some((_, leader)) = survey::leader_of(volume, &seen)
            && has_committed(&seen, voters, leader, *goal.get_or_insert(leader.last))
        {
            return true;
        }
        if is_last {
            return false;
        }
        tokio::time::sleep(PAUSE).await;
    }
}

/// Whether the leader has committed the entry at `goal`, and a quorum that follows it has that entry.
fn has_committed(seen: &Survey, voters: &[Member], leader: &api::ReplicaStatus, goal: u64) -> bool {
    let follows = |voter: &&Member| {
        let status: Option<&api::ReplicaStatus> = seen.replicas.get(&voter.replica);
        seen.is_alive(voter.replica)
            && status.is_some_and(|own| own.leader_replica_id == leader.leader_replica_id && own.last >= goal)
    };
    leader.committed >= goal && voters.iter().filter(follows).count() * 2 > voters.len()
}

#[cfg(test)]
mod tests {
    use cairn_api::ids::ReplicaId;
    use cairn_api::status::MemberRole;
    use cairn_catalogue::samples::{disk, node};

    use super::*;

    fn status(role: MemberRole, leader_replica_id: u64, committed: u64, last: u64) -> api::ReplicaStatus {
        api::ReplicaStatus {
            role: role.name().to_owned(),
            leader_replica_id,
            committed,
            last,
            ..Default::default()
        }
    }

    #[test]
    fn a_voter_that_responds_counts_only_if_it_follows_the_leader_to_the_end_of_its_log() {
        let voters = [1, 2, 3].map(|number| Member::data(ReplicaId(number.into()), node(number), disk(number)));
        let commits = |committed: u64, follower: api::ReplicaStatus| {
            let leader = status(MemberRole::Leader, 1, committed, 50);
            let mut seen = Survey::default();
            seen.replicas = [(ReplicaId(1), leader.clone()), (ReplicaId(2), follower)].into();
            has_committed(&seen, &voters, &leader, 50)
        };
        let level = status(MemberRole::Follower, 1, 50, 50);
        assert!(commits(50, level.clone()));
        assert!(!commits(49, level.clone()), "the leader does not hear it");
        assert!(!commits(50, status(MemberRole::Follower, 1, 20, 20)), "it lags");
        assert!(!commits(50, status(MemberRole::Candidate, 0, 50, 50)), "it is cut off");
        let hung = api::ReplicaStatus {
            disk_unresponsive: true,
            ..level
        };
        assert!(!commits(50, hung));
    }
}
