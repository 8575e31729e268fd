//! Output of `cairn node`: the state of nodes, and their drains.

use cairn_api::control;
use cairn_api::status::Fate;
use serde::Serialize;

use super::table::Table;
use super::{FindingView, View, non_empty, or_nothing, span};

/// All nodes, and the state of automatic rebuilds and rebalancing.
#[derive(Serialize, Clone, PartialEq, Eq, Debug)]
pub(crate) struct HealthView {
    /// Sorted by name.
    pub(crate) nodes: Vec<NodeHealthView>,
    /// Why no replicas are rebuilt although nodes are unreachable.
    pub(crate) outage: Option<String>,
    /// The volumes whose replicas cannot be rebuilt or moved yet, with the reasons.
    pub(crate) waiting: Vec<FindingView>,
    /// The number of replicas that are being added or removed.
    pub(crate) moves: u32,
    /// The number of moves that the current meta leader has started for rebalancing.
    pub(crate) balance_moves: u64,
    /// Whether no replica is moving, and rebalancing has found nothing to move.
    pub(crate) at_rest: bool,
    /// When rebalancing resumes with volumes that have moved too recently.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) balance_resumes_in_s: Option<u64>,
    /// The nodes that were declared lost and have no replicas left, until an administrator removes them.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(crate) lost: Vec<String>,
    /// Why no meta leader has answered. The view then shows only what one engine knows.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) no_leader: Option<String>,
}

#[derive(Serialize, Clone, PartialEq, Eq, Debug)]
pub(crate) struct NodeHealthView {
    pub(crate) name: String,
    pub(crate) node_id: String,
    pub(crate) zone: Option<String>,
    pub(crate) rack: Option<String>,
    /// `serving`, `silent`, `lost`, `draining`, `drained`, `retiring` or `retired`.
    pub(crate) state: &'static str,
    /// How long most of the peers that monitor the node have found it unreachable.
    pub(crate) silent_ms: u64,
    /// The number of replicas that the node has or is receiving, including that of the meta group.
    pub(crate) replicas: u32,
    /// The parties that have requested a drain of the node, such as `cli`.
    pub(crate) holders: Vec<String>,
}

impl HealthView {
    pub(crate) fn new(health: control::Health) -> Self {
        let mut nodes: Vec<NodeHealthView> = health.nodes.into_iter().map(NodeHealthView::new).collect();
        let lost = health
            .former_nodes
            .into_iter()
            .filter(|former| former.fate == Fate::Lost);
        let lost: Vec<String> = lost
            .map(|former| former.name)
            .filter(|name| nodes.iter().all(|node| node.name != *name))
            .collect();
        nodes.sort_by(|one, other| one.name.cmp(&other.name));
        Self {
            nodes,
            lost,
            no_leader: non_empty(&health.no_leader),
            outage: non_empty(&health.outage),
            waiting: FindingView::all(health.waiting),
            moves: health.moves,
            balance_moves: health.balance_moves,
            at_rest: health.at_rest,
            balance_resumes_in_s: Some(health.balance_resumes_in_s).filter(|in_s| *in_s > 0),
        }
    }
}

impl NodeHealthView {
    fn new(node: control::NodeHealth) -> Self {
        let states = [
            (node.gone, "lost"),
            (node.retiring && node.replicas == 0, "retired"),
            (node.retiring, "retiring"),
            (node.permitted, "drained"),
            (!node.holders.is_empty(), "draining"),
            (node.silent_ms > 0, "silent"),
        ];
        Self {
            state: states.iter().find(|(is, _)| *is).map_or("serving", |(_, state)| state),
            name: node.name,
            node_id: node.node_id,
            zone: non_empty(&node.zone),
            rack: non_empty(&node.rack),
            silent_ms: node.silent_ms,
            replicas: node.replicas,
            holders: node.holders,
        }
    }
}

impl View for HealthView {
    fn table(&self) -> String {
        let rest: String = match self.balance_resumes_in_s {
            Some(in_s) => format!(
                "; rebalancing resumes in {}, with volumes that have moved recently",
                span(in_s)
            ),
            None if self.at_rest => "; no rebalancing is in progress".to_owned(),
            None => String::new(),
        };
        let outage: String = self
            .outage
            .as_ref()
            .map(|text| format!("\n\nOutage: {text}"))
            .unwrap_or_default();
        let mut nodes: String = Table::of(&self.nodes)
            .words("NAME", |node| &node.name)
            .words("ZONE", |node| or_nothing(node.zone.as_deref()))
            .words("RACK", |node| or_nothing(node.rack.as_deref()))
            .words("STATE", |node| node.state)
            .number("REPLICAS", |node| node.replicas)
            .number("UNREACHABLE", |node| {
                or_nothing((node.silent_ms > 1).then(|| span(node.silent_ms / 1000)))
            })
            .words("DRAINED BY", |node| or_nothing(non_empty(&node.holders.join(","))))
            .render();
        if !self.lost.is_empty() {
            nodes += &format!("\n\nDeclared lost, and not removed yet: {}", self.lost.join(", "));
        }
        if let Some(why) = &self.no_leader {
            return format!("{nodes}\n\nThis is what one engine knows. Nothing moves, since {why}");
        }
        format!("{nodes}\n\nReplicas moving: {}{rest}{outage}", self.moves)
            + &FindingView::paragraph("Waiting", &self.waiting)
    }
}

/// The progress of a node's drain.
#[derive(Serialize, Clone, PartialEq, Eq, Debug)]
pub(crate) struct DrainView {
    pub(crate) node: String,
    /// Whether the drain is approved, so that the node may stop.
    pub(crate) granted: bool,
    /// Why the drain is not approved yet.
    pub(crate) reason: Option<String>,
    /// The number of replicas left on the node.
    pub(crate) replicas: u32,
    /// How long the node may be offline; absent if it is being retired.
    pub(crate) valid_s: Option<u32>,
}

impl DrainView {
    pub(crate) fn new(asked: &control::DrainNodeRequest, drain: &control::Drain) -> Self {
        Self {
            node: asked.node.clone(),
            granted: drain.granted,
            reason: non_empty(&drain.reason),
            replicas: drain.replicas,
            valid_s: (!asked.retire).then_some(asked.valid_s),
        }
    }
}

impl View for DrainView {
    fn table(&self) -> String {
        let node: &str = &self.node;
        match (&self.reason, self.valid_s) {
            (Some(reason), _) => format!("Node {node} may not stop yet: {reason}"),
            (None, Some(valid_s)) => format!(
                "Node {node} may be offline for {}. When it is back: cairn node return {node}",
                span(valid_s.into())
            ),
            (None, None) => format!("Node {node} has no replicas left. Stop its engine, and the cluster forgets it."),
        }
    }
}

/// A node whose drain has ended.
#[derive(Serialize, Clone, PartialEq, Eq, Debug)]
pub(crate) struct ReturnedView {
    pub(crate) node: String,
    /// The other parties that still have the node drained.
    pub(crate) holders: Vec<String>,
}

impl View for ReturnedView {
    fn table(&self) -> String {
        match &self.holders[..] {
            [] => format!("Node {} is in service.", self.node),
            holders => format!("Node {} is still drained for: {}.", self.node, holders.join(", ")),
        }
    }
}
