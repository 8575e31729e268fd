//! Runs a controller for objects that tenants write. Namespaces do not wait for each other, and a panic fails one object.

use std::collections::BTreeMap;
use std::fmt::Debug;
use std::future::{Ready, ready};
use std::panic::AssertUnwindSafe;
use std::sync::Arc;
use std::time::Duration;

use futures::{FutureExt as _, StreamExt as _};
use kube::runtime::controller::{self, Action, Controller};
use kube::runtime::reflector::{ObjectRef, Store};
use kube::runtime::watcher;
use kube::{Api, Client, Resource, ResourceExt as _};
use serde::de::DeserializeOwned;
use tokio::sync::Semaphore;

use crate::error::{Error, RETRY_PAUSE};

/// How many objects of one namespace are reconciled at once. It bounds that namespace's requests and hooks.
pub(super) const PLACES: usize = 16;
const PANIC_PAUSE: Duration = Duration::from_secs(60);

/// Reconciles the objects of a kind in all namespaces, until it is dropped. Errors are logged and retried.
pub(crate) async fn control<K, C, F>(
    watching: Client,
    context: Arc<C>,
    reconcile: impl Fn(Arc<K>, Arc<C>) -> F + Clone + Send + 'static,
) where
    K: Resource<DynamicType = ()> + Clone + Debug + DeserializeOwned + Send + Sync + 'static,
    C: Send + Sync + 'static,
    F: Future<Output = Result<Action, Error>> + Send + 'static,
{
    drive(
        Controller::new(Api::all(watching), watcher::Config::default()),
        context,
        reconcile,
    )
    .await;
}

/// Like [`control`], for a controller that the caller has set up.
pub(crate) async fn drive<K, C, F>(
    controller: Controller<K>,
    context: Arc<C>,
    reconcile: impl Fn(Arc<K>, Arc<C>) -> F + Clone + Send + 'static,
) where
    K: Resource<DynamicType = ()> + Clone + Debug + DeserializeOwned + Send + Sync + 'static,
    C: Send + Sync + 'static,
    F: Future<Output = Result<Action, Error>> + Send + 'static,
{
    let store: Store<K> = controller.store();
    let mut by_namespace: BTreeMap<Option<String>, Arc<Semaphore>> = BTreeMap::new();
    let in_turn = move |object: Arc<K>, context: Arc<C>| {
        by_namespace.retain(|_, places| Arc::strong_count(places) > 1);
        let places: Arc<Semaphore> = Arc::clone(
            by_namespace
                .entry(object.namespace())
                .or_insert_with(|| Semaphore::new(PLACES).into()),
        );
        let (name, store, reconcile) = (ObjectRef::from_obj(&*object), store.clone(), reconcile.clone());
        async move {
            let _place = places.acquire().await;
            // The object is read again, because it may have changed while it waited for a slot.
            let Some(object) = store.get(&name) else {
                return Ok(Action::await_change());
            };
            let work = AssertUnwindSafe(Box::pin(reconcile(object, context)));
            work.catch_unwind().await.unwrap_or_else(|_| {
                tracing::error!(object = %name, "reconciling an object has panicked; retrying");
                Ok(Action::requeue(PANIC_PAUSE))
            })
        }
    };
    let on_error = |object: Arc<K>, error: &Error, _| {
        tracing::warn!(object = %ObjectRef::from_obj(&*object), %error, "cannot reconcile an object; retrying");
        Action::requeue(RETRY_PAUSE)
    };
    controller.run(in_turn, on_error, context).for_each(log).await;
}

/// Logs the errors of a controller's stream that its error policy has not seen.
pub(crate) fn log<K: Resource<DynamicType = ()>>(
    outcome: Result<(ObjectRef<K>, Action), controller::Error<Error, watcher::Error>>,
) -> Ready<()> {
    match outcome {
        Ok(_) | Err(controller::Error::ReconcilerFailed(..) | controller::Error::ObjectNotFound(_)) => {}
        Err(error) => {
            let error = format!("{:#}", anyhow::Error::new(error));
            tracing::warn!(kind = %K::kind(&()), error, "cannot watch objects; retrying");
        }
    }
    ready(())
}
