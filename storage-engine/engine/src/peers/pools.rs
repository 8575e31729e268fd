//! Pools: their capacity, and the placement of new replicas in them.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use cairn_api::control as api;
use cairn_api::ids::{DiskId, GroupId, NodeId};
use cairn_catalogue::names::DEFAULT_POOL;
use cairn_catalogue::observation::{NodeProblem, Observation};
use cairn_catalogue::placement::{self, NoPlace, PlacementRequest};
use cairn_catalogue::{Catalogue, DiskRecord};
use tonic::{Request, Response, Status};

use super::observe::{self, healthy_disks};
use super::quorum;
use super::{convert, route};
use crate::state::Engine;

/// The replica count for which `ListPools` computes the largest volume, if the request has none.
const REPLICAS_DEFAULT: usize = 3;

/// Refuses a pool that has no disk, and names those that have.
pub(crate) fn check(catalogue: &Catalogue, pool: &str) -> Result<(), Status> {
    let pools = catalogue.pools();
    // If the cluster has no disks at all, the placement gives a better error.
    if pools.is_empty() || pools.contains(pool) {
        return Ok(());
    }
    let names = Vec::from_iter(pools).join(", ");
    Err(Status::not_found(format!(
        "there is no disk in pool '{pool}'; the pools are: {names}"
    )))
}

/// Refuses a request that names another pool than that of the existing volume, or of the clone's source.
pub(crate) fn check_same(catalogue: &Catalogue, group: GroupId, asked: &str) -> Result<(), Status> {
    let Some(volume) = catalogue.volumes.get(&group).filter(|_| !asked.is_empty()) else {
        return Ok(());
    };
    let pool = catalogue.pool_of(volume);
    if pool == asked || volume.policy.tier.warm_pool.as_deref() == Some(asked) {
        return Ok(());
    }
    Err(Status::already_exists(format!(
        "volume '{}' is in pool '{pool}', not in '{asked}'; so are clones of it",
        volume.name
    )))
}

/// Refuses replicas for which the pool has too few nodes.
pub(crate) fn check_nodes(
    catalogue: &Catalogue,
    seen: &Observation,
    request: &PlacementRequest<'_>,
) -> Result<(), Status> {
    check(catalogue, request.pool)?;
    placement::place(catalogue, seen, request)
        .map(drop)
        .map_err(|error| Status::failed_precondition(error.to_string()))
}

/// Chooses the disks for a new volume's replicas. With `must_be_near`, one must be on a preferred node. If too few
/// engines answer, a minority of the replicas goes to unreachable nodes, and is created when they return.
pub(crate) fn place_new(
    catalogue: &Catalogue,
    seen: Observation,
    request: PlacementRequest<'_>,
    must_be_near: bool,
) -> Result<Vec<(NodeId, DiskId)>, Status> {
    let pool = if request.pool.is_empty() {
        DEFAULT_POOL
    } else {
        request.pool
    };
    check(catalogue, pool)?;
    let places = place_with_unreachable(catalogue, seen, &PlacementRequest { pool, ..request })
        .map_err(|error| Status::failed_precondition(error.to_string()))?;
    if must_be_near
        && !places
            .iter()
            .take(request.data_replicas())
            .any(|(node, _)| request.near.contains(node))
    {
        let names: Vec<String> = request.near.iter().map(|node| catalogue.node_name(*node)).collect();
        return Err(Status::failed_precondition(format!(
            "no replica can be on {}: it needs a healthy disk with free space in pool '{pool}' (`cairn disk list`)",
            names.join(" or ")
        )));
    }
    Ok(places)
}

