//! The state of a whole cluster at one poll: its inventory, its engines' measurements, and the problems that
//! [`cairn_client::diagnosis`] finds.

use std::collections::BTreeMap;

use cairn_api::control as api;
pub(crate) use cairn_client::diagnosis::activity;
use cairn_client::diagnosis::{Observation, diagnose};
use cairn_client::{Engines, joining};

use crate::error::CliError;
use crate::views::{ClusterView, NodeView, ProblemView};

/// The result of one poll of the cluster. The parts that need a quorum are empty without one.
pub(crate) struct ClusterState {
    pub(crate) cluster: ClusterView,
    pub(crate) health: api::Health,
    pub(crate) engines: Vec<api::EngineActivity>,
    /// Each disk's activity, by disk ID.
    pub(crate) disks: BTreeMap<String, api::DiskActivity>,
    /// The load of each volume that is in use, by volume ID.
    pub(crate) loads: BTreeMap<u64, api::Load>,
    pub(crate) problems: Vec<ProblemView>,
}

/// Adds one engine's load to `sum`. Percentiles do not add up, so the higher one is kept as an upper bound.
pub(crate) fn add_load(sum: &mut api::Load, more: &api::Load) {
    sum.reads += more.reads;
    sum.writes += more.writes;
    sum.read_bytes += more.read_bytes;
    sum.write_bytes += more.write_bytes;
    sum.read_seconds += more.read_seconds;
    sum.write_seconds += more.write_seconds;
    sum.throttled_seconds += more.throttled_seconds;
    sum.p99_seconds = sum.p99_seconds.into_iter().chain(more.p99_seconds).reduce(f64::max);
}

impl ClusterState {
    pub(crate) async fn take(engines: &Engines) -> Result<Self, CliError> {
        Self::take_with(engines, api::GetActivityRequest::default()).await
    }

    /// Polls the cluster, including the load history that `request` asks for.
    pub(crate) async fn take_with(engines: &Engines, request: api::GetActivityRequest) -> Result<Self, CliError> {
        let (status, activity) = tokio::join!(joining::cluster(engines), activity(engines, request));
        let mut seen: Observation = Observation::complete(engines, status?, activity).await;
        let problems: Vec<ProblemView> = diagnose(&seen);
        let (mut disks, mut loads) = (BTreeMap::new(), BTreeMap::new());
        for engine in &mut seen.engines {
            disks.extend(engine.disks.drain(..).map(|disk| (disk.disk_id.clone(), disk)));
            for (volume, load) in &engine.volumes {
                add_load(loads.entry(*volume).or_default(), load);
            }
        }
        Ok(Self {
            cluster: ClusterView::new(&seen.cluster),
            health: seen.health,
            engines: seen.engines,
            disks,
            loads,
            problems,
        })
    }

    pub(crate) fn health_of(&self, node: &NodeView) -> Option<&api::NodeHealth> {
        self.health.nodes.iter().find(|health| health.node_id == node.node_id)
    }
}
