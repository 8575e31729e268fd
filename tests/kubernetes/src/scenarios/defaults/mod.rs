//! What a user gets who has changed no setting: nothing is destroyed, exposed or quietly replaced.

pub(crate) mod exposure;
pub(crate) mod nodes;
pub(crate) mod protection;

use clap::ValueEnum;

pub(crate) const NODES: u8 = 3;

/// Scenarios that share a cluster and its installation.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(crate) enum Group {
    /// Schedules, hooks, lost snapshots and grants.
    Protection,
    /// Metrics and support bundles.
    Exposure,
    /// Pools' directories and devices, and migrations.
    Nodes,
}
