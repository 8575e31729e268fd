//! Online changes of a volume's attributes. Every step is idempotent, so a retry completes an interrupted call.

use cairn_api::control as api;
use cairn_api::spec::{Mutability, VolumeSpec};
use tonic::Status;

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
            };
            let set = |mut client: Client, request| async move { client.set_replicas(request).await };
            self.engines.call(request, set).await
        };
        // Either pool may have too few nodes for the larger number: replicas go before a move, and come after it.
        let is_fewer = |count: &u32| usize::try_from(*count).is_ok_and(|count| count < there.replicas.len());
        if let Some(replicas) = changed.replicas.filter(is_fewer) {
            count(replicas).await?;
        }
        // The moves are placed by the new spread.
        if changed.pool.is_some() || changed.replicas.is_some() {
            self.update(&there, &changed.only(|setting| setting.name == "spread"))
                .await?;
        }
        if let Some(pool) = changed.pool.clone().filter(|pool| *pool != there.pool) {
            let request = api::MoveVolumeRequest {
                name: there.name.clone(),
                pool,
                ..api::MoveVolumeRequest::default()
            };
            let start = |mut client: Client, request| async move { client.move_volume(request).await };
            self.engines.call(request, start).await.map_err(after_upgrade)?;
        }
        if let Some(replicas) = changed.replicas.filter(|count| !is_fewer(count)) {
            count(replicas).await?;
        }
        self.update(
            &there,
            &changed.only(|setting| setting.mutability == Mutability::InPlace),
        )
        .await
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
