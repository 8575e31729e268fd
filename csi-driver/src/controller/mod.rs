//! The CSI controller service: creates, clones, expands, attaches, detaches and deletes volumes, and manages their snapshots.
//!
//! It translates requests into calls of the control API, which are idempotent by name, and keeps only state that can be recovered
//! ([`readers`]).
//!
//! Status codes are chosen for how the sidecars interpret them. `UNAVAILABLE`, `ABORTED` and `DEADLINE_EXCEEDED` mean that the operation
//! may still be in progress. So does `RESOURCE_EXHAUSTED` to every sidecar but the provisioner, so an expansion reports a lack of space as
//! `OUT_OF_RANGE`.

mod backups;
mod claim_note;
mod content;
mod freeze;
mod group;
mod jobs;
mod listing;
mod metadata;
mod modify;
mod pages;
pub(crate) mod parameters;
mod pending_snapshots;
mod placement;
mod readers;
pub(crate) mod size;
mod snapshot_class;
mod snapshots;

use std::collections::{BTreeMap, HashMap};
use std::path::PathBuf;

use cairn_api::control as api;
use cairn_api::spec::VolumeSpec;
use cairn_api::units::ByteSize;
use tonic::{Code, Request, Response, Status};

use crate::attach;
use crate::capability::Filesystem;
use crate::capability::{ACCESS, Access, MKFS_OPTIONS, READ, SHARED_FILESYSTEM, Use, sharing_disabled};
use crate::engine::{Client, Engines};
use crate::errors::ignore_not_found;
use crate::names;
use crate::protocol::csi;
use crate::protocol::csi::controller_server::Controller;
use crate::protocol::csi::controller_service_capability::{Rpc, Type, rpc};
use crate::recovery_point::RECOVERY_POINTS;
use crate::sector::SECTOR_SIZE;
use crate::topology;
use crate::volume_health;
use backups::Backups;
use content::Source;
use listing::Listing;
use pages::page;
use parameters::Parameters;
use readers::Readers;
use size::{Range, signed};

/// The margin for recent attachments to one node that the cached volume watch may not show yet.
const UNSEEN_ATTACHMENTS_MAX: usize = 32;

#[derive(Debug, Clone)]
pub(crate) struct ControllerService {
    engines: Engines,
    /// The most volumes that may be attached to one node, or 0 for no limit.
    volumes_max: u32,
    readers: Readers,
    listing: std::sync::Arc<Listing>,
    backups: Backups,
    has_shared_filesystems: bool,
}

impl ControllerService {
    pub(crate) fn new(
        engines: Engines,
        volumes_max: u32,
        backup_targets: PathBuf,
        has_shared_filesystems: bool,
    ) -> Self {
        Self {
            backups: Backups::new(&engines, backup_targets),
            listing: Listing::new(engines.clone()).into(),
            engines,
            volumes_max,
            readers: Readers::default(),
            has_shared_filesystems,
        }
    }

    /// Reads the capabilities, and returns whether they need a file server.
    fn uses(&self, capabilities: &[csi::VolumeCapability]) -> Result<(Vec<Use>, bool), Status> {
        let uses: Vec<Use> = Use::read_all(capabilities)?;
        let is_shared: bool = uses.iter().any(|wanted| wanted.is_shared_filesystem(&HashMap::new()));
        if is_shared && !self.has_shared_filesystems {
            return Err(sharing_disabled());
        }
        let is_btrfs =
            |wanted: &Use| matches!(wanted.access, Access::Mount { filesystem, .. } if filesystem == Filesystem::Btrfs);
        if is_shared && uses.iter().any(is_btrfs) {
            return Err(Status::invalid_argument(
                "a shared filesystem cannot be btrfs: choose ext4 or xfs",
            ));
        }
        Ok((uses, is_shared))
    }

