//! Limits or pauses the cluster's rebuilds. Each engine takes the setting from the catalogue to its cores.

use cairn_api::control as api;
use cairn_catalogue::MaintenanceCommand;
use tonic::Status;

use crate::peers::convert;
use crate::state::Engine;

/// Serves `SetRebuilds` on the meta leader.
pub(super) async fn set(engine: &Engine, asked: api::SetRebuildsRequest) -> Result<api::RebuildSettings, Status> {
    let command = MaintenanceCommand::SetRebuilds {
        bytes_per_s: asked.bytes_per_s,
        is_paused: asked.paused,
    };
    engine.meta.execute(&command.into()).await?;
    Ok(convert::rebuild_settings(engine.meta.barrier().await?.rebuilds()))
}
