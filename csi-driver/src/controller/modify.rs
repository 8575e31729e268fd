//! Online changes of a volume's attributes. Every step is idempotent, so a retry completes an interrupted call.

use cairn_api::control as api;
use cairn_api::spec::{Mutability, VolumeSpec};
use tonic::{Code, Status};

use super::parameters::{attributes, scaled_limits};
use super::{ControllerService, required};
use crate::compat::after_upgrade;
use crate::engine::Client;
use crate::protocol::csi;

impl ControllerService {
    /// Applies an attributes class. What it does not name stays. The count and the pool move data, and are steps of their own.
    pub(super) async fn modify(&self, request: &csi::ControllerModifyVolumeRequest) -> Result<(), Status> {
        let there: api::Volume = self.engines.volume(required("volume id", &request.volume_id)?).await?;
        let changed: VolumeSpec = attributes(&request.mutable_parameters)?;
        let count = async |replicas: u32| {
            let request = api::SetReplicasRequest {
                name: there.name.clone(),
                replicas,
                ..Default::default()
            };
            let set = |mut client: Client, request| async move { client.set_replicas(request).await };
            self.engines.call(request, set).await
        };
        // First, since the moves are placed by the new spread, and a refusal must not leave fewer replicas.
        self.update(
            &there,
            &changed.only(|setting| setting.mutability == Mutability::InPlace),
        )
        .await?;
        if let Some(pool) = changed.pool.as_ref().filter(|pool| **pool != there.pool) {
            let is_fewer =
                |count: &u32| usize::try_from(*count).is_ok_and(|count| count < there.data_replicas().count());
            match (self.move_to(&there, pool).await, changed.replicas.filter(is_fewer)) {
                // The pool may have the nodes, the space or the quota only for the smaller number.
                (Err(status), Some(fewer))
                    if matches!(status.code(), Code::FailedPrecondition | Code::ResourceExhausted)
                        && self.has_space(&there, pool, fewer).await? =>
                {
                    count(fewer).await?;
                    if let Err(refusal) = self.move_to(&there, pool).await {
                        // Its zones or its quota allow not even that, and the user may withdraw the class.
                        return count(there.replica_count()).await.and(Err(refusal));
                    }
                }
                (moved, _) => moved?,
            }
        }
        match changed.replicas {
            Some(replicas) => count(replicas).await.map(drop),
            None => Ok(()),
        }
    }

    async fn has_space(&self, volume: &api::Volume, pool: &str, replicas: u32) -> Result<bool, Status> {
        let request: api::ListPoolsRequest = api::ListPoolsRequest {
            replicas,
            near: String::new(),
        };
        let list = |mut client: Client, request| async move { client.list_pools(request).await };
        let pools: Vec<api::Pool> = self.engines.call(request, list).await?.pools;
        let used = volume
            .replicas
            .iter()
            .flat_map(|own| &own.status)
            .map(|own| own.allocated_bytes + own.snapshot_bytes);
        let bytes: u64 = used.max().unwrap_or(0);
        Ok(pools
            .iter()
            .any(|own| own.name == pool && own.largest_volume_bytes > bytes))
    }

    async fn move_to(&self, volume: &api::Volume, pool: &str) -> Result<(), Status> {
        let request: api::MoveVolumeRequest = api::MoveVolumeRequest {
            name: volume.name.clone(),
            pool: pool.to_owned(),
            ..api::MoveVolumeRequest::default()
        };
        let start = |mut client: Client, request| async move { client.move_volume(request).await };
        self.engines
            .call(request, start)
            .await
            .map(drop)
            .map_err(|status| match status.code() {
                // It is the pool that is missing. In CSI, that code says that the volume is.
                Code::NotFound => Status::invalid_argument(status.message()),
                _ => after_upgrade(status),
            })
    }

    /// Sets the limits for each GiB for this size, and returns the size.
    pub(super) async fn follow_size(&self, volume: &api::Volume, size_bytes: u64) -> Result<u64, Status> {
        self.update(volume, &scaled_limits(&volume.into(), size_bytes)).await?;
        Ok(size_bytes)
    }

    async fn update(&self, volume: &api::Volume, change: &VolumeSpec) -> Result<(), Status> {
        if change.is_empty() {
            return Ok(());
        }
        let update =
            |mut client: Client| async move { cairn_client::settings::update(&mut client, &volume.name, change).await };
        self.engines.ask(update).await.map(drop).map_err(after_upgrade)
    }
}
