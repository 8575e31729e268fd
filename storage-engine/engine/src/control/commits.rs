//! Whether a volume commits. Voters that respond may be a quorum and still commit nothing, because one of them cannot
//! catch up, or because they do not reach each other.
//!
//! A volume commits if a data replica leads it, has committed all that it had when it was first seen, and a quorum
//! follows it that far. An idle volume passes too: nothing keeps its next entry from committing. One that is only slow,
//! or in which a voter is catching up, *advances*, and needs no salvage either.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use cairn_api::control as api;
use cairn_api::ids::ReplicaId;
use cairn_catalogue::{Catalogue, Remains, VolumeRecord};
use cairn_core::event::Member;
use tokio::time::Instant;

use crate::peers::survey::{self, Survey};
use crate::state::Engine;

/// Long enough for two elections, each of which takes 1 to 3 s.
pub(super) const WATCHED_FOR: Duration = Duration::from_secs(6);
const PAUSE: Duration = Duration::from_millis(200);

/// A replica's commit index, and the blocks that it has of a state transfer.
type Position = (u64, u64);

/// Watches the volume for at most [`WATCHED_FOR`]. Returns the last survey if it stands still, and `None` as soon as it
/// commits or advances. The most recent of its replicas in `found` names the voters.
pub(super) async fn standstill(
    engine: &Arc<Engine>,
    catalogue: &Catalogue,
    volume: &VolumeRecord,
    found: &[Remains],
) -> Option<Survey> {
    let own: Vec<&Remains> = found.iter().filter(|one| one.spec.group == volume.group).collect();
    let voters: &[Member] = &own.iter().max_by_key(|one| one.recency())?.voters;
    let (end, mut goal): (Instant, Option<u64>) = (Instant::now() + WATCHED_FOR, None);
    let mut first: BTreeMap<ReplicaId, Position> = BTreeMap::new();
    loop {
        // The last survey begins after the end, so that a pause of this process is not taken for one of the volume.
        let is_last: bool = Instant::now() >= end;
        let seen: Survey = survey::survey(engine, catalogue, Some(volume)).await;
        let commits: bool = survey::leader_of(volume, &seen)
            .is_some_and(|(_, leader)| has_committed(&seen, voters, leader, *goal.get_or_insert(leader.last)));
        if commits || has_advanced(&seen, voters, &mut first) {
            return None;
        }
        if is_last {
            // An engine that is too busy to answer shows no standstill.
            let mut responding = own.iter().filter(|one| voters.contains(&one.member));
            let is_complete: bool = responding.all(|one| seen.replicas.contains_key(&one.member.replica));
            return is_complete.then_some(seen);
        }
        tokio::time::sleep(PAUSE).await;
    }
}

/// Whether a voter has got further than when it was `first` seen. One that lacks space only starts over and over.
fn has_advanced(seen: &Survey, voters: &[Member], first: &mut BTreeMap<ReplicaId, Position>) -> bool {
    voters.iter().any(|voter| {
        let status: Option<&api::ReplicaStatus> = seen.replicas.get(&voter.replica);
        status.filter(|own| own.lacking_bytes == 0).is_some_and(|own| {
            let now: Position = (own.committed, own.catch_up.map_or(0, |it| it.staged_blocks));
            now > *first.entry(voter.replica).or_insert(now)
        })
    })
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

    #[test]
    fn a_voter_advances_by_commits_or_a_transfer_that_fits() {
        let voters = [Member::data(ReplicaId(1), node(1), disk(1))];
        let mut first = BTreeMap::new();
        let mut advances = |committed: u64, last: u64, staged_blocks: u64, lacking_bytes: u64| {
            let own = api::ReplicaStatus {
                catch_up: Some(api::CatchUp {
                    staged_blocks,
                    ..Default::default()
                }),
                lacking_bytes,
                ..status(MemberRole::Follower, 2, committed, last)
            };
            let mut seen = Survey::default();
            seen.replicas.insert(ReplicaId(1), own);
            has_advanced(&seen, &voters, &mut first)
        };
        assert!(!advances(20, 20, 5, 0));
        assert!(!advances(20, 30, 5, 0), "its entries are not committed");
        assert!(!advances(20, 20, 6, 4096), "it lacks space");
        assert!(advances(20, 20, 6, 0) && advances(21, 21, 0, 0));
    }
}
