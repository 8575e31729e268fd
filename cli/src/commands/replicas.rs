//! `cairn volume replicas`: changes the replica count, then waits until the volume has reached it.

use cairn_api::control;

use super::wait;
use crate::args::ReplicasArgs;
use crate::context::{Context, list_volumes_remedy};
use crate::error::CliError;

/// `cairn volume replicas`.
pub(crate) async fn set(context: &Context, args: &ReplicasArgs) -> Result<(), CliError> {
    let name = &args.name;
    let request = control::SetReplicasRequest {
        name: name.clone(),
        replicas: args.count,
        ..Default::default()
    };
    let mut volume = context
        .call(
            &format!("cannot change the replicas of volume '{name}'"),
            async |client| client.set_replicas(request.clone()).await,
        )
        .await
        .map_err(list_volumes_remedy)?;
    if !args.no_wait {
        volume = wait_until_reached(context, volume).await?;
    }
    context.show_volume(&volume).await
}

/// Waits until the volume has the requested number of replicas, and none is being added or removed.
async fn wait_until_reached(context: &Context, volume: control::Volume) -> Result<control::Volume, CliError> {
    let unfinished = format!(
        "the number of replicas of volume '{}' is accepted but not reached",
        volume.name
    );
    let remedy = "the change continues while the volume has a quorum; run the same command to keep waiting, or give the previous --count to cancel";
    wait::until(context, volume, missing, &unfinished, remedy).await
}

fn missing(volume: &control::Volume) -> Option<String> {
    let (coming, going) = (volume.joining.len(), volume.departing_replica_ids.len());
    let (count, wanted): (usize, usize) = (volume.data_replicas().count(), volume.replicas_wanted as usize);
    match (coming, going) {
        (0, 0) if ![0, count].contains(&wanted) => Some(format!("it has {count} of {wanted} replicas")),
        (0, 0) => match (wanted, volume.witness()) {
            (2, None) => Some("it has no witness yet".to_owned()),
            (2, Some(_)) | (_, None) => None,
            (_, Some(_)) => Some("its witness is still to be removed".to_owned()),
        },
        (0, going) => Some(format!(
            "{going} of {} replicas are still to be removed",
            volume.replicas.len()
        )),
        (coming, _) => Some(format!("{coming} replicas are being built")),
    }
}
