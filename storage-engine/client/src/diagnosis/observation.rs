//! What a diagnosis needs to know, and the calls that fetch it.

use std::time::UNIX_EPOCH;

use cairn_api::control as api;
use tonic::Response;

use crate::engines::Engines;

/// A cluster at one instant. What engines without a quorum cannot tell is empty.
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
    /// Asks the meta leader for the rest.
    pub async fn complete(engines: &Engines, cluster: api::ClusterStatus, activity: api::Activity) -> Self {
        let mut seen: Self = Self {
            cluster,
            engines: activity.engines,
            login_ends_in_s: engines.login_ends_in_s(),
            unix_s: UNIX_EPOCH.elapsed().unwrap_or_default().as_secs(),
            ..Self::default()
        };
        // An engine has only a second for that.
        if seen.lacks_activity() {
            let mut late: Vec<api::EngineActivity> = self::activity(engines, api::GetActivityRequest::default())
                .await
                .engines;
            late.retain(|engine| !seen.has_activity(&engine.node));
            seen.engines.extend(late);
        }
        seen.engines.sort_by(|one, other| one.node.cmp(&other.node));
        // Without one, each engine would look for a leader for seconds.
        if !seen.cluster.meta_leader.is_empty() {
            // The alert also takes snapshot space from the last sample.
            let request: api::ListTenantsRequest = api::ListTenantsRequest {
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