    async fn create(&self, request: &csi::CreateVolumeRequest) -> Result<csi::Volume, Status> {
        let given: &str = required("volume's name", &request.name)?;
        let (uses, is_shared): (Vec<Use>, bool) = self.uses(&request.volume_capabilities)?;
        let mut parameters = Parameters::read(&request.parameters)?;
        parameters.spec = parameters::attributes(&request.mutable_parameters)?.or(&parameters.spec);
        let requirement: Option<&csi::TopologyRequirement> = request.accessibility_requirements.as_ref();
        topology::narrow_zones(parameters.spec.zones.get_or_insert_default(), requirement)?;
        for wanted in &uses {
            wanted.access.mkfs_options(&parameters.mkfs_options)?;
        }
        let bytes_min = uses.iter().map(|wanted| wanted.access.bytes_min()).max();
        let range = Range::read(request.capacity_range.as_ref())?.at_least(bytes_min.unwrap_or(0))?;
        let source = Source::find(self, request.volume_content_source.as_ref()).await?;
        content::check(source.as_ref(), &uses)?;
        let is_local = parameters.is_local;
        let cloned: Option<&Source> = source.as_ref().filter(|source| source.backup.is_none());
        let mut near: Vec<String> = placement::near(requirement, is_local, cloned)?;
        if near.is_empty() && cloned.is_none() {
            near = topology::in_preferred_zone(&self.engines, requirement, given).await?;
        }
        let size_bytes = match &source {
            Some(source) => source.size(&range)?,
            None => range.smallest()?,
        };
        let of = source.clone().unwrap_or_default();
        *parameters.spec.encrypted.get_or_insert_default() |= of.was_encrypted;
        if of.was_encrypted && parameters.spec.key_name.as_ref().is_none_or(String::is_empty) {
            parameters.spec.key_name.clone_from(&of.key_name);
        }
        let is_raw: bool = uses.iter().any(|wanted| matches!(wanted.access, Access::Block));
        parameters.spec.sector_size = Some(parameters.sector_size().for_copy_of(of.sector_size, is_raw).bytes());
        let spec: VolumeSpec = parameters.spec_for(size_bytes);
        let wanted = api::CreateVolumeRequest {
            source_volume: of.volume,
            source_snapshot: of.snapshot,
            near_only: is_local && !near.is_empty(),
            near,
            ..spec.creation(&names::volume(given), &VolumeSpec::default())
        };
        let make = |wanted| self.make_volume(wanted, &range, source.as_ref(), &spec);
        let volume: api::Volume = match of.backup {
            Some(backup) => self.backups.restore(backup, wanted, make).await?,
            None => make(wanted).await?,
        };
        let volume_context: HashMap<String, String> = context(&parameters, is_shared);
        let note: Option<String> = claim_note::of(&request.parameters, &uses, &volume_context);
        claim_note::store(&self.engines, &volume, note).await;
        tracing::info!(volume = %volume.name, size = %ByteSize(volume.size_bytes), "made");
        Ok(csi::Volume {
            capacity_bytes: signed(volume.size_bytes),
            accessible_topology: placement::accessible(&volume, is_local, requirement),
            volume_id: volume.name,
            content_source: request.volume_content_source.clone(),
            volume_context,
        })
    }

    /// Creates the volume, or returns an existing one of that name that matches the request.
    async fn make_volume(
        &self,
        wanted: api::CreateVolumeRequest,
        range: &Range,
        source: Option<&Source>,
        spec: &VolumeSpec,
    ) -> Result<api::Volume, Status> {
        let name: String = wanted.name.clone();
        let made = self.engines.call(wanted, Client::create_volume).await;
        Ok(match made {
            // An existing volume of another size matches if that is within the range: it may have been expanded since.
            Err(status) if status.code() == Code::AlreadyExists => {
                let there = self.engines.volume(&name).await?;
                let is_of = match source {
                    Some(source) => source.is_of(&there),
                    None => there.origin.is_none(),
                };
                if !range.has(there.size_bytes) || !is_of || !is_same(&there, spec) {
                    return Err(status);
                }
                there
            }
            // After `RESOURCE_EXHAUSTED` the provisioner may try another node. Its other final codes mean a wrong
            // request.
            Err(status) if status.code() == Code::FailedPrecondition && source.is_none() => {
                return Err(Status::resource_exhausted(status.message()));
            }
            made => made?,
        })
    }

