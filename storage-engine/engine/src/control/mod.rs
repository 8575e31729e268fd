//! The gRPC service of `api/proto/control.proto`. Any engine answers any request; what the catalogue must decide goes to the
//! meta group's leader ([`route`]).

mod activity;
mod admission;
pub(crate) mod attach;
mod bin;
mod catalogue_watch;
pub mod clones;
mod cluster;
mod commits;
mod create_snapshot;
mod create_volume;
mod deletion_plan;
mod devices;
mod diff;
pub(crate) mod differences;
mod directory;
mod disk_removal;
mod drains;
pub mod encryption;
mod freeze;
mod health;
mod hung;
mod inheritance;
mod iscsi;
mod lost_blocks;
mod mounts;
mod moves;
mod new_volume;
mod node_removal;
mod overcommit;
mod points;
mod portals;
mod problems;
mod rebuilds;
mod repair;
mod replacements;
mod replicas;
mod resize;
mod restore;
mod revert;
mod rewrite;
mod salvage;
mod salvaged_copy;
pub(crate) mod scrub;
mod sectors;
pub(crate) mod sharing;
pub(crate) mod sleep;
pub mod snapshots;
mod spec;
pub(crate) mod takeover;
pub(crate) mod tenants;
mod terms;
mod tokens;
mod tunnel;
mod update;
mod usage;
pub(crate) mod verify;
mod volume_leader;
mod volumes;
mod wanted_volume;

use std::sync::Arc;

use cairn_api::control as api;
use cairn_api::control::control_server::Control;
use cairn_api::ids::GroupId;
use tokio::sync::mpsc;
use tonic::{Request, Response, Status, Streaming};

use crate::access;
use crate::peers::changed;
use crate::peers::exempt;
use crate::peers::{node, on_leader, pools, purge, remains, report, route, survey, traffic};
use crate::reconcile::{init, join, openings, repairs, write_barrier};
use crate::state::Engine;
use crate::tasks::spawn_boxed;
pub use tunnel::{Forwarded, Tunnelled};

/// An engine's implementation of the control API.
#[derive(Clone)]
pub struct ControlService {
    engine: Arc<Engine>,
    tunnels: mpsc::Sender<Tunnelled>,
    forwarded: mpsc::Sender<Forwarded>,
    restorers: restore::Restorers,
}

impl ControlService {
    /// Creates the service. Tunnelled NBD connections are passed to `tunnels`, and forwarded iSCSI sessions to
    /// `forwarded`.
    pub fn new(engine: Arc<Engine>, tunnels: mpsc::Sender<Tunnelled>, forwarded: mpsc::Sender<Forwarded>) -> Self {
        Self {
            engine,
            tunnels,
            forwarded,
            restorers: restore::Restorers::default(),
        }
    }
}

type Reply<T> = Result<Response<T>, Status>;

#[tonic::async_trait]
impl Control for ControlService {
    async fn get_node(&self, request: Request<api::GetNodeRequest>) -> Reply<api::NodeInfo> {
        route::note_asker(&self.engine, request.metadata());
        Ok(Response::new(node::info(&self.engine).await))
    }

    async fn init_cluster(&self, request: Request<api::InitClusterRequest>) -> Reply<api::InitClusterReply> {
        init::init(&self.engine, request.get_ref()).await?;
        Ok(Response::new(api::InitClusterReply {}))
    }

    async fn join_cluster(&self, request: Request<api::JoinClusterRequest>) -> Reply<api::JoinClusterReply> {
        join::join(&self.engine, request.get_ref()).await?;
        Ok(Response::new(api::JoinClusterReply {}))
    }

    async fn get_cluster(&self, request: Request<api::GetClusterRequest>) -> Reply<api::ClusterStatus> {
        let status = cluster::status(&self.engine, *request.get_ref()).await;
        status.map(Response::new)
    }

    async fn get_catalogue(&self, request: Request<api::GetCatalogueRequest>) -> Reply<api::Catalogue> {
        route::serve_catalogue(&self.engine, &request).await.map(Response::new)
    }

    type WatchCatalogueStream = catalogue_watch::Pieces;

    async fn watch_catalogue(&self, request: Request<api::WatchCatalogueRequest>) -> Reply<catalogue_watch::Pieces> {
        catalogue_watch::serve(&self.engine, &request).await.map(Response::new)
    }

