//! Feature gating by the version of the catalogue's rules that each engine supports. Every member of the meta group applies commands with
//! its own code, and all must reach the same result. So no command is proposed that only some of them understand.

use std::sync::Arc;

use cairn_api::ids::{GroupId, NodeId};
use cairn_catalogue::{Catalogue, NodeRecord};
use tonic::Status;

use super::route;
use crate::state::Engine;

/// For nodes whose names have dots, or that have no disk.
pub(crate) const NODES: u32 = 1;
/// For volumes whose number of replicas changes, and that are deleted while their snapshots stay.
pub(crate) const COUNTS: u32 = 2;
/// For disks that are given up because they are gone, and whose replicas go to several others.
pub(crate) const MOVES: u32 = 3;
/// For drains, zones, the policies of volumes, moves that are called off, and a log that is cut.
pub(crate) const PERMITS: u32 = 4;
/// For volumes whose origin is a backup.
pub(crate) const RESTORES: u32 = 5;
/// For stored pools and replica counts, rebuilds of clones, and the cancellation of more than one move.
pub(crate) const PLACEMENT: u32 = 6;
/// For the salvage of volumes.
pub(crate) const SALVAGE: u32 = 6;
/// For shared attachments and iSCSI exports, and so for persistent reservations in a volume's log.
pub(crate) const SHARING: u32 = 7;
/// For the bin, recovery points and reverts.
pub(crate) const UNDO: u32 = 8;
/// For terms, quotas, usage, cold data, and keys in AWS KMS.
pub(crate) const TENANCY: u32 = 9;
/// For the step `Joined` of a move.
pub(crate) const JOINED: u32 = 9;
/// For limited and paused rebuilds.
pub(crate) const REBUILDS: u32 = 10;
/// For salvages that clones do not hold up: their snapshots can be lost, and their sources regrow.
pub(crate) const SALVAGE_WITH_CLONES: u32 = 10;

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
    let meta = view.group(GroupId::META);
    for node in others.filter(|node| meta.as_ref().is_some_and(|meta| meta.is_on(node.id))) {
        if engine.rules.has(node, rules) {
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

/// The engines that are not known to know [`PERMITS`]. Those rules ask something of every engine, not only of the meta group's members.
pub(crate) fn outdated<'a>(engine: &'a Engine, catalogue: &'a Catalogue) -> impl Iterator<Item = &'a NodeRecord> {
    older_than(engine, catalogue, PERMITS)
}

/// Whether every engine is known to know these rules.
pub(crate) fn are_known(engine: &Engine, catalogue: &Catalogue, rules: u32) -> bool {
    older_than(engine, catalogue, rules).next().is_none()
}

/// The engines that are not known to know these rules.
pub(crate) fn older_than<'a>(
    engine: &'a Engine,
    catalogue: &'a Catalogue,
    rules: u32,
) -> impl Iterator<Item = &'a NodeRecord> {
    // A member of the meta group that was given up may return, and has to understand the log then.
    let meta = catalogue.group(GroupId::META).filter(|_| rules >= PLACEMENT);
    let absent = catalogue
        .nodes
        .values()
        .filter(move |node| catalogue.is_gone(node) && meta.as_ref().is_some_and(|meta| meta.is_on(node.id)));
    catalogue
        .present_nodes()
        .chain(absent)
        .filter(move |node| node.id != engine.node() && !engine.rules.has(node, rules))
}

/// On the meta leader: the current catalogue, if every engine knows [`PERMITS`].
///
/// # Errors
/// `UNIMPLEMENTED`, as the engine that is to be upgraded would answer itself.
pub(crate) async fn catalogue_with_permits(engine: &Engine) -> Result<Arc<Catalogue>, Status> {
    catalogue_with(engine, PERMITS).await
}

/// The same for other rules.
pub(crate) async fn catalogue_with(engine: &Engine, rules: u32) -> Result<Arc<Catalogue>, Status> {
    let catalogue: Arc<Catalogue> = engine.meta.barrier().await?;
    if let Some(node) = older_than(engine, &catalogue, rules).next() {
        return Err(Status::unimplemented(format!(
            "engine '{0}' is of an earlier release, which does not know this yet: upgrade it, or run `cairn cluster remove {0}` if it is gone",
            node.name
        )));
    }
    Ok(catalogue)
}