    async fn list(&self, request: &csi::ListVolumesRequest) -> Result<csi::ListVolumesResponse, Status> {
        let (shown, next_token) = self
            .listing
            .requested(&request.starting_token, request.max_entries)
            .await?;
        let entry = |volume: api::Volume| csi::list_volumes_response::Entry {
            status: Some(csi::list_volumes_response::VolumeStatus {
                published_node_ids: self.readers.and_writers(&volume.name, volume.attached()),
            }),
            volume: Some(to_csi(volume)),
        };
        Ok(csi::ListVolumesResponse {
            entries: shown.into_iter().map(entry).collect(),
            next_token,
        })
    }

    /// Attaches the volume to a node, and returns the publish context for that node's plugin.
    async fn publish(&self, request: &csi::ControllerPublishVolumeRequest) -> Result<HashMap<String, String>, Status> {
        let id = required("volume id", &request.volume_id)?;
        let node = required("node id", &request.node_id)?;
        let wanted: Use = Use::read(request.volume_capability.as_ref())?;
        let is_shared: bool = wanted.is_shared_filesystem(&request.volume_context);
        let is_reader = request.readonly | wanted.is_read_only;
        let there = self.engines.volume(id).await?;
        if !self.listing.has_node(node).await? {
            return Err(Status::not_found(format!("the cluster has no node '{node}'")));
        }
        if is_shared {
            // A shared filesystem's volume is attached by its file server, not by the nodes that mount it.
            self.readers.add(id, node);
            return Ok(is_reader
                .then(|| (ACCESS.to_owned(), READ.to_owned()))
                .into_iter()
                .collect());
        }
        if is_reader {
            if there.is_attached_to(node) && !there.shared_read_only {
                return Err(Status::already_exists(format!(
                    "volume {id} is attached read-write to node {node}"
                )));
            }
            // The node attaches a filesystem itself, since it may have to replay the journal first.
            self.readers.add(id, node);
            return Ok([(ACCESS.to_owned(), READ.to_owned())].into());
        }
        if self.volumes_max > 0 && !there.is_attached_to(node) {
            self.check_volume_limit(node).await?;
        }
        // Attaching again would end the node's connections.
        if there.shared_read_only || !there.shared_with.iter().any(|sharer| sharer == node) {
            attach::Claim::new(&self.engines, id, node)
                .with_role(wanted.role())
                .take()
                .await?;
        }
        Ok(HashMap::new())
    }

    /// Refuses another attachment to a node that has reached `volumes_max`.
    async fn check_volume_limit(&self, node: &str) -> Result<(), Status> {
        let limit: usize = usize::try_from(self.volumes_max).unwrap_or(usize::MAX);
        let attached = |volumes: Vec<api::Volume>| volumes.iter().filter(|volume| volume.is_attached_to(node)).count();
        if limit > UNSEEN_ATTACHMENTS_MAX && attached(self.listing.watched().await?) < limit - UNSEEN_ATTACHMENTS_MAX {
            return Ok(());
        }
        let count: usize = attached(self.listing.volumes().await?);
        if count < limit {
            return Ok(());
        }
        Err(topology::full(node, count))
    }

    async fn expand(&self, request: &csi::ControllerExpandVolumeRequest) -> Result<u64, Status> {
        let id = required("volume id", &request.volume_id)?;
        let range = request.capacity_range.as_ref();
        let range = Range::read(Some(
            range.ok_or_else(|| Status::invalid_argument("the capacity range is missing"))?,
        ))?;
        let there = self.engines.volume(id).await?;
        let wanted = range.smallest()?;
        if there.size_bytes >= wanted {
            return if range.has(there.size_bytes) {
                self.follow_size(&there, there.size_bytes).await
            } else {
                let has = ByteSize(there.size_bytes);
                Err(Status::out_of_range(format!(
                    "volume {id} has {has}, and volumes do not shrink"
                )))
            };
        }
        let request = api::ResizeVolumeRequest {
            name: id.to_owned(),
            size_bytes: wanted,
            ..Default::default()
        };
        // The QoS limits are changed first: a quota may refuse either step, and only that one can be undone.
        let expanded = async {
            self.follow_size(&there, wanted).await?;
            self.engines.call(request, Client::resize_volume).await
        };
        match expanded.await {
            Ok(volume) => Ok(volume.size_bytes),
            // The resizer takes `OUT_OF_RANGE` as final and shows it to the user, who may then request less.
            Err(status) if matches!(status.code(), Code::FailedPrecondition | Code::ResourceExhausted) => {
                if let Err(error) = self.follow_size(&there, there.size_bytes).await {
                    tracing::info!(volume = id, %error, "its limits may be those of the refused size");
                }
                Err(Status::out_of_range(status.message()))
            }
            Err(status) => Err(status),
        }
    }
}

