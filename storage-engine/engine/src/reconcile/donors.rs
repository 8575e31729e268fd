//! Keeps the former replicas on this engine's disks as donors, and drops them when [`cairn_catalogue::donors`] allows it.
//!
//! A core forgets that a replica is fenced when it restarts, and a new leader knows no donors. So both are repeated.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use cairn_api::control as api;
use cairn_api::ids::{DiskId, GroupId, ReplicaId};
use cairn_catalogue::donors::{self, Donor, Verdict};
use cairn_catalogue::duties::{self, Duty};
use cairn_catalogue::observation::ReplicaReport;
use cairn_catalogue::{Catalogue, VolumeRecord};
use cairn_core::event::{GroupStatus, Member, RepairStep};
use serde_json::{Value, json};
use tokio::time::{Instant, timeout};
use tonic::{Request, Status};

use super::task::Task;
use super::{repairs, replicas};
use crate::disks::DiskSet;
use crate::peers::survey::{self, Survey};
use crate::peers::{convert, on_leader, purge, route};
use crate::state::Engine;

/// How long a call to another engine may take.
const TIMEOUT: Duration = Duration::from_secs(5);
/// The pause between two offers to the same leader, since each offer makes it request all its lost blocks again.
const OFFER_PAUSE: Duration = Duration::from_secs(10);
/// For how long a demand for space counts. It outlasts the pauses of a client that repeats a failed write.
const WANTED_FOR: Duration = Duration::from_secs(30);

#[derive(Default)]
pub(super) struct DonorDriver {
    /// To which leader each donor was last offered, and when.
    offered: BTreeMap<ReplicaId, (ReplicaId, Instant)>,
    /// When each donor was first found.
    found: BTreeMap<ReplicaId, Instant>,
}

impl Task for DonorDriver {
    const BUSY_PAUSE: Duration = Duration::from_secs(1);
    const IDLE_PAUSE: Duration = Duration::from_secs(1);

    async fn pass(&mut self, engine: &Arc<Engine>) -> bool {
        let view: Arc<Catalogue> = engine.meta.view();
        let local: Vec<(DiskId, &VolumeRecord, GroupStatus)> = fence_all(&engine.disks, &view).await;
        let kept: BTreeSet<ReplicaId> = local.iter().map(|(.., status)| status.replica).collect();
        self.offered.retain(|replica, _| kept.contains(replica));
        self.found.retain(|replica, _| kept.contains(replica));
        if local.is_empty() {
            return false;
        }
        let volumes: Vec<&VolumeRecord> = local.iter().map(|(_, volume, _)| *volume).collect();
        let seen: Survey = survey::survey_volumes(engine, &view, &volumes, |_, holds| holds).await;
        let obstacles: BTreeSet<ReplicaId> = obstacles(engine).await;
        for (disk, volume, status) in local {
            let found: Instant = *self.found.entry(status.replica).or_insert_with(Instant::now);
            let retention_s: u64 = volume.policy.protection.bin_s.unwrap_or(engine.config.bin_retention_s);
            let is_early: bool = found.elapsed().as_secs() < retention_s;
            let donor = Donor {
                disk,
                is_fenced: donors::is_fenced(volume, &status),
                is_recent: is_early && !is_space_wanted(engine, disk).await,
                is_obstacle: obstacles.contains(&status.replica),
                has_read_errors: status.has_read_errors,
            };
            let leader: Option<(Member, &api::ReplicaStatus)> = survey::leader_of(volume, &seen);
            let report: Option<ReplicaReport> = leader.map(|(_, status)| convert::replica_report(status));
            let may_go: bool = match (donors::judge(&view, volume, donor, report.as_ref()), leader) {
                (Verdict::Drop, _) => true,
                (_, None) => false,
                (verdict, Some((leader, _))) => {
                    let request = api::OfferDonorRequest {
                        volume_id: volume.group.get(),
                        disk_id: disk.to_string(),
                        verify: verdict == Verdict::Verify,
                    };
                    self.offer(engine, status.replica, leader, request).await
                        && may_still_go(engine, &view, volume, donor).await
                }
            };
            let name: String = view.group_name(volume.group);
            if !may_go {
                continue;
            }
            match replicas::drop(engine, disk, &name, volume.group, status.replica)
                .await
                .map_err(|error| error.to_string())
            {
                Ok(()) => {
                    // This replica's space may be enough, so the next one is dropped only after a new measurement.
                    engine.fenced_wanted.lock().await.remove(&disk);
                    if donor.is_fenced && is_early {
                        audit_early_drop(engine, volume, donor);
                    }
                }
                Err(problem) => tracing::debug!(group = name, problem, "a former replica is not dropped yet"),
            }
        }
        true
    }
}

impl DonorDriver {
    /// Offers a former replica to the volume's leader. Returns whether a requested verification is complete.
    async fn offer(
        &mut self,
        engine: &Arc<Engine>,
        donor: ReplicaId,
        leader: Member,
        request: api::OfferDonorRequest,
    ) -> bool {
        let verifies: bool = request.verify;
        let is_fresh = |(to, at): &(ReplicaId, Instant)| *to == leader.replica && at.elapsed() < OFFER_PAUSE;
        if !verifies && self.offered.get(&donor).is_some_and(is_fresh) {
            return false;
        }
        match send(engine, leader, request).await {
            Ok(reply) => {
                if self.offered.insert(donor, (leader.replica, Instant::now())).is_none() {
                    tracing::info!(replica = %donor, "a former replica is kept, to supply corrupt blocks");
                }
                reply.verified
            }
            Err(status) => {
                tracing::debug!(replica = %donor, %status, "the volume's leader has not taken a donor");
                false
            }
        }
    }
}

