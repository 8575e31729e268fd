//! Fallbacks for engines of earlier releases.

use cairn_api::compat::is_unsupported;
use cairn_api::control::Volume;
use cairn_api::spec::VolumeSpec;
use tonic::Status;

use crate::engine::{Client, Engines};

/// Has the sidecars ask again for what the engines can do once all are upgraded. Every release needs it.
pub(crate) fn after_upgrade(status: Status) -> Status {
    if !is_unsupported(status.code()) {
        return status;
    }
    Status::unavailable(format!(
        "this waits until all engines are upgraded: {}",
        status.message()
    ))
}

/// Whether an engine does not know `AdmitMount`. No mount is fenced until all do. Until abdf5d7.
pub(crate) fn lacks_mount_fences(status: &Status) -> bool {
    is_unsupported(status.code())
}

/// Gives a volume the settings that engines or a driver of an earlier release have not created it with. Until abdf5d7.
pub(crate) async fn complete(engines: &Engines, volume: &Volume, spec: &VolumeSpec) -> Result<(), Status> {
    if volume.settings_applied {
        return Ok(());
    }
    let complete = |mut client: Client| async move { cairn_client::compat::complete(&mut client, volume, spec).await };
    engines.ask(complete).await.map(drop).map_err(after_upgrade)
}