/// The volume context: what the node plugin needs to stage the volume, and the operator to expand it automatically.
fn context(parameters: &Parameters, is_shared: bool) -> HashMap<String, String> {
    let options = (MKFS_OPTIONS.to_owned(), parameters.mkfs_options.clone());
    let growth = parameters
        .grow_bytes_max
        .map(|bytes| (parameters::GROW_UP_TO.to_owned(), bytes.to_string()));
    [
        options,
        (SECTOR_SIZE.to_owned(), parameters.sector_size().unless_default()),
    ]
    .into_iter()
    .chain(growth)
    .chain((parameters.spec.points == Some(true)).then(|| (RECOVERY_POINTS.to_owned(), "true".to_owned())))
    .chain(is_shared.then(|| (SHARED_FILESYSTEM.to_owned(), "true".to_owned())))
    .filter(|(_, value)| !value.is_empty())
    .collect()
}

fn to_csi(volume: api::Volume) -> csi::Volume {
    csi::Volume {
        capacity_bytes: signed(volume.size_bytes),
        volume_id: volume.name,
        ..csi::Volume::default()
    }
}

/// Whether an existing volume has the settings in `spec`, apart from its size.
fn is_same(there: &api::Volume, spec: &VolumeSpec) -> bool {
    let all: VolumeSpec = spec.changes_from(&there.into());
    let differences = VolumeSpec {
        size_bytes: None,
        labels: BTreeMap::new(),
        // A clone is encrypted if its source is.
        encrypted: all.encrypted.filter(|_| there.origin.is_none()),
        pool: all.pool.filter(|pool| *pool != there.pool),
        key_name: all.key_name.filter(|name| !name.is_empty()),
        ..all
    };
    differences.is_empty()
}

/// Returns the value of a mandatory request field, or `INVALID_ARGUMENT` if it is empty.
pub(crate) fn required<'a>(what: &str, value: &'a str) -> Result<&'a str, Status> {
    if value.is_empty() {
        return Err(Status::invalid_argument(format!("the {what} is missing")));
    }
    Ok(value)
}

#[tonic::async_trait]
impl Controller for ControllerService {
    async fn create_volume(
        &self,
        request: Request<csi::CreateVolumeRequest>,
    ) -> Result<Response<csi::CreateVolumeResponse>, Status> {
        let volume = self.create(request.get_ref()).await?;
        Ok(Response::new(csi::CreateVolumeResponse { volume: Some(volume) }))
    }

    async fn delete_volume(
        &self,
        request: Request<csi::DeleteVolumeRequest>,
    ) -> Result<Response<csi::DeleteVolumeResponse>, Status> {
        let name = required("volume id", &request.get_ref().volume_id)?.to_owned();
        let request = api::DeleteVolumeRequest {
            name: name.clone(),
            // Snapshots outlive the volume, because users often delete a PVC before they restore its snapshot.
            keep_snapshots: true,
            skip_loss_check: true,
            ..api::DeleteVolumeRequest::default()
        };
        // A volume with an invalid name cannot exist, so deleting it succeeds.
        if names::is_valid(&name) {
            ignore_not_found(self.engines.call(request, Client::delete_volume).await)?;
            ignore_not_found(self.drop_snapshots_of_backups(&name).await)?;
            self.readers.remove(&name, "");
            tracing::info!(volume = %name, "deleted");
        }
        Ok(Response::new(csi::DeleteVolumeResponse {}))
    }

    async fn controller_publish_volume(
        &self,
        request: Request<csi::ControllerPublishVolumeRequest>,
    ) -> Result<Response<csi::ControllerPublishVolumeResponse>, Status> {
        let publish_context = self.publish(request.get_ref()).await?;
        Ok(Response::new(csi::ControllerPublishVolumeResponse { publish_context }))
    }

