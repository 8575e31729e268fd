//! The CSI node service: provides volumes to this node's pods as block devices and mounted filesystems.

mod ephemeral;
mod expansion;
mod filesystem;
pub(crate) mod freeze;
mod locks;
mod mkfs_marks;
mod nearly_full;
mod options;
mod read_only;
pub(crate) mod share;
mod trim;
mod volume;

use std::collections::{BTreeSet, HashMap};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use tonic::{Request, Response, Status};

use crate::capability::{ACCESS, MKFS_OPTIONS, READ, Use, sharing_disabled};
use crate::controller::required;
use crate::controller::size::signed;
use crate::device::Devices;
use crate::engine::Engines;
use crate::identity;
use crate::kubelet;
use crate::mounts::{self, Mount};
use crate::names;
use crate::protocol::csi;
use crate::protocol::csi::node_get_storage_health_response::StorageBackendHealth;
use crate::protocol::csi::node_server::Node;
use crate::protocol::csi::node_service_capability::{Rpc, Type, rpc};
use crate::sector::SectorSize;
use crate::topology;
use crate::volume_health;
use ephemeral::Inline;
use locks::VolumeLocks;
use share::Shares;

/// How often exited keepers are replaced and abandoned volumes are detached.
const RECONCILE_INTERVAL: Duration = Duration::from_secs(30);

#[derive(Debug, Clone)]
pub(crate) struct NodeService {
    name: String,
    kubelet_dir: PathBuf,
    engines: Engines,
    devices: Arc<Devices>,
    locks: VolumeLocks,
    inline: Inline,
    /// Whether inline ephemeral volumes are enabled.
    has_inline: bool,
    /// The most volumes that may be staged on this node, or 0 for no limit.
    volumes_max: u32,
    shares: Option<Arc<Shares>>,
    has_zone: bool,
}

impl NodeService {
    /// The service of the node `name`. Inline ephemeral volumes are staged below `inline`, and allowed if `has_inline`.
    pub(crate) fn new(
        name: &str,
        kubelet_dir: PathBuf,
        engines: Engines,
        devices: Devices,
        inline: PathBuf,
        has_inline: bool,
    ) -> Self {
        let devices = Arc::new(devices);
        Self {
            name: name.to_owned(),
            kubelet_dir,
            inline: Inline::new(inline, engines.clone(), Arc::clone(&devices)),
            has_inline,
            volumes_max: 0,
            has_zone: false,
            shares: None,
            engines,
            devices,
            locks: VolumeLocks::default(),
        }
    }

    pub(crate) fn with_volumes_max(self, volumes_max: u32) -> Self {
        Self { volumes_max, ..self }
    }

    /// Sets whether the node's topology includes its zone.
    pub(crate) fn with_zone(self, has_zone: bool) -> Self {
        Self { has_zone, ..self }
    }

    pub(crate) fn with_shares(self, shares: Option<Arc<Shares>>) -> Self {
        Self { shares, ..self }
    }

    /// The manager of shared filesystems, if the volume is staged as one.
    fn shares_of(&self, volume: &str) -> Option<Arc<Shares>> {
        self.shares.clone().filter(|shares| shares.has(volume))
    }

    /// Refuses to stage another volume on a node that has reached `volumes_max`.
    fn check_volume_limit(&self, volume: &str) -> Result<(), Status> {
        let there = self.devices.volumes();
        let most = usize::try_from(self.volumes_max).unwrap_or(usize::MAX);
        if most == 0 || there.len() < most || there.iter().any(|other| other == volume) {
            return Ok(());
        }
        Err(topology::full(&self.name, there.len()))
    }

    fn inline(&self) -> Result<&Inline, Status> {
        let refusal = "inline ephemeral volumes are disabled: use a generic ephemeral volume, or install the chart with csi.inlineVolumes";
        self.has_inline
            .then_some(&self.inline)
            .ok_or_else(|| Status::failed_precondition(refusal))
    }

    /// Starts the node's background tasks. An interval of zero disables trimming.
    pub(crate) fn start_housekeeping(&self, trim_interval: Duration) {
        tokio::spawn(self.clone().reconcile());
        tokio::spawn(self.clone().watch_free_space());
        tokio::spawn(self.clone().retry_expansions());
        if !trim_interval.is_zero() {
            tokio::spawn(self.clone().trim_every(trim_interval));
        }
    }

