//! Records on the meta leader how a node leaves ([`Fate`]), before the command that may delete the node's record.

use std::sync::Arc;

use cairn_api::ids::{DiskId, NodeId};
use cairn_catalogue::{Catalogue, Fate, NodeRecord, PlacementCommand};
use tonic::Status;

use crate::state::Engine;

/// Records why a node leaves: `fate`, or retirement if the node was retiring.
pub(crate) async fn note(engine: &Engine, node: NodeId, fate: Fate) -> Result<(), Status> {
    let view: Arc<Catalogue> = engine.meta.view();
    let retires: bool = view.is_retired(node) || view.nodes.get(&node).is_some_and(|node| node.drain.retires());
    let fate: Fate = if retires { Fate::Retired } else { fate };
    engine
        .meta
        .execute(&PlacementCommand::SetFate { node, fate }.into())
        .await?;
    Ok(())
}

/// Like [`note`], for the node of a disk that is about to be declared lost, if that is the node's last disk.
pub(crate) async fn note_if_last(engine: &Engine, disk: DiskId, fate: Fate) -> Result<(), Status> {
    let view: Arc<Catalogue> = engine.meta.view();
    let is_last = |node: &&NodeRecord| {
        node.disks
            .iter()
            .all(|own| (own.id == disk) != view.is_lost_or_replaced(own.id))
    };
    match view.node_of(disk).filter(is_last) {
        Some(node) => note(engine, node.id, fate).await,
        None => Ok(()),
    }
}
