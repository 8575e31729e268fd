//! What a diagnosis needs to know, and the calls that fetch it.

use std::time::UNIX_EPOCH;

use cairn_api::control as api;
use tonic::Response;

use crate::engines::Engines;

/// A cluster's state at one instant. The parts that need a quorum are empty without one.
#[derive(Clone, Default, Debug)]
pub struct Observation {
    /// Its nodes and volumes.
    pub cluster: api::ClusterStatus,
    /// The meta leader's view of failures and repairs.
    pub health: api::Health,
    /// The engines' measurements, sorted by node.
    pub engines: Vec<api::EngineActivity>,
    /// Quotas and their use.
    pub tenants: Vec<api::Tenant>,
    /// Whether a call has failed that the engines should have answered.
    pub is_partial: bool,
    /// The seconds until the observer's own certificate expires, if that is soon.
    pub login_ends_in_s: Option<i64>,
    /// The observer's time, with which workers' deadlines are compared.
    pub unix_s: u64,
}

/// The engines' measurements; empty if none answers.
pub async fn activity(engines: &Engines, request: api::GetActivityRequest) -> api::Activity {
    let told = engines.glance(async move |client| client.get_activity(request).await);
    told.await.map(Response::into_inner).unwrap_or_default()
}

impl Observation {
    /// Completes an observation with the health and the tenants, which only the meta leader knows.
    pub async fn complete(engines: &Engines, cluster: api::ClusterStatus, activity: api::Activity) -> Self {
        let mut seen = Self {
            cluster,
            engines: activity.engines,
            login_ends_in_s: engines.login_ends_in_s(),
            unix_s: UNIX_EPOCH.elapsed().unwrap_or_default().as_secs(),
            ..Self::default()
        };
        // Each engine has only a second to report its measurements, so missing ones are requested again.
        if seen.lacks_activity() {
            let mut late: Vec<api::EngineActivity> = self::activity(engines, api::GetActivityRequest::default())
                .await
                .engines;
            late.retain(|engine| !seen.has_activity(&engine.node));
            seen.engines.extend(late);
        }
        seen.engines.sort_by(|one, other| one.node.cmp(&other.node));
        // Without a meta leader, each engine would search for one for seconds.
        if !seen.cluster.meta_leader.is_empty() {
            // Snapshot space comes from the last usage sample, as it does for the alert.
            let request = api::ListTenantsRequest {
                name: String::new(),
                without_space: true,
            };
            let (health, tenants) = tokio::join!(
                engines.glance(async |client| client.get_health(api::GetHealthRequest { without_leader: true }).await),
                engines.glance(async move |client| client.list_tenants(request.clone()).await),
            );
            seen.is_partial = health.is_none() || tenants.is_none() || seen.lacks_activity();
            seen.health = health.map(Response::into_inner).unwrap_or_default();
            seen.tenants = tenants.map(Response::into_inner).unwrap_or_default().tenants;
        }
        seen
    }

    fn has_activity(&self, node: &str) -> bool {
        self.engines.iter().any(|engine| engine.node == node)
    }

    /// Whether an engine has answered for the cluster's status, but not with its measurements.
    pub(super) fn lacks_activity(&self) -> bool {
        let answering = self.cluster.nodes.iter().filter(|node| node.reachable && !node.gone);
        answering
            .flat_map(|node| &node.spec)
            .any(|spec| !self.has_activity(&spec.name))
    }
}
