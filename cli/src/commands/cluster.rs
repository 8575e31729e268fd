//! `cairn cluster …`.

use cairn_api::control;
use cairn_client::{bootstrap, joining};

use super::node;
use crate::args::{GlobalArgs, InitArgs, RebuildsArgs, RemoveArgs};
use crate::cluster_state::ClusterState;
use crate::context::{Context, remember_engines};
use crate::error::{CliError, Kind};
use crate::views::{ClusterStatusView, ClusterView, FindingView, InitView, RebuildsView, RemovedView, ReplacementView};

/// `cairn cluster remove`.
pub(crate) async fn remove(context: &Context, args: &RemoveArgs) -> Result<(), CliError> {
    let node = args.node.clone();
    let request = control::RemoveNodeRequest {
        node: node.clone(),
        check_volumes: !args.force,
    };
    let doing = format!("node '{node}' cannot be removed");
    let removed = context
        .call(&doing, async |client| client.remove_node(request.clone()).await)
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
    let request = control::SetRebuildsRequest {
        bytes_per_s: args.rate.map(|rate| rate.0).or(args.unlimited.then_some(0)),
        paused: (args.pause || args.resume).then_some(args.pause),
    };
    let settings: Option<control::RebuildSettings> = if request == control::SetRebuildsRequest::default() {
        node::health(context, "cannot show rebuilds").await?.rebuilds
    } else {
        let set = context.call("cannot change rebuilds", async |client| {
            client.set_rebuilds(request).await
        });
        Some(set.await?)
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

/// `cairn cluster init`. Forming a cluster cannot be undone, so the members must be named explicitly.
pub(crate) async fn init(context: &Context, global: &GlobalArgs, args: &InitArgs) -> Result<(), CliError> {
    if global.engines_named().is_empty() {
        return Err(CliError::new(
            Kind::Usage,
            "a new cluster needs its members named",
            "name every engine: cairn cluster init --engine HOST,HOST,HOST",
        ));
    }
    let founded = bootstrap::found(&context.engines, args.name.as_deref()).await?;
    remember_engines(global, &global.engines_named());
    context.output.show(&InitView {
        created: founded.created,
        cluster: ClusterView::new(&founded.cluster),
    })
}
