//! State shared by all controllers: the client, the namespace, and helpers that write objects, statuses and events.

use std::collections::BTreeMap;
use std::fmt::Debug;
use std::ops::RangeInclusive;
use std::time::{Duration, Instant};

use cairn_client::watch::VolumeWatch;
use k8s_openapi::NamespaceResourceScope;
use kube::api::{Api, ApiResource, DynamicObject, Patch, PatchParams};
use kube::core::object::HasStatus;
use kube::runtime::events::{Event, EventType, Recorder, Reporter};
use kube::{Client, Resource, ResourceExt};
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};
use tokio::sync::Mutex;

use crate::args::OperatorArgs;
use crate::backoff::Backoff;
use crate::cache::Cache;
use crate::conditions::{Finding, State};
use crate::crds::StorageNode;
use crate::decoding;
pub(crate) use crate::error::{Error, RETRY_PAUSE};
use crate::hooks::Hooks;
use crate::metrics::Metrics;
use crate::pki::certificates::Certificates;

/// The longest note of an event, in bytes.
const NOTE_BYTES_MAX: usize = 1000;

pub(crate) struct Context {
    pub(crate) client: Client,
    /// The client for watches, which has a longer read timeout.
    pub(crate) watching: Client,
    /// The client for leader election and failure detection, which times out early.
    pub(crate) urgent: Client,
    pub(crate) args: OperatorArgs,
    /// Issues certificates, and creates authenticated clients of the engines.
    pub(crate) certificates: Certificates,
    pub(crate) cache: Cache,
    pub(crate) volumes: Mutex<VolumeWatch>,
    pub(crate) backoff: Backoff,
    pub(crate) hooks: Hooks,
    pub(crate) metrics: Metrics,
    /// Held from the decision that an engine may go offline until that decision is visible ([`crate::budgets`]).
    pub(crate) stopping: Mutex<()>,
    /// The address of the engine that is asked before others ([`crate::health`]).
    pub(crate) asked_first: std::sync::Mutex<String>,
    /// The latest condition `MayLeave` of each leaving node, for its StorageNode.
    pub(crate) leaving: Mutex<BTreeMap<String, Finding>>,
    /// The latest condition `Protected`, about risks from leaving nodes, for the StorageCluster.
    pub(crate) protection: Mutex<Option<Finding>>,
    /// The latest condition `Healthy`, for the StorageCluster.
    pub(crate) diagnosis: Mutex<Option<Finding>>,
    recorder: Recorder,
}

impl Context {
    pub(crate) async fn new(
        client: Client,
        watching: Client,
        urgent: Client,
        args: OperatorArgs,
    ) -> Result<Self, Error> {
        let reporter = Reporter {
            controller: "cairn-operator".to_owned(),
            instance: Some(args.pod.clone()),
        };
        Ok(Self {
            certificates: Certificates::open(&client, &args).await?,
            cache: Cache::start(&watching, &args.namespace).await,
            backoff: Backoff::default(),
            hooks: Hooks::new("snapshots", &args.hooks).await?,
            recorder: Recorder::new(client.clone(), reporter),
            metrics: Metrics::default(),
            stopping: Mutex::new(()),
            asked_first: std::sync::Mutex::default(),
            leaving: Mutex::default(),
            volumes: Mutex::default(),
            protection: Mutex::default(),
            diagnosis: Mutex::default(),
            client,
            watching,
            urgent,
            args,
        })
    }

    /// The API for one kind of object in the operator's namespace.
    pub(crate) fn namespaced<K: Resource<DynamicType = (), Scope = NamespaceResourceScope>>(&self) -> Api<K> {
        Api::namespaced(self.client.clone(), &self.args.namespace)
    }