/// Like [`placement::place`], but fills up with unreachable nodes as long as they are a minority. A refusal describes
/// only the reachable nodes.
fn place_with_unreachable(
    catalogue: &Catalogue,
    mut seen: Observation,
    request: &PlacementRequest<'_>,
) -> Result<Vec<(NodeId, DiskId)>, NoPlace> {
    let refusal = match placement::place(catalogue, &seen, request) {
        Err(refusal) if refusal.found * 2 > request.replicas => refusal,
        result => return result,
    };
    let mut silent: BTreeSet<NodeId> = BTreeSet::new();
    for place in 0..seen.nodes.len() {
        let report = &mut seen.nodes[place];
        let is_silent = report.disks == Err(NodeProblem::Unreachable);
        if request.near.contains(&report.node) || !(seen.isolated.remove(&report.node) || is_silent) {
            continue;
        }
        let node = catalogue.nodes.get(&report.node);
        let disks = node.iter().flat_map(|node| &node.disks);
        // The free space of an unreachable node is unknown, so the least possible is assumed.
        report.disks = Ok(disks.map(|disk| (disk.id, 1)).collect());
        silent.insert(report.node);
        // A strict spread may skip any number of reachable nodes, so the minority is checked on the result.
        if let Ok(places) = placement::place(catalogue, &seen, request)
            && places.iter().filter(|(node, _)| silent.contains(node)).count() * 2 < places.len()
        {
            return Ok(places);
        }
    }
    Err(refusal)
}

/// Serves `ListPools`: in a large cluster on the meta leader, which has the engines' reports. Any other engine has to ask them all.
pub(crate) async fn serve(
    engine: &Arc<Engine>,
    request: Request<api::ListPoolsRequest>,
) -> Result<Response<api::ListPoolsReply>, Status> {
    let asked: api::ListPoolsRequest = request.get_ref().clone();
    route::require_cluster(engine)?;
    let is_forwarded: bool = route::was_forwarded(&request);
    let is_for_leader: bool = is_forwarded || quorum::is_large(&engine.meta.view()) && engine.meta.has_leader();
    if !is_for_leader {
        return list(engine, route::catalogue_soon(engine).await?, &asked)
            .await
            .map(Response::new);
    }
    let leaders = async {
        on_leader!(engine, request, list_pools, |engine, asked| list(
            &engine,
            engine.meta.barrier().await?,
            &asked
        ))
    };
    let timeout: Option<Duration> = (!is_forwarded).then_some(route::FRESH_TIMEOUT);
    route::or_here_after(engine, timeout, leaders, |view, _| list(engine, view, &asked)).await
}

/// The capacity and usage of each pool, and the largest volume that it could take now.
async fn list(
    engine: &Arc<Engine>,
    catalogue: Arc<Catalogue>,
    request: &api::ListPoolsRequest,
) -> Result<api::ListPoolsReply, Status> {
    let replicas = match request.replicas {
        0 => REPLICAS_DEFAULT,
        count => usize::try_from(count).unwrap_or(usize::MAX),
    };
    let near = Some(&request.near).filter(|near| !near.is_empty());
    let near = convert::nodes_named(&catalogue, near)?;
    let told = observe::reported(engine, &catalogue).await;
    let seen: Observation = observe::disks(engine, &catalogue, &told);
    let live: BTreeMap<DiskId, &api::Disk> = told
        .iter()
        .filter_map(|(_, info)| info.as_ref().ok())
        .flat_map(healthy_disks)
        .collect();
    let pool = |name: &str| {
        let of_node = |node: &cairn_catalogue::NodeRecord| {
            let id = node.id;
            let disks = node.disks.iter().map(move |disk| (id, disk.clone()));
            disks.collect::<Vec<_>>()
        };
        let is_own = |(_, disk): &(NodeId, DiskRecord)| {
            disk.takes_replicas() && disk.pool == name && !catalogue.is_lost_or_replaced(disk.id)
        };
        let disks: Vec<(NodeId, DiskRecord)> = catalogue.nodes.values().flat_map(of_node).filter(is_own).collect();
        let healthy = disks
            .iter()
            .filter_map(|(node, disk)| Some((*node, *live.get(&disk.id)?)));
        let nodes: BTreeSet<NodeId> = healthy.clone().map(|(node, _)| node).collect();
        let with_space = healthy.clone().filter(|(_, disk)| {
            disk.free_bytes > 0 && disk.health.as_ref().is_none_or(|health| health.symptoms.is_empty())
        });
        let with_space: BTreeSet<NodeId> = with_space.map(|(node, _)| node).collect();
        let promised = disks
            .iter()
            .filter_map(|(_, disk)| catalogue.volumes.totals().get(&disk.id));
        let sum = |of: fn(&api::Disk) -> u64| healthy.clone().map(|(_, disk)| of(disk)).sum();
        api::Pool {
            name: name.to_owned(),
            disks: u32::try_from(disks.iter().filter(|(_, disk)| disk.id.region_number() == 0).count())
                .unwrap_or(u32::MAX),
            nodes: u32::try_from(nodes.len()).unwrap_or(u32::MAX),
            capacity_bytes: sum(|disk| disk.capacity_bytes),
            used_bytes: sum(|disk| disk.used_bytes),
            promised_bytes: u64::try_from(promised.map(|load| load.promised_bytes).sum::<i128>()).unwrap_or(u64::MAX),
            nodes_with_room: u32::try_from(with_space.len()).unwrap_or(u32::MAX),
            largest_volume_bytes: placement::largest(
                &catalogue,
                &seen,
                &PlacementRequest {
                    near: &near,
                    ..PlacementRequest::of_volume(replicas, name)
                },
            ),
        }
    };
    let pools = catalogue.pools().into_iter().map(pool).collect();
    Ok(api::ListPoolsReply { pools })
}

