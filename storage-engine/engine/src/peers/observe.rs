//! Polls all engines for the state of their disks and replicas, as input for placement and the planner.

use std::collections::BTreeMap;
use std::collections::BTreeSet;
use std::sync::Arc;

use cairn_api::control as api;
use cairn_api::features::{Feature, OLDEST_RULES};
use cairn_api::ids::{DiskId, NodeId};
use cairn_catalogue::observation::{NodeProblem, NodeReport, Observation};
use cairn_catalogue::{Catalogue, Group, NodeRecord};

use super::quorum;
use super::{convert, feature_gates, node, route, survey};
use crate::state::Engine;
use crate::tasks::spawn_boxed;

/// A node's status, or the problem that the planner reports instead.
pub(crate) type Answer = (NodeId, Result<api::NodeInfo, NodeProblem>);

/// Asks all nodes at once; the answers are in the catalogue's order.
pub(crate) async fn ask_everyone(engine: &Arc<Engine>, catalogue: &Catalogue) -> Vec<Answer> {
    ask_some(engine, catalogue, |_| true).await
}

/// Whether a report agrees with all that the catalogue says of its node.
///
/// A report can be older than the catalogue, and its engine can have ended since. If it disagrees, acting on it might undo a later
/// change, such as the removal of the node, so the engine is asked instead.
fn confirms_catalogue(catalogue: &Catalogue, node: &NodeRecord, info: &api::NodeInfo) -> bool {
    (info.rules, &info.zone, &info.rack) == (node.rules, &node.configured.zone, &node.configured.rack)
        && healthy_disks(info).all(|(disk, _)| !catalogue.is_lost_or_replaced(disk))
}

/// What the ready engines of a large cluster have reported in the last seconds, where it confirms the catalogue.
pub(crate) fn only_reported(
    engine: &Engine,
    catalogue: &Catalogue,
) -> BTreeMap<NodeId, Result<api::NodeInfo, NodeProblem>> {
    // A node may be able to send reports and still be unreachable.
    let unreachable: BTreeSet<NodeId> = engine.planning.unreachable();
    let (reports, now) = (engine.planning.reports(), engine.planning.now());
    let reported = |node: &NodeRecord| {
        let info: &api::NodeInfo = reports.info(node.id, now)?;
        (info.state() == api::NodeState::Ready && confirms_catalogue(catalogue, node, info))
            .then(|| (node.id, Ok(info.clone())))
    };
    catalogue
        .nodes
        .values()
        .filter(|node| quorum::is_large(catalogue) && !unreachable.contains(&node.id))
        .filter_map(reported)
        .collect()
}

/// The status of every node: its recent report where [`only_reported`] has one, and else its answer to a request.
pub(crate) async fn reported(engine: &Arc<Engine>, catalogue: &Catalogue) -> Vec<Answer> {
    let mut told: BTreeMap<NodeId, Result<api::NodeInfo, NodeProblem>> = only_reported(engine, catalogue);
    told.extend(ask_some(engine, catalogue, |node| !told.contains_key(&node)).await);
    told.into_iter().collect()
}

pub(crate) async fn ask_some(
    engine: &Arc<Engine>,
    catalogue: &Catalogue,
    is_asked: impl Fn(NodeId) -> bool,
) -> Vec<Answer> {
    let ask = |node: &NodeRecord| {
        let (engine, id, address) = (Arc::clone(engine), node.id, node.control_address.clone());
        let answer = spawn_boxed(async move {
            if id == engine.node() {
                Ok(node::info(&engine).await)
            } else {
                route::probe(engine, address).await
            }
        });
        (id, answer)
    };
    let asked: Vec<_> = catalogue
        .nodes
        .values()
        .filter(|node| is_asked(node.id))
        .map(ask)
        .collect();
    let mut told: Vec<Answer> = Vec::with_capacity(asked.len());
    for (node, answer) in asked {
        let info = match answer.await {
            Ok(Ok(info)) if info.node_id != node.to_string() => Err(NodeProblem::OtherEngine),
            Ok(Ok(info)) if info.rules < OLDEST_RULES => Err(NodeProblem::TooOld),
            Ok(Ok(info)) if info.state() == api::NodeState::Draining => Err(NodeProblem::Stopping),
            Ok(Ok(info)) => Ok(info),
            Ok(Err(_)) | Err(_) => Err(NodeProblem::Unreachable),
        };
        told.push((node, info));
    }
    told
}

fn disks_that(info: &api::NodeInfo, is_meant: fn(&api::Disk) -> bool) -> impl Iterator<Item = (DiskId, &api::Disk)> {
    let disks = info.disks.iter().filter(move |disk| is_meant(disk));
    disks.filter_map(|disk| Some((disk.disk_id.parse().ok()?, disk)))
}

/// The disks of a node that are online.
pub(super) fn healthy_disks(info: &api::NodeInfo) -> impl Iterator<Item = (DiskId, &api::Disk)> {
    disks_that(info, |disk| disk.condition().serves())
}

/// Whether the disk is online, but may fail to open after a restart.
fn is_fragile(disk: &api::Disk) -> bool {
    let fatal: [i32; 2] = [api::DiskSymptom::Unlinked, api::DiskSymptom::Unstartable].map(i32::from);
    let mut symptoms = disk.health.iter().flat_map(|health| &health.symptoms);
    disk.condition().serves() && symptoms.any(|symptom| fatal.contains(symptom))
}

