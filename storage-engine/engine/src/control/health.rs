//! The planner's view, for users and the operator: which nodes are unreachable, why a volume is placed where it is, and which volumes an
//! outage would stop. It runs on the meta leader, or without one on the engine that is asked.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use cairn_api::control as api;
use cairn_api::ids::{DiskId, GroupId, NodeId};
use cairn_catalogue::planner::{self, Explanation, WhatIf};
use cairn_catalogue::{Catalogue, NodeRecord, VolumeKey, donors};
use tokio::task::JoinHandle;
use tonic::Status;

use super::sleep::obstacle;
use crate::peers::{convert, data_probe, lookup, observe};
use crate::state::Engine;
use crate::tasks::spawn_boxed;

/// The most waiting volumes in one reply. When there are many, they usually wait for the same reason.
const WAITING_MAX: usize = 100;

fn count(number: usize) -> u32 {
    u32::try_from(number).unwrap_or(u32::MAX)
}

fn findings<'a>(
    catalogue: &Catalogue,
    texts: impl IntoIterator<Item = (&'a GroupId, &'a String)>,
) -> Vec<api::Finding> {
    let finding = |(group, text): (&GroupId, &String)| api::Finding {
        volume: catalogue
            .volumes
            .get(group)
            .map(|volume| volume.name.clone())
            .unwrap_or_default(),
        text: text.clone(),
    };
    texts.into_iter().map(finding).collect()
}

fn fenced_replicas((disk, volumes): (DiskId, BTreeSet<&str>)) -> api::FencedReplicas {
    api::FencedReplicas {
        disk_id: disk.to_string(),
        volumes: volumes.into_iter().map(str::to_owned).collect(),
    }
}

/// Serves `GetHealth` from the vote on unreachable nodes and the planner's findings, without asking another engine.
pub(super) async fn get(engine: &Engine) -> Result<api::Health, Status> {
    let catalogue = engine.meta.barrier().await?;
    Ok(describe(engine, &catalogue).await)
}

/// Serves `GetHealth` without a meta leader. There is no vote on unreachable nodes then, so each node is asked.
pub(super) async fn get_here(engine: &Arc<Engine>, view: Arc<Catalogue>, why: String) -> Result<api::Health, Status> {
    let probe = |node: NodeRecord| spawn_boxed(async move { data_probe::reaches(&node).await });
    let probes: Vec<JoinHandle<bool>> = view.nodes.values().cloned().map(probe).collect();
    let told: Vec<observe::Answer> = observe::ask_everyone(engine, &view).await;
    let mut health: api::Health = describe(engine, &view).await;
    for ((node, (_, answer)), probe) in health.nodes.iter_mut().zip(told).zip(probes) {
        (node.silent_ms, node.watchers) = (answer.is_err().into(), 1);
        node.isolated_ms = (answer.is_ok() && matches!(probe.await, Ok(false))).into();
    }
    health.no_leader = why;
    Ok(health)
}

async fn describe(engine: &Engine, catalogue: &Catalogue) -> api::Health {
    let planner = engine.planning.lock_planner().await;
    let (found, verdicts, isolations) = (
        planner.findings(),
        engine.planning.verdicts(),
        engine.planning.isolations(),
    );
    let mut replicas: BTreeMap<NodeId, u32> = BTreeMap::new();
    for (disk, load) in catalogue.volumes.totals().iter() {
        if let Some(node) = catalogue.node_of(*disk) {
            *replicas.entry(node.id).or_default() += count(load.planned + load.leaving);
        }
    }
    if let Some(group) = catalogue.group(GroupId::META) {
        group
            .all()
            .for_each(|member| *replicas.entry(member.node).or_default() += 1);
    }
    let node = |node: &NodeRecord| {
        let verdict = verdicts.get(&node.id).copied().unwrap_or_default();
        api::NodeHealth {
            node_id: node.id.to_string(),
            name: node.name.clone(),
            zone: node.zone().to_owned(),
            rack: node.rack().to_owned(),
            silent_ms: u64::try_from(verdict.silent.as_millis()).unwrap_or(u64::MAX),
            isolated_ms: isolations
                .get(&node.id)
                .map_or(0, |own| u64::try_from(own.silent.as_millis()).unwrap_or(u64::MAX)),
            watchers: count(verdict.watchers),
            gone: catalogue.is_gone(node),
            meta_member: catalogue.is_meta_member(node.id),
            replicas: replicas.get(&node.id).copied().unwrap_or(0),
            holders: node.drain.requests.keys().cloned().collect(),
            permitted: node.drain.is_permitted,
            retiring: node.drain.retires(),
            unplaced: found.unplaced.get(&node.id).copied().unwrap_or(0),
        }
    };
    let moves: u32 = count(catalogue.moves().count() + catalogue.departing().count());
    api::Health {
        former_nodes: convert::former_nodes(catalogue),
        no_leader: String::new(),
        reported: engine.planning.problems().valid(engine.planning.now()),
        rebuilds: Some(convert::rebuild_settings(catalogue.rebuilds())),
        obstacles: Some(convert::obstacles(found)),
        fenced: donors::fenced(catalogue).into_iter().map(fenced_replicas).collect(),
        salvaging: catalogue
            .groups_with(VolumeKey::Unsettled)
            .filter(|group| group.changes.is_salvaging())
            .filter_map(|group| Some(group.volume?.name.clone()))
            .collect(),
        nodes: catalogue.nodes.values().map(node).collect(),
        outage: found.outage.clone().unwrap_or_default(),
        waiting: findings(catalogue, found.waiting.iter().take(WAITING_MAX)),
        stalled: findings(catalogue, found.stalled.iter().take(WAITING_MAX)),
        moves,
        balance_moves: found.balance_moves,
        at_rest: found.is_at_rest && moves == 0,
        balance_resumes_in_s: found
            .balance_resumes_at
            .map_or(0, |at| at.saturating_sub(engine.planning.now()).as_secs()),
    }
}