    /// Returns only after the node is fenced: Kubernetes may wrongly believe that the node has stopped using the
    /// volume.
    async fn controller_unpublish_volume(
        &self,
        request: Request<csi::ControllerUnpublishVolumeRequest>,
    ) -> Result<Response<csi::ControllerUnpublishVolumeResponse>, Status> {
        let request = request.get_ref();
        let id = required("volume id", &request.volume_id)?;
        if names::is_valid(id) {
            ignore_not_found(attach::fence(&self.engines, id, &request.node_id).await)?;
            self.readers.remove(id, &request.node_id);
            tracing::info!(volume = %id, node = %request.node_id, "fenced");
        }
        Ok(Response::new(csi::ControllerUnpublishVolumeResponse {}))
    }

    async fn validate_volume_capabilities(
        &self,
        request: Request<csi::ValidateVolumeCapabilitiesRequest>,
    ) -> Result<Response<csi::ValidateVolumeCapabilitiesResponse>, Status> {
        let request = request.into_inner();
        let id = required("volume id", &request.volume_id)?;
        if request.volume_capabilities.is_empty() {
            return Err(Status::invalid_argument("the volume capabilities are missing"));
        }
        self.engines.volume(id).await?;
        let unconfirmed = self.uses(&request.volume_capabilities).err();
        let message = unconfirmed
            .map(|status| status.message().to_owned())
            .unwrap_or_default();
        let confirmed = message
            .is_empty()
            .then_some(csi::validate_volume_capabilities_response::Confirmed {
                volume_context: request.volume_context,
                volume_capabilities: request.volume_capabilities,
                parameters: request.parameters,
                mutable_parameters: request.mutable_parameters,
            });
        Ok(Response::new(csi::ValidateVolumeCapabilitiesResponse {
            confirmed,
            message,
        }))
    }

    async fn get_capacity(
        &self,
        request: Request<csi::GetCapacityRequest>,
    ) -> Result<Response<csi::GetCapacityResponse>, Status> {
        Ok(Response::new(self.capacity(request.get_ref()).await?))
    }

    async fn list_volumes(
        &self,
        request: Request<csi::ListVolumesRequest>,
    ) -> Result<Response<csi::ListVolumesResponse>, Status> {
        Ok(Response::new(self.list(request.get_ref()).await?))
    }

    async fn controller_get_volume(
        &self,
        request: Request<csi::ControllerGetVolumeRequest>,
    ) -> Result<Response<csi::ControllerGetVolumeResponse>, Status> {
        let volume = self
            .engines
            .volume(required("volume id", &request.get_ref().volume_id)?)
            .await?;
        Ok(Response::new(csi::ControllerGetVolumeResponse {
            status: Some(csi::controller_get_volume_response::VolumeStatus {
                published_node_ids: self.readers.and_writers(&volume.name, volume.attached()),
            }),
            volume: Some(to_csi(volume)),
        }))
    }

    async fn controller_get_volume_health(
        &self,
        request: Request<csi::ControllerGetVolumeHealthRequest>,
    ) -> Result<Response<csi::ControllerGetVolumeHealthResponse>, Status> {
        let volume = self
            .engines
            .volume(required("volume id", &request.get_ref().volume_id)?)
            .await?;
        Ok(Response::new(csi::ControllerGetVolumeHealthResponse {
            volume_health: Some(volume_health::of(&volume)),
        }))
    }

    /// Lists only the volumes that have a problem.
    async fn controller_list_volume_health(
        &self,
        request: Request<csi::ControllerListVolumeHealthRequest>,
    ) -> Result<Response<csi::ControllerListVolumeHealthResponse>, Status> {
        let request = request.get_ref();
        let volumes = self.listing.watched().await?;
        let mut conditions: Vec<csi::VolumeHealth> = volumes.iter().map(volume_health::of).collect();
        conditions.retain(|condition| !condition.health_statuses.is_empty());
        let (entries, next_token) = page(
            conditions,
            |condition: &csi::VolumeHealth| &condition.volume_id,
            &request.starting_token,
            request.max_entries,
        )?;
        Ok(Response::new(csi::ControllerListVolumeHealthResponse {
            entries,
            next_token,
        }))
    }

    async fn controller_modify_volume(
        &self,
        request: Request<csi::ControllerModifyVolumeRequest>,
    ) -> Result<Response<csi::ControllerModifyVolumeResponse>, Status> {
        self.modify(request.get_ref()).await?;
        Ok(Response::new(csi::ControllerModifyVolumeResponse {}))
    }

