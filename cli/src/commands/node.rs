//! `cairn node …` and `cairn what-if`.

use std::time::Duration;

use cairn_api::control;
use cairn_client::Engines;

use crate::args::{DrainArgs, WhatIfArgs};
use crate::context::Context;
use crate::error::CliError;
use crate::progress::Waiting;
use crate::views::{DrainView, HealthView, ReturnedView, WhatIfView};

/// The holder's name under which the CLI requests drain approvals.
const HOLDER: &str = "cli";
/// The pause between two requests for a drain approval, each of which queries every engine.
const PAUSE: Duration = Duration::from_millis(500);

/// The state of nodes and replica moves, from the meta leader, or from any engine if there is no leader.
pub(super) async fn health(context: &Context, doing: &str) -> Result<control::Health, CliError> {
    let request = control::GetHealthRequest { without_leader: true };
    context
        .call(doing, async |client| client.get_health(request).await)
        .await
}

/// `cairn node list`.
pub(crate) async fn list(context: &Context) -> Result<(), CliError> {
    context
        .output
        .show(&HealthView::new(health(context, "cannot list nodes").await?))
}

/// `cairn node drain`.
pub(crate) async fn drain(context: &Context, args: &DrainArgs) -> Result<(), CliError> {
    let node: &str = &args.node;
    if args.dry_run {
        let request = control::WhatIfRequest {
            without: vec![node.to_owned()],
            drain: true,
            retire: args.retire,
        };
        let prediction: WhatIfView = forecast(&context.engines, request).await?;
        return context.output.show(&prediction.with_claims(&context.claims().await));
    }
    let request = control::DrainNodeRequest {
        node: node.to_owned(),
        holder: HOLDER.to_owned(),
        retire: args.retire,
        valid_s: u32::try_from(args.valid.as_secs()).unwrap_or(u32::MAX),
        check_room: true,
    };
    let doing = format!("cannot drain node '{node}'");
    let ask = || context.call(&doing, async |client| client.drain_node(request.clone()).await);
    let mut drain: control::Drain = ask().await?;
    let waiting = Waiting::start();
    while !drain.granted && !args.no_wait {
        waiting.say(drain.reason.clone());
        if context.engines.is_over() {
            let remedy = format!(
                "the drain continues; run the same command to keep waiting, or end it with `cairn node return {node}`"
            );
            return Err(context
                .engines
                .too_late(&format!("node '{node}' may not stop"), &drain.reason, &remedy));
        }
        tokio::time::sleep(PAUSE).await;
        match ask().await {
            Err(_) if context.engines.is_over() => {}
            answer => drain = answer?,
        }
    }
    drop(waiting);
    context.output.show(&DrainView::new(&request, &drain))
}

/// `cairn node return`.
pub(crate) async fn end_drain(context: &Context, node: &str) -> Result<(), CliError> {
    let request = control::ReturnNodeRequest {
        node: node.to_owned(),
        holder: HOLDER.to_owned(),
    };
    let doing = format!("cannot return node '{node}'");
    context
        .call(&doing, async |client| client.return_node(request.clone()).await)
        .await?;
    let nodes = health(context, &doing).await?.nodes.into_iter();
    let own = nodes.filter(|own| own.node_id == node || own.name == node && !own.gone);
    context.output.show(&ReturnedView {
        node: request.node,
        holders: own.flat_map(|own| own.holders).collect(),
    })
}

/// `cairn what-if`.
pub(crate) async fn what_if(context: &Context, args: &WhatIfArgs) -> Result<(), CliError> {
    let prediction: WhatIfView = without(&context.engines, args.without.clone()).await?;
    context.output.show(&prediction.with_claims(&context.claims().await))
}

/// Evaluates the loss of the given nodes, zones and racks.
pub(crate) async fn without(engines: &Engines, without: Vec<String>) -> Result<WhatIfView, CliError> {
    let request = control::WhatIfRequest {
        without,
        ..control::WhatIfRequest::default()
    };
    forecast(engines, request).await
}

async fn forecast(engines: &Engines, request: control::WhatIfRequest) -> Result<WhatIfView, CliError> {
    let reply = engines.call("cannot evaluate the scenario", async move |client| {
        client.what_if(request.clone()).await
    });
    Ok(WhatIfView::new(reply.await?.into_inner()))
}
