//! Queries the engines' shared view of the nodes: which are unreachable, and which have drain approval. The meta group's leader answers
//! through any engine.

use std::pin::pin;
use std::sync::PoisonError;
use std::time::Duration;

use cairn_api::control::{self as api, Drain, Health, NodeHealth};
use cairn_api::labels::EVICTING_HOLDER;
use cairn_client::{Engines, Failure, Kind, joining};
use futures::future::{Either, select_ok};
use tonic::Response;

use crate::context::Context;
use crate::engines::{self, EnginePod};

/// The timeout for a health query. The meta leader responds from memory, and an election takes about a second.
const QUESTION_TIME_MAX: Duration = Duration::from_millis(2500);
/// After this long without a response, the next engine is queried in parallel, since the first may have died.
const NEXT_AFTER: Duration = Duration::from_millis(500);
/// The most engines that one health query tries. After a failure, the next query starts with those that follow.
const ASKED_MAX: u32 = 4;
/// The timeout for a catalogue change or a page of volumes. Engines wait a while for unreachable peers.
const CALL_TIME_MAX: Duration = Duration::from_secs(10);
/// The most volumes in one page of a listing.
const PAGE_VOLUMES_MAX: u32 = 2000;

pub(crate) struct HealthReport {
    pub(crate) health: Health,
    /// The addresses for further calls: the engine that responded comes first, and unreachable ones are left out.
    pub(crate) engines: Vec<String>,
}

/// Like [`ask`], with the engine pods in the cache.
pub(crate) async fn current(context: &Context) -> Result<HealthReport, Failure> {
    ask(context, &engines::pods(context)).await
}

/// A client of the reachable engines, with the deadline for one call.
pub(crate) async fn engines(context: &Context) -> Result<Engines, Failure> {
    Ok(current(context).await?.engines(context))
}

/// Queries the cluster's health from the engine that responded last time, and from others only if that one does not.
pub(crate) async fn ask(context: &Context, pods: &[EnginePod]) -> Result<HealthReport, Failure> {
    let there = pods.iter().filter(|pod| pod.running && !pod.leaving);
    let mut there: Vec<(String, String)> = there
        .filter_map(|pod| Some((pod.address.clone()?, pod.node.clone())))
        .collect();
    if there.is_empty() {
        return Err(Failure::new(Kind::Unavailable, "no engine runs", ""));
    }
    let first = || context.asked_first.lock().unwrap_or_else(PoisonError::into_inner);
    let place: usize = there.iter().position(|(address, _)| *address == *first()).unwrap_or(0);
    there.rotate_left(place);
    let mut questions = Vec::new();
    for (turn, (address, _)) in (0..ASKED_MAX).zip(&there) {
        questions.push(Box::pin(ask_one(context, address.clone(), NEXT_AFTER * turn)));
    }
    let behind: usize = questions.len() % there.len();
    let ((answering, health), _) = select_ok(questions)
        .await
        .inspect_err(|_| first().clone_from(&there[behind].0))?;
    first().clone_from(&answering);
    let is_silent = |name: &str| node(&health, name).is_some_and(|node| node.silent_ms > 0);
    // An engine that is cut off from the replication network responds, but can reach no volume.
    let is_usable: bool = there
        .iter()
        .all(|(address, name)| *address != answering || !is_silent(name));
    there.retain(|(address, name)| *address != answering && !is_silent(name));
    let answering: Option<String> = (is_usable || there.is_empty()).then_some(answering);
    let others = there.into_iter().map(|(address, _)| address);
    Ok(HealthReport {
        engines: answering.into_iter().chain(others).collect(),
        health,
    })
}

async fn ask_one(context: &Context, address: String, after: Duration) -> Result<(String, Health), Failure> {
    tokio::time::sleep(after).await;
    let engines: Engines = context.certificates.engines(Vec::new(), QUESTION_TIME_MAX);
    let health: Response<Health> = engines
        .ask(
            &address,
            "the engines do not report which nodes are unreachable",
            async |client| client.get_health(api::GetHealthRequest::default()).await,
        )
        .await?;
    Ok((address, health.into_inner()))
}

/// The current member with this name. A lost node may have had the same name before.
pub(crate) fn node<'a>(health: &'a Health, name: &str) -> Option<&'a NodeHealth> {
    health.nodes.iter().find(|node| node.name == name && !node.gone)
}

/// The purpose for which the operator holds a drain approval. Each is released separately, and approvals that people
/// have requested are never touched.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Holder {
    /// The node goes offline temporarily.
    Drain,
    /// The node leaves permanently.
    Retire,
    /// Held in addition to `Retire` once the node's drain has begun, so that it is evacuated before others.
    Evict,
    /// The node's engine is being upgraded.
    Upgrade,
}

