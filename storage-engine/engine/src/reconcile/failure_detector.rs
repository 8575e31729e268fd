//! The failure detector: pings a few other engines, and reports the unreachable ones to the meta leader ([`cairn_catalogue::vote`]).

use std::sync::Arc;
use std::time::Duration;

use cairn_api::control as api;
use cairn_api::ids::NodeId;
use cairn_catalogue::NodeRecord;
use cairn_catalogue::vote::{self, ROUND, Watcher};
use tokio::task::JoinSet;
use tokio::time::{MissedTickBehavior, timeout};
use tonic::Request;

use super::own_report::OwnReport;
use crate::peers::{data_probe, remains, report};
use crate::state::Engine;
use crate::tasks::SpawnBoxed as _;

/// Runs until the engine drains.
pub(super) async fn run(engine: &Arc<Engine>) {
    let (mut watcher, mut isolation): (Watcher, Watcher) = Default::default();
    let mut own = OwnReport::default();
    let mut rounds = tokio::time::interval(ROUND);
    rounds.set_missed_tick_behavior(MissedTickBehavior::Delay);
    while !engine.signals.is_draining() {
        rounds.tick().await;
        let view = engine.meta.view();
        let mut asked: JoinSet<(NodeId, bool, bool)> = JoinSet::new();
        for node in vote::watched(&view, engine.node())
            .iter()
            .filter_map(|id| view.nodes.get(id))
        {
            let (engine, node): (Arc<Engine>, NodeRecord) = (Arc::clone(engine), node.clone());
            asked.spawn_boxed(async move {
                let (control, data) = tokio::join!(
                    timeout(ROUND, answers(&engine, node.id, &node.control_address)),
                    data_probe::reaches(&node)
                );
                (node.id, control == Ok(true), data)
            });
        }
        let own: api::ReportSilenceRequest = own.next(engine).await;
        let mut heard: Vec<(NodeId, bool, bool)> = Vec::new();
        while let Some(answer) = asked.join_next().await {
            heard.extend(answer);
        }
        let in_ms = |(node, silent): (&NodeId, &Duration)| {
            (node.to_string(), u64::try_from(silent.as_millis()).unwrap_or(u64::MAX))
        };
        let request = api::ReportSilenceRequest {
            node_id: engine.node().to_string(),
            silent_ms: watcher
                .round(
                    heard.iter().map(|&(node, control, data)| (node, control && data)),
                    engine.planning.now(),
                )
                .iter()
                .map(in_ms)
                .collect(),
            isolated_ms: isolation
                .round(
                    heard.iter().map(|&(node, control, data)| (node, !control || data)),
                    engine.planning.now(),
                )
                .iter()
                .map(in_ms)
                .collect(),
            ..own
        };
        // A failure is ignored: there may be no leader, and the next report repeats everything.
        let _ = timeout(ROUND, report::report_silence(engine, Request::new(request))).await;
    }
}

async fn answers(engine: &Arc<Engine>, node: NodeId, address: &str) -> bool {
    let Ok(mut client) = engine.channels.client(address) else {
        return false;
    };
    let request = api::PingRequest {
        salvages: remains::salvages(&engine.meta),
        control_address: engine.addresses.control.clone(),
    };
    let Ok(reply) = client.ping(request).await else {
        return false;
    };
    remains::hear_of(engine, address, reply.get_ref().salvages);
    reply.get_ref().node_id == node.to_string()
}
