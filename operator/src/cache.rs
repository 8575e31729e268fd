//! The Nodes, and the pods of engines and relays, kept current by one watch each and shared by all controllers.
//!
//! A watch lags by milliseconds, and by minutes if its connection dies silently. The cache is therefore good for finding engines and for
//! reporting. Whoever stops an engine or fences a node first confirms the facts with the API server.

use std::fmt::Debug;
use std::sync::{Arc, Mutex, PoisonError};

use futures::StreamExt as _;
use futures::channel::mpsc::{self, Receiver, Sender};
use k8s_openapi::api::core::v1::{Node, Pod};
use kube::api::Api;
use kube::runtime::reflector::{self, ObjectRef, Store};
use kube::runtime::{WatchStreamExt as _, watcher};
use kube::{Client, Resource};
use serde::de::DeserializeOwned;

const POD_LABELS: &str = "app.kubernetes.io/name=cairn,app.kubernetes.io/component in (engine,relay)";

type Subscribers = Arc<Mutex<Vec<Sender<()>>>>;

/// See the module.
pub(crate) struct Cache {
    pods: Store<Pod>,
    nodes: Store<Node>,
    subscribers: Subscribers,
}

impl Cache {
    /// Starts the watches, and returns once both have listed their objects.
    pub(crate) async fn start(watching: &Client, namespace: &str) -> Self {
        let subscribers: Subscribers = Subscribers::default();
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
        Self {
            pods,
            nodes,
            subscribers,
        }
    }

    /// The pods of engines and relays.
    pub(crate) fn pods(&self) -> Vec<Arc<Pod>> {
        self.pods.state()
    }

    /// All Nodes, sorted by name.
    pub(crate) fn nodes(&self) -> Vec<Arc<Node>> {
        let mut nodes: Vec<Arc<Node>> = self.nodes.state();
        nodes.sort_by(|left, right| left.metadata.name.cmp(&right.metadata.name));
        nodes
    }

    pub(crate) fn node(&self, name: &str) -> Option<Arc<Node>> {
        self.nodes.get(&ObjectRef::new(name))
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
        object.meta_mut().managed_fields = None;
        trim(object);
    });
    tokio::spawn(changes.reflect(writer).for_each(move |change| {
        match change {
            Ok(_) => changed(),
            Err(error) => tracing::warn!(kind = %K::kind(&()), %error, "objects cannot be watched; trying again"),
        }
        std::future::ready(())
    }));
    // It fails only if the writer is dropped, which the task never does.
    let _ = store.wait_until_ready().await;
    store
}
