//! Feature gating by the version of the catalogue's rules that each engine supports. Every member of the meta group applies commands with
//! its own code, and all must reach the same result. So no command is proposed that only some of them understand.

use std::sync::Arc;

use cairn_api::features::Feature;
use cairn_api::ids::{GroupId, NodeId};
use cairn_catalogue::{Catalogue, NodeRecord};
use tonic::Status;

use super::route;
use crate::state::Engine;

/// Whether every member of the meta group has a feature. Of one that is gone nobody asks: it is removed, and whoever took its place has it.
///
/// # Errors
/// `FAILED_PRECONDITION` with the engine that is to be upgraded first, or why one does not say.
pub(crate) async fn check(engine: &Arc<Engine>, feature: Feature) -> Result<(), Status> {
    check_without(engine, feature, engine.node()).await
}

/// As [`check`], but for a node that is about to be removed.
///
/// # Errors
/// As [`check`].
pub(crate) async fn check_without(engine: &Arc<Engine>, feature: Feature, without: NodeId) -> Result<(), Status> {
    let view = engine.meta.view();
    let others = view
        .nodes
        .values()
        .filter(|node| node.id != engine.node() && node.id != without);
    let others = others.filter(|node| !view.is_gone(node));
    let meta = view.group(GroupId::META);
    for node in others.filter(|node| meta.as_ref().is_some_and(|meta| meta.is_on(node.id))) {
        if engine.rules.has(node, feature) {
            continue;
        }
        let info = route::probe(Arc::clone(engine), node.control_address.clone()).await?;
        if !feature.is_in(info.rules) {
            return Err(Status::failed_precondition(format!(
                "engine '{}' is of an earlier version, which does not know this yet: upgrade it first",
                node.name
            )));
        }
    }
    Ok(())
}

/// The engines that are not known to have [`Feature::Drains`]. That asks something of every engine, not only of the meta group's members.
pub(crate) fn outdated<'a>(engine: &'a Engine, catalogue: &'a Catalogue) -> impl Iterator<Item = &'a NodeRecord> {
    older_than(engine, catalogue, Feature::Drains)
}

/// Whether every engine is known to have a feature.
pub(crate) fn are_known(engine: &Engine, catalogue: &Catalogue, feature: Feature) -> bool {
    older_than(engine, catalogue, feature).next().is_none()
}

/// The engines that are not known to have a feature.
pub(crate) fn older_than<'a>(
    engine: &'a Engine,
    catalogue: &'a Catalogue,
    feature: Feature,
) -> impl Iterator<Item = &'a NodeRecord> {
    counted_nodes(catalogue).filter(move |node| node.id != engine.node() && !engine.rules.has(node, feature))
}

/// The nodes whose versions matter. A member of the meta group that was given up may return, and has to understand the log then.
pub(super) fn counted_nodes(catalogue: &Catalogue) -> impl Iterator<Item = &NodeRecord> {
    let meta = catalogue.group(GroupId::META);
    let absent = catalogue
        .nodes
        .values()
        .filter(move |node| catalogue.is_gone(node) && meta.as_ref().is_some_and(|meta| meta.is_on(node.id)));
    catalogue.present_nodes().chain(absent)
}

/// On the meta leader: the current catalogue, if every engine has [`Feature::Drains`].
///
/// # Errors
/// `UNIMPLEMENTED`, as the engine that is to be upgraded would answer itself.
pub(crate) async fn catalogue_with_permits(engine: &Engine) -> Result<Arc<Catalogue>, Status> {
    catalogue_with(engine, Feature::Drains).await
}

/// The same for another feature.
pub(crate) async fn catalogue_with(engine: &Engine, feature: Feature) -> Result<Arc<Catalogue>, Status> {
    let catalogue: Arc<Catalogue> = engine.meta.barrier().await?;
    if let Some(node) = older_than(engine, &catalogue, feature).next() {
        return Err(Status::unimplemented(format!(
            "engine '{0}' is of an earlier release, which does not know this yet: upgrade it, or run `cairn cluster remove {0}` if it is gone",
            node.name
        )));
    }
    Ok(catalogue)
}
