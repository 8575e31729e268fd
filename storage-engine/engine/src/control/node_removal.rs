//! Removes a node that a user declares permanently lost. Its replicas are rebuilt elsewhere ([`cairn_catalogue::planner`]).
//!
//! The user may be wrong, so a node that responds is not removed, and one that returns after all carries on, unless it was
//! retired. Removal is also the last step before a machine is wiped, so the volumes that have no quorum without it are named.

use std::sync::Arc;

use cairn_api::control as api;
use cairn_api::ids::{GroupId, NodeId};
use cairn_api::reason::Reason;
use cairn_catalogue::names::some_of;
use cairn_catalogue::planner::admission;
use cairn_catalogue::{Catalogue, Command, Fate, FormerNode, Group, NodeRecord, tiering};
use cairn_client::regions;
use tonic::Status;

use super::cluster::ask_node;
use crate::peers::survey::{self, Survey};
use crate::peers::{convert, fates, lookup, observe};
use crate::state::Engine;

/// On the meta leader: declares all disks of the node lost.
pub(super) async fn remove(
    engine: &Arc<Engine>,
    request: &api::RemoveNodeRequest,
) -> Result<api::RemoveNodeReply, Status> {
    let catalogue = engine.meta.barrier().await?;
    let node: NodeRecord = match lookup::node(&catalogue, &request.node) {
        Ok(node) => node.clone(),
        Err(unknown) => {
            let is_meant = |former: &&FormerNode| former.name == request.node || former.id.to_string() == request.node;
            let former: &FormerNode = catalogue.former_nodes().rfind(is_meant).ok_or(unknown)?;
            fates::note(engine, former.id, Fate::Removed).await?;
            return Ok(api::RemoveNodeReply::default());
        }
    };
    let answer: Result<api::NodeInfo, Status> = ask_node(engine, &node).await;
    if answer.is_ok_and(|info| info.node_id == node.id.to_string()) {
        return Err(Status::failed_precondition(format!(
            "node '{}' answers at {}, and only a node that is gone is removed: stop its engine first",
            node.name, node.control_address
        )));
    }
    let lost_volumes: Vec<api::Finding> =
        lost_volumes(&catalogue, &survey::survey(engine, &catalogue, None).await, node.id);
    if request.check_volumes && !lost_volumes.is_empty() {
        let texts: Vec<&str> = lost_volumes.iter().map(|finding| finding.text.as_str()).collect();
        return Err(Reason::NeedsForce.refusal(format!(
            "data would be lost with it: {}. Start the missing nodes, or see `cairn volume salvage` and `cairn disk export`; --force removes the node all the same",
            some_of(&texts)
        )));
    }
    fates::note(engine, node.id, Fate::Removed).await?;
    for disk in &node.disks {
        // A disk that is already being replaced by another one is not declared lost.
        if engine
            .meta
            .view()
            .replacements
            .get(&disk.id)
            .is_none_or(|known| known.is_spread())
        {
            engine.meta.execute(&Command::GiveUpDisk(disk.id)).await?;
        }
    }
    engine.signals.wake();
    tracing::info!(node = node.name, id = %node.id, "a node that is gone is removed");
    let view = engine.meta.view();
    let (placed, waiting) = admission::rebuilds(&view, &observe::everything(engine, &view).await, node.id);
    let unreported = |(group, text): (GroupId, String)| {
        let volume: String = view.volumes.get(&group).map(|own| own.name.clone()).unwrap_or_default();
        let is_told: bool = lost_volumes.iter().any(|lost| lost.volume == volume);
        (!is_told).then_some(api::Finding { volume, text })
    };
    let disks = node.disks.iter().filter_map(|disk| view.replacements.get(&disk.id));
    Ok(api::RemoveNodeReply {
        disks: regions::replacements(disks.map(|replacement| convert::replacement(&view, replacement))),
        rebuilt: u32::try_from(placed).ok(),
        waiting: waiting.into_iter().filter_map(unreported).collect(),
        lost_volumes,
    })
}

/// The volumes with a replica on the node that cannot be rebuilt from the replicas that respond.
fn lost_volumes(catalogue: &Catalogue, survey: &Survey, node: NodeId) -> Vec<api::Finding> {
    let finding = |group: Group<'_>| {
        let name: &String = &group.volume?.name;
        let others = group.members.iter().filter(|member| member.node != node);
        let (all, elsewhere): (usize, usize) = (group.members.len(), others.clone().count());
        let alive: usize = others.filter(|member| survey.is_alive(member.replica)).count();
        let place: &str = if catalogue.is_only_binned(group.id) {
            " in the bin"
        } else {
            ""
        };
        let text: String = match elsewhere {
            0 => format!("volume '{name}'{place} has no other replica"),
            _ if elsewhere == all || alive * 2 > all => return None,
            _ => format!("volume '{name}'{place} has only {alive} of {all} replicas without it"),
        };
        Some(api::Finding {
            volume: name.clone(),
            text,
        })
    };
    catalogue
        .groups()
        // A deleted volume counts only for its snapshots and the bin. The clones that read from it are on the same disks, and need no quorum of it.
        .filter(|group| {
            group.volume.is_some_and(|volume| !volume.hidden)
                || catalogue.has_visible_snapshots(group.id)
                || catalogue.has_in_bin(group.id)
        })
        // A backup has all of a sleeping volume, and it wakes on other nodes.
        .filter(|group| {
            group
                .volume
                .is_some_and(|volume| !tiering::needs_no_replica(catalogue, volume))
        })
        .filter_map(finding)
        .collect()
}