    async fn create_snapshot(
        &self,
        request: Request<csi::CreateSnapshotRequest>,
    ) -> Result<Response<csi::CreateSnapshotResponse>, Status> {
        let snapshot = self.make_snapshot(request.get_ref()).await?;
        Ok(Response::new(csi::CreateSnapshotResponse {
            snapshot: Some(snapshot),
        }))
    }

    async fn delete_snapshot(
        &self,
        request: Request<csi::DeleteSnapshotRequest>,
    ) -> Result<Response<csi::DeleteSnapshotResponse>, Status> {
        self.drop_snapshot(&request.get_ref().snapshot_id).await?;
        Ok(Response::new(csi::DeleteSnapshotResponse {}))
    }

    async fn list_snapshots(
        &self,
        request: Request<csi::ListSnapshotsRequest>,
    ) -> Result<Response<csi::ListSnapshotsResponse>, Status> {
        Ok(Response::new(self.list_of_snapshots(request.get_ref()).await?))
    }

    async fn get_snapshot(
        &self,
        request: Request<csi::GetSnapshotRequest>,
    ) -> Result<Response<csi::GetSnapshotResponse>, Status> {
        let id: &str = required("snapshot id", &request.get_ref().snapshot_id)?;
        let snapshot: csi::Snapshot = match backups::path(id) {
            Some(path) => self.backups.describe(&path, backups::is_import(id)).await?,
            None => snapshots::to_csi(&self.snapshot(&id.parse()?).await?),
        };
        Ok(Response::new(csi::GetSnapshotResponse {
            snapshot: Some(snapshot),
        }))
    }

    async fn controller_expand_volume(
        &self,
        request: Request<csi::ControllerExpandVolumeRequest>,
    ) -> Result<Response<csi::ControllerExpandVolumeResponse>, Status> {
        let bytes = self.expand(request.get_ref()).await?;
        Ok(Response::new(csi::ControllerExpandVolumeResponse {
            capacity_bytes: signed(bytes),
            // Even without a filesystem, the node's block device has to be resized.
            node_expansion_required: true,
        }))
    }

    async fn controller_get_capabilities(
        &self,
        _: Request<csi::ControllerGetCapabilitiesRequest>,
    ) -> Result<Response<csi::ControllerGetCapabilitiesResponse>, Status> {
        let calls = [
            rpc::Type::CreateDeleteVolume,
            rpc::Type::PublishUnpublishVolume,
            rpc::Type::PublishReadonly,
            rpc::Type::GetCapacity,
            rpc::Type::ExpandVolume,
            rpc::Type::SingleNodeMultiWriter,
            rpc::Type::ListVolumes,
            rpc::Type::ListVolumesPublishedNodes,
            rpc::Type::GetVolume,
            rpc::Type::ModifyVolume,
            rpc::Type::CloneVolume,
            rpc::Type::CreateDeleteSnapshot,
            rpc::Type::ListSnapshots,
            rpc::Type::GetSnapshot,
            rpc::Type::GetVolumeHealth,
            rpc::Type::ListVolumeHealth,
        ];
        let capabilities = calls.map(|call| csi::ControllerServiceCapability {
            r#type: Some(Type::Rpc(Rpc { r#type: call.into() })),
        });
        Ok(Response::new(csi::ControllerGetCapabilitiesResponse {
            capabilities: capabilities.into(),
        }))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_repeated_creation_with_other_settings_is_a_conflict() {
        let matches = |name: &str, value: &str| {
            let spec = VolumeSpec::parse(&HashMap::from([(name.to_owned(), value.to_owned())])).unwrap();
            is_same(&api::Volume::default(), &spec)
        };
        for (name, same, other) in [
            ("sector-size", "4096", "512"),
            ("points", "false", "true"),
            ("bin", "default", "1h"),
            ("spread", "best", "strict"),
            ("witness-full", "wait", "alone"),
            ("iops-per-gib", "none", "2"),
            ("locality", "preferred", "follow"),
            ("zones", "", "a"),
            ("tenant", "", "shop"),
            ("sleep-after", "0s", "1h"),
        ] {
            assert!(matches(name, same) && !matches(name, other), "{name}");
        }
        assert!(matches("size", "1Gi"));
    }
}
