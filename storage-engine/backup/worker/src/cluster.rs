//! A client of the engines for long jobs: each call gets the full timeout, and is retried across engine restarts.

use std::sync::Arc;
use std::time::{Duration, Instant};

use cairn_api::control as api;
use cairn_api::features::Feature;
use cairn_api::notes::Change;
use cairn_backup_core::{Error, Result};
use cairn_client::{Client, Engines, Failure, Kind};
use tokio::runtime::Handle;
use tonic::{Response, Status};

/// The delay between retries while the cluster is unavailable.
const PAUSE: Duration = Duration::from_millis(300);

/// A progress callback, which gets the current activity, the bytes done and the total bytes.
pub type Progress<'a> = &'a dyn Fn(&str, u64, u64);

/// A blocking client of a cluster's engines, for long backup and restore jobs.
#[derive(Clone)]
pub struct Cluster {
    pub(crate) engines: Arc<Engines>,
    pub(crate) runtime: Handle,
    id: String,
}

fn error_of(failure: Failure) -> Error {
    let what: String = if failure.remedy.is_empty() {
        failure.what
    } else {
        format!("{}; {}", failure.what, failure.remedy)
    };
    if let Some(reason) = failure.reason {
        return Error::Refused(reason, what);
    }
    match failure.kind {
        Kind::Unavailable => Error::Unavailable(what),
        Kind::NotFound => Error::NotFound(what),
        Kind::Usage => Error::Invalid(what),
        Kind::Conflict => Error::Conflict(what),
        _ => Error::Failed(what),
    }
}

/// Turns a "not found" error into `None`.
pub(crate) fn if_found<T>(result: Result<T>) -> Result<Option<T>> {
    match result {
        Err(Error::NotFound(_)) => Ok(None),
        result => result.map(Some),
    }
}

impl Cluster {
    /// Connects, and fails without retries if no engine is reachable.
    pub fn connect(engines: &Engines, runtime: &Handle) -> Result<Self> {
        let mut cluster = Self {
            engines: Arc::new(engines.clone()),
            runtime: runtime.clone(),
            id: String::new(),
        };
        cluster.id = cluster
            .call_once("cannot reach the cluster", async |client| {
                client.get_node(api::GetNodeRequest {}).await
            })?
            .cluster_id;
        Ok(cluster)
    }

    /// The cluster's id.
    pub fn id(&self) -> &str {
        &self.id
    }

    pub(crate) fn call_once<T>(
        &self,
        doing: &str,
        request: impl AsyncFn(&mut Client) -> std::result::Result<Response<T>, Status>,
    ) -> Result<T> {
        self.runtime
            .block_on(self.engines.renewed().call(doing, request))
            .map(Response::into_inner)
            .map_err(error_of)
    }

    pub(crate) fn call<T>(
        &self,
        doing: &str,
        request: impl AsyncFn(&mut Client) -> std::result::Result<Response<T>, Status>,
    ) -> Result<T> {
        self.persist(move || self.call_once(doing, &request))
    }

    /// Retries `work` while the cluster is unavailable, for the client's timeout counted from the first failure.
    pub(crate) fn persist<T>(&self, mut work: impl FnMut() -> Result<T>) -> Result<T> {
        let mut failing: Option<Instant> = None;
        loop {
            match work() {
                Err(Error::Unavailable(_))
                    if failing.get_or_insert_with(Instant::now).elapsed() < self.engines.timeout() =>
                {
                    std::thread::sleep(PAUSE);
                }
                result => return result,
            }
        }
    }

    /// The name of an engine that lacks a feature, if any does.
    pub(crate) fn engine_without(&self, feature: Feature) -> Result<Option<String>> {
        let request = api::GetClusterRequest {
            nodes_only: true,
            ..Default::default()
        };
        let status: api::ClusterStatus = self.call("cannot ask for the engines' releases", async |client| {
            client.get_cluster(request).await
        })?;
        Ok(status.engine_without(feature).map(str::to_owned))
    }

    /// The volume of that name.
    pub fn volume(&self, name: &str) -> Result<api::Volume> {
        self.persist(|| self.volume_once(name))
    }

    pub(crate) fn volume_once(&self, name: &str) -> Result<api::Volume> {
        self.call_once(&format!("cannot use volume '{name}'"), async |client| {
            client.get_volume(api::GetVolumeRequest { name: name.to_owned() }).await
        })
    }

    /// Sends an update without waiting for engines that are offline.
    pub(crate) fn update_once(&self, doing: &str, request: &api::UpdateVolumeRequest) -> Result<()> {
        self.call_once(doing, async |client| client.update_volume(request.clone()).await)
            .map(drop)
    }

    /// Changes labels of a volume.
    pub fn label(&self, volume: &str, changes: impl IntoIterator<Item = Change>) -> Result<()> {
        let request = api::UpdateVolumeRequest::labelling(volume, changes);
        self.persist(|| self.update_once(&format!("cannot label volume '{volume}'"), &request))
    }
}