    async fn watch_volumes(&self, request: Request<api::WatchVolumesRequest>) -> Reply<api::WatchVolumesReply> {
        on_leader!(&self.engine, request, watch_volumes, |engine, request| changed::watch(
            &engine, request
        ))
    }

    async fn create_volume(&self, request: Request<api::CreateVolumeRequest>) -> Reply<api::Volume> {
        on_leader!(&self.engine, request, create_volume, |engine, request| {
            create_volume::create(&engine, request)
        })
    }

    async fn list_volumes(&self, request: Request<api::ListVolumesRequest>) -> Reply<api::ListVolumesReply> {
        volumes::list(&self.engine, request.get_ref()).await.map(Response::new)
    }

    async fn get_volume(&self, request: Request<api::GetVolumeRequest>) -> Reply<api::Volume> {
        volumes::get(&self.engine, &request.get_ref().name)
            .await
            .map(Response::new)
    }

    async fn delete_volume(&self, request: Request<api::DeleteVolumeRequest>) -> Reply<api::DeleteVolumeReply> {
        let request: Request<api::DeleteVolumeRequest> = volumes::guarded(request);
        on_leader!(&self.engine, request, delete_volume, |engine, request| volumes::delete(
            &engine, request, false
        ))
    }

    async fn resize_volume(&self, request: Request<api::ResizeVolumeRequest>) -> Reply<api::Volume> {
        on_leader!(&self.engine, request, resize_volume, |engine, request| resize::resize(
            &engine, request
        ))
    }

    async fn limit_volume(&self, request: Request<api::LimitVolumeRequest>) -> Reply<api::Volume> {
        on_leader!(&self.engine, request, limit_volume, |engine, request| update::limit(
            &engine, request
        ))
    }

    async fn set_replicas(&self, request: Request<api::SetReplicasRequest>) -> Reply<api::Volume> {
        on_leader!(&self.engine, request, set_replicas, |engine, request| replicas::set(
            &engine, request
        ))
    }

    async fn attach_volume(&self, request: Request<api::AttachVolumeRequest>) -> Reply<api::Attachment> {
        access::check_client(&request, &request.get_ref().client)?;
        attach::attach(&self.engine, request.get_ref()).await.map(Response::new)
    }

    async fn open_disk(&self, request: Request<api::OpenDiskRequest>) -> Reply<api::OpenDiskReply> {
        openings::answer(&self.engine, request.get_ref())
            .await
            .map(Response::new)
    }

    async fn list_devices(&self, request: Request<api::ListDevicesRequest>) -> Reply<api::ListDevicesReply> {
        if let Some(mut other) = devices::other_engine(&self.engine, &request, &request.get_ref().node)? {
            let reply = other.list_devices(route::forward(request.get_ref().clone())).await;
            return reply.map_err(|status| devices::name_silent(&request.get_ref().node, status));
        }
        devices::list(&self.engine).await.map(Response::new)
    }

    async fn add_disk(&self, request: Request<api::AddDiskRequest>) -> Reply<api::Disk> {
        if let Some(mut other) = devices::other_engine(&self.engine, &request, &request.get_ref().node)? {
            let reply = other.add_disk(route::forward(request.get_ref().clone())).await;
            return reply.map_err(|status| devices::name_silent(&request.get_ref().node, status));
        }
        let engine = Arc::clone(&self.engine);
        // The task continues if the caller disconnects, so that no disk is left half added.
        let task = spawn_boxed(async move { devices::add(&engine, request.get_ref()).await });
        let added = task
            .await
            .unwrap_or_else(|error| Err(Status::internal(error.to_string())));
        added.map(Response::new)
    }

    async fn list_pools(&self, request: Request<api::ListPoolsRequest>) -> Reply<api::ListPoolsReply> {
        pools::serve(&self.engine, request).await
    }

    async fn detach_volume(&self, request: Request<api::DetachVolumeRequest>) -> Reply<api::DetachVolumeReply> {
        access::check_client(&request, &request.get_ref().client)?;
        sharing::detach(&self.engine, request).await
    }

    async fn share_volume(&self, request: Request<api::AttachVolumeRequest>) -> Reply<api::Attachment> {
        access::check_client(&request, &request.get_ref().client)?;
        sharing::check(request.get_ref())?;
        // A sleeping volume has no shared attachment that could be resumed.
        if request.get_ref().instead_of == 0 {
            sleep::catalogue_for_use(&self.engine, &request.get_ref().name).await?;
        }
        on_leader!(&self.engine, request, share_volume, |engine, request| sharing::share(
            &engine, request
        ))
    }

