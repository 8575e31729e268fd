//! Compares a volume's replicas through its leader: on request, and for each scrub of a disk that has one of them.

use std::sync::Arc;
use std::time::Duration;

use cairn_api::control as api;
use cairn_api::features::Feature;
use cairn_api::ids::{DiskId, GroupId, ReplicaId};
use cairn_api::units::BLOCK_BYTES;
use cairn_catalogue::{Catalogue, VolumeRecord};
use cairn_core::event::{Command, CommandReply, ComparedReplica, Comparison, ComparisonPace, Difference, Member};
use tokio::sync::watch;
use tonic::{Request, Status};

use super::differences;
use super::volume_leader::{self, Found};
use crate::disks::{DiskThread, ask};
use crate::peers::{feature_gates, lookup, route};
use crate::state::Engine;
use crate::state::comparisons::Outcome;
use crate::tasks::spawn_boxed;

/// How long a call waits for its comparison before it replies that the comparison is still running.
const WAIT: Duration = Duration::from_secs(5);
/// How long a result is kept for a caller that has not fetched it.
const KEPT: Duration = Duration::from_secs(60);
/// The timeout of a comparison. It is long, because a core answers only when the comparison ends or fails.
const COMPARISON_TIME_MAX: Duration = Duration::from_hours(24);
/// How often a scrub tries to compare a volume, a second apart. That outlasts a leader election.
const SCRUB_ATTEMPTS: u32 = 5;

/// Serves `VerifyVolume` on any engine.
pub(super) async fn serve(
    engine: &Arc<Engine>,
    request: Request<api::VerifyVolumeRequest>,
) -> Result<api::Verification, Status> {
    route::require_cluster(engine)?;
    let mut asked: api::VerifyVolumeRequest = request.get_ref().clone();
    let catalogue: Arc<Catalogue> = route::catalogue_soon(engine).await?;
    let volume: &VolumeRecord = match asked.volume_id {
        0 => lookup::volume(&catalogue, &asked.name)?,
        id => (catalogue.volumes.get(&GroupId(id))).ok_or_else(|| Status::not_found("the volume was deleted"))?,
    };
    if let Some(node) = feature_gates::older_than(engine, &catalogue, Feature::Comparison).next() {
        return Err(Status::failed_precondition(format!(
            "engine '{}' is of an earlier release, which cannot compare replicas: upgrade it",
            node.name
        )));
    }
    asked.volume_id = volume.group.get();
    match volume_leader::find_of(engine, &request, Arc::clone(&catalogue), volume.clone()).await? {
        Found::Here(leader) => here(engine, &catalogue, volume, leader.thread, &asked).await,
        Found::Elsewhere(mut client) => Ok(client
            .verify_volume(route::forward(asked))
            .await
            .map_err(route::relayed)?
            .into_inner()),
    }
}

async fn here(
    engine: &Arc<Engine>,
    catalogue: &Catalogue,
    volume: &VolumeRecord,
    thread: Arc<dyn DiskThread>,
    asked: &api::VerifyVolumeRequest,
) -> Result<api::Verification, Status> {
    let key: (GroupId, u64) = (volume.group, asked.request_id);
    let pace: ComparisonPace = match asked.background {
        true => ComparisonPace::Background,
        false => ComparisonPace::Full,
    };
    let mut outcome: Outcome = (engine.comparisons.lock().volumes.entry(key))
        .or_insert_with(|| begin(Arc::clone(engine), thread, key, pace))
        .clone();
    let _ = tokio::time::timeout(WAIT, outcome.wait_for(Option::is_some)).await;
    let Some(result) = outcome.borrow().clone() else {
        return Ok(api::Verification::default());
    };
    engine.comparisons.lock().volumes.remove(&key);
    let comparison: Comparison = match result {
        Ok(CommandReply::Compared(comparison)) => comparison,
        Ok(other) => return Err(Status::internal(format!("a comparison has ended with {other:?}"))),
        Err(error) => {
            return Err(Status::unavailable(format!("volume '{}': {error}", volume.name)));
        }
    };
    let different = comparison.followers.iter().filter(|one| one.differs());
    let difference = Difference {
        generation: volume.member_changes.generation(),
        set_aside: different.map(|one| one.replica).collect(),
    };
    // Report before replying, so that the volume's status already shows the difference.
    if volume.is_news(comparison.leader, &difference) {
        differences::report(engine, volume.group, comparison.leader, &difference).await;
    }
    Ok(verification(catalogue, volume, &comparison))
}

fn begin(engine: Arc<Engine>, thread: Arc<dyn DiskThread>, key: (GroupId, u64), pace: ComparisonPace) -> Outcome {
    let (sender, outcome) = watch::channel(None);
    spawn_boxed(async move {
        sender.send_replace(Some(
            ask(&thread, Command::Compare(key.0, pace), COMPARISON_TIME_MAX).await,
        ));
        if tokio::time::timeout(KEPT, sender.closed()).await.is_err() {
            engine.comparisons.lock().volumes.remove(&key);
        }
    });
    outcome
}

