//! Feature gating by the version of the catalogue's rules that each engine supports. Every member of the meta group applies commands with
//! its own code, and all must reach the same result. So no command is proposed that only some of them understand.
//!
//! What release 0.1.0 has needs no gate ([`super::oldest_release`]).

use std::sync::Arc;

use cairn_api::features::Feature;
use cairn_api::ids::GroupId;
use cairn_catalogue::{Catalogue, NodeRecord};
use tonic::Status;

use crate::state::Engine;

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

/// The nodes whose versions matter. A member of the meta group that was declared lost may return, and has to understand the log then.
pub(super) fn counted_nodes(catalogue: &Catalogue) -> impl Iterator<Item = &NodeRecord> {
    let meta = catalogue.group(GroupId::META);
    let absent = catalogue
        .nodes
        .values()
        .filter(move |node| catalogue.is_gone(node) && meta.as_ref().is_some_and(|meta| meta.is_on(node.id)));
    catalogue.present_nodes().chain(absent)
}

/// On the meta leader: the current catalogue, if every engine has a feature. Otherwise `UNIMPLEMENTED`, as the older
/// engine itself would answer.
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
