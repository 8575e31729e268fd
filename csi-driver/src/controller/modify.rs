//! Online changes of a volume's attributes. Every step is idempotent, so a retry completes an interrupted call.

use std::time::{Duration, Instant};

use cairn_api::control as api;
use cairn_api::spec::{Mutability, VolumeSpec};
use tonic::{Code, Status};

use super::parameters::{attributes, scaled_limits};
use super::{ControllerService, required};
use crate::compat::after_upgrade;
use crate::engine::Client;
use crate::protocol::csi;

/// How long a call waits for replicas: small volumes get theirs within the first one.
const WAIT: Duration = Duration::from_secs(10);
const PAUSE: Duration = Duration::from_millis(250);

/// Describes what a volume still lacks of this replica count and pool. `None` once it has both.
fn progress(volume: &api::Volume, replicas: Option<u32>, pool: Option<&str>) -> Option<String> {
    // An archived volume's data is in a backup, and no replica gets any until it is recalled.
    if volume.asleep {
        return None;
    }
    let mut parts: Vec<String> = Vec::new();
    let has: u32 = u32::try_from(volume.data_replicas().count()).unwrap_or(u32::MAX);
    match replicas {
        Some(wanted) if wanted != has => parts.push(format!("its replica count is {has}, and is to be {wanted}")),
        Some(2) if volume.witness().is_none() => parts.push("it has no witness yet".to_owned()),
        _ => {}
    }
    if let Some(pool) = pool.filter(|pool| volume.pool != *pool || !volume.moving_to_pool.is_empty()) {
        parts.push(format!("not all of its replicas are in pool '{pool}' yet"));
    }
    if parts.is_empty() {
        return None;
    }
    parts.extend(volume.rebuilds.iter().map(|rebuild| {
        let mib: u64 = rebuild.left_bytes.div_ceil(1 << 20);
        format!("{mib} MiB are left to copy to {}", rebuild.node)
    }));
    Some(parts.join("; "))
}

impl ControllerService {
    /// Applies a VolumeAttributesClass, and leaves the settings that it does not name. The replica count and the pool
    /// move data, so each is a separate step.
    pub(super) async fn modify(&self, request: &csi::ControllerModifyVolumeRequest) -> Result<(), Status> {
        let there: api::Volume = self.engines.volume(required("volume id", &request.volume_id)?).await?;
        let changed: VolumeSpec = attributes(&request.mutable_parameters)?;
        let count = async |replicas: u32| {
            let request = api::SetReplicasRequest {
                name: there.name.clone(),
                replicas,
                ..Default::default()
            };
            self.engines.call(request, Client::set_replicas).await
        };
        // These settings change first: moves are placed by the new spread, and a refusal must not leave fewer replicas.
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
                        // The zones or the quota forbid even that. The old count is restored, as the user may withdraw
                        // the class.
                        return count(there.replica_count()).await.and(Err(refusal));
                    }
                }
                (moved, _) => moved?,
            }
        }
        if let Some(replicas) = changed.replicas {
            count(replicas).await?;
        }
        self.await_replicas(&there.name, changed.replicas, changed.pool.as_deref())
            .await
    }

    /// Waits briefly for the volume to reach this replica count and pool, and fails if it has not.
    ///
    /// The resizer keeps the PVC `InProgress` and retries after every code but `InvalidArgument`. After `Aborted`, `Unavailable` and
    /// the like it also ignores a change of the PVC's class, so a move that is stuck could not be taken back.
    async fn await_replicas(&self, name: &str, replicas: Option<u32>, pool: Option<&str>) -> Result<(), Status> {
        if replicas.is_none() && pool.is_none() {
            return Ok(());
        }
        let start = Instant::now();
        while let Some(progress) = progress(&self.engines.volume(name).await?, replicas, pool) {
            if start.elapsed() >= WAIT {
                return Err(Status::failed_precondition(format!(
                    "the change of volume '{name}' is still in progress: {progress}"
                )));
            }
            tokio::time::sleep(PAUSE).await;
        }
        Ok(())
    }

    async fn has_space(&self, volume: &api::Volume, pool: &str, replicas: u32) -> Result<bool, Status> {
        let request = api::ListPoolsRequest {
            replicas,
            near: String::new(),
        };
        let pools: Vec<api::Pool> = self.engines.call(request, Client::list_pools).await?.pools;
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
        let request = api::MoveVolumeRequest {
            name: volume.name.clone(),
            pool: pool.to_owned(),
            ..api::MoveVolumeRequest::default()
        };
        self.engines
            .call(request, Client::move_volume)
            .await
            .map(drop)
            .map_err(|status| match status.code() {
                // The pool does not exist. In CSI, `NOT_FOUND` would mean that the volume does not.
                Code::NotFound => Status::invalid_argument(status.message()),
                _ => after_upgrade(status),
            })
    }

    /// Scales the volume's per-GiB IOPS and bandwidth limits to `size_bytes`, and returns that size.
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_class_is_in_progress_until_the_replicas_are_there_or_the_volume_sleeps() {
        let mut volume = api::Volume {
            replicas: vec![api::Replica::default()],
            joining: vec![api::Replica::default(); 2],
            replicas_wanted: 3,
            pool: "cold".to_owned(),
            moving_to_pool: "cold".to_owned(),
            ..Default::default()
        };
        let waits = |volume: &api::Volume| {
            [(Some(3), None), (None, Some("cold"))].map(|(count, pool)| progress(volume, count, pool).is_some())
        };
        assert_eq!(waits(&volume), [true, true]);
        assert_eq!(progress(&volume, None, None), None);
        volume.asleep = true;
        assert_eq!(waits(&volume), [false, false]);
        volume.asleep = false;
        volume.replicas.append(&mut volume.joining);
        assert_eq!(waits(&volume), [false, true]);
        volume.moving_to_pool.clear();
        assert_eq!(waits(&volume), [false, false]);
    }
}
