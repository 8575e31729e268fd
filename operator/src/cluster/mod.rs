//! The `StorageCluster` controller: deploys engines on the nodes, forms one cluster of them, and performs rolling upgrades.
//!
//! | stage | what it does |
//! |---|---|
//! | [`dereference`] | reads the observed state: pods, and their engines' reports |
//! | [`validate`] | turns the spec into settings |
//! | [`build`] | builds the objects and decides the next steps ([`placement`], [`formation`], [`replacement`]), without I/O |
//! | [`apply`] | writes the objects and takes the step; an engine [`upgrade`] involves a [`canary`], a [`relay`] and a drain approval |
//! | [`report`] | writes the status, and emits events for changed conditions |

mod alerts;
mod apply;
mod build;
mod canary;
mod dereference;
pub(crate) mod diagnosis;
mod encryption;
mod formation;
mod identity;
mod observed;
mod placement;
mod relay;
mod replacement;
mod report;
mod requests;
mod tuning;
mod upgrade;
mod validate;
mod volumes;

use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt;
use kube::api::Api;
use kube::runtime::controller::{Action, Controller};
use kube::runtime::reflector::ObjectRef;
use kube::runtime::watcher;

use crate::context::{Context, Error, RETRY_PAUSE};
use crate::crds::{StorageCluster, StorageNode};

const MANAGER: &str = "cairn-operator-cluster";
/// The required name of the only `StorageCluster`.
pub(crate) const NAME: &str = "cairn";
/// The requeue interval while a change is in progress. It grows to [`POLL_MAX`] when all is well or nothing changes.
const POLL_MIN: Duration = Duration::from_secs(2);
const POLL_MAX: Duration = Duration::from_secs(20);

pub(crate) async fn run(context: Arc<Context>) {
    let client = context.watching.clone();
    let the_one = || ObjectRef::<StorageCluster>::new(NAME);
    Controller::new(Api::<StorageCluster>::all(client.clone()), watcher::Config::default())
        .reconcile_all_on(context.cache.pod_changes())
        .watches(Api::<StorageNode>::all(client), watcher::Config::default(), move |_| {
            Some(the_one())
        })
        .run(
            |object, context| crate::engines::paced(Arc::clone(&context), reconcile(object, context)),
            on_error,
            context,
        )
        .for_each(crate::decoding::log)
        .await;
}

async fn reconcile(cluster: Arc<StorageCluster>, context: Arc<Context>) -> Result<Action, Error> {
    let seen = dereference::dereference(&context, &cluster).await?;
    let settings = validate::validate(&cluster, &context.args, &seen.default_requests);
    let built = build::build(&settings, &seen)?;
    let applied = apply::apply(&context, &seen, built).await?;
    Ok(Action::requeue(
        report::report(&context, &cluster, &seen, &applied).await?,
    ))
}

fn on_error(_: Arc<StorageCluster>, error: &Error, _: Arc<Context>) -> Action {
    tracing::warn!(%error, "cannot reconcile the StorageCluster; retrying");
    Action::requeue(RETRY_PAUSE)
}