    /// Writes an object in the operator's namespace by server-side apply, taking over the fields that it sets.
    pub(crate) async fn apply<K>(&self, manager: &str, object: &Value) -> Result<K, Error>
    where
        K: Resource<DynamicType = (), Scope = NamespaceResourceScope> + Clone + DeserializeOwned + Debug,
    {
        let api: Api<K> = self.namespaced();
        let name = object["metadata"]["name"].as_str().unwrap_or_default();
        Ok(api
            .patch(name, &PatchParams::apply(manager).force(), &Patch::Apply(object))
            .await?)
    }

    /// All StorageNodes, sorted by name. Before an irreversible step, pass `false` to bypass the cache.
    pub(crate) async fn storage_nodes(&self, is_cached: bool) -> Result<Vec<StorageNode>, Error> {
        let mut nodes: Vec<StorageNode> = match is_cached {
            true => self
                .cache
                .storage_nodes()
                .into_iter()
                .map(std::sync::Arc::unwrap_or_clone)
                .collect(),
            false => decoding::list(&Api::all(self.client.clone())).await?,
        };
        nodes.sort_by_cached_key(ResourceExt::name_any);
        Ok(nodes)
    }

    /// The pause before an object's next reconciliation: the longest while all is well, and otherwise growing with the
    /// time for which its findings have been unchanged.
    pub(crate) fn pause<K: Resource<DynamicType = ()>>(
        &self,
        object: &K,
        findings: &[Finding],
        range: RangeInclusive<Duration>,
    ) -> Duration {
        let reasons: Vec<&str> = findings.iter().map(|finding| finding.reason).collect();
        let subject = format!("{}/{:?}/{}", K::kind(&()), object.namespace(), object.name_any());
        let state = format!("{:?} {reasons:?}", object.meta().generation);
        let longest: Duration = *range.end();
        let pause: Duration = self.backoff.pause(&subject, &state, range, Instant::now());
        let is_well: bool = findings.iter().all(|finding| finding.state == State::Good);
        if is_well { longest } else { pause }
    }

    /// Emits a Kubernetes event for each finding.
    pub(crate) async fn emit_events<K: Resource<DynamicType = ()>>(&self, object: &K, transitions: &[&Finding]) {
        emit_events(&self.recorder, object, transitions).await;
    }
}

/// Writes an object's status, unless the object has that status already.
pub(crate) async fn write_status<K>(client: &Client, manager: &str, object: &K, new: &K::Status) -> Result<(), Error>
where
    K: Resource<DynamicType = ()> + HasStatus<Status: Serialize + PartialEq>,
{
    if object.status() == Some(new) {
        return Ok(());
    }
    let kind: ApiResource = ApiResource::erase::<K>(&());
    let api: Api<DynamicObject> = match object.namespace() {
        Some(namespace) => Api::namespaced_with(client.clone(), &namespace, &kind),
        None => Api::all_with(client.clone(), &kind),
    };
    let patch = json!({
        "apiVersion": K::api_version(&()),
        "kind": K::kind(&()),
        "metadata": { "name": object.name_any() },
        "status": new,
    });
    let params = PatchParams::apply(manager).force();
    api.patch_status(&object.name_any(), &params, &Patch::Apply(&patch))
        .await?;
    Ok(())
}

/// Emits a Kubernetes event for each finding. A failure is only logged, since the conditions have the same information.
pub(crate) async fn emit_events<K: Resource<DynamicType = ()>>(
    recorder: &Recorder,
    object: &K,
    transitions: &[&Finding],
) {
    for finding in transitions {
        let note = finding.text(NOTE_BYTES_MAX);
        tracing::info!(object = object.name_any(), reason = finding.reason, note);
        let event = Event {
            type_: match finding.state {
                State::Good | State::Underway => EventType::Normal,
                State::Bad => EventType::Warning,
            },
            reason: finding.reason.to_owned(),
            note: Some(note),
            action: finding.about.to_owned(),
            secondary: None,
        };
        if let Err(error) = recorder.publish(&event, &object.object_ref(&())).await {
            tracing::warn!(%error, "an event could not be written");
        }
    }
}