/// The healthy disks of each node, with their free space.
fn reports(told: &[Answer]) -> Vec<NodeReport> {
    let free = |info: &api::NodeInfo| healthy_disks(info).map(|(id, disk)| (id, disk.free_bytes)).collect();
    let report = |(node, info): &Answer| NodeReport {
        node: *node,
        disks: info.as_ref().map(free).map_err(|problem| *problem),
    };
    told.iter().map(report).collect()
}

/// The planner's observation of nodes and disks, without replicas.
pub(crate) fn disks(engine: &Engine, catalogue: &Catalogue, told: &[Answer]) -> Observation {
    let infos = || told.iter().flat_map(|(_, info)| info);
    Observation {
        nodes: reports(told),
        capacities: infos()
            .flat_map(healthy_disks)
            .map(|(id, disk)| (id, disk.capacity_bytes))
            .collect(),
        binned: infos()
            .flat_map(healthy_disks)
            .map(|(id, disk)| (id, disk.bin_bytes))
            .collect(),
        recovering: infos()
            .flat_map(|info| disks_that(info, |disk| disk.condition() == api::DiskCondition::Recovering))
            .map(|(id, _)| id)
            .collect(),
        failed: infos()
            .flat_map(|info| disks_that(info, api::Disk::has_failed))
            .map(|(id, _)| id)
            .collect(),
        failing: infos()
            .flat_map(healthy_disks)
            .filter(|(_, disk)| disk.health.as_ref().is_some_and(|health| !health.symptoms.is_empty()))
            .map(|(id, _)| id)
            .collect(),
        fragile: infos()
            .flat_map(|info| disks_that(info, is_fragile))
            .map(|(id, _)| id)
            .collect(),
        verdicts: engine.planning.verdicts(),
        // If most nodes are voted isolated, the vote is about an outage that has just ended: the meta group needs that
        // network too.
        isolated: Some(engine.planning.isolated())
            .filter(|all| all.len() * 2 < catalogue.nodes.len())
            .unwrap_or_default(),
        outdated: feature_gates::older_than(engine, catalogue, Feature::BinOnDemand)
            .map(|node| node.id)
            .collect(),
        ..Observation::default()
    }
}

/// The nodes that have reported their disks.
pub(super) fn answered(seen: &Observation) -> BTreeSet<NodeId> {
    let reports = seen.nodes.iter().filter(|report| report.disks.is_ok());
    reports.map(|report| report.node).collect()
}

/// Adds the replicas of the nodes that have answered.
pub(crate) async fn add_replicas(engine: &Arc<Engine>, catalogue: &Catalogue, seen: &mut Observation) {
    let found = survey::survey_nodes(engine, catalogue, &answered(seen)).await.replicas;
    seen.replicas = found
        .iter()
        .map(|(id, status)| (*id, convert::replica_report(status)))
        .collect();
}

/// Polls all engines for the planner's observation of nodes, disks and replicas.
pub(crate) async fn everything(engine: &Arc<Engine>, catalogue: &Catalogue) -> Observation {
    let mut seen: Observation = disks(engine, catalogue, &ask_everyone(engine, catalogue).await);
    add_replicas(engine, catalogue, &mut seen).await;
    seen
}

/// Like [`everything`], for the nodes that share a Raft group with `node`. It never uses periodic reports, because a
/// drain approval must not rest on stale data.
pub(crate) async fn around(engine: &Arc<Engine>, catalogue: &Catalogue, node: NodeId) -> Observation {
    let mut nodes: BTreeSet<NodeId> = BTreeSet::from([node]);
    let was_on = |group: &Group<'_>| group.changes.removed.iter().any(|member| member.node == node);
    for group in catalogue.groups().filter(|group| group.is_on(node) || was_on(group)) {
        nodes.extend(
            group
                .all()
                .chain(group.changes.moves.iter().flat_map(|own| &own.leaving))
                .map(|member| member.node),
        );
    }
    let mut seen: Observation = disks(
        engine,
        catalogue,
        &ask_some(engine, catalogue, |node| nodes.contains(&node)).await,
    );
    add_replicas(engine, catalogue, &mut seen).await;
    seen
}

#[cfg(test)]
mod tests {
    use cairn_catalogue::Command;
    use cairn_catalogue::samples::{add_volume, disk, node, run, sample};

    use super::*;

    #[test]
    fn a_report_does_not_stand_in_after_its_node_was_removed_or_registered_again() {
        let mut catalogue: Catalogue = sample(4);
        add_volume(&mut catalogue, "v", 4096, &[2, 3, 4]);
        let record: NodeRecord = catalogue.nodes.get(&node(4)).unwrap().clone();
        let report = api::NodeInfo {
            rules: record.rules,
            zone: record.configured.zone.clone(),
            rack: record.configured.rack.clone(),
            disks: vec![api::Disk {
                disk_id: disk(4).to_string(),
                reported_condition: api::DiskCondition::Ok.into(),
                ..Default::default()
            }],
            ..Default::default()
        };
        assert!(confirms_catalogue(&catalogue, &record, &report));

        let changes: [fn(&mut NodeRecord); 3] = [
            |later| later.rules += 1,
            |later| later.configured.zone.push('z'),
            |later| later.configured.rack.push('r'),
        ];
        for change in changes {
            let mut later: NodeRecord = record.clone();
            change(&mut later);
            assert!(!confirms_catalogue(&catalogue, &later, &report), "{later:?}");
        }

        run(&mut catalogue, &Command::GiveUpDisk(disk(4))).unwrap();
        assert!(!confirms_catalogue(&catalogue, &record, &report));
    }
}
