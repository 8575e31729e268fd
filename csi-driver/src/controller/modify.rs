//! Online changes of a volume's attributes. Every step is idempotent, so a retry completes an interrupted call.

use cairn_api::control as api;
use tonic::Status;

use super::parameters::{BANDWIDTH_RATE, IOPS_RATE, POOL, Parameters, REPLICAS, SPREAD};
use super::{ControllerService, required};
use crate::compat::after_upgrade;
use crate::engine::Client;
use crate::protocol::csi;
use crate::sector;

impl ControllerService {
    /// Applies an attributes class. What it does not name stays; what can be refused comes first.
    pub(super) async fn modify(&self, request: &csi::ControllerModifyVolumeRequest) -> Result<(), Status> {
        let there: api::Volume = self.engines.volume(required("volume id", &request.volume_id)?).await?;
        let mut changed = Parameters::default();
        changed.change(&request.mutable_parameters)?;
        let names = |parameter: &str| request.mutable_parameters.contains_key(parameter);
        let count = async || {
            let request = api::SetReplicasRequest {
                name: there.name.clone(),
                replicas: changed.replicas,
            };
            let set = |mut client: Client, request| async move { client.set_replicas(request).await };
            self.engines.call(request, set).await
        };
        // Either pool may have too few nodes for the larger number: replicas go before a move, and come after it.
        let has_fewer: bool = usize::try_from(changed.replicas).is_ok_and(|count| count < there.replicas.len());
        if names(REPLICAS) && has_fewer {
            count().await?;
        }
        if names(SPREAD) {
            self.spread(&there, changed.strict_spread).await?;
        }
        if names(POOL) && changed.pool != there.pool {
            let request = api::MoveVolumeRequest {
                name: there.name.clone(),
                pool: changed.pool.clone(),
                ..api::MoveVolumeRequest::default()
            };
            let start = |mut client: Client, request| async move { client.move_volume(request).await };
            self.engines.call(request, start).await.map_err(after_upgrade)?;
        }
        if names(REPLICAS) && !has_fewer {
            count().await?;
        }
        self.protect(&there, &changed).await?;
        let (iops, bytes_per_s) = (changed.limits.iops, changed.limits.bytes_per_s);
        // A limit that is named follows the size no more.
        let ended = [iops.and(Some(IOPS_RATE)), bytes_per_s.and(Some(BANDWIDTH_RATE))];
        let ended: Vec<(&str, String)> = ended.into_iter().flatten().map(|key| (key, String::new())).collect();
        self.engines.label(&there, &ended).await?;
        self.limit(&there, iops, bytes_per_s).await
    }

    /// Gives a new volume what its creation has not. An engine of an earlier release passes over a strict spread without a word.
    pub(super) async fn complete(&self, volume: &api::Volume, parameters: &Parameters) -> Result<(), Status> {
        self.spread(volume, parameters.strict_spread).await?;
        self.protect(volume, parameters).await?;
        let [iops, bandwidth] = parameters.rates();
        let sectors: (&str, String) = (sector::LABEL, parameters.sector_size.unless_default());
        self.engines.label(volume, &[iops, bandwidth, sectors]).await
    }

    /// Sets the limits for each GiB for this size, and returns the size.
    pub(super) async fn follow_size(&self, volume: &api::Volume, size_bytes: u64) -> Result<u64, Status> {
        let limits: api::VolumeLimits = Parameters::of_rates(&volume.labels).limits(size_bytes);
        let [iops, bytes_per_s] = [limits.iops, limits.bytes_per_s].map(|limit| (limit > 0).then_some(limit));
        self.limit(volume, iops, bytes_per_s).await?;
        Ok(size_bytes)
    }

    async fn protect(
        &self,
        volume: &api::Volume,
        &Parameters {
            bin_s, recovery_points, ..
        }: &Parameters,
    ) -> Result<(), Status> {
        if bin_s.is_some() || recovery_points.is_some() {
            let request: api::ProtectVolumeRequest = api::ProtectVolumeRequest {
                name: volume.name.clone(),
                bin_s,
                recovery_points,
                claim_manifest: None,
            };
            let protect = |mut client: Client, request| async move { client.protect_volume(request).await };
            self.engines.call(request, protect).await.map_err(after_upgrade)?;
        }
        Ok(())
    }

    async fn spread(&self, volume: &api::Volume, is_strict: bool) -> Result<(), Status> {
        if volume.strict_spread != is_strict {
            let request = api::UpdateVolumeRequest {
                name: volume.name.clone(),
                strict_spread: Some(is_strict),
                ..api::UpdateVolumeRequest::default()
            };
            let update = |mut client: Client, request| async move { client.update_volume(request).await };
            self.engines.call(request, update).await.map_err(after_upgrade)?;
        }
        Ok(())
    }

    async fn limit(&self, volume: &api::Volume, iops: Option<u64>, bytes_per_s: Option<u64>) -> Result<(), Status> {
        if iops.is_some() || bytes_per_s.is_some() {
            let request = api::LimitVolumeRequest {
                name: volume.name.clone(),
                iops,
                bytes_per_s,
                burst_ms: None,
            };
            let limit = |mut client: Client, request| async move { client.limit_volume(request).await };
            self.engines.call(request, limit).await?;
        }
        Ok(())
    }
}
