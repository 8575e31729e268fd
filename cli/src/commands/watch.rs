//! `cairn status`, `cairn runbook`, `cairn alerts` and `cairn audit`.

use cairn_api::control;
use cairn_client::{Engines, problems};

use crate::args::AuditArgs;
use crate::cluster_state::ClusterState;
use crate::context::Context;
use crate::error::{CliError, Kind};
use crate::output::Output;
use crate::views::{AlertsView, ChangeListView, ClaimNames, RebuildsView, RunbookListView, StatusView, count};

/// `cairn status`.
pub(crate) async fn status(context: &Context) -> Result<(), CliError> {
    let ClusterState {
        cluster,
        problems,
        health,
        ..
    } = ClusterState::take(&context.engines).await?;
    let found: usize = problems.len();
    context.output.show(&StatusView {
        nodes: cluster.nodes.iter().filter(|node| !node.gone).count(),
        volumes: cluster.volumes.len(),
        rebuilds: RebuildsView::new(health.rebuilds, &cluster),
        cluster_name: cluster.cluster_name,
        problems,
    })?;
    match found {
        0 => Ok(()),
        _ => Err(CliError::failed(
            format!("the cluster has {}", count(found, "problem")),
            "",
        )),
    }
}

/// `cairn runbook`.
pub(crate) fn runbook(output: Output, name: Option<&str>) -> Result<(), CliError> {
    let Some(name) = name else {
        return output.show(&RunbookListView {
            runbooks: problems::all(),
        });
    };
    let unknown = || {
        CliError::new(
            Kind::NotFound,
            format!("there is no problem '{name}'"),
            "`cairn runbook` lists all",
        )
    };
    output.show(problems::named(name).ok_or_else(unknown)?)
}

/// `cairn alerts`.
pub(crate) fn alerts(output: Output) -> Result<(), CliError> {
    output.show(&AlertsView::new(problems::all()))
}

/// Fetches entries from the engines' audit logs.
pub(crate) async fn changes(
    engines: &Engines,
    request: control::ListChangesRequest,
) -> Result<control::ListChangesReply, CliError> {
    let reply = engines.call("cannot list changes", async move |client| {
        client.list_changes(request.clone()).await
    });
    Ok(reply.await?.into_inner())
}

/// `cairn audit`.
pub(crate) async fn audit(context: &Context, args: &AuditArgs) -> Result<(), CliError> {
    let request = control::ListChangesRequest {
        entries_max: args.limit,
        within_s: args.since.map_or(0, |since| since.as_secs().max(1)),
        volume: args.volume.clone().unwrap_or_default(),
        routine: args.all,
    };
    let reply: control::ListChangesReply = changes(&context.engines, request).await?;
    let claims: ClaimNames = context.claims().await;
    context
        .output
        .show(&ChangeListView::new(reply, |volume| claims.get(volume).cloned()))
}
