//! Drain requests and drain approvals (*permits*). The meta leader decides whether to approve ([`crate::planner`]).

use cairn_api::ids::NodeId;

use crate::catalogue::Catalogue;
use crate::change::{Decision, Refusal, invalid};
use crate::commands::nodes;
use crate::names::is_label;
use crate::policy::DrainRequest;

/// The longest drain approval. It blocks the node's rebuild and other drains, so a forgotten one must expire.
const VALID_S_MAX: u32 = 24 * 3600;
/// The most requesters of one node's drain. A requester is a kind of caller, not a single call, so few are needed.
const HOLDERS_MAX: usize = 8;

/// Decides on [`crate::MaintenanceCommand::SetDrain`].
pub(crate) fn set(catalogue: &Catalogue, node: NodeId, holder: &str, request: Option<DrainRequest>) -> Decision {
    nodes::update(catalogue, node, |node| {
        let Some(request) = request else {
            node.drain
                .requests
                .retain(|known, _| !holder.is_empty() && known != holder);
            node.drain.is_permitted &= node.drain.is_requested();
            return Ok(());
        };
        if !is_label(holder) {
            return Err(invalid("holder", holder, "write 1 to 63 of a-z, 0-9 and '-'"));
        }
        if !(1..=VALID_S_MAX).contains(&request.valid_s) {
            let rule =
                format!("a drain approval lasts 1 to {VALID_S_MAX} seconds; retire a node that is offline for longer");
            return Err(invalid("valid_s", request.valid_s, rule));
        }
        node.drain.requests.insert(holder.to_owned(), request);
        if node.drain.requests.len() > HOLDERS_MAX {
            let rule = format!(
                "{HOLDERS_MAX} others drain node '{}' already: ask under one of their names",
                node.name
            );
            return Err(invalid("holder", holder, rule));
        }
        Ok(())
    })
}

/// Decides on [`crate::MaintenanceCommand::GrantPermit`].
pub(crate) fn grant(catalogue: &Catalogue, id: NodeId, beside: &[NodeId]) -> Decision {
    let mut permitted = catalogue.nodes.values().filter(|other| other.drain.is_permitted);
    if let Some(other) = permitted.find(|other| other.id != id && !beside.contains(&other.id)) {
        return Err(Refusal::Precondition(format!(
            "node '{}' has just received a drain approval: retry",
            other.name
        )));
    }
    nodes::update(catalogue, id, |node| {
        if !node.drain.is_requested() {
            return Err(Refusal::Precondition(format!(
                "node '{}' was returned meanwhile",
                node.name
            )));
        }
        node.drain.is_permitted = true;
        Ok(())
    })
}

/// Refuses new replicas unless most of them are on nodes without a drain approval. One may have been granted between
/// the choice of the disks and the commit.
pub(crate) fn check_places<T>(catalogue: &Catalogue, places: &[(NodeId, T)]) -> Result<(), Refusal> {
    let away = places.iter().filter(|(node, _)| catalogue.is_permitted(*node));
    let away: Vec<String> = away.map(|(node, _)| catalogue.node_name(*node)).collect();
    if !away.is_empty() && away.len() * 2 >= places.len() {
        return Err(Refusal::Precondition(format!(
            "{} may stop at any moment, being drained: ask again after `cairn node return`",
            away.join(" and ")
        )));
    }
    Ok(())
}