    /// Periodically reconciles this node's volumes, including those that an earlier driver has left.
    pub(crate) async fn reconcile(self) {
        let mut unfinished = BTreeSet::new();
        loop {
            let mut left = BTreeSet::new();
            for volume in self.devices.volumes() {
                tokio::spawn(crate::freezer::thaw_abandoned(self.devices.folder(&volume)));
                let was_unfinished = unfinished.contains(&volume);
                let work = reconcile_volume(Arc::clone(&self.devices), volume.clone(), was_unfinished);
                match self.locks.run_housekeeping(&volume, work).await {
                    Ok(false) => {}
                    Ok(true) => _ = left.insert(volume),
                    Err(status) => tracing::info!(volume, reason = status.message(), "later"),
                }
            }
            unfinished = left;
            for (volume, reason) in self.inline.reconcile(&self.locks).await {
                tracing::info!(volume, reason = reason.message(), "later");
            }
            tokio::time::sleep(RECONCILE_INTERVAL).await;
        }
    }
}

/// Replaces a volume's exited keeper, and detaches a volume that the kubelet will never unstage: one without a device,
/// or whose staging is unfinished in two successive rounds. Returns whether its staging is unfinished.
async fn reconcile_volume(devices: Arc<Devices>, volume: String, was_unfinished: bool) -> Result<bool, Status> {
    if !devices.ensure_keeper(&volume).await? {
        // The device is gone, as after a reboot, so no pod can be using the volume.
        tracing::info!(volume, "detaching a volume that has no device any more");
        devices.close(&volume).await?;
        return Ok(false);
    }
    match devices.unfinished(&volume) {
        Some(staging) if was_unfinished => volume::abandon(&devices, &volume, &staging).await.map(|()| false),
        unfinished => Ok(unfinished.is_some()),
    }
}

/// Validates a mandatory absolute path of a request.
fn path(what: &str, value: &str) -> Result<PathBuf, Status> {
    let path = PathBuf::from(required(what, value)?);
    if path.is_absolute() {
        Ok(path)
    } else {
        Err(Status::invalid_argument(format!(
            "the {what} '{value}' is not absolute"
        )))
    }
}

/// Validates a volume id, which also becomes a directory's name. An invalid one gives `NOT_FOUND`.
fn volume_id(id: &str) -> Result<String, Status> {
    let id = required("volume id", id)?;
    if names::is_valid(id) {
        Ok(id.to_owned())
    } else {
        Err(Status::not_found(format!("there is no volume '{id}'")))
    }
}

/// The capability with which a volume is staged. The publish context may make it read-only, whatever a pod requests.
fn staged_use(capability: Option<&csi::VolumeCapability>, published: &HashMap<String, String>) -> Result<Use, Status> {
    let mut wanted: Use = Use::read(capability)?;
    wanted.is_read_only |= published.get(ACCESS).is_some_and(|access| access == READ);
    Ok(wanted)
}

#[tonic::async_trait]
impl Node for NodeService {
    async fn node_stage_volume(
        &self,
        request: Request<csi::NodeStageVolumeRequest>,
    ) -> Result<Response<csi::NodeStageVolumeResponse>, Status> {
        let request = request.into_inner();
        required("volume id", &request.volume_id)?;
        let staging = path("staging target path", &request.staging_target_path)?;
        let wanted: Use = staged_use(request.volume_capability.as_ref(), &request.publish_context)?;
        let (id, devices) = (volume_id(&request.volume_id)?, Arc::clone(&self.devices));
        kubelet::check_visible(&self.kubelet_dir, &staging)?;
        if wanted.is_shared_filesystem(&request.volume_context) {
            let shares: Arc<Shares> = self.shares.clone().ok_or_else(sharing_disabled)?;
            let work = shares.stage(request.volume_id, staging, wanted, request.volume_context);
            self.locks.run(&id, work).await?;
            return Ok(Response::new(csi::NodeStageVolumeResponse {}));
        }
        let sector_size: Option<SectorSize> = SectorSize::of_context(&request.volume_context)?;
        self.check_volume_limit(&id)?;
        let work = async move {
            let options = request.volume_context.get(MKFS_OPTIONS).map_or("", String::as_str);
            volume::stage(&devices, &request.volume_id, &staging, &wanted, options, sector_size).await
        };
        self.locks.run(&id, work).await?;
        Ok(Response::new(csi::NodeStageVolumeResponse {}))
    }

