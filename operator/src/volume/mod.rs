//! Reconciles the engines' volumes with `Volume` resources, PersistentVolumes and PVCs.
//!
//! One watch of the engines and four of the API server cover all volumes, and only changes are written, so idle volumes cause no requests to the
//! API server.
//!
//! | module | what it does |
//! |---|---|
//! | [`claims`] | finds a volume's PVC, and marks orphans |
//! | [`notes`], [`bin`], [`rollout`] | note what undoing a deletion or a rollout needs |
//! | [`tenancy`] | gives a volume its PVC's namespace, class and labels, and marks the PVC while it sleeps |
//! | [`expansion`] | expands PVCs whose filesystem is nearly full |
//! | [`spec`], [`iscsi`], [`version`] | apply a `Volume`'s spec |
//! | [`attributes_class`] | notices a class that Kubernetes ignores |
//! | [`status`] | computes a `Volume`'s status |

mod attributes_class;
pub(crate) mod bin;
mod claims;
mod expansion;
mod iscsi;
mod notes;
pub(crate) mod rollout;
mod spec;
mod status;
mod tenancy;
mod version;

use std::collections::BTreeSet;
use std::fmt::Debug;
use std::sync::Arc;
use std::time::Duration;

use cairn_api::control as api;
use futures::StreamExt as _;
use k8s_openapi::api::core::v1::{Namespace, PersistentVolume, PersistentVolumeClaim};
use kube::api::{Api, DeleteParams, PostParams, Preconditions};
use kube::runtime::reflector::{self, ObjectRef, Store};
use kube::runtime::{WatchStreamExt as _, watcher};
use kube::{Resource, ResourceExt};
use serde::de::DeserializeOwned;

use self::claims::Claims;
use crate::conditions::{Finding, transitions};
use crate::context::{Context, Error, write_status};
use crate::crds::{Volume, VolumeSpec, VolumeStatus};
use crate::error::ignoring;
use crate::health::{self, HealthReport};

pub(crate) use status::object_name;

const MANAGER: &str = "cairn-operator-volume";
/// The pause between two polls, and so how long a nearly full filesystem may wait for its expansion.
const PAUSE: Duration = Duration::from_secs(5);
/// The loop yields after this many volumes, because unchanged ones await nothing, and failover and the webhook share
/// its task.
const VOLUMES_PER_TURN: usize = 100;

pub(crate) async fn run(context: Arc<Context>) {
    let (mirrors, keep_mirrors) = follow::<Volume>(&context);
    let (volumes, keep_volumes) = follow::<PersistentVolume>(&context);
    let (claims, keep_claims) = follow::<PersistentVolumeClaim>(&context);
    let (namespaces, keep_namespaces) = follow::<Namespace>(&context);
    let polls = async {
        // Before the first lists every volume would seem to be an orphan.
        let listed = tokio::try_join!(
            mirrors.wait_until_ready(),
            volumes.wait_until_ready(),
            claims.wait_until_ready()
        );
        if listed.is_err() {
            return;
        }
        let current = || Claims::new(volumes.state(), claims.state(), namespaces.state());
        let mirror = async {
            loop {
                if let Err(error) = reconcile(&context, &mirrors, current).await {
                    tracing::warn!(%error, "cannot reconcile volumes; retrying");
                }
                tokio::time::sleep(PAUSE).await;
            }
        };
        let note = async {
            loop {
                if let Err(error) = notes::reconcile(&context, current).await {
                    tracing::warn!(%error, "cannot note the volumes' PVCs; retrying");
                }
                tokio::time::sleep(PAUSE).await;
            }
        };
        tokio::join!(mirror, note);
    };
    tokio::join!(polls, keep_mirrors, keep_volumes, keep_claims, keep_namespaces);
}

/// A cache of all objects of a kind, and the future that has to be polled to keep it current.
pub(crate) fn follow<K>(context: &Context) -> (Store<K>, impl Future<Output = ()> + use<K>)
where
    K: Resource<DynamicType = ()> + Clone + DeserializeOwned + Debug + Send + 'static,
{
    let (store, writer) = reflector::store::<K>();
    let changes = watcher(Api::<K>::all(context.watching.clone()), watcher::Config::default())
        .default_backoff()
        .modify(|object| {
            // Managed fields are most of an object's size, so only the entries that are needed are cached.
            if let Some(entries) = &mut object.meta_mut().managed_fields {
                entries.retain(attributes_class::is_set_by);
            }
            object.meta_mut().managed_fields.take_if(|entries| entries.is_empty());
        })
        .reflect(writer);
    let keep = changes.for_each(|change| {
        if let Err(error) = change {
            tracing::warn!(kind = %K::kind(&()), %error, "cannot watch objects; retrying");
        }
        std::future::ready(())
    });
    (store, Box::pin(keep))
}

