//! Nodes as the planner sees them, and their drains.

use cairn_api::control;
use cairn_api::status::Fate;
use serde::Serialize;

use super::table::Table;
use super::{FindingView, View, non_empty, or_nothing, span};

/// All nodes, and what the cluster does by itself.
#[derive(Serialize, Clone, PartialEq, Eq, Debug)]
pub(crate) struct HealthView {
    /// By name.
    pub(crate) nodes: Vec<NodeHealthView>,
    /// Why nothing is replaced although nodes are silent.
    pub(crate) outage: Option<String>,
    /// What cannot be helped now.
    pub(crate) waiting: Vec<FindingView>,
    /// Replicas that are coming or going.
    pub(crate) moves: u32,
    /// Moves that the present meta leader has begun for the balance.
    pub(crate) balance_moves: u64,
    /// Nothing moves, and the balance has found nothing to move.
    pub(crate) at_rest: bool,
    /// In how long the balance goes on with volumes that have moved too recently.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) balance_resumes_in_s: Option<u64>,
    /// The names of nodes that were declared lost and hold nothing any more, until somebody removes them.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(crate) lost: Vec<String>,
    /// Why no meta leader has answered: then this is what one engine knows.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) no_leader: Option<String>,
}

/// A node.
#[derive(Serialize, Clone, PartialEq, Eq, Debug)]
pub(crate) struct NodeHealthView {
    /// Its name.
    pub(crate) name: String,
    /// Its id.
    pub(crate) node_id: String,
    /// Its zone.
    pub(crate) zone: Option<String>,
    /// Its rack.
    pub(crate) rack: Option<String>,
    /// `serving`, `silent`, `lost`, `draining`, `drained`, `retiring` or `retired`.
    pub(crate) state: &'static str,
    /// For how long most of its watchers have missed it.
    pub(crate) silent_ms: u64,
    /// Replicas that it holds or is about to, that of the meta group included.
    pub(crate) replicas: u32,
    /// Who drains it.
    pub(crate) holders: Vec<String>,
}

impl HealthView {
    /// From the API's answer.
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

/// How far a drain is.
#[derive(Serialize, Clone, PartialEq, Eq, Debug)]
pub(crate) struct DrainView {
    /// The node.
    pub(crate) node: String,
    /// It may stop now.
    pub(crate) granted: bool,
    /// Why not.
    pub(crate) reason: Option<String>,
    /// Replicas that it still holds.
    pub(crate) replicas: u32,
    /// For how long it may be away; absent if it retires.
    pub(crate) valid_s: Option<u32>,
}

impl DrainView {
    /// From the API's answer.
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
    /// The node.
    pub(crate) node: String,
    /// Who else drains it still.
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
