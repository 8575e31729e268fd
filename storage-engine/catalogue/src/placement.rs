//! Replica placement for a new volume: on distinct nodes, choosing greedily the best disk given the earlier choices (`layout`).
//!
//! Only the meta leader places replicas, and its choice is recorded in the command.

use cairn_api::ids::{DiskId, NodeId};
use cairn_api::units::{BLOCK_BYTES, ByteSize};
use cairn_core::event::MemberKind;

use crate::catalogue::Catalogue;
use crate::layout::{self, Candidate, Layout};
use crate::limits::VOLUME_BYTES_MAX;
use crate::names::DEFAULT_POOL;
use crate::observation::{NodeReport, Observation};
use crate::shape::{Shape, WITNESS_POOL};

/// Why a volume's replicas cannot be placed.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[error("{}", self.describe())]
pub struct NoPlace {
    /// The number of members requested.
    pub replicas: usize,
    /// Whether the last member is a witness.
    pub has_witness: bool,
    /// The requested pool.
    pub pool: String,
    /// The number of nodes that could take a replica. If they are enough, the strict spread is what fails.
    pub found: usize,
    /// Each node with its problem or its free space.
    pub details: String,
}

impl NoPlace {
    fn describe(&self) -> String {
        let details: &str = &self.details;
        match self.found {
            found if found == self.replicas => format!(
                "a strict spread needs healthy nodes in three zones, or in three racks where there is one zone, so that each gets a minority \
                 of the replicas: {details}; add or repair a node, or ask for the spread 'best'"
            ),
            0 => format!("{}; there are none: {details}", self.need()),
            1 => format!("{}; there is 1: {details}", self.need()),
            found => format!("{}; there are {found}: {details}", self.need()),
        }
    }

    fn need(&self) -> String {
        let (replicas, pool): (usize, &str) = (self.replicas, &self.pool);
        let in_pool: String = if pool == DEFAULT_POOL {
            String::new()
        } else {
            format!(" in pool '{pool}'")
        };
        match replicas {
            _ if self.has_witness => format!(
                "2 replicas need 2 nodes with a healthy disk{in_pool}, and a third for the witness, whose disk may also be in pool '{WITNESS_POOL}'"
            ),
            1 => format!("1 replica needs 1 node with a healthy disk{in_pool}"),
            _ => format!("{replicas} replicas need {replicas} nodes with a healthy disk{in_pool}"),
        }
    }
}

/// The constraints for placing a volume's replicas.
#[derive(Clone, Copy, Debug)]
pub struct PlacementRequest<'a> {
    /// The number of members to place.
    pub replicas: usize,
    /// Whether the last member is a witness.
    pub has_witness: bool,
    /// The pool for the replicas.
    pub pool: &'a str,
    /// Preferred nodes: one replica goes to the first of them that can take it.
    pub near: &'a [NodeId],
    /// The unprovisioned space that a disk of a preferred node must have.
    pub size_bytes: u64,
    /// Disks that already have a replica of the volume.
    pub beside: &'a [DiskId],
    /// Disks that can take a witness, but no data.
    pub lacking_space: &'a [DiskId],
    /// Whether no zone may have so many replicas that the volume would lose its quorum with that zone.
    pub is_strict: bool,
    /// The zones that the replicas must be in; any zone if empty.
    pub zones: &'a [String],
}

impl<'a> PlacementRequest<'a> {
    /// A request for `replicas` data replicas anywhere in the pool.
    pub const fn new(replicas: usize, pool: &'a str) -> Self {
        Self {
            replicas,
            has_witness: false,
            pool,
            near: &[],
            size_bytes: 0,
            beside: &[],
            lacking_space: &[],
            zones: &[],
            is_strict: false,
        }
    }

    /// A request for all members of a volume with this replica count, anywhere in the pool.
    pub const fn of_volume(count: usize, pool: &'a str) -> Self {
        let shape: Shape = Shape::wanted(count);
        Self {
            has_witness: shape.witnesses > 0,
            ..Self::new(shape.members(), pool)
        }
    }

    /// How many of the places are for data replicas.
    pub const fn data_replicas(&self) -> usize {
        self.replicas - self.has_witness as usize
    }

    fn allows(&self, zone: &str) -> bool {
        self.zones.is_empty() || self.zones.iter().any(|own| own == zone)
    }
}