    async fn node_unstage_volume(
        &self,
        request: Request<csi::NodeUnstageVolumeRequest>,
    ) -> Result<Response<csi::NodeUnstageVolumeResponse>, Status> {
        let request = request.into_inner();
        required("volume id", &request.volume_id)?;
        let staging = path("staging target path", &request.staging_target_path)?;
        if let Some(shares) = self.shares_of(&request.volume_id) {
            self.locks
                .run(&request.volume_id, shares.unstage(request.volume_id.clone(), staging))
                .await?;
        } else if let Ok(id) = volume_id(&request.volume_id) {
            // A volume that cannot exist was never staged.
            let devices = Arc::clone(&self.devices);
            let work = async move {
                // A dead keeper is replaced first, because only a keeper knows which device to check for open
                // descriptors.
                let _ = devices.ensure_keeper(&request.volume_id).await;
                volume::unstage(&devices, &request.volume_id, &staging).await
            };
            self.locks.run(&id, work).await?;
        }
        Ok(Response::new(csi::NodeUnstageVolumeResponse {}))
    }

    async fn node_publish_volume(
        &self,
        request: Request<csi::NodePublishVolumeRequest>,
    ) -> Result<Response<csi::NodePublishVolumeResponse>, Status> {
        let request = request.into_inner();
        required("volume id", &request.volume_id)?;
        let target = path("target path", &request.target_path)?;
        let mut wanted = Use::read(request.volume_capability.as_ref())?;
        wanted.is_read_only |= request.readonly;
        kubelet::check_visible(&self.kubelet_dir, &target)?;
        if ephemeral::is_asked_for(&request.volume_context) {
            let id = volume_id(&request.volume_id)?;
            let (inline, volume) = (self.inline()?.clone(), id.clone());
            let work = async move { inline.publish(&volume, &target, &wanted, &request.volume_context).await };
            self.locks.run(&id, work).await?;
            return Ok(Response::new(csi::NodePublishVolumeResponse {}));
        }
        if request.staging_target_path.is_empty() {
            return Err(Status::failed_precondition("the staging target path is missing"));
        }
        let staging = path("staging target path", &request.staging_target_path)?;
        let (id, devices) = (volume_id(&request.volume_id)?, Arc::clone(&self.devices));
        // A shared filesystem may lack its mount here, if an earlier attempt to replace that has failed.
        let is_share: bool = wanted.is_shared_filesystem(&request.volume_context) && !devices.is_known(&id);
        let shares: Option<Arc<Shares>> = self.shares.clone().filter(|shares| is_share || shares.has(&id));
        crate::recovery_point::before_pod(&self.engines, &request, shares.is_some()).await?;
        let work = async move {
            match shares {
                Some(shares) => {
                    if !shares.has(&request.volume_id) || shares.needs_remount(&request.volume_id, &staging).await? {
                        let staged: Use = staged_use(request.volume_capability.as_ref(), &request.publish_context)?;
                        Arc::clone(&shares)
                            .stage(
                                request.volume_id.clone(),
                                staging.clone(),
                                staged,
                                request.volume_context,
                            )
                            .await?;
                    }
                    shares
                        .publish(request.volume_id, staging, target, wanted.is_read_only)
                        .await
                }
                None => volume::publish(&devices, &request.volume_id, &staging, &target, &wanted).await,
            }
        };
        self.locks.run(&id, work).await?;
        Ok(Response::new(csi::NodePublishVolumeResponse {}))
    }

    async fn node_unpublish_volume(
        &self,
        request: Request<csi::NodeUnpublishVolumeRequest>,
    ) -> Result<Response<csi::NodeUnpublishVolumeResponse>, Status> {
        let request = request.into_inner();
        let id = required("volume id", &request.volume_id)?.to_owned();
        let target = path("target path", &request.target_path)?;
        let inline = self.inline.clone();
        let (volume, devices) = (id.clone(), Arc::clone(&self.devices));
        let work = async move {
            volume::unpublish(&devices, &volume, &target).await?;
            inline.end(&volume).await
        };
        self.locks.run(&id, work).await?;
        Ok(Response::new(csi::NodeUnpublishVolumeResponse {}))
    }

    async fn node_get_volume_stats(
        &self,
        request: Request<csi::NodeGetVolumeStatsRequest>,
    ) -> Result<Response<csi::NodeGetVolumeStatsResponse>, Status> {
        let request = request.into_inner();
        required("volume id", &request.volume_id)?;
        let path = PathBuf::from(required("volume path", &request.volume_path)?);
        if let Some(shares) = self.shares_of(&request.volume_id) {
            shares.check_connected(&request.volume_id)?;
        }
        let usage = volume::usage(path).await?;
        Ok(Response::new(csi::NodeGetVolumeStatsResponse { usage }))
    }

