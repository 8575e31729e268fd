//! Changes a volume's settings.

use cairn_api::control::Volume;
use cairn_api::control::control_client::ControlClient;
use cairn_api::spec::VolumeSpec;
use tonic::{Response, Status};

/// Gives a volume the settings that `change` names. Repeating it succeeds.
pub async fn update(client: &mut ControlClient, name: &str, change: &VolumeSpec) -> Result<Response<Volume>, Status> {
    client.update_volume(change.update(name)).await
}