/// Chooses a node and disk for each member. A preferred node comes first, and the witness last.
pub fn place(
    catalogue: &Catalogue,
    seen: &Observation,
    request: &PlacementRequest<'_>,
) -> Result<Vec<(NodeId, DiskId)>, NoPlace> {
    let layout = Layout::new(catalogue, seen);
    let best = choose(&layout, request);
    if best.len() < request.replicas {
        let anywhere = PlacementRequest {
            is_strict: false,
            ..*request
        };
        let found: usize = choose(&layout, &anywhere).len();
        return Err(NoPlace {
            replicas: request.replicas,
            has_witness: request.has_witness,
            pool: request.pool.to_owned(),
            found,
            details: details(&layout, seen, request),
        });
    }
    Ok(best.iter().map(|candidate| candidate.place()).collect())
}

/// The size in bytes of the largest volume that fits the request without overcommitting; 0 if there are too few nodes,
/// or no preferred one.
pub fn largest(catalogue: &Catalogue, seen: &Observation, request: &PlacementRequest<'_>) -> u64 {
    let layout = Layout::new(catalogue, seen);
    let best = choose(&layout, request);
    let data = best.iter().take(request.data_replicas());
    let is_near = request.near.is_empty() || data.clone().any(|candidate| request.near.contains(&candidate.node.id));
    if best.len() < request.replicas || !is_near {
        return 0;
    }
    let least = data.map(|candidate| candidate.unprovisioned_bytes()).min().unwrap_or(0);
    let bytes = u64::try_from(least.max(0)).unwrap_or(u64::MAX).min(VOLUME_BYTES_MAX);
    bytes - bytes % BLOCK_BYTES
}

/// Chooses disks for as many of the requested members as possible.
pub(crate) fn choose<'l, 'a>(layout: &'l Layout<'a>, request: &PlacementRequest<'_>) -> Vec<&'l Candidate<'a>> {
    let mut taken: Vec<&Candidate<'a>> = layout.get(request.beside);
    let before: usize = taken.len();
    let all: usize = before + request.replicas;
    let mut is_near = false;
    while taken.len() < before + request.data_replicas() {
        let candidates: Vec<&Candidate<'a>> = allowed(layout, request, MemberKind::Data, &taken, all);
        let on = |node: &NodeId| {
            let there: Vec<&Candidate<'a>> = candidates.iter().copied().filter(|own| own.node.id == *node).collect();
            layout::best(&there, &taken)
                .filter(|own| request.size_bytes == 0 || own.unprovisioned_bytes() >= i128::from(request.size_bytes))
        };
        let near = request.near.iter().filter(|_| taken.len() == before).find_map(on);
        is_near |= near.is_some();
        let Some(next) = near.or_else(|| layout::best(&candidates, &taken)) else {
            break;
        };
        taken.push(next);
    }
    let witness: Option<&Candidate<'a>> = request
        .has_witness
        .then(|| {
            let mut candidates: Vec<&Candidate<'a>> = allowed(layout, request, MemberKind::Witness, &taken, all);
            layout::prefer_witness_pool(&mut candidates, &taken);
            layout::best(&candidates, &taken)
        })
        .flatten();
    let mut chosen = taken.split_off(before);
    if !is_near {
        // The first replica leads. An unreachable node is assumed to have only one free byte, so it sorts last.
        chosen.sort_by_key(|own| {
            (
                own.node.drain.is_requested() || own.free_bytes < BLOCK_BYTES,
                own.firsts,
            )
        });
    }
    chosen.extend(witness);
    chosen
}

