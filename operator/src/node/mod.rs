//! The `StorageNode` controller: reports an engine's state, its disks and its machine's devices.
//!
//! [`dereference`] queries the engine, [`status`] computes the status, and [`report`] writes it. The spec is handled by [`crate::drain`].

mod container;
mod status;
mod volumes;

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use cairn_api::control::{ListDevicesReply, NodeInfo};
use futures::StreamExt;
use k8s_openapi::api::core::v1::Pod;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Condition;
use kube::ResourceExt;
use kube::api::Api;
use kube::runtime::controller::{Action, Controller};
use kube::runtime::reflector::ObjectRef;
use kube::runtime::watcher;

use self::volumes::Volumes;
use crate::conditions::transitions;
use crate::context::{Context, Error, RETRY_PAUSE, write_status};
use crate::crds::{StorageNode, StoragePool};
use crate::engines::{self, ENGINE_LABELS, EnginePod};
use crate::failover::is_fenced;

const MANAGER: &str = "cairn-operator-node";
/// The requeue interval while an engine is not ready. A ready one is polled at [`POLL_MAX`], because no event announces
/// new devices.
const POLL_MIN: Duration = Duration::from_secs(2);
const POLL_MAX: Duration = Duration::from_secs(15);

struct ObservedNode {
    pod: Option<EnginePod>,
    /// The engine's report about itself, or why it did not respond.
    engine: Result<NodeInfo, String>,
    devices: Result<ListDevicesReply, String>,
    /// For each of the devices, why it may be the host's, or another driver's volume.
    doubts: Vec<Option<String>>,
    is_fenced: bool,
}

struct Shared {
    context: Arc<Context>,
    volumes: Volumes,
}

/// The parts of a pool that change when it claims a device. Its space usage is left out, since that changes constantly.
type Claims = (Option<i64>, Option<(i64, Option<Condition>)>);

fn claims(pool: &StoragePool) -> Claims {
    let status = pool.status.as_ref().map(|status| {
        (
            status.disks,
            status.conditions.iter().find(|own| own.type_ == "Claimed").cloned(),
        )
    });
    (pool.metadata.generation, status)
}

pub(crate) async fn run(context: Arc<Context>) {
    let (volumes, keep_volumes) = Volumes::watch(&context);
    let client = context.watching.clone();
    let pods: Api<Pod> = Api::namespaced(client.clone(), &context.args.namespace);
    let controller = Controller::new(Api::<StorageNode>::all(client.clone()), watcher::Config::default());
    let shown = controller.store();
    let claimed: Mutex<BTreeMap<String, Claims>> = Mutex::default();
    let shared = Arc::new(Shared { context, volumes });
    let controller = controller
        .watches(pods, watcher::Config::default().labels(ENGINE_LABELS), |pod: Pod| {
            let node = pod.spec.and_then(|spec| spec.node_name);
            node.map(|node| ObjectRef::<StorageNode>::new(&node))
        })
        // A node's status changes when a pool claims one of its devices.
        .watches(
            Api::<StoragePool>::all(client),
            watcher::Config::default(),
            move |pool| {
                let now: Claims = claims(&pool);
                let before: Option<Claims> = claimed
                    .lock()
                    .unwrap_or_else(PoisonError::into_inner)
                    .insert(pool.name_any(), now.clone());
                let nodes: Vec<Arc<StorageNode>> = if before == Some(now) { Vec::new() } else { shown.state() };
                nodes
                    .iter()
                    .map(|node| ObjectRef::<StorageNode>::new(&node.name_any()))
                    .collect::<Vec<_>>()
            },
        )
        // The debounce lets the shared cache, which has its own watch, see the same change of the pod.
        .with_config(
            kube::runtime::controller::Config::default()
                .debounce(Duration::from_millis(100))
                .concurrency(engines::ASKED_MAX),
        )
        .run(reconcile, on_error, shared)
        .for_each(crate::decoding::log);
    tokio::join!(controller, keep_volumes);
}

async fn reconcile(node: Arc<StorageNode>, shared: Arc<Shared>) -> Result<Action, Error> {
    let seen = dereference(&shared, &node.name_any()).await;
    Ok(Action::requeue(report(&shared.context, &node, &seen).await?))
}

async fn dereference(shared: &Shared, name: &str) -> ObservedNode {
    let context = &shared.context;
    let is_fenced: bool = context.cache.node(name).is_some_and(|node| is_fenced(&node));
    let pod: Option<EnginePod> = engines::pod_of(context, name);
    let Some(address) = pod.as_ref().and_then(|pod| pod.address.clone()) else {
        return ObservedNode {
            pod,
            engine: Err("it has no address yet".to_owned()),
            devices: Err(String::new()),
            doubts: Vec::new(),
            is_fenced,
        };
    };
    let engine = engines::ask(context, &address).await.map_err(|failure| failure.what);
    let devices = match &engine {
        Ok(_) => engines::devices(context, &address)
            .await
            .map_err(|failure| failure.what),
        Err(_) => Err(String::new()),
    };
    let doubts = devices.as_ref().map(
        |listed| match container::doubt(context.cache.node(name).as_deref(), listed) {
            Some(doubt) => vec![Some(doubt); listed.devices.len()],
            None => shared.volumes.doubts(name, &listed.devices),
        },
    );
    ObservedNode {
        pod,
        engine,
        doubts: doubts.unwrap_or_default(),
        devices,
        is_fenced,
    }
}

/// Writes the status, and returns the pause before the next reconciliation.
async fn report(context: &Context, node: &StorageNode, seen: &ObservedNode) -> Result<Duration, Error> {
    let old = node.status.clone().unwrap_or_default();
    let findings = status::findings(seen);
    let mut shown = findings.clone();
    // The drain controller has already emitted the event for this condition.
    shown.extend(context.leaving.lock().await.get(&node.name_any()).cloned());
    let new = status::status(&old, seen, &shown, node.metadata.generation.unwrap_or_default());
    write_status(&context.client, MANAGER, node, &new).await?;
    context
        .emit_events(node, &transitions(&old.conditions, &findings))
        .await;
    Ok(context.pause(node, &shown, POLL_MIN..=POLL_MAX))
}

#[expect(clippy::needless_pass_by_value, reason = "the controller gives it away")]
fn on_error(node: Arc<StorageNode>, error: &Error, _: Arc<Shared>) -> Action {
    tracing::warn!(node = node.name_any(), %error, "cannot update a StorageNode; retrying");
    Action::requeue(RETRY_PAUSE)
}
