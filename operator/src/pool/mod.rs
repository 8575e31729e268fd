//! The `StoragePool` controller: claims the devices that its selector matches, and reports the pool's status.
//!
//! [`dereference`] reads the `StorageNode`s, [`selector`] and [`bindings`] match devices, [`plan`] decides which to claim, and [`apply`] claims them.
//! For a pool in a directory, [`directory`] makes the plan. [`report`] writes the status, including why a device was not claimed.

mod bindings;
mod directory;
mod plan;
mod report;
mod selector;

use std::sync::Arc;
use std::time::Duration;

use cairn_api::control::{self, Pool};
use cairn_api::labels::WITNESS_POOL;
use futures::StreamExt;
use futures::future::join_all;
use kube::ResourceExt;
use kube::api::Api;
use kube::runtime::controller::{Action, Controller};
use kube::runtime::reflector::ObjectRef;
use kube::runtime::watcher;

use self::plan::Plan;
pub(crate) use self::selector::bytes;
use crate::context::{Context, Error, RETRY_PAUSE};
use crate::crds::{DeviceBinding, StorageCluster, StorageNode, StorageNodeStatus, StoragePool};

const MANAGER: &str = "cairn-operator-pool";
/// The requeue interval while a change is in progress. It grows to [`POLL_MAX`] when all is well.
const POLL_MIN: Duration = Duration::from_secs(2);
const POLL_MAX: Duration = Duration::from_secs(30);
/// The timeout for claiming a device. Formatting reads it and writes two superblocks, which takes a slow disk seconds.
const CLAIM_TIME_MAX: Duration = Duration::from_secs(30);
const QUESTION_TIME_MAX: Duration = Duration::from_secs(3);
/// How many engines are queried for the pools in parallel.
const ASKED_MAX: usize = 3;

struct ObservedPool {
    nodes: Vec<StorageNode>,
    /// The StorageCluster's `spec.members`: the least number of nodes with disks.
    members: i64,
}

/// The outcome of claiming devices.
#[derive(Default)]
struct Applied {
    claimed: Vec<String>,
    refused: Vec<String>,
    /// The pool's capacity and usage, as the engines report them.
    pool: Option<Pool>,
    /// The number of nodes that the pool needs, if witnesses make that fewer than the cluster's members.
    nodes_needed: Option<u32>,
}

pub(crate) async fn run(context: Arc<Context>) {
    let client = context.watching.clone();
    let controller = Controller::new(Api::<StoragePool>::all(client.clone()), watcher::Config::default());
    let (pools, same_pools) = (controller.store(), controller.store());
    let all = |pools: &kube::runtime::reflector::Store<StoragePool>| {
        let pools = pools.state();
        pools
            .iter()
            .map(|pool| ObjectRef::<StoragePool>::new(&pool.name_any()))
            .collect::<Vec<_>>()
    };
    controller
        .watches(
            Api::<StorageNode>::all(client.clone()),
            watcher::Config::default(),
            move |_| all(&pools),
        )
        .watches(
            Api::<StorageCluster>::all(client),
            watcher::Config::default(),
            move |_| all(&same_pools),
        )
        .run(
            |object, context| crate::engines::paced(Arc::clone(&context), reconcile(object, context)),
            on_error,
            context,
        )
        .for_each(crate::decoding::log)
        .await;
}

async fn reconcile(pool: Arc<StoragePool>, context: Arc<Context>) -> Result<Action, Error> {
    let name = pool.name_any();
    // The pause lets the shared cache, which has its own watch, see the same change of a node.
    tokio::time::sleep(Duration::from_millis(100)).await;
    let mut seen = dereference(&context).await?;
    let selector = selector::Selector::new(&pool.spec.selector, &context.cache.nodes());
    let bound: &[DeviceBinding] = pool.status.as_ref().map_or(&[], |status| &status.bindings);
    let decide = |nodes: &[StorageNode]| match &pool.spec.directory {
        Some(wanted) => directory::plan(&name, wanted, &selector, nodes, &crate::engines::pods(&context)),
        None => plan::plan(&name, pool.spec.claim, &selector, nodes, bound),
    };
    let mut plan: Plan = decide(&seen.nodes);
    if !plan.claims.is_empty() {
        seen.nodes = context.storage_nodes(false).await?;
        plan = decide(&seen.nodes);
    }
    let applied = apply(&context, (&name, pool.spec.regions), &seen, &plan).await;
    let pause: Duration = report::report(&context, &pool, &seen, &plan, &applied).await?;
    Ok(Action::requeue(pause))
}