    async fn node_get_volume_health(
        &self,
        request: Request<csi::NodeGetVolumeHealthRequest>,
    ) -> Result<Response<csi::NodeGetVolumeHealthResponse>, Status> {
        let name = volume_id(&request.get_ref().volume_id)?;
        let mut health: csi::VolumeHealth = volume_health::of(&self.engines.volume(&name).await?);
        let failure: Option<String> = expansion::failure(&self.devices, &name);
        health
            .health_statuses
            .extend(failure.as_deref().map(volume_health::unexpanded));
        if let Some(device) = self.devices.serving(&name).await
            && mounts::first(&mounts::all()?, &device).is_some_and(Mount::has_turned_read_only)
        {
            health.health_statuses.push(volume_health::turned_read_only());
        }
        Ok(Response::new(csi::NodeGetVolumeHealthResponse {
            volume_health: Some(health),
        }))
    }

    /// Reports a problem unless this node's engine is ready, since all of the node's volumes depend on it.
    async fn node_get_storage_health(
        &self,
        _: Request<csi::NodeGetStorageHealthRequest>,
    ) -> Result<Response<csi::NodeGetStorageHealthResponse>, Status> {
        let reason = identity::ready(&self.engines.without_retries()).await.err();
        let problem = reason.map(|message| StorageBackendHealth {
            status: csi::VolumeHealthErrorType::Inaccessible.into(),
            reason: "EngineSilent".to_owned(),
            message,
            volume_capability: None,
        });
        Ok(Response::new(csi::NodeGetStorageHealthResponse {
            backend_health: problem.into_iter().collect(),
        }))
    }

    async fn node_expand_volume(
        &self,
        request: Request<csi::NodeExpandVolumeRequest>,
    ) -> Result<Response<csi::NodeExpandVolumeResponse>, Status> {
        let request = request.into_inner();
        required("volume id", &request.volume_id)?;
        let path = PathBuf::from(required("volume path", &request.volume_path)?);
        let id = volume_id(&request.volume_id)?;
        if let Some(shares) = self.shares_of(&id) {
            let capacity_bytes: i64 = signed(shares.expand(&id).await?);
            return Ok(Response::new(csi::NodeExpandVolumeResponse { capacity_bytes }));
        }
        let (devices, engines) = (Arc::clone(&self.devices), self.engines.clone());
        let work = async move { volume::expand(&devices, &engines, &request.volume_id, &path).await };
        let capacity_bytes = signed(self.locks.run(&id, work).await?);
        Ok(Response::new(csi::NodeExpandVolumeResponse { capacity_bytes }))
    }

    async fn node_get_capabilities(
        &self,
        _: Request<csi::NodeGetCapabilitiesRequest>,
    ) -> Result<Response<csi::NodeGetCapabilitiesResponse>, Status> {
        let calls = [
            rpc::Type::StageUnstageVolume,
            rpc::Type::GetVolumeStats,
            rpc::Type::ExpandVolume,
            rpc::Type::SingleNodeMultiWriter,
            rpc::Type::GetVolumeHealth,
            rpc::Type::GetStorageHealth,
        ];
        let capabilities = calls.map(|call| csi::NodeServiceCapability {
            r#type: Some(Type::Rpc(Rpc { r#type: call.into() })),
        });
        Ok(Response::new(csi::NodeGetCapabilitiesResponse {
            capabilities: capabilities.into(),
        }))
    }

    async fn node_get_info(
        &self,
        _: Request<csi::NodeGetInfoRequest>,
    ) -> Result<Response<csi::NodeGetInfoResponse>, Status> {
        tracing::info!(node = %self.name, devices = %self.devices.kind, "the kubelet requested the plugin's information");
        let mut own: csi::Topology = topology::of(&self.name);
        if self.has_zone {
            own.segments.insert(
                topology::ZONE.to_owned(),
                topology::zone_of(&self.engines, &self.name).await?,
            );
        }
        Ok(Response::new(csi::NodeGetInfoResponse {
            node_id: self.name.clone(),
            max_volumes_per_node: i64::from(self.volumes_max),
            accessible_topology: Some(own),
        }))
    }
}
