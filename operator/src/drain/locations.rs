//! Which nodes hold the replicas of each volume. It takes a list of all volumes, so it is read only while it can matter, and seldom.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use cairn_api::control::{ClusterStatus, Health, Volume};
use cairn_api::labels::WITNESS_POOL;
use cairn_api::status::VolumeHealth;

use super::node::NodeView;
use crate::context::Context;
use crate::health::{self, HealthReport};

/// How long a listing of replica locations is reused.
const AGE_MAX: Duration = Duration::from_secs(10);

/// A Raft group: a volume, or the meta group that replicates the catalogue.
#[derive(Clone, Debug, Default)]
pub(super) struct Group {
    /// The volume's name; empty for the meta group.
    pub(super) name: String,
    /// The volume's pool. `None` for the meta group, which can be on any disk.
    pub(super) pool: Option<String>,
    /// The node of each replica.
    pub(super) nodes: Vec<String>,
    /// The node whose replica is the witness, if any.
    pub(super) witness: Option<String>,
    /// The bytes that remain to be copied for a new replica.
    pub(super) left_bytes: u64,
    /// The current copy rate to new replicas.
    pub(super) bytes_per_s: u64,
}

#[derive(Default)]
pub(super) struct Locations {
    pub(super) groups: Vec<Group>,
    /// The pools in which each node has a disk.
    pub(super) pools: BTreeMap<String, BTreeSet<String>>,
    pub(super) read: Option<Instant>,
}

impl Locations {
    /// Lists the replicas again if the last listing is too old. If the engines do not respond, the last listing stays.
    pub(super) async fn refresh(&mut self, context: &Context, health_report: &HealthReport, nodes: &[NodeView]) {
        let health: &Health = &health_report.health;
        let leaving = nodes.iter().filter(|node| node.leaves.is_some());
        let leaving: usize = leaving.filter_map(|node| health::node(health, &node.name)).count();
        // A single leaving node has a quorum only of unreplicated volumes. Those move unless they are listed as
        // waiting.
        let has_deadline: bool = nodes.iter().any(|node| node.drain_time_max.is_some());
        if leaving == 0 || (leaving == 1 && health.waiting.is_empty() && !has_deadline) {
            *self = Self::default();
        } else if self.read.is_none_or(|read| read.elapsed() >= AGE_MAX) {
            match health_report.cluster(context, &health_report.engines(context)).await {
                Ok(cluster) => *self = Self::of(&cluster),
                Err(error) => tracing::warn!(%error, "the replicas of leaving nodes could not be listed"),
            }
            self.read = Some(Instant::now());
        }
    }

    fn of(cluster: &ClusterStatus) -> Self {
        let present = cluster.nodes.iter().filter(|node| !node.gone);
        let present: BTreeMap<&str, _> = present
            .filter_map(|node| node.spec.as_ref())
            .map(|spec| (spec.node_id.as_str(), spec))
            .collect();
        // A lost node gets an empty name here, because its successor may have the same name.
        let name_of = |id: &str| present.get(id).map(|spec| spec.name.clone()).unwrap_or_default();
        let members = cluster.nodes.iter().filter_map(|node| node.spec.as_ref());
        let members = members.filter(|spec| spec.meta_member);
        let meta = Group {
            nodes: members.map(|spec| name_of(&spec.node_id)).collect(),
            ..Group::default()
        };
        let volume = |volume: &Volume| Group {
            name: volume.name.clone(),
            pool: Some(volume.pool.clone()),
            nodes: volume.replicas.iter().map(|own| name_of(&own.node_id)).collect(),
            witness: volume.witness().map(|own| name_of(&own.node_id)),
            left_bytes: left_bytes(volume),
            bytes_per_s: volume.rebuilds.iter().map(|own| own.bytes_per_s).sum(),
        };
        let volumes = cluster
            .volumes
            .iter()
            .filter(|volume| volume.health != VolumeHealth::Deleting);
        let pools = present.values().map(|spec| {
            let disks = spec.disks.iter().filter(|disk| disk.size_bytes > 0);
            (spec.name.clone(), disks.map(|disk| disk.pool.clone()).collect())
        });
        Self {
            groups: volumes.map(volume).chain([meta]).collect(),
            pools: pools.collect(),
            read: None,
        }
    }

    /// How long the node's replicas take to move at the present rate. `None` while none is moving.
    pub(super) fn time_to_empty(&self, node: &String) -> Option<Duration> {
        let is_stored = |group: &&Group| group.nodes.contains(node) && group.witness.as_ref() != Some(node);
        let sum = |of: fn(&Group) -> u64| self.groups.iter().filter(is_stored).map(of).sum::<u64>();
        let seconds: u64 = sum(|group| group.left_bytes).checked_div(sum(|group| group.bytes_per_s))?;
        Some(Duration::from_secs(seconds))
    }

    /// Whether `node` could take over the group's replica on `from`: it has a disk in the pool and no replica of the
    /// group yet. Free space is not checked.
    pub(super) fn could_take(&self, node: &str, group: &Group, from: &str) -> bool {
        let is_witness: bool = group.witness.as_deref() == Some(from);
        let fits =
            |pool: &String| group.pool.as_ref().is_none_or(|own| own == pool) || (is_witness && pool == WITNESS_POOL);
        group.nodes.iter().all(|own| own != node) && self.pools.get(node).into_iter().flatten().any(fits)
    }
}

/// The bytes left to copy for a volume's new replica: all of its data, unless a rebuild has begun.
fn left_bytes(volume: &Volume) -> u64 {
    let statuses = volume.replicas.iter().filter_map(|own| own.status.as_ref());
    let stored: Option<u64> = statuses.map(|own| own.allocated_bytes + own.snapshot_bytes).max();
    let left: Option<u64> = volume.rebuilds.iter().map(|own| own.left_bytes).max();
    left.or(stored).unwrap_or(0)
}

#[cfg(test)]
impl Locations {
    /// Nodes have names of one letter, and each volume is named by its nodes.
    pub(super) fn sample(nodes: &str, volumes: &[&str]) -> Self {
        let group = |name: &&str| Group {
            name: (*name).to_owned(),
            pool: Some("default".to_owned()),
            nodes: name.chars().map(String::from).collect(),
            ..Group::default()
        };
        let pools = nodes.chars().map(|node| (node.into(), ["default".to_owned()].into()));
        Self {
            groups: volumes.iter().map(group).collect(),
            pools: pools.collect(),
            read: None,
        }
    }
}
