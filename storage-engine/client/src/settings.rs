//! Changes a volume's settings, whichever release its engines run.

use cairn_api::control::Volume;
use cairn_api::control::control_client::ControlClient;
use cairn_api::spec::VolumeSpec;
use tonic::{Response, Status};

use crate::compat;

/// Gives a volume the settings that `change` names. Repeating it succeeds.
///
/// # Errors
/// The engine's refusal.
pub async fn update(client: &mut ControlClient, name: &str, change: &VolumeSpec) -> Result<Response<Volume>, Status> {
    match client.update_volume(change.update(name)).await?.into_inner() {
        volume if volume.settings_applied => Ok(Response::new(volume)),
        volume => compat::update(client, volume, change).await,
    }
}