fn verification(catalogue: &Catalogue, volume: &VolumeRecord, comparison: &Comparison) -> api::Verification {
    let mut others: Vec<u64> = Vec::new();
    let mut describe = |member: Member| {
        let found: Option<&ComparedReplica> = comparison.followers.iter().find(|one| one.replica == member.replica);
        let different: Option<&ComparedReplica> = found.filter(|one| one.differs());
        others.extend(different.map(|one| one.version).filter(|own| !others.contains(own)));
        let version: usize = match different {
            Some(one) => 2 + others.iter().take_while(|own| **own != one.version).count(),
            None => (found.is_some() || member.replica == comparison.leader).into(),
        };
        let extent = |range: &std::ops::Range<u64>| {
            let offset: u64 = range.start * BLOCK_BYTES;
            api::ByteRange {
                offset,
                length: (range.end * BLOCK_BYTES).min(volume.size_bytes).saturating_sub(offset),
            }
        };
        api::VerifiedReplica {
            replica_id: member.replica.get(),
            node: catalogue.node_name(member.node),
            disk_id: member.disk.to_string(),
            version: u32::try_from(version).unwrap_or(u32::MAX),
            set_aside: different.is_some() || volume.member_changes.set_aside.contains(&member.replica),
            state_differs: different.is_some_and(|one| one.is_state_different),
            different_bytes: different
                .map_or(0, |one| one.different_blocks * BLOCK_BYTES)
                .min(volume.size_bytes),
            ranges: different.iter().flat_map(|one| &one.ranges).map(extent).collect(),
        }
    };
    let has_taken_part = |replica: ReplicaId| {
        replica == comparison.leader || comparison.followers.iter().any(|one| one.replica == replica)
    };
    // A new replica that is still being filled is listed only if it took part in the comparison.
    let members = volume
        .members_and_coming()
        .filter(|member| !member.is_witness() && (has_taken_part(member.replica) || volume.members().contains(member)));
    api::Verification {
        done: true,
        index: comparison.index.get(),
        replicas: members.map(&mut describe).collect(),
    }
}

/// Starts comparing the volumes of a disk or region whose scrub a user has requested.
pub(super) fn begin_with_scrub(engine: &Arc<Engine>, disk: DiskId) {
    engine.comparisons.lock().requested.insert(disk);
    compare_disk(engine, disk);
}

/// Called when a scrub pass has ended. After an automatic pass, it starts comparing the disk's volumes.
pub(crate) fn follow_scrub(engine: &Arc<Engine>, disk: DiskId) {
    let was_requested: bool = engine.comparisons.lock().requested.remove(&disk);
    if !was_requested && !engine.signals.is_draining() && !is_comparing(engine, disk) {
        compare_disk(engine, disk);
    }
}

pub(super) fn stop_with_scrub(engine: &Engine, disk: DiskId) {
    let mut running = engine.comparisons.lock();
    running.requested.remove(&disk);
    running.disks.remove(&disk).inspect(|task| task.abort());
}

pub(super) fn is_comparing(engine: &Engine, disk: DiskId) -> bool {
    let running = engine.comparisons.lock();
    running.disks.get(&disk).is_some_and(|task| !task.is_finished())
}

/// The names of the volumes of which the last scrub of a disk has not compared all replicas.
pub(super) fn uncompared(engine: &Engine, disk: DiskId) -> Vec<String> {
    let (view, running) = (engine.meta.view(), engine.comparisons.lock());
    let regions = running
        .uncompared
        .iter()
        .filter(|(region, _)| region.whole() == disk.whole());
    let volumes = regions
        .flat_map(|(_, groups)| groups)
        .filter_map(|group| view.volumes.get(group));
    volumes.map(|volume| volume.name.clone()).collect()
}

/// Compares the volumes on a disk one after the other, from the first.
fn compare_disk(engine: &Arc<Engine>, disk: DiskId) {
    let view: Arc<Catalogue> = engine.meta.view();
    let volumes = view.replicas_on(disk).map(|(volume, _)| volume);
    let volumes = volumes.filter(|volume| !volume.deleting && volume.shape().data > 1);
    let groups: Vec<GroupId> = volumes.map(|volume| volume.group).collect();
    let is_possible: bool = feature_gates::are_known(engine, &view, Feature::Comparison);
    let own: Arc<Engine> = Arc::clone(engine);
    let task = spawn_boxed(async move {
        let mut uncompared: Vec<GroupId> = Vec::new();
        for group in groups {
            if !(is_possible && compare_for_scrub(&own, disk, group).await) {
                uncompared.push(group);
            }
        }
        own.comparisons.lock().uncompared.insert(disk, uncompared);
    });
    (engine.comparisons.lock().disks.insert(disk, task)).inspect(|earlier| earlier.abort());
}

/// Returns whether all replicas were compared.
async fn compare_for_scrub(engine: &Arc<Engine>, disk: DiskId, group: GroupId) -> bool {
    let request = api::VerifyVolumeRequest {
        volume_id: group.get(),
        request_id: getrandom::u64().unwrap_or_default(),
        background: true,
        ..Default::default()
    };
    let is_left_out = |one: &api::VerifiedReplica| one.version == 0 && one.disk_id == disk.to_string();
    let mut attempts: u32 = 0;
    let found: api::Verification = loop {
        let problem: String = match serve(engine, Request::new(request.clone())).await {
            Ok(found) if !found.done => continue,
            Ok(found) if found.replicas.iter().any(is_left_out) => "the replica on this disk is behind".to_owned(),
            Ok(found) => break found,
            Err(status) => status.message().to_owned(),
        };
        attempts += 1;
        if attempts == SCRUB_ATTEMPTS {
            tracing::warn!(%group, problem, "the scrub cannot compare a volume's replicas");
            return false;
        }
        tokio::time::sleep(Duration::from_secs(1)).await;
    };
    if found.replicas.iter().any(|replica| replica.set_aside) {
        // The scrub's result is read from this engine's copy of the catalogue.
        let is_known = |view: &Arc<Catalogue>| view.volumes.get(&group).is_none_or(|own| own.difference().is_some());
        let _ = tokio::time::timeout(WAIT, engine.meta.watch_view().wait_for(is_known)).await;
    }
    found.replicas.iter().all(|replica| replica.version != 0)
}