#[cfg(test)]
mod tests {
    use super::*;
    use cairn_catalogue::observation::NodeReport;
    use cairn_catalogue::samples::{disk, node, run, sample};
    use cairn_catalogue::{Domain, MaintenanceCommand};

    fn reports(nodes: u8, silent: &[u8]) -> Observation {
        let report = |number: u8| NodeReport {
            node: node(number),
            disks: match silent.contains(&number) {
                true => Err(NodeProblem::Unreachable),
                false => Ok(vec![(disk(number), 1 << 30)]),
            },
        };
        Observation {
            nodes: (1..=nodes).map(report).collect(),
            ..Observation::default()
        }
    }

    #[test]
    fn a_new_volume_has_a_quorum_whatever_the_zones_and_the_silent_nodes_are() {
        let mut with_silent: u32 = 0;
        for zones in ["aaabc", "aabbc", "abcde", "aabbbbc", "aaaabbcc"] {
            let count: u8 = u8::try_from(zones.len()).unwrap();
            let mut catalogue: Catalogue = sample(count);
            for (number, zone) in (1..).zip(zones.chars()) {
                let domain = Domain {
                    zone: zone.to_string(),
                    rack: number.to_string(),
                };
                let node: NodeId = node(number);
                run(&mut catalogue, &MaintenanceCommand::LocateNode { node, domain }.into()).unwrap();
            }
            for (mask, volume) in (0..1_u32 << count).flat_map(|mask| (1..=5).map(move |volume| (mask, volume))) {
                let silent: Vec<u8> = (1..=count).filter(|number| mask >> (number - 1) & 1 == 1).collect();
                let request = PlacementRequest {
                    is_strict: true,
                    ..PlacementRequest::of_volume(volume, DEFAULT_POOL)
                };
                let Ok(places) = place_with_unreachable(&catalogue, reports(count, &silent), &request) else {
                    continue;
                };
                let is_placed = |number: &&u8| places.iter().any(|(own, _)| *own == node(**number));
                let waiting: usize = silent.iter().filter(is_placed).count();
                assert!(waiting * 2 < places.len(), "{volume} in {zones} without {silent:?}");
                with_silent += u32::from(waiting > 0);
            }
        }
        assert!(with_silent > 0);
    }

    #[test]
    fn a_minority_of_a_new_volume_s_replicas_may_wait_for_nodes_that_do_not_answer() {
        let catalogue = sample(5);
        let place = |replicas: usize, silent: &[u8]| {
            let placed = place_with_unreachable(
                &catalogue,
                reports(5, silent),
                &PlacementRequest::new(replicas, DEFAULT_POOL),
            );
            placed.map(|places| places.into_iter().map(|(node, _)| node).collect::<BTreeSet<_>>())
        };
        let nodes = |numbers: &[u8]| Ok(numbers.iter().map(|number| node(*number)).collect::<BTreeSet<_>>());
        assert_eq!(place(3, &[2, 4]), nodes(&[1, 3, 5]), "nobody has to wait");
        assert_eq!(place(5, &[2, 4]), nodes(&[1, 2, 3, 4, 5]));
        assert_eq!(place(3, &[1, 2, 4]), nodes(&[1, 3, 5]), "no more than lack");
        let refused = place(3, &[1, 2, 3, 4]).unwrap_err().to_string();
        assert!(
            refused.contains("there is 1") && refused.contains("does not answer"),
            "{refused}"
        );
        assert!(place(1, &[1, 2, 3, 4, 5]).is_err());
    }
}
