//! Limits or pauses the cluster's rebuilds. Each engine takes the setting from the catalogue to its cores.

use cairn_api::control as api;
use cairn_api::features::Feature;
use cairn_catalogue::MaintenanceCommand;
use tonic::Status;

use crate::peers::{convert, feature_gates};
use crate::state::Engine;

/// On the meta leader. It is refused while any engine would ignore the setting.
pub(super) async fn set(engine: &Engine, asked: api::SetRebuildsRequest) -> Result<api::RebuildSettings, Status> {
    feature_gates::catalogue_with(engine, Feature::RebuildLimits).await?;
    let command: MaintenanceCommand = MaintenanceCommand::SetRebuilds {
        bytes_per_s: asked.bytes_per_s,
        is_paused: asked.paused,
    };
    engine.meta.execute(&command.into()).await?;
    Ok(convert::rebuild_settings(engine.meta.barrier().await?.rebuilds()))
}
