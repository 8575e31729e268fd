//! Reads the PodDisruptionBudgets (PDBs) that block or allow the drain of each node ([`crate::drain`]).
//!
//! A drain approval expires while no operator renews it, but its PDB stays open. Code that stops an engine therefore waits until each node
//! with an open PDB has its approval again.
//!
//! Two concurrent checks could each conclude that the cluster can spare one node. Code that allows a drain or stops an engine therefore
//! holds the lock [`Context::stopping`] from the check until it has acted.

use std::collections::BTreeSet;

use k8s_openapi::api::policy::v1::PodDisruptionBudget;
use k8s_openapi::apimachinery::pkg::util::intstr::IntOrString;
use kube::ResourceExt;
use kube::api::{Api, ListParams};

use crate::context::{Context, Error};

/// The label selector for guard pods and their PDBs.
pub(crate) const LABEL: &str = "app.kubernetes.io/component=guard";
/// The annotation with a guard's node. A label would be too short for some node names.
pub(crate) const NODE: &str = "cairn.storage/node";

pub(crate) fn node_of(object: &impl ResourceExt) -> Option<String> {
    object.annotations().get(NODE).cloned()
}

/// Whether the PDB is open, which means that it allows its guard pod to be evicted.
pub(crate) fn is_open(budget: &PodDisruptionBudget) -> bool {
    let spec = budget.spec.as_ref();
    spec.and_then(|spec| spec.min_available.as_ref()) == Some(&IntOrString::Int(0))
}

pub(crate) async fn all(context: &Context) -> Result<Vec<PodDisruptionBudget>, Error> {
    let budgets: Api<PodDisruptionBudget> = context.namespaced();
    Ok(budgets.list(&ListParams::default().labels(LABEL)).await?.items)
}

/// The nodes whose PDB is open, and which may therefore go offline at any moment.
pub(crate) async fn open_nodes(context: &Context) -> Result<BTreeSet<String>, Error> {
    let budgets = all(context).await?;
    Ok(budgets
        .iter()
        .filter(|budget| is_open(budget))
        .filter_map(node_of)
        .collect())
}
