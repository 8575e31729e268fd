//! `cairn cluster …`.

use cairn_api::control;
use cairn_client::joining;
use tonic::Response;

use super::init;
use crate::args::{GlobalArgs, InitArgs, RebuildsArgs, RemoveArgs};
use crate::context::{Context, remember_engines};
use crate::error::{CliError, Kind};
use crate::health::look::ClusterState;
use crate::views::{ClusterStatusView, ClusterView, FindingView, RebuildsView, RemovedView, ReplacementView};

/// `cairn cluster remove`.
pub(crate) async fn remove(context: &Context, args: &RemoveArgs) -> Result<(), CliError> {
    let node = args.node.clone();
    let request = control::RemoveNodeRequest {
        node: node.clone(),
        check_volumes: !args.force,
    };
    let doing = format!("node '{node}' cannot be removed");
    let removed = context
        .engines
        .call(&doing, async |client| {
            client.remove_node(request.clone()).await.map(Response::into_inner)
        })
        .await?;
    context.output.show(&RemovedView {
        node,
        lost_volumes: FindingView::all(removed.lost_volumes),
        rebuilt: removed.rebuilt,
        waiting: FindingView::all(removed.waiting),
        disks: removed.disks.iter().map(ReplacementView::new).collect(),
    })
}

/// `cairn cluster rebuilds`.
pub(crate) async fn rebuilds(context: &Context, args: &RebuildsArgs) -> Result<(), CliError> {
    let request: control::SetRebuildsRequest = control::SetRebuildsRequest {
        bytes_per_s: args.rate.map(|rate| rate.0).or(args.unlimited.then_some(0)),
        paused: (args.pause || args.resume).then_some(args.pause),
    };
    let settings: Option<control::RebuildSettings> = if request == control::SetRebuildsRequest::default() {
        let asked: control::GetHealthRequest = control::GetHealthRequest { without_leader: true };
        let health: Response<control::Health> = context
            .engines
            .call("cannot show rebuilds", async |client| client.get_health(asked).await)
            .await?;
        health.into_inner().rebuilds
    } else {
        let set: Response<control::RebuildSettings> = context
            .engines
            .call("cannot change rebuilds", async |client| {
                client.set_rebuilds(request).await
            })
            .await?;
        Some(set.into_inner())
    };
    let cluster: ClusterView = ClusterView::new(&joining::cluster(&context.engines).await?);
    context.output.show(&RebuildsView::new(settings, &cluster))
}

/// `cairn cluster status`.
pub(crate) async fn status(context: &Context) -> Result<(), CliError> {
    let ClusterState {
        cluster,
        problems,
        health,
        ..
    } = ClusterState::take(&context.engines).await?;
    context.output.show(&ClusterStatusView {
        rebuilds: RebuildsView::new(health.rebuilds, &cluster),
        cluster,
        problems,
    })
}

/// `cairn cluster init`. A cluster is for ever, so its members are never guessed: they must be named.
pub(crate) async fn init(context: &Context, global: &GlobalArgs, args: &InitArgs) -> Result<(), CliError> {
    if global.engines_named().is_empty() {
        return Err(CliError::new(
            Kind::Usage,
            "a new cluster needs its members named",
            "name every engine: cairn cluster init --engine HOST,HOST,HOST",
        ));
    }
    let made = init::init(&context.engines, args.name.as_deref()).await?;
    remember_engines(global, &global.engines_named());
    context.output.show(&made)
}
