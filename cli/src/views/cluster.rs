//! The cluster: nodes, volumes, and the meta group.

use std::collections::BTreeMap;

use cairn_api::control;
use cairn_api::units::ByteSize;
use cairn_client::disks::{self, DiskStatus};
use cairn_client::words::without_errno;
use serde::Serialize;

use super::table::{Table, properties};
use super::volume::{NodeNames, VolumeListView, VolumeView};
use super::{DiskView, View, count, non_empty, or_nothing, size};

/// A cluster as the engine that answered sees it.
#[derive(Serialize, Clone, PartialEq, Debug)]
pub(crate) struct ClusterView {
    pub(crate) cluster_id: String,
    pub(crate) cluster_name: String,
    /// The node that leads the meta group, if one is known.
    pub(crate) meta_leader: Option<String>,
    /// Sorted by name.
    pub(crate) nodes: Vec<NodeView>,
    /// Sorted by name.
    pub(crate) volumes: Vec<VolumeView>,
}

#[derive(Serialize, Clone, PartialEq, Debug)]
pub(crate) struct NodeView {
    pub(crate) name: String,
    pub(crate) node_id: String,
    pub(crate) reachable: bool,
    /// Why the node is unreachable.
    pub(crate) problem: Option<String>,
    /// Whether the node's disks are declared lost.
    pub(crate) gone: bool,
    /// `uninitialised`, `recovering`, `ready`, `draining` or `unknown`.
    pub(crate) state: String,
    /// The engine's version, if it answered.
    pub(crate) version: Option<String>,
    /// Who may use the node's control API over the network: `this machine`, `certificates` or `everybody`. Absent if
    /// the node is unreachable.
    pub(crate) access: Option<String>,
    /// Whether the node is a member of the meta group, the Raft group that replicates the cluster's metadata.
    pub(crate) meta_member: bool,
    /// Where the control API listens.
    pub(crate) control_address: String,
    /// The address for replication traffic from other engines.
    pub(crate) data_address: String,
    /// Where NBD is served over TCP, if it is.
    pub(crate) nbd_address: Option<String>,
    /// Where NBD is served on a unix socket, if it is and the node answered.
    pub(crate) nbd_socket: Option<String>,
    /// `required` or `offered` if NBD over TCP has TLS and the node is reachable.
    pub(crate) nbd_tls: Option<String>,
    pub(crate) disks: Vec<DiskView>,
}

fn state_name(state: control::NodeState) -> &'static str {
    match state {
        control::NodeState::Unspecified => "unknown",
        control::NodeState::Uninitialised => "uninitialised",
        control::NodeState::Recovering => "recovering",
        control::NodeState::Ready => "ready",
        control::NodeState::Draining => "draining",
    }
}

impl NodeView {
    /// Combines the catalogue's entry with the node's own report, if it is reachable.
    pub(crate) fn new(status: &control::NodeStatus, replacements: &[control::Replacement]) -> Self {
        let spec = status.spec.clone().unwrap_or_default();
        let info = status.info.as_ref();
        let disks = disks::of_node(status).into_iter().map(|(disk, known)| match known {
            DiskStatus::Missing => DiskView::missing(&disk, &spec.name),
            _ => DiskView::new(&disk, &spec.name, info.is_some()),
        });
        let disks = disks.map(|disk| disk.with_replacements(replacements)).collect();
        Self {
            node_id: spec.node_id.clone(),
            reachable: status.reachable,
            gone: status.gone,
            problem: non_empty(&status.problem),
            state: info.map_or("unknown", |info| state_name(info.state())).to_owned(),
            version: info.and_then(|info| non_empty(&info.version)),
            access: info.and_then(|info| non_empty(&info.access)),
            meta_member: spec.meta_member,
            control_address: spec.control_address.clone(),
            data_address: spec.data_address.clone(),
            nbd_address: non_empty(&spec.nbd_address),
            nbd_socket: info.and_then(|info| non_empty(&info.nbd_socket)),
            nbd_tls: info.and_then(|info| non_empty(&info.nbd_tls)),
            disks,
            name: spec.name,
        }
    }

    /// Why the node is unreachable, without the OS error number.
    pub(crate) fn trouble(&self) -> Option<&str> {
        self.problem.as_deref().map(without_errno)
    }
}

