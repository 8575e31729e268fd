//! `cairn volume move` and `cairn volume explain`.

use cairn_api::control;
use cairn_api::status::VolumeHealth;

use super::wait;
use crate::args::MoveArgs;
use crate::context::{Context, list_volumes_remedy};
use crate::error::{CliError, Kind};
use crate::views::ExplanationView;

/// `cairn volume move`.
pub(crate) async fn request(context: &Context, args: &MoveArgs) -> Result<(), CliError> {
    let name: &str = &args.name;
    let request = control::MoveVolumeRequest {
        name: name.to_owned(),
        pool: args.pool.clone().unwrap_or_default(),
        from_node: args.from.clone().unwrap_or_default(),
        to_node: args.to.clone().unwrap_or_default(),
        cancel: args.cancel,
        ..Default::default()
    };
    let doing = format!("cannot move volume '{name}'");
    let is_on_source = |volume: &control::Volume| {
        let mut replicas = volume.replicas.iter();
        replicas.any(|own| own.node == request.from_node || own.node_id == request.from_node)
    };
    let is_to_anywhere: bool = args.from.is_some() && args.to.is_none();
    let was_on_source: bool = is_to_anywhere && context.volume_before(name).await.as_ref().is_some_and(is_on_source);
    let asked = context.call(&doing, async |client| client.move_volume(request.clone()).await);
    let mut volume: control::Volume = match asked.await {
        // The reply to an earlier attempt was lost, and its move has ended since.
        Err(error) if was_on_source && error.kind != Kind::Unavailable => {
            let after: Option<control::Volume> = context.volume(name).await.ok();
            after.filter(|after| !is_on_source(after)).ok_or(error)?
        }
        answer => answer?,
    };
    if !args.no_wait {
        let awaited: Option<u64> = volume
            .joining
            .first()
            .filter(|_| args.from.is_some())
            .map(|new| new.replica_id);
        let remedy = format!(
            "the move continues in the background; `cairn volume explain {name}` shows what it waits for, and --cancel cancels it"
        );
        let missing: fn(&control::Volume) -> Option<String> = if args.cancel { leaving } else { missing };
        volume = wait::until(
            context,
            volume,
            missing,
            &format!("volume '{name}' has not finished moving"),
            &remedy,
        )
        .await?;
        if awaited.is_some_and(|id| volume.replicas.iter().all(|replica| replica.replica_id != id)) {
            return Err(CliError::failed(
                format!("the move of volume '{name}' was cancelled"),
                "`cairn disk list` shows whether the new disk is missing or full",
            ));
        }
    }
    context.show_volume(&volume).await
}

/// What a cancelled move still waits for: only the removal of replicas, not those that move back.
fn leaving(volume: &control::Volume) -> Option<String> {
    let is_leaving: bool = !volume.departing_replica_ids.is_empty() && volume.health != VolumeHealth::Unavailable;
    is_leaving.then(|| "a replica is being removed".to_owned())
}

fn missing(volume: &control::Volume) -> Option<String> {
    match volume.joining.first() {
        Some(new) => Some(format!("a new replica on {} is being filled", new.node)),
        None if !volume.departing_replica_ids.is_empty() => Some("a replica is being removed".to_owned()),
        None if !volume.moving_to_pool.is_empty() => {
            Some(format!("not all replicas are in pool '{}'", volume.moving_to_pool))
        }
        None => None,
    }
}

/// `cairn volume explain`.
pub(crate) async fn explain(context: &Context, name: &str) -> Result<(), CliError> {
    let request = control::ExplainVolumeRequest { name: name.to_owned() };
    let doing = format!("cannot explain volume '{name}'");
    let reply = context
        .call(&doing, async |client| client.explain_volume(request.clone()).await)
        .await;
    let control::Explanation {
        replicas,
        plan,
        writes,
        sleep,
    } = reply.map_err(list_volumes_remedy)?;
    context.output.show(&ExplanationView {
        volume: request.name,
        replicas,
        plan,
        writes,
        sleep: (!sleep.is_empty()).then_some(sleep),
    })
}