async fn reconcile(context: &Context, mirrors: &Store<Volume>, claims: impl FnOnce() -> Claims) -> Result<(), Error> {
    let Ok(health_report) = health::current(context).await else {
        return Ok(());
    };
    let mut volumes: Vec<api::Volume> = health_report.watched_volumes(context).await?;
    // PVCs are read after the volumes, because a PVC exists before its volume does.
    let claims: Claims = claims();
    // Nearly full volumes come first, because their expansion cannot wait for thousands of status updates.
    volumes.sort_by_key(|volume| !expansion::is_nearly_full(volume));
    let mut names: BTreeSet<String> = BTreeSet::new();
    for volume in &volumes {
        let name: String = object_name(&volume.name);
        let mirror: Option<Arc<Volume>> = mirrors.get(&ObjectRef::new(&name));
        if let Err(error) = Box::pin(reconcile_one(context, &health_report, &claims, volume, mirror)).await {
            tracing::warn!(volume = volume.name, %error, "cannot reconcile a volume; retrying");
        }
        names.insert(name);
        if names.len().is_multiple_of(VOLUMES_PER_TURN) {
            tokio::task::yield_now().await;
        }
    }
    for mirror in mirrors
        .state()
        .iter()
        .filter(|mirror| !names.contains(&mirror.name_any()))
    {
        remove(context, mirror).await?;
    }
    Ok(())
}

async fn reconcile_one(
    context: &Context,
    health_report: &HealthReport,
    claims: &Claims,
    volume: &api::Volume,
    mirror: Option<Arc<Volume>>,
) -> Result<(), Error> {
    let expansion: Finding = expansion::reconcile(context, volume, claims).await;
    let mirrors: Api<Volume> = Api::all(context.client.clone());
    let mirror: Arc<Volume> = match mirror {
        Some(mirror) => mirror,
        None => {
            let new = Volume::new(&object_name(&volume.name), VolumeSpec::default());
            Arc::new(mirrors.create(&PostParams::default(), &new).await?)
        }
    };
    let mut old: VolumeStatus = mirror.status.clone().unwrap_or_default();
    if !old.id.is_empty() && old.id != volume.volume_id.to_string() && !tenancy::has_slept_as(volume, &old.id) {
        // The resource's spec was meant for an earlier volume of the same name.
        return remove(context, &mirror).await;
    }
    if !version::admit(context, health_report, volume, &mirror).await? {
        return Ok(());
    }
    let exported: Result<(), String> = iscsi::apply(
        context,
        health_report,
        volume,
        mirror.spec.iscsi.as_ref(),
        &mut old.iscsi,
    )
    .await;
    let findings: [Finding; 4] = [
        status::placed(volume, &health_report.health),
        attributes_class::or_dropped(
            &context.client,
            spec::apply(context, health_report, volume, &mirror.spec, exported.err()).await,
            claims.bound(volume).map(|(_, claim)| claim),
        )
        .await?,
        expansion,
        status::healthy(volume),
    ];
    let generation: i64 = mirror.metadata.generation.unwrap_or_default();
    let new: VolumeStatus = status::status(&old, volume, claims.name(volume), &findings, generation);
    write_status(&context.client, MANAGER, &*mirror, &new).await?;
    let transitions: Vec<&Finding> = transitions(&old.conditions, &findings);
    // Events go to the PVC if there is one, because its owner may only see their own namespace.
    match claims.bound(volume) {
        Some((_, claim)) => context.emit_events(claim, &transitions).await,
        None => context.emit_events(&*mirror, &transitions).await,
    }
    match claims.bound(volume) {
        Some((_, claim)) => tenancy::note(context, health_report, volume, claim).await,
        None => Ok(()),
    }
}

async fn remove(context: &Context, mirror: &Volume) -> Result<(), Error> {
    let mirrors: Api<Volume> = Api::all(context.client.clone());
    let this_one = DeleteParams::default().preconditions(Preconditions {
        uid: mirror.uid(),
        resource_version: None,
    });
    ignoring(&[404, 409], mirrors.delete(&mirror.name_any(), &this_one).await)
}