impl ClusterView {
    pub(crate) fn new(status: &control::ClusterStatus) -> Self {
        let mut nodes: Vec<NodeView> = status
            .nodes
            .iter()
            .map(|node| NodeView::new(node, &status.replacements))
            .collect();
        for disk in nodes.iter_mut().flat_map(|node| &mut node.disks) {
            disk.leaving = status.leaving_disk_ids.contains(&disk.disk_id);
        }
        nodes.sort_by(|left, right| left.name.cmp(&right.name));
        let names: NodeNames = nodes
            .iter()
            .map(|node| (node.node_id.clone(), node.name.clone()))
            .collect();
        Self {
            cluster_id: status.cluster_id.clone(),
            cluster_name: status.cluster_name.clone(),
            meta_leader: non_empty(&status.meta_leader),
            nodes,
            volumes: VolumeListView::new(&status.volumes, &names).volumes,
        }
    }

    fn nodes_table(&self) -> String {
        let total_bytes = |node: &NodeView| -> u64 { node.disks.iter().map(|disk| disk.size_bytes).sum() };
        let free_bytes = |node: &NodeView| -> Option<u64> { node.disks.iter().map(|disk| disk.free_bytes).sum() };
        Table::of(&self.nodes)
            .words("NODE", |node| &node.name)
            .words("REACHABLE", |node| if node.reachable { "yes" } else { "no" })
            .words("STATE", |node| &node.state)
            .words("META", |node| if node.meta_member { "member" } else { "-" })
            .words("CONTROL", |node| &node.control_address)
            .words("PEERS", |node| &node.data_address)
            .words("NBD", |node| or_nothing(node.nbd_address.as_deref()))
            .number("DISKS", |node| node.disks.len())
            .number("SIZE", |node| ByteSize(total_bytes(node)))
            .number("FREE", |node| size(free_bytes(node)))
            .render()
    }

    /// Summarises who may use the control API over the network, by node if that differs. `None` if no engine reports
    /// it.
    fn access(&self) -> Option<String> {
        let mut by_access: BTreeMap<&str, Vec<&str>> = BTreeMap::new();
        for node in &self.nodes {
            let access = node.access.as_deref().unwrap_or("unknown");
            by_access.entry(access).or_default().push(&node.name);
        }
        if by_access.keys().all(|access| *access == "unknown") {
            return None;
        }
        let is_same = by_access.len() == 1;
        let told = by_access.into_iter().map(|(access, nodes)| match is_same {
            true => access.to_owned(),
            false => format!("{access} ({})", nodes.join(", ")),
        });
        Some(told.collect::<Vec<_>>().join("; "))
    }
}

impl View for ClusterView {
    fn table(&self) -> String {
        let mut head = vec![
            ("Cluster", format!("{} ({})", self.cluster_name, self.cluster_id)),
            ("Meta leader", or_nothing(self.meta_leader.as_deref())),
        ];
        head.extend(self.access().map(|access| ("Control API for", access)));
        let head = properties(&head);
        let volumes = VolumeListView {
            volumes: self.volumes.clone(),
        }
        .table();
        [head, self.nodes_table(), volumes].join("\n\n")
    }
}

/// The result of `cairn cluster init`.
#[derive(Serialize, Clone, PartialEq, Debug)]
pub(crate) struct InitView {
    /// False if the cluster existed already.
    pub(crate) created: bool,
    #[serde(flatten)]
    pub(crate) cluster: ClusterView,
}

impl View for InitView {
    fn table(&self) -> String {
        let verb = if self.created { "is ready" } else { "already exists" };
        format!(
            "Cluster {} {verb}: {}, meta group led by {}.\n\n{}\n\nNext: `cairn volume create NAME --size 10GiB`",
            self.cluster.cluster_name,
            count(self.cluster.nodes.len(), "node"),
            or_nothing(self.cluster.meta_leader.as_deref()),
            self.cluster.nodes_table()
        )
    }
}

/// Engines that `cluster add` has added, or found to be members.
#[derive(Serialize, Clone, PartialEq, Debug)]
pub(crate) struct AddedView {
    /// The names of the added nodes.
    pub(crate) added: Vec<String>,
    #[serde(flatten)]
    pub(crate) cluster: ClusterView,
}

impl View for AddedView {
    fn table(&self) -> String {
        format!(
            "Cluster {} has {} nodes, {} among them.\n\n{}",
            self.cluster.cluster_name,
            self.cluster.nodes.len(),
            self.added.join(" and "),
            self.cluster.nodes_table()
        )
    }
}
