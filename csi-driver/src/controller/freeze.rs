//! Enforces the snapshot class parameter `freeze: required`.

use cairn_api::control::{DeleteSnapshotRequest, Freeze, Snapshot};
use tonic::Status;

use super::ControllerService;
use crate::engine::Client;

impl ControllerService {
    /// Deletes snapshots that had to be frozen and were not, so that the snapshotter's retry takes new ones. None was reported to it.
    pub(super) async fn enforce_freeze(&self, mode: Freeze, taken: &[Snapshot]) -> Result<(), Status> {
        let Some(unfrozen) = taken
            .iter()
            .find(|snapshot| mode == Freeze::Required && !snapshot.frozen)
        else {
            return Ok(());
        };
        // The unfrozen snapshot is deleted last, so that after an interruption the rest cannot pass for a frozen group.
        for snapshot in taken.iter().filter(|other| *other != unfrozen).chain([unfrozen]) {
            let request = DeleteSnapshotRequest {
                volume: snapshot.volume.clone(),
                name: snapshot.name.clone(),
                now: true,
                ..Default::default()
            };
            self.engines.call(request, Client::delete_snapshot).await?;
        }
        Err(Status::failed_precondition(format!(
            "volume '{}' did not stay frozen for its snapshot, which the class requires: it will be retried",
            unfrozen.volume
        )))
    }
}