/// The disks that may take a member of this kind, given those already `taken` for a group of `all` members.
fn allowed<'l, 'a>(
    layout: &'l Layout<'a>,
    request: &PlacementRequest<'_>,
    kind: MemberKind,
    taken: &[&Candidate<'a>],
    all: usize,
) -> Vec<&'l Candidate<'a>> {
    let away: usize = taken.iter().filter(|own| own.node.drain.is_permitted).count();
    let mut candidates: Vec<&Candidate<'a>> = layout.candidates(taken);
    candidates.retain(|own| request.allows(own.node.zone()) && layout::is_in_pool(kind, &own.disk.pool, request.pool));
    candidates.retain(|own| kind == MemberKind::Witness || !request.lacking_space.contains(&own.disk.id));
    candidates.retain(|own| !request.is_strict || layout.is_spread(own, taken, all));
    candidates.retain(|own| !own.node.drain.is_permitted || (away + 1) * 2 < all);
    candidates
}

/// Describes each node of the pool with its problem or its free space.
fn details(layout: &Layout<'_>, seen: &Observation, request: &PlacementRequest<'_>) -> String {
    let beside = layout.get(request.beside);
    let describe = |report: &NodeReport| {
        let disks = layout.disks.values().filter(|own| own.node.id == report.node);
        let disks: Vec<&Candidate<'_>> = disks
            .filter(|own| {
                own.disk.takes_replicas()
                    && (own.disk.pool == request.pool || (request.has_witness && own.disk.pool == WITNESS_POOL))
            })
            .collect();
        let node = disks.first()?.node;
        let with_space = disks
            .iter()
            .filter(|own| own.disk.pool != request.pool || !request.lacking_space.contains(&own.disk.id));
        let state: String = match (&report.disks, with_space.map(|own| own.free_bytes).sum()) {
            _ if !request.allows(node.zone()) => {
                format!("in zone '{}', not in {}", node.zone(), request.zones.join(" or "))
            }
            (Err(problem), _) => problem.to_string(),
            _ if seen.isolated.contains(&node.id) => "is cut off from the replication network".to_owned(),
            _ if disks.iter().all(|own| seen.failing.contains(&own.disk.id)) => "its disk is failing".to_owned(),
            (Ok(_), 0) => "no healthy disk with free space".to_owned(),
            _ if node.drain.is_permitted => "is drained".to_owned(),
            _ if request.is_strict => format!("zone '{}', rack '{}'", node.zone(), node.rack()),
            (Ok(_), free) => format!("{} free", ByteSize(free)),
        };
        Some(format!("{} ({state})", node.name))
    };
    let others = seen
        .nodes
        .iter()
        .filter(|report| beside.iter().all(|own| own.node.id != report.node));
    let nodes: String = others.filter_map(describe).collect::<Vec<String>>().join(", ");
    if nodes.is_empty() {
        "no node has such a disk".to_owned()
    } else {
        nodes
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::command::Command;
    use crate::records::DiskRecord;
    use crate::samples::{add_volume, disk, node, record, run, sample};

    const GIB: u64 = 1 << 30;

    fn reports(free: &[(u8, u64)]) -> Observation {
        let report = |(number, bytes): &(u8, u64)| NodeReport {
            node: node(*number),
            disks: Ok(vec![(disk(*number), *bytes)]),
        };
        Observation {
            nodes: free.iter().map(report).collect(),
            ..Observation::default()
        }
    }

    #[test]
    fn replicas_go_to_distinct_nodes_with_the_most_room() {
        let catalogue = sample(4);
        let places = place(
            &catalogue,
            &reports(&[(1, GIB), (2, 4 * GIB), (3, 3 * GIB), (4, 2 * GIB)]),
            &PlacementRequest::new(3, DEFAULT_POOL),
        )
        .unwrap();
        assert_eq!(places, [(node(2), disk(2)), (node(3), disk(3)), (node(4), disk(4))]);
    }

    #[test]
    fn one_node_with_two_disks_takes_one_replica() {
        let mut catalogue = sample(1);
        let mut record = record(1);
        record.disks.push(DiskRecord {
            id: disk(101),
            ..record.disks[0].clone()
        });
        run(&mut catalogue, &Command::RegisterNode(record)).unwrap();
        let mut two: Observation = reports(&[(1, GIB)]);
        two.nodes[0].disks = Ok(vec![(disk(1), GIB), (disk(101), 2 * GIB)]);
        assert_eq!(
            place(&catalogue, &two, &PlacementRequest::new(1, DEFAULT_POOL)).unwrap(),
            [(node(1), disk(101))]
        );
        let error = place(&catalogue, &two, &PlacementRequest::new(3, DEFAULT_POOL)).unwrap_err();
        assert_eq!((error.replicas, error.found), (3, 1));
    }

    #[test]
    fn a_strict_spread_is_refused_for_what_is_lacking() {
        let refusal = |nodes: u8| {
            let free: Vec<(u8, u64)> = Vec::from_iter((1..=nodes).map(|number| (number, GIB)));
            let request = PlacementRequest {
                is_strict: true,
                ..PlacementRequest::new(3, DEFAULT_POOL)
            };
            place(&sample(nodes), &reports(&free), &request)
                .unwrap_err()
                .to_string()
        };
        assert!(refusal(2).starts_with("3 replicas need 3 nodes with a healthy disk; there are 2: n1"));
        assert!(refusal(3).starts_with("a strict spread needs healthy nodes in three zones"));
    }

    #[test]
    fn promised_space_counts_although_volumes_are_thin() {
        let mut catalogue = sample(2);
        add_volume(&mut catalogue, "v", 2 * GIB, &[1]);
        let places = place(
            &catalogue,
            &reports(&[(1, 8 * GIB), (2, 7 * GIB)]),
            &PlacementRequest::new(1, DEFAULT_POOL),
        )
        .unwrap();
        assert_eq!(places, [(node(2), disk(2))]);
    }

    /// What engines say is free is up to a second old, and a volume is written later than it is made.
    #[test]
    fn promises_are_taken_from_the_capacity_not_from_the_size() {
        let mut catalogue = sample(2);
        add_volume(&mut catalogue, "written", GIB, &[1]);
        add_volume(&mut catalogue, "empty", 3 * GIB, &[2]);
        let mut seen: Observation = reports(&[(1, 3 * GIB), (2, 4 * GIB)]);
        seen.capacities = [(disk(1), 4 * GIB), (disk(2), 4 * GIB)].into();
        let request = |replicas: usize| PlacementRequest::new(replicas, DEFAULT_POOL);
        assert_eq!(place(&catalogue, &seen, &request(1)).unwrap(), [(node(1), disk(1))]);
        assert_eq!(largest(&catalogue, &seen, &request(2)), GIB);
    }

    #[test]
    fn one_replica_goes_to_a_preferred_node_that_has_the_space() {
        let catalogue = sample(4);
        let reports = reports(&[(1, GIB), (2, 4 * GIB), (3, 3 * GIB), (4, 2 * GIB)]);
        let places = |near: &[NodeId], size_bytes, beside: &[DiskId]| {
            let request = PlacementRequest {
                near,
                size_bytes,
                beside,
                ..PlacementRequest::new(2, DEFAULT_POOL)
            };
            let places = place(&catalogue, &reports, &request).unwrap();
            (
                places.iter().map(|(node, _)| *node).collect::<Vec<_>>(),
                largest(&catalogue, &reports, &request),
            )
        };
        assert_eq!(places(&[node(1)], GIB, &[]), (vec![node(1), node(2)], GIB));
        assert_eq!(places(&[node(1)], 2 * GIB, &[]).0, [node(2), node(3)], "too small");
        assert_eq!(
            places(&[node(1), node(4)], 2 * GIB, &[]).0,
            [node(4), node(2)],
            "the next one"
        );
        assert_eq!(places(&[], 0, &[disk(2)]), (vec![node(3), node(4)], 2 * GIB));
        assert_eq!(
            places(&[node(9)], 0, &[]),
            (vec![node(2), node(3)], 0),
            "it has no disk"
        );
    }

    #[test]
    fn the_error_names_what_every_node_lacks() {
        let catalogue = sample(3);
        let mut reports = reports(&[(1, GIB), (2, 0)]);
        reports.nodes.push(NodeReport {
            node: node(3),
            disks: Err(crate::observation::NodeProblem::Unreachable),
        });
        let error = place(&catalogue, &reports, &PlacementRequest::new(3, DEFAULT_POOL))
            .unwrap_err()
            .to_string();
        assert_eq!(
            error,
            "3 replicas need 3 nodes with a healthy disk; there is 1: n1 (1 GiB free), n2 (no healthy disk with free \
             space), n3 (does not answer)"
        );
    }

    #[test]
    fn a_volume_stays_within_its_pool_and_is_promised_what_fits() {
        let mut catalogue = sample(4);
        for number in [2, 3] {
            let mut record = record(number);
            record.disks[0].pool = "fast".to_owned();
            run(&mut catalogue, &Command::RegisterNode(record)).unwrap();
        }
        let mut gateway = record(4);
        gateway.disks[0].size_bytes = 0;
        run(&mut catalogue, &Command::RegisterNode(gateway)).unwrap();
        let reports = reports(&[(1, 4 * GIB), (2, 9 * GIB), (3, 3 * GIB), (4, 5 * GIB)]);
        assert_eq!(Vec::from_iter(catalogue.pools()), [DEFAULT_POOL, "fast"]);
        assert_eq!(
            place(&catalogue, &reports, &PlacementRequest::new(1, "fast")).unwrap(),
            [(node(2), disk(2))]
        );
        assert_eq!(
            place(&catalogue, &reports, &PlacementRequest::new(1, DEFAULT_POOL)).unwrap(),
            [(node(1), disk(1))]
        );
        let error = place(&catalogue, &reports, &PlacementRequest::new(3, "fast"))
            .unwrap_err()
            .to_string();
        assert!(
            error.contains("in pool 'fast'; there are 2: n2") && !error.contains("n1"),
            "{error}"
        );
        let largest = |replicas, pool| largest(&catalogue, &reports, &PlacementRequest::new(replicas, pool));
        assert_eq!(
            [largest(1, "fast"), largest(2, "fast"), largest(3, "fast")],
            [8 * GIB, 3 * GIB, 0]
        );
        add_volume(&mut catalogue, "v", GIB, &[2]);
        let volume = catalogue.volume_by_name("v").unwrap();
        assert_eq!(catalogue.pool_of(volume), "fast");
    }
}
