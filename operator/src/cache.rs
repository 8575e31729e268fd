//! Nodes, StorageNodes, and the operator's pods and PDBs, kept current by one watch each and shared by all controllers.
//!
//! A watch lags by milliseconds, and by minutes if its connection dies silently. The cache is therefore good for finding engines and for
//! reporting. Whoever stops an engine or fences a node first confirms the facts with the API server.

use crate::crds::{StorageCluster, StorageNode, StoragePool};

use std::fmt::Debug;
use std::sync::{Arc, Mutex, PoisonError};

use futures::StreamExt as _;
use futures::channel::mpsc::{self, Receiver, Sender};
use k8s_openapi::api::core::v1::{Node, Pod};
use k8s_openapi::api::policy::v1::PodDisruptionBudget;
use kube::api::Api;
use kube::runtime::reflector::{self, ObjectRef, Store};
use kube::runtime::{WatchStreamExt as _, watcher};
use kube::{Client, Resource};
use serde::de::DeserializeOwned;

const POD_LABELS: &str = "app.kubernetes.io/name=cairn,app.kubernetes.io/component in (engine,relay)";

/// The label selector for the idle pods that control drains and autoscaling, and for their PDBs.
pub(crate) const IDLE_LABELS: &str =
    "app.kubernetes.io/name=cairn,app.kubernetes.io/component in (guard,drain-detector,placeholder)";

type Subscribers = Arc<Mutex<Vec<Sender<()>>>>;

pub(crate) struct Cache {
    pods: Store<Pod>,
    nodes: Store<Node>,
    storage_nodes: Store<StorageNode>,
    clusters: Store<StorageCluster>,
    pools: Store<StoragePool>,
    idle_pods: Store<Pod>,
    budgets: Store<PodDisruptionBudget>,
    subscribers: Subscribers,
}

impl Cache {
    /// Starts the watches, and returns once all of them have listed their objects.
    pub(crate) async fn start(watching: &Client, namespace: &str) -> Self {
        let subscribers = Subscribers::default();
        let told: Subscribers = Arc::clone(&subscribers);
        let notify = move || {
            let mut all = told.lock().unwrap_or_else(PoisonError::into_inner);
            // A full channel has a notification waiting already.
            all.retain_mut(|one| !one.try_send(()).is_err_and(|error| error.is_disconnected()));
        };
        let pods: Api<Pod> = Api::namespaced(watching.clone(), namespace);
        // Most of a Node's bytes are its list of images.
        let trim = |node: &mut Node| node.status.iter_mut().for_each(|status| status.images = None);
        let (pods, nodes): (Store<Pod>, Store<Node>) = tokio::join!(
            follow(pods, watcher::Config::default().labels(POD_LABELS), |_| (), notify),
            follow(Api::all(watching.clone()), watcher::Config::default(), trim, || ()),
        );
        let idle = || watcher::Config::default().labels(IDLE_LABELS);
        let (storage_nodes, clusters, pools, idle_pods, budgets) = tokio::join!(
            follow(Api::all(watching.clone()), watcher::Config::default(), |_| (), || ()),
            follow(Api::all(watching.clone()), watcher::Config::default(), |_| (), || ()),
            follow(Api::all(watching.clone()), watcher::Config::default(), |_| (), || ()),
            follow(Api::namespaced(watching.clone(), namespace), idle(), |_| (), || ()),
            follow(Api::namespaced(watching.clone(), namespace), idle(), |_| (), || ())
        );
        Self {
            pods,
            nodes,
            storage_nodes,
            clusters,
            pools,
            idle_pods,
            budgets,
            subscribers,
        }
    }

    pub(crate) fn pods(&self) -> Vec<Arc<Pod>> {
        self.pods.state()
    }

    pub(crate) fn nodes(&self) -> Vec<Arc<Node>> {
        let mut nodes: Vec<Arc<Node>> = self.nodes.state();
        nodes.sort_by(|left, right| left.metadata.name.cmp(&right.metadata.name));
        nodes
    }

    pub(crate) fn node(&self, name: &str) -> Option<Arc<Node>> {
        self.nodes.get(&ObjectRef::new(name))
    }

    pub(crate) fn storage_nodes(&self) -> Vec<Arc<StorageNode>> {
        self.storage_nodes.state()
    }

    pub(crate) fn cluster(&self) -> Option<Arc<StorageCluster>> {
        self.clusters.state().pop()
    }

    pub(crate) fn pools(&self) -> Vec<Arc<StoragePool>> {
        self.pools.state()
    }

    pub(crate) fn idle_pods(&self) -> Vec<Arc<Pod>> {
        self.idle_pods.state()
    }

    pub(crate) fn budgets(&self) -> Vec<Arc<PodDisruptionBudget>> {
        self.budgets.state()
    }

    /// Yields after [`Self::pods`] has changed. Changes in quick succession yield once.
    pub(crate) fn pod_changes(&self) -> Receiver<()> {
        let (sender, receiver) = mpsc::channel(0);
        let mut all = self.subscribers.lock().unwrap_or_else(PoisonError::into_inner);
        all.push(sender);
        receiver
    }
}

async fn follow<K>(
    api: Api<K>,
    which: watcher::Config,
    trim: fn(&mut K),
    changed: impl Fn() + Send + 'static,
) -> Store<K>
where
    K: Resource<DynamicType = ()> + Clone + DeserializeOwned + Debug + Send + Sync + 'static,
{
    let (store, writer) = reflector::store::<K>();
    let changes = watcher(api, which).default_backoff().modify(move |object: &mut K| {
        object
            .meta_mut()
            .managed_fields
            .iter_mut()
            .flatten()
            .for_each(|entry| entry.fields_v1 = None);
        trim(object);
    });
    tokio::spawn(changes.reflect(writer).for_each(move |change| {
        match change {
            Ok(_) => changed(),
            Err(error) => tracing::warn!(kind = %K::kind(&()), %error, "objects cannot be watched; trying again"),
        }
        std::future::ready(())
    }));
    // This fails only if the store's writer is dropped, which the spawned task never does.
    let _ = store.wait_until_ready().await;
    store
}
