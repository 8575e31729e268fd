//! Scatter-gather: the engine that receives a call sends it to all others, and each answers for itself.

use std::sync::Arc;
use std::time::Duration;

use cairn_api::ids::NodeId;
use tokio::task::JoinHandle;
use tonic::{Request, Response};

use super::route::{self, Call, Client};
use crate::state::Engine;
use crate::tasks::spawn_boxed;

/// Sends a request to all other engines, and returns each one's name with its reply, if that came in time. A forwarded
/// request is not sent on.
pub(crate) async fn others<Q: Clone + Send + 'static, A: Send + 'static>(
    engine: &Arc<Engine>,
    request: &Request<Q>,
    timeout: Duration,
    call: fn(Client, Request<Q>) -> Call<'static, Response<A>>,
) -> Vec<(String, Option<A>)> {
    others_among(engine, |_| true, request, timeout, call).await
}

/// Like [`others`], for the chosen nodes only.
pub(crate) async fn others_among<Q: Clone + Send + 'static, A: Send + 'static>(
    engine: &Arc<Engine>,
    is_chosen: impl Fn(NodeId) -> bool,
    request: &Request<Q>,
    timeout: Duration,
    call: fn(Client, Request<Q>) -> Call<'static, Response<A>>,
) -> Vec<(String, Option<A>)> {
    if route::was_forwarded(request) {
        return Vec::new();
    }
    let view = engine.meta.view();
    let mut asked: Vec<(String, JoinHandle<Option<A>>)> = Vec::new();
    for node in view
        .nodes
        .values()
        .filter(|node| node.id != engine.node() && !view.is_gone(node) && is_chosen(node.id))
    {
        let (client, request) = (
            engine.channels.client(&node.control_address),
            route::forward(request.get_ref().clone()),
        );
        let answer = async move {
            Some(
                tokio::time::timeout(timeout, call(client.ok()?, request))
                    .await
                    .ok()?
                    .ok()?
                    .into_inner(),
            )
        };
        asked.push((node.name.clone(), spawn_boxed(answer)));
    }
    let mut told: Vec<(String, Option<A>)> = Vec::with_capacity(asked.len());
    for (name, answer) in asked {
        told.push((name, answer.await.ok().flatten()));
    }
    told
}