impl Holder {
    pub(crate) const fn name(self) -> &'static str {
        match self {
            Self::Drain => "drain",
            Self::Retire => "retire",
            Self::Evict => EVICTING_HOLDER,
            Self::Upgrade => "upgrade",
        }
    }

    /// Whether the node's drain approval was requested for this purpose, granted or not.
    pub(crate) fn has_asked(self, node: &NodeHealth) -> bool {
        node.holders.iter().any(|holder| holder == self.name())
    }
}

impl HealthReport {
    /// A client of the reachable engines, with the deadline for one call.
    pub(crate) fn engines(&self, context: &Context) -> Engines {
        context.certificates.engines(self.engines.clone(), CALL_TIME_MAX)
    }

    /// Requests a node's drain approval, or renews it for half an hour.
    pub(crate) async fn drain(&self, context: &Context, node: &NodeHealth, holder: Holder) -> Result<Drain, Failure> {
        let request = api::DrainNodeRequest {
            node: node.node_id.clone(),
            holder: holder.name().to_owned(),
            retire: matches!(holder, Holder::Retire | Holder::Evict),
            valid_s: 0,
            // The node leaves even if capacity is short, so replicas that can move should, and the rest wait for new
            // nodes.
            check_room: false,
        };
        self.engines(context)
            .call("no drain approval was granted", async move |client| {
                client.drain_node(request.clone()).await.map(Response::into_inner)
            })
            .await
    }

    /// Releases a drain approval or withdraws its request, if there is one. After a failure, the next poll still lists
    /// it.
    pub(crate) async fn release_approval(&self, context: &Context, node: &NodeHealth, holder: Holder) {
        if !holder.has_asked(node) {
            return;
        }
        let request = api::ReturnNodeRequest {
            node: node.node_id.clone(),
            holder: holder.name().to_owned(),
        };
        let given = self
            .engines(context)
            .call("a drain approval was not released", async move |client| {
                client.return_node(request.clone()).await
            })
            .await;
        match given {
            Ok(_) => tracing::info!(node = node.name, holder = holder.name(), "released a drain approval"),
            Err(error) => tracing::warn!(node = node.name, %error, "trying again"),
        }
    }

    /// Sends a change of a volume's settings or labels, without retrying.
    pub(crate) async fn update(
        &self,
        context: &Context,
        doing: &str,
        request: api::UpdateVolumeRequest,
    ) -> Result<(), Failure> {
        self.engines(context)
            .call_once(doing, async move |client| client.update_volume(request.clone()).await)
            .await
            .map(drop)
    }

    /// All volumes, with every change from before the call. Each page of a list waits for unreachable engines, so with many
    /// volumes it is quicker to wait for the watch.
    pub(crate) async fn volumes(&self, context: &Context) -> Result<Vec<api::Volume>, Failure> {
        let watched = async {
            tokio::time::sleep(cairn_client::watch::LAG).await;
            self.watch(context).await
        };
        Ok(
            select_ok([Either::Left(pin!(self.list(context))), Either::Right(pin!(watched))])
                .await?
                .0,
        )
    }

    async fn list(&self, context: &Context) -> Result<Vec<api::Volume>, Failure> {
        let mut all: Vec<api::Volume> = Vec::new();
        loop {
            let request = api::ListVolumesRequest {
                restoring: false,
                after: all.last().map(|last| last.name.clone()).unwrap_or_default(),
                entries_max: PAGE_VOLUMES_MAX,
            };
            let page: api::ListVolumesReply = self
                .engines(context)
                .call("volumes cannot be listed", async move |client| {
                    client.list_volumes(request.clone()).await.map(Response::into_inner)
                })
                .await?;
            let is_last: bool = !page.more || page.volumes.is_empty();
            all.extend(page.volumes);
            if is_last {
                return Ok(all);
            }
        }
    }

    /// The cluster's status, with its volumes from the watch.
    pub(crate) async fn cluster(&self, context: &Context, engines: &Engines) -> Result<api::ClusterStatus, Failure> {
        let request = api::GetClusterRequest {
            nodes_only: false,
            without_volumes: true,
        };
        let mut cluster: api::ClusterStatus = joining::status(engines, request).await?;
        cluster.volumes = self.watched_volumes(context).await?;
        Ok(cluster)
    }

    /// All volumes as of about a second ago, transferring only those that have changed. Falls back to a full listing.
    pub(crate) async fn watched_volumes(&self, context: &Context) -> Result<Vec<api::Volume>, Failure> {
        match self.watch(context).await {
            Err(_) => self.list(context).await,
            watched => watched,
        }
    }

    async fn watch(&self, context: &Context) -> Result<Vec<api::Volume>, Failure> {
        let mut watch = context.volumes.lock().await;
        let mut next: Option<api::WatchVolumesRequest> = Some(watch.begin());
        while let Some(request) = next {
            let engines: Engines = context.certificates.engines(self.engines.clone(), QUESTION_TIME_MAX);
            let page: Response<api::WatchVolumesReply> = engines
                .call("volumes cannot be watched", async move |client| {
                    client.watch_volumes(request).await
                })
                .await?;
            next = watch.take(page.into_inner());
        }
        Ok(watch.volumes())
    }
}