    async fn attach_reader(&self, request: Request<api::AttachVolumeRequest>) -> Reply<api::Attachment> {
        access::check_client(&request, &request.get_ref().client)?;
        sharing::check(request.get_ref())?;
        sleep::catalogue_for_use(&self.engine, &request.get_ref().name).await?;
        on_leader!(&self.engine, request, attach_reader, |engine, request| sharing::read(
            &engine, request
        ))
    }

    async fn fence_mount(&self, request: Request<api::FenceMountRequest>) -> Reply<api::FenceMountReply> {
        on_leader!(&self.engine, request, fence_mount, |engine, request| mounts::fence(
            &engine, request
        ))
    }

    async fn admit_mount(&self, request: Request<api::AdmitMountRequest>) -> Reply<api::AdmitMountReply> {
        on_leader!(&self.engine, request, admit_mount, |engine, request| mounts::admit(
            &engine, request
        ))
    }

    async fn record_mount(&self, request: Request<api::RecordMountRequest>) -> Reply<api::RecordMountReply> {
        on_leader!(&self.engine, request, record_mount, |engine, request| mounts::record(
            &engine, request
        ))
    }

    async fn export_volume(&self, request: Request<api::ExportVolumeRequest>) -> Reply<api::IscsiTarget> {
        if !request.get_ref().remove {
            iscsi::check_before_waking(&self.engine, request.get_ref()).await?;
            sleep::catalogue_for_use(&self.engine, &request.get_ref().name).await?;
        }
        let local = |engine: &Arc<Engine>, request: api::ExportVolumeRequest| -> route::Call<'static, _> {
            let (engine, tunnels) = (Arc::clone(engine), self.tunnels.clone());
            Box::pin(async move { iscsi::export(&engine, &tunnels, request).await })
        };
        let remote = |mut client: route::Client, request| -> route::Call<'static, _> {
            Box::pin(async move { client.export_volume(request).await })
        };
        route::on_leader(&self.engine, request, local, remote).await
    }

    async fn take_over(&self, request: Request<api::TakeOverRequest>) -> Reply<api::TakeOverReply> {
        takeover::take_over(&self.engine, request).await
    }

    async fn get_portal(&self, request: Request<api::GetPortalRequest>) -> Reply<api::GetPortalReply> {
        let group: GroupId = GroupId(request.get_ref().volume_id);
        Ok(Response::new(portals::own(&self.engine, group)))
    }

    type ForwardIscsiStream = tunnel::Outgoing;

    async fn forward_iscsi(&self, request: Request<Streaming<api::NbdBytes>>) -> Reply<tunnel::Outgoing> {
        tunnel::open_iscsi(&self.forwarded, request.into_inner())
            .await
            .map(Response::new)
    }

    async fn rewrap_volume(&self, request: Request<api::RewrapVolumeRequest>) -> Reply<api::RewrapVolumeReply> {
        on_leader!(&self.engine, request, rewrap_volume, |engine, request| {
            encryption::rewrap(&engine, &request)
        })
    }

    async fn get_key_status(&self, request: Request<api::GetKeyStatusRequest>) -> Reply<api::KeyStatus> {
        encryption::status(&self.engine, request.into_inner())
            .await
            .map(Response::new)
    }

    async fn create_snapshot(&self, request: Request<api::CreateSnapshotRequest>) -> Reply<api::Snapshot> {
        on_leader!(&self.engine, request, create_snapshot, |engine, request| {
            uncancellable(async move { create_snapshot::single(&engine, request).await })
        })
    }

    async fn create_snapshots_together(
        &self,
        request: Request<api::CreateSnapshotsTogetherRequest>,
    ) -> Reply<api::ListSnapshotsReply> {
        on_leader!(&self.engine, request, create_snapshots_together, |engine, request| {
            uncancellable(async move { create_snapshot::group(&engine, &request).await })
        })
    }

    async fn freeze_volume(&self, request: Request<api::FreezeVolumeRequest>) -> Reply<api::FreezeVolumeReply> {
        freeze::serve(&self.engine, request.into_inner())
            .await
            .map(Response::new)
    }

    async fn hold_volume(&self, request: Request<api::HoldVolumeRequest>) -> Reply<api::HoldVolumeReply> {
        write_barrier::serve(&self.engine, request.into_inner())
            .await
            .map(Response::new)
    }

    async fn list_snapshots(&self, request: Request<api::ListSnapshotsRequest>) -> Reply<api::ListSnapshotsReply> {
        let snapshots = snapshots::list(&self.engine, request.get_ref()).await?;
        Ok(Response::new(api::ListSnapshotsReply { snapshots }))
    }

    async fn get_snapshot(&self, request: Request<api::GetSnapshotRequest>) -> Reply<api::Snapshot> {
        snapshots::get(&self.engine, request.get_ref()).await.map(Response::new)
    }

    async fn delete_snapshot(&self, request: Request<api::DeleteSnapshotRequest>) -> Reply<api::DeleteSnapshotReply> {
        on_leader!(&self.engine, request, delete_snapshot, |engine, request| {
            snapshots::delete(&engine, request)
        })
    }

    async fn bin_volume(&self, request: Request<api::DeleteVolumeRequest>) -> Reply<api::DeleteVolumeReply> {
        let request: Request<api::DeleteVolumeRequest> = volumes::guarded(request);
        on_leader!(&self.engine, request, bin_volume, |engine, request| volumes::delete(
            &engine, request, true
        ))
    }

    async fn plan_deletion(&self, request: Request<api::PlanDeletionRequest>) -> Reply<api::DeletionPlan> {
        on_leader!(&self.engine, request, plan_deletion, |engine, request| {
            deletion_plan::plan(&engine, request)
        })
    }

    async fn list_bin(&self, request: Request<api::ListBinRequest>) -> Reply<api::BinEntries> {
        bin::list(&self.engine, &request.get_ref().tenant)
            .await
            .map(Response::new)
    }

    async fn empty_bin(&self, request: Request<api::BinEntries>) -> Reply<api::BinEntries> {
        purge::empty_bin(&self.engine, request).await
    }

    async fn undelete(&self, request: Request<api::UndeleteRequest>) -> Reply<api::UndeleteReply> {
        on_leader!(&self.engine, request, undelete, |engine, request| {
            bin::undelete(&engine, request, api::Actor::default())
        })
    }

    async fn protect_volume(&self, request: Request<api::ProtectVolumeRequest>) -> Reply<api::Volume> {
        on_leader!(&self.engine, request, protect_volume, |engine, request| bin::protect(
            &engine, request
        ))
    }

    async fn list_points(&self, request: Request<api::GetVolumeRequest>) -> Reply<api::ListPointsReply> {
        points::list(&self.engine, request).await
    }

    async fn create_point(&self, request: Request<api::CreatePointRequest>) -> Reply<api::CreatePointReply> {
        points::create(&self.engine, request).await
    }

    async fn keep_point(&self, request: Request<api::CreateSnapshotRequest>) -> Reply<api::Snapshot> {
        on_leader!(&self.engine, request, keep_point, |engine, request| points::keep(
            &engine, request
        ))
    }

    async fn plan_revert(&self, request: Request<api::PlanRevertRequest>) -> Reply<api::RevertPlan> {
        revert::plan(&self.engine, request).await
    }

    async fn revert_volume(&self, request: Request<api::RevertVolumeRequest>) -> Reply<api::RevertProgress> {
        on_leader!(&self.engine, request, revert_volume, |engine, request| revert::revert(
            &engine, request
        ))
    }

    async fn get_revert(&self, request: Request<api::GetSnapshotRequest>) -> Reply<api::RevertProgress> {
        on_leader!(&self.engine, request, get_revert, |engine, request| revert::progress(
            &engine, request
        ))
    }

    async fn cancel_revert(&self, request: Request<api::CancelRevertRequest>) -> Reply<api::CancelRevertReply> {
        revert::cancel(&self.engine, request).await
    }

    type RestoreVolumeStream = restore::Replies;

    async fn restore_volume(&self, request: Request<Streaming<api::RestoreRequest>>) -> Reply<restore::Replies> {
        restore::open(&self.engine, &self.restorers, request)
            .await
            .map(Response::new)
    }

    type OpenNbdStream = tunnel::Outgoing;

    async fn open_nbd(&self, request: Request<Streaming<api::NbdBytes>>) -> Reply<tunnel::Outgoing> {
        tunnel::open(&self.engine.config.nbd, &self.tunnels, request)
            .await
            .map(Response::new)
    }

    type DiffSnapshotsStream = diff::DiffStream;

    async fn diff_snapshots(&self, request: Request<api::DiffSnapshotsRequest>) -> Reply<diff::DiffStream> {
        diff::diff(&self.engine, request).await
    }

    async fn report_snapshot(&self, request: Request<api::ReportSnapshotRequest>) -> Reply<api::ReportSnapshotReply> {
        report::report_snapshot(&self.engine, request).await
    }

    async fn report_whole(&self, request: Request<api::ReportWholeRequest>) -> Reply<api::ReportWholeReply> {
        report::report_whole(&self.engine, request).await
    }

    async fn replace_disk(&self, request: Request<api::ReplaceDiskRequest>) -> Reply<api::Replacement> {
        on_leader!(&self.engine, request, replace_disk, |engine, request| {
            replacements::replace(&engine, &request)
        })
    }

    async fn remove_node(&self, request: Request<api::RemoveNodeRequest>) -> Reply<api::RemoveNodeReply> {
        on_leader!(&self.engine, request, remove_node, |engine, request| {
            node_removal::remove(&engine, &request)
        })
    }

    async fn remove_disk(&self, request: Request<api::RemoveDiskRequest>) -> Reply<api::DiskRemoval> {
        on_leader!(&self.engine, request, remove_disk, |engine, request| {
            disk_removal::remove(&engine, &request)
        })
    }

    async fn get_health(&self, request: Request<api::GetHealthRequest>) -> Reply<api::Health> {
        let is_allowed: bool = request.get_ref().without_leader && !route::was_forwarded(&request);
        let leaders = async {
            on_leader!(&self.engine, request, get_health, |engine, _request| health::get(
                &engine
            ))
        };
        route::or_here(&self.engine, is_allowed, leaders, |view, why| {
            health::get_here(&self.engine, view, why)
        })
        .await
    }

    async fn drain_node(&self, request: Request<api::DrainNodeRequest>) -> Reply<api::Drain> {
        let mut reply: Response<api::Drain> = on_leader!(&self.engine, request, drain_node, |engine, request| {
            drains::drain(&engine, request)
        })?;
        if !reply.get_ref().granted {
            let held = crate::audit::HeldBack(reply.get_ref().reason.clone());
            reply.extensions_mut().insert(held);
        }
        Ok(reply)
    }

    async fn return_node(&self, request: Request<api::ReturnNodeRequest>) -> Reply<api::ReturnNodeReply> {
        on_leader!(&self.engine, request, return_node, |engine, request| {
            drains::end(&engine, request)
        })
    }

    async fn locate_node(&self, request: Request<api::LocateNodeRequest>) -> Reply<api::LocateNodeReply> {
        on_leader!(&self.engine, request, locate_node, |engine, request| {
            drains::locate(&engine, request)
        })
    }

    async fn set_rebuilds(&self, request: Request<api::SetRebuildsRequest>) -> Reply<api::RebuildSettings> {
        on_leader!(&self.engine, request, set_rebuilds, |engine, request| {
            rebuilds::set(&engine, request)
        })
    }

    async fn move_volume(&self, request: Request<api::MoveVolumeRequest>) -> Reply<api::Volume> {
        on_leader!(&self.engine, request, move_volume, |engine, request| {
            moves::request(&engine, request)
        })
    }

    async fn update_volume(&self, request: Request<api::UpdateVolumeRequest>) -> Reply<api::Volume> {
        on_leader!(&self.engine, request, update_volume, |engine, request| {
            update::serve(&engine, request)
        })
    }

    async fn explain_volume(&self, request: Request<api::ExplainVolumeRequest>) -> Reply<api::Explanation> {
        let (is_allowed, asked) = (!route::was_forwarded(&request), request.get_ref().clone());
        let leaders = async {
            on_leader!(&self.engine, request, explain_volume, |engine, request| async move {
                health::explain(&engine, engine.meta.barrier().await?, request, None).await
            })
        };
        let here = |view, why| health::explain(&self.engine, view, asked, Some(why));
        route::or_here(&self.engine, is_allowed, leaders, here).await
    }

    async fn what_if(&self, request: Request<api::WhatIfRequest>) -> Reply<api::WhatIfReply> {
        let (is_allowed, asked) = (!route::was_forwarded(&request), request.get_ref().clone());
        let leaders = async {
            on_leader!(&self.engine, request, what_if, |engine, request| async move {
                health::what_if(&engine, engine.meta.barrier().await?, request).await
            })
        };
        route::or_here(&self.engine, is_allowed, leaders, |view, _| {
            health::what_if(&self.engine, view, asked)
        })
        .await
    }

    async fn get_activity(&self, request: Request<api::GetActivityRequest>) -> Reply<api::Activity> {
        Ok(Response::new(activity::get(&self.engine, &request).await))
    }

    async fn list_changes(&self, request: Request<api::ListChangesRequest>) -> Reply<api::ListChangesReply> {
        activity::changes(&self.engine, &request).await.map(Response::new)
    }

    async fn report_silence(&self, request: Request<api::ReportSilenceRequest>) -> Reply<api::ReportSilenceReply> {
        report::report_silence(&self.engine, request).await
    }

    async fn ping(&self, request: Request<api::PingRequest>) -> Reply<api::PingReply> {
        remains::hear_of(
            &self.engine,
            &request.get_ref().control_address,
            request.get_ref().salvages,
        );
        Ok(Response::new(api::PingReply {
            node_id: self.engine.node().to_string(),
            salvages: remains::salvages(&self.engine.meta),
        }))
    }

    async fn salvage_volume(&self, request: Request<api::SalvageVolumeRequest>) -> Reply<api::SalvageReply> {
        on_leader!(
            &self.engine,
            request,
            salvage_volume,
            |engine, request| salvage::volume(&engine, request)
        )
    }

    async fn salvage_cluster(&self, request: Request<api::SalvageClusterRequest>) -> Reply<api::SalvageReply> {
        salvage::cluster(&self.engine, request).await.map(Response::new)
    }

    async fn get_remains(&self, request: Request<api::GetRemainsRequest>) -> Reply<api::GetRemainsReply> {
        remains::serve(&self.engine, request.get_ref()).await.map(Response::new)
    }

    async fn salvage_replica(&self, request: Request<api::SalvageReplicaRequest>) -> Reply<api::SalvageReplicaReply> {
        salvage::replica(&self.engine, request.get_ref())
            .await
            .map(Response::new)
    }

    async fn get_replacement(&self, request: Request<api::GetReplacementRequest>) -> Reply<api::Replacement> {
        replacements::get(&self.engine, request.get_ref())
            .await
            .map(Response::new)
    }

    async fn create_join_token(&self, request: Request<api::CreateJoinTokenRequest>) -> Reply<api::JoinToken> {
        tokens::create(&self.engine, request.get_ref()).map(Response::new)
    }

    async fn scrub_disk(&self, request: Request<api::ScrubDiskRequest>) -> Reply<api::Scrub> {
        scrub::scrub(&self.engine, request).await
    }

    async fn verify_volume(&self, request: Request<api::VerifyVolumeRequest>) -> Reply<api::Verification> {
        verify::serve(&self.engine, request).await.map(Response::new)
    }

    async fn report_difference(
        &self,
        request: Request<api::ReportDifferenceRequest>,
    ) -> Reply<api::ReportDifferenceReply> {
        differences::serve(&self.engine, request).await
    }

    async fn repair_volume(&self, request: Request<api::RepairVolumeRequest>) -> Reply<api::RepairVolumeReply> {
        repair::repair(&self.engine, request.into_inner())
            .await
            .map(Response::new)
    }

    async fn get_lost_blocks(&self, request: Request<api::GetLostBlocksRequest>) -> Reply<api::GetLostBlocksReply> {
        lost_blocks::get(&self.engine, request.get_ref())
            .await
            .map(Response::new)
    }

    async fn mark_lost(&self, request: Request<api::MarkLostRequest>) -> Reply<api::MarkLostReply> {
        lost_blocks::mark(&self.engine, request).await
    }

    async fn request_bin_space(
        &self,
        request: Request<api::RequestBinSpaceRequest>,
    ) -> Reply<api::RequestBinSpaceReply> {
        purge::note_request(&self.engine, request.get_ref())
            .await
            .map(Response::new)
    }

    async fn shed_replica(&self, request: Request<api::ShedReplicaRequest>) -> Reply<api::ShedReplicaReply> {
        purge::shed_replica(&self.engine, request).await
    }

    async fn offer_donor(&self, request: Request<api::OfferDonorRequest>) -> Reply<api::OfferDonorReply> {
        repairs::take_offer(&self.engine, request.get_ref())
            .await
            .map(Response::new)
    }

    async fn advance_swap(&self, request: Request<api::AdvanceSwapRequest>) -> Reply<api::AdvanceSwapReply> {
        report::advance_swap(&self.engine, request).await
    }

    async fn list_local_replicas(
        &self,
        request: Request<api::ListLocalReplicasRequest>,
    ) -> Reply<api::ListLocalReplicasReply> {
        let request = request.get_ref();
        let reply = survey::local_reply(&self.engine, request).await;
        Ok(Response::new(reply))
    }

    async fn report_replica(&self, request: Request<api::ReportReplicaRequest>) -> Reply<api::ReportReplicaReply> {
        report::report_replica(&self.engine, request).await
    }

    async fn register_node(&self, request: Request<api::RegisterNodeRequest>) -> Reply<api::RegisterNodeReply> {
        report::register_node(&self.engine, request).await
    }

    async fn set_terms(&self, request: Request<api::SetTermsRequest>) -> Reply<api::Volume> {
        on_leader!(&self.engine, request, set_terms, |engine, request| update::set_terms(
            &engine, request
        ))
    }

    async fn set_quota(&self, request: Request<api::SetQuotaRequest>) -> Reply<api::SetQuotaReply> {
        on_leader!(&self.engine, request, set_quota, |engine, request| tenants::set_quota(
            &engine, request
        ))
    }

    async fn list_tenants(&self, request: Request<api::ListTenantsRequest>) -> Reply<api::ListTenantsReply> {
        on_leader!(&self.engine, request, list_tenants, |engine, request| tenants::list(
            &engine, request
        ))
    }

    async fn admit_reverts(&self, request: Request<api::AdmitRevertsRequest>) -> Reply<api::AdmitRevertsReply> {
        on_leader!(&self.engine, request, admit_reverts, |engine, request| {
            revert::admit_all(&engine, request)
        })
    }

    async fn undelete_volumes(&self, request: Request<api::UndeleteVolumesRequest>) -> Reply<api::UndeleteReply> {
        on_leader!(&self.engine, request, undelete_volumes, |engine, request| {
            bin::undelete_all(&engine, request)
        })
    }

    async fn leave_copy(&self, request: Request<api::LeaveCopyRequest>) -> Reply<api::LeaveCopyReply> {
        on_leader!(&self.engine, request, leave_copy, |engine, request| {
            bin::leave_copy(&engine, request)
        })
    }

    async fn report_problems(&self, request: Request<api::ReportProblemsRequest>) -> Reply<api::ReportProblemsReply> {
        problems::report(&self.engine, request).await
    }

    async fn report_backups(&self, request: Request<api::ReportBackupsRequest>) -> Reply<api::ReportBackupsReply> {
        on_leader!(&self.engine, request, report_backups, |engine, request| {
            usage::report_backups(&engine, request)
        })
    }

    async fn get_usage(&self, request: Request<api::GetUsageRequest>) -> Reply<api::UsageReport> {
        on_leader!(&self.engine, request, get_usage, |engine, request| usage::get(
            &engine, request
        ))
    }

    async fn plan_sleep(&self, request: Request<api::PlanSleepRequest>) -> Reply<api::SleepPlan> {
        on_leader!(&self.engine, request, plan_sleep, |engine, request| sleep::plan(
            &engine, request
        ))
    }

    async fn sleep_volume(&self, request: Request<api::SleepVolumeRequest>) -> Reply<api::Volume> {
        on_leader!(&self.engine, request, sleep_volume, |engine, request| {
            uncancellable(async move { sleep::complete(&engine, request).await })
        })
    }

    async fn wake_volume(&self, request: Request<api::GetVolumeRequest>) -> Reply<api::Volume> {
        sleep::wake(&self.engine, request).await
    }

    async fn get_traffic(&self, _request: Request<api::GetTrafficRequest>) -> Reply<api::Traffic> {
        Ok(Response::new(traffic::own(&self.engine)))
    }
}

/// Runs `work` to its end even if the caller disconnects. Otherwise filesystems would stay frozen, and writes held,
/// until they time out.
async fn uncancellable<T: Send + 'static>(
    work: impl Future<Output = Result<T, Status>> + Send + 'static,
) -> Result<T, Status> {
    spawn_boxed(tracing::Instrument::in_current_span(work))
        .await
        .unwrap_or_else(|error| Err(Status::internal(error.to_string())))
}
