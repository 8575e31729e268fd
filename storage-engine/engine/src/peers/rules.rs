//! Which rules of the catalogue each engine knows. Every member of the meta group decides by its own, and all must come to the same:
//! nothing is asked that only some of them know.

use std::sync::Arc;

use cairn_api::ids::NodeId;
use tonic::Status;

use super::route;
use crate::state::Engine;

/// For nodes whose names have dots, or that have no disk.
pub(crate) const NODES: u32 = 1;
/// For volumes whose number of replicas changes, and that are deleted while their snapshots stay.
pub(crate) const COUNTS: u32 = 2;
/// For disks that are given up because they are gone, and whose replicas go to several others.
pub(crate) const MOVES: u32 = 3;
/// What this engine tells others.
pub(crate) const NEWEST: u32 = MOVES;

/// Whether every member of the meta group knows `rules`. Of one that is gone nobody asks: it is removed, and whoever took its place knows them.
///
/// # Errors
/// `FAILED_PRECONDITION` with the engine that is to be upgraded first, or why one does not say.
pub(crate) async fn check(engine: &Arc<Engine>, rules: u32) -> Result<(), Status> {
    check_without(engine, rules, engine.node()).await
}

/// As [`check`], but for a node that is about to be removed.
///
/// # Errors
/// As [`check`].
pub(crate) async fn check_without(engine: &Arc<Engine>, rules: u32, without: NodeId) -> Result<(), Status> {
    let view = engine.meta.view();
    let others = view
        .nodes
        .values()
        .filter(|node| node.id != engine.node() && node.id != without);
    let others = others.filter(|node| !view.is_gone(node));
    for node in others.filter(|node| view.is_meta_member(node.id)) {
        if engine.rules.has(&node.id.to_string(), rules) {
            continue;
        }
        let info = route::probe(Arc::clone(engine), node.control_address.clone()).await?;
        if info.rules < rules {
            return Err(Status::failed_precondition(format!(
                "engine '{}' is of an earlier version, which does not know this yet: upgrade it first",
                node.name
            )));
        }
    }
    Ok(())
}