async fn dereference(context: &Context) -> Result<ObservedPool, Error> {
    let clusters: Api<StorageCluster> = Api::all(context.client.clone());
    let cluster = clusters.get_opt(crate::cluster::NAME).await?;
    let nodes: Vec<StorageNode> = context.storage_nodes(true).await?;
    Ok(ObservedPool {
        nodes,
        members: cluster.map_or(3, |cluster| i64::from(cluster.spec.members)),
    })
}

/// Claims devices one at a time, because two names or two nodes may refer to the same device, and the second engine has
/// to see what the first has written.
async fn apply(context: &Context, (name, regions): (&str, Option<i32>), seen: &ObservedPool, plan: &Plan) -> Applied {
    let mut applied = Applied::default();
    for claim in &plan.claims {
        let request = control::AddDiskRequest {
            node: String::new(),
            path: claim.path.clone(),
            pool: name.to_owned(),
            unnamed: !claim.named,
            change_pool: false,
            directory: plan.directory,
            regions: regions.unwrap_or(0).unsigned_abs(),
        };
        let engines = context.certificates.engines(Vec::new(), CLAIM_TIME_MAX);
        let doing = format!("{} of {} was not claimed", claim.path, claim.node);
        let disk = engines
            .ask(&claim.address, &doing, async move |client| {
                client.add_disk(request.clone()).await.map(|_| ())
            })
            .await;
        match disk {
            Ok(()) => applied.claimed.push(format!("{} of {}", claim.path, claim.node)),
            Err(failure) => applied.refused.push(failure.what),
        }
    }
    let mut pools: Vec<Pool> = ask(context, seen, if seen.members < 3 { 1 } else { 3 }).await;
    applied.nodes_needed = nodes_beside_witnesses(name, &pools);
    if let Some(replicas) = applied.nodes_needed {
        pools = ask(context, seen, replicas).await;
    }
    applied.pool = pools.into_iter().find(|pool| pool.name == name);
    applied
}

/// The nodes that a pool needs where witnesses are used: one for the witness pool, and two for a pool beside it.
fn nodes_beside_witnesses(name: &str, pools: &[Pool]) -> Option<u32> {
    let nodes = |name: &str| pools.iter().find(|pool| pool.name == name).map_or(0, |pool| pool.nodes);
    match name {
        WITNESS_POOL => Some(1),
        _ => (nodes(name) == 2 && nodes(WITNESS_POOL) > 0).then_some(2),
    }
}

/// The engines' report on the pools, sized for volumes with `replicas` replicas. Several engines are asked at once,
/// since one may have just died.
async fn ask(context: &Context, seen: &ObservedPool, replicas: u32) -> Vec<Pool> {
    let serves = |status: &&StorageNodeStatus| {
        let mut conditions = status.conditions.iter();
        conditions.any(|condition| condition.type_ == "Ready" && condition.status == "True")
    };
    let serving = seen.nodes.iter().filter_map(|node| node.status.as_ref()).filter(serves);
    let request = control::ListPoolsRequest {
        replicas,
        near: String::new(),
    };
    let questions = serving.take(ASKED_MAX).map(async |status| {
        let request = request.clone();
        let engine = context
            .certificates
            .engines(vec![status.address.clone()], QUESTION_TIME_MAX);
        engine
            .glance(async move |client| {
                let reply = client.list_pools(request.clone()).await;
                reply.map(|reply| reply.into_inner().pools)
            })
            .await
    });
    let mut answers = join_all(questions).await.into_iter().flatten();
    answers.next().unwrap_or_default()
}

#[expect(clippy::needless_pass_by_value, reason = "the controller gives it away")]
fn on_error(pool: Arc<StoragePool>, error: &Error, _: Arc<Context>) -> Action {
    tracing::warn!(pool = pool.name_any(), %error, "cannot reconcile a StoragePool; retrying");
    Action::requeue(RETRY_PAUSE)
}