/// Explains a volume's placement and what the planner will do about it. `no_leader` says why no planner runs.
pub(super) async fn explain(
    engine: &Arc<Engine>,
    catalogue: Arc<Catalogue>,
    asked: api::ExplainVolumeRequest,
    no_leader: Option<String>,
) -> Result<api::Explanation, Status> {
    let group = lookup::group(&catalogue, &asked.name)?;
    let sleep = async { Box::pin(obstacle(engine, &catalogue, group.volume?)).await };
    let (seen, sleep) = tokio::join!(observe::everything(engine, &catalogue), sleep);
    let mut planner = engine.planning.lock_planner().await;
    planner.note_progress(&catalogue, &seen, engine.planning.now());
    let Explanation { replicas, plan, writes } = planner.explain(&catalogue, &seen, &group);
    let plan: String = no_leader.map_or(plan, |why| format!("nothing can be rebuilt or moved, since {why}"));
    Ok(api::Explanation {
        replicas,
        plan,
        writes,
        sleep: sleep.unwrap_or_default(),
    })
}

/// Predicts which volumes would stop, degrade or move if some nodes were lost or drained.
pub(super) async fn what_if(
    engine: &Arc<Engine>,
    catalogue: Arc<Catalogue>,
    asked: api::WhatIfRequest,
) -> Result<api::WhatIfReply, Status> {
    let mut without: BTreeSet<NodeId> = BTreeSet::new();
    for word in &asked.without {
        without.extend(select(&catalogue, word.trim())?);
    }
    let seen = observe::everything(engine, &catalogue).await;
    let result: WhatIf = match (asked.drain, without.first()) {
        (false, _) => planner::what_if(&catalogue, &seen, &without),
        (true, Some(node)) if without.len() == 1 => planner::what_if_drained(&catalogue, &seen, *node, asked.retire)
            .map_err(|why| Status::not_found(why.to_string()))?,
        (true, _) => return Err(Status::invalid_argument("a drain is of one node: name exactly one")),
    };
    let names: BTreeSet<String> = without.iter().map(|node| catalogue.node_name(*node)).collect();
    Ok(api::WhatIfReply {
        nodes: names.into_iter().collect(),
        stopped: findings(&catalogue, &result.stopped),
        degraded: findings(&catalogue, &result.degraded),
        unrestorable: findings(&catalogue, &result.unrestorable),
        moved: findings(&catalogue, &result.moved),
        blocked: findings(&catalogue, &result.blocked),
    })
}

/// The nodes that `NODE`, `zone=ZONE` or `rack=RACK` means. A mistyped one is refused: "nothing would stop" must not be its answer.
fn select(catalogue: &Catalogue, word: &str) -> Result<Vec<NodeId>, Status> {
    let (kind, name) = word.split_once('=').unwrap_or(("node", word));
    let domain: fn(&NodeRecord) -> &str = match kind {
        "node" => return Ok(vec![lookup::node(catalogue, name)?.id]),
        "zone" => NodeRecord::zone,
        "rack" => NodeRecord::rack,
        _ => {
            return Err(Status::invalid_argument(format!(
                "invalid value '{word}' for without: write NODE, zone=ZONE or rack=RACK"
            )));
        }
    };
    let known: BTreeSet<&str> = catalogue
        .nodes
        .values()
        .map(domain)
        .filter(|name| !name.is_empty())
        .collect();
    if !known.contains(name) {
        let known: String = if known.is_empty() {
            "none".to_owned()
        } else {
            Vec::from_iter(known).join(", ")
        };
        return Err(Status::not_found(format!(
            "there is no {kind} '{name}'; there are {known}"
        )));
    }
    let selected = catalogue.nodes.values().filter(|node| domain(node) == name);
    Ok(selected.map(|node| node.id).collect())
}