/// Records that a fenced replica was dropped before the end of its retention.
fn audit_early_drop(engine: &Engine, volume: &VolumeRecord, donor: Donor) {
    let reason: &str = if donor.is_recent || donor.is_obstacle {
        "the volume's rebuild needs its disk"
    } else {
        "a write or a rebuild waits for its space"
    };
    let disk: String = donor.disk.whole().to_string();
    tracing::warn!(
        volume = volume.name,
        disk,
        reason,
        "a fenced replica was dropped before its time"
    );
    let what: Value = json!({"volume": volume.name, "disk_id": disk, "reason": reason});
    purge::audit(engine, "DropFencedReplica", what);
}

/// Decides again whether a donor may be dropped, since its verification may have found new lost blocks or read errors.
async fn may_still_go(engine: &Arc<Engine>, view: &Catalogue, volume: &VolumeRecord, mut donor: Donor) -> bool {
    let local: BTreeMap<DiskId, Vec<GroupStatus>> =
        survey::groups_by_disk(&engine.disks, Some(&[volume.group].into())).await;
    let Some(own) = local.get(&donor.disk).and_then(|found| found.first()) else {
        return false;
    };
    donor.has_read_errors = own.has_read_errors;
    let seen: Survey = survey::survey_volumes(engine, view, &[volume], |_, holds| holds).await;
    let report: Option<ReplicaReport> = survey::leader_of(volume, &seen).map(|(_, own)| convert::replica_report(own));
    donors::judge(view, volume, donor, report.as_ref()) != Verdict::Keep
}

/// Fences the donors on this engine's disks, and returns them.
async fn fence_all<'a>(disks: &DiskSet, view: &'a Catalogue) -> Vec<(DiskId, &'a VolumeRecord, GroupStatus)> {
    let serving: Vec<DiskId> = disks.serving().iter().map(|(disk, _)| *disk).collect();
    let former = serving.iter().flat_map(|disk| view.removed_from(*disk));
    let groups: BTreeSet<GroupId> = former.map(|(group, _)| group).collect();
    let mut found: Vec<(DiskId, &VolumeRecord, GroupStatus)> = Vec::new();
    if groups.is_empty() {
        return found;
    }
    for (disk, statuses) in survey::groups_by_disk(disks, Some(&groups)).await {
        let present: BTreeSet<(GroupId, ReplicaId)> =
            statuses.iter().map(|own| (own.spec.group, own.replica)).collect();
        let donating: BTreeSet<ReplicaId> = duties::of_former(view, disk, &present)
            .filter_map(|(duty, _, replica)| (duty == Duty::Donate).then_some(replica))
            .collect();
        for status in statuses.into_iter().filter(|own| donating.contains(&own.replica)) {
            if disks.is_unresponsive(disk) {
                break;
            }
            if let Err(status) = repairs::ask_core(disks, (disk, status.spec.group), RepairStep::Fence).await {
                tracing::debug!(%disk, %status, "a former replica is not fenced yet");
            }
            found.extend(
                view.volumes
                    .get(&status.spec.group)
                    .map(|volume| (disk, volume, status)),
            );
        }
    }
    found
}

/// Whether something waits for the space of the fenced replicas on this disk, as [`super::bin`] has measured it.
async fn is_space_wanted(engine: &Engine, disk: DiskId) -> bool {
    let wanted_at: Option<Instant> = engine.fenced_wanted.lock().await.get(&disk).copied();
    wanted_at.is_some_and(|at| at.elapsed() < WANTED_FOR)
}

/// The former replicas whose disks the planner needs for a rebuild.
async fn obstacles(engine: &Arc<Engine>) -> BTreeSet<ReplicaId> {
    let request: Request<api::GetHealthRequest> = Request::new(api::GetHealthRequest::default());
    let asked = async {
        on_leader!(engine, request, get_health, |engine, _request| async move {
            let obstacles: api::ReplicaIds = convert::obstacles(engine.planning.lock_planner().await.findings());
            Ok(api::Health {
                obstacles: Some(obstacles),
                ..api::Health::default()
            })
        })
    };
    let Ok(Ok(health)) = timeout(TIMEOUT, asked).await else {
        return BTreeSet::new();
    };
    let listed: api::ReplicaIds = health.into_inner().obstacles.unwrap_or_default();
    listed.ids.into_iter().map(ReplicaId).collect()
}

async fn send(
    engine: &Arc<Engine>,
    leader: Member,
    request: api::OfferDonorRequest,
) -> Result<api::OfferDonorReply, Status> {
    if leader.node == engine.node() {
        return repairs::take_offer(engine, &request).await;
    }
    let view: Arc<Catalogue> = engine.meta.view();
    let node = view.nodes.get(&leader.node);
    let node = node.ok_or_else(|| Status::unavailable("its node has left the cluster"))?;
    let mut client = engine.channels.client(&node.control_address)?;
    Ok(route::within(TIMEOUT, client.offer_donor(request)).await?.into_inner())
}
