//! The state of a whole cluster at one poll: its inventory, its engines' measurements, and its problems.

use std::collections::{BTreeMap, BTreeSet};

use cairn_api::control as api;
use cairn_client::{Engines, joining};
use tonic::Response;

use crate::error::CliError;
use crate::health::diagnosis;
use crate::views::{ClusterView, NodeView, ProblemView};

/// See the module. What engines of earlier releases or without a majority cannot tell is empty.
pub(crate) struct ClusterState {
    pub(crate) cluster: ClusterView,
    pub(crate) health: api::Health,
    /// The names of the nodes that were declared lost, and that nobody has removed or replaced since.
    pub(crate) lost: BTreeSet<String>,
    /// The deleted volumes whose data is kept, and has lost blocks.
    pub(crate) deleted_with_losses: Vec<String>,
    pub(crate) engines: Vec<api::EngineActivity>,
    /// By their ids.
    pub(crate) disks: BTreeMap<String, api::DiskActivity>,
    /// Of the volumes that are in use, by their numbers.
    pub(crate) loads: BTreeMap<u64, api::Load>,
    pub(crate) problems: Vec<ProblemView>,
}

/// Adds the load at one more engine. Percentiles do not add up: the higher one is an upper bound.
pub(crate) fn add(sum: &mut api::Load, more: &api::Load) {
    sum.reads += more.reads;
    sum.writes += more.writes;
    sum.read_bytes += more.read_bytes;
    sum.write_bytes += more.write_bytes;
    sum.read_seconds += more.read_seconds;
    sum.write_seconds += more.write_seconds;
    sum.throttled_seconds += more.throttled_seconds;
    sum.p99_seconds = sum.p99_seconds.into_iter().chain(more.p99_seconds).reduce(f64::max);
}

/// Empty if no engine tells it.
pub(crate) async fn activity(engines: &Engines, request: api::GetActivityRequest) -> api::Activity {
    let told = engines.glance(async move |client| client.get_activity(request).await);
    told.await.map(Response::into_inner).unwrap_or_default()
}

impl ClusterState {
    pub(crate) async fn take(engines: &Engines) -> Result<Self, CliError> {
        Self::take_with(engines, api::GetActivityRequest::default()).await
    }

    /// With the history that `request` asks the engines for.
    pub(crate) async fn take_with(engines: &Engines, request: api::GetActivityRequest) -> Result<Self, CliError> {
        let (status, activity) = tokio::join!(joining::cluster(engines), activity(engines, request));
        let status: api::ClusterStatus = status?;
        // Each engine would look for a leader for seconds.
        let health: Option<Response<api::Health>> = match status.meta_leader.is_empty() {
            true => None,
            false => {
                engines
                    .glance(async |client| client.get_health(api::GetHealthRequest { without_leader: true }).await)
                    .await
            }
        };
        Ok(Self::new(
            &status,
            health.map(Response::into_inner).unwrap_or_default(),
            activity,
        ))
    }

    pub(crate) fn new(status: &api::ClusterStatus, health: api::Health, mut activity: api::Activity) -> Self {
        activity.engines.sort_by(|one, other| one.node.cmp(&other.node));
        let (mut disks, mut loads) = (BTreeMap::new(), BTreeMap::new());
        for engine in &mut activity.engines {
            disks.extend(engine.disks.drain(..).map(|disk| (disk.disk_id.clone(), disk)));
            for (volume, load) in &engine.volumes {
                add(loads.entry(*volume).or_default(), load);
            }
        }
        let present = || {
            status
                .nodes
                .iter()
                .filter(|node| node.reachable || !node.gone)
                .flat_map(|node| &node.spec)
        };
        let lost = status
            .former_nodes
            .iter()
            .filter(|former| former.fate == "lost" && present().all(|spec| spec.name != former.name));
        let mut look = Self {
            lost: lost.map(|former| former.name.clone()).collect(),
            deleted_with_losses: status.deleted_with_losses.clone(),
            cluster: ClusterView::new(status),
            health,
            engines: activity.engines,
            disks,
            loads,
            problems: Vec::new(),
        };
        look.problems = diagnosis::problems(&look);
        look
    }

    pub(crate) fn health_of(&self, node: &NodeView) -> Option<&api::NodeHealth> {
        self.health.nodes.iter().find(|health| health.node_id == node.node_id)
    }
}
