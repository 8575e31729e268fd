//! Executes failover decisions in the order that keeps data safe: fence the volumes, taint the Node, then force-delete the pods.
//!
//! [`super::users`] decides which pods may be deleted.

use std::time::Duration;

use cairn_api::client::GENERATION_MAX;
use cairn_api::control::{DetachVolumeRequest, GetVolumeRequest, Volume};
use cairn_api::labels::DRIVER;
use cairn_client::{Failure, Kind};
use futures::StreamExt;
use k8s_openapi::api::core::v1::{Node, Pod};
use kube::ResourceExt;
use kube::api::{Api, DeleteParams, Patch, PatchParams, Preconditions};
use serde_json::json;
use tonic::Response;

use super::shares;
use super::taint::{is_fenced, taints};
use super::users::{User, deletable, of_isolated, stuck, users};
use super::watch::ObservedNodes;
use crate::context::{Context, Error};

/// The timeout for fencing a volume. With a quorum, raising its epoch takes milliseconds.
pub(super) const FENCE_TIME_MAX: Duration = Duration::from_secs(5);
/// How many volumes of a node are fenced concurrently.
const VOLUMES_AT_ONCE: usize = 32;

/// Detaches a failed node's volumes, taints the node, and deletes the pods that use them. A volume that cannot be
/// detached blocks only its own pods. If none can be, there is no quorum, and nothing changes in Kubernetes.
pub(super) async fn fence(context: &Context, seen: &ObservedNodes, name: &str) -> Result<(), Error> {
    let held: Vec<String> = held_by(seen, name).collect();
    let mut failures = take(context, seen, name, &held).await;
    if !held.is_empty() && failures.len() == held.len() {
        return Err(failures.swap_remove(0).1);
    }
    change_taint(context, name, true).await?;
    forget_attachments(context, name).await?;
    let mut users: Vec<User> = users(&context.client, name).await?;
    if seen.nodes.iter().any(|node| node.name == name && node.has_kubelet()) {
        users = of_isolated(users);
    }
    failures.extend(shares::fence(context, seen, name, &Vec::from_iter(&users)).await);
    for user in deletable(users.iter(), &failures) {
        delete(context, name, &user.pod, (!user.keeps_a_share).then_some(0)).await?;
    }
    failures.pop().map_or(Ok(()), |(_, error)| Err(error))
}

/// Finishes the pods that are stuck terminating on a node whose kubelet is dead and whose engine is alive: their
/// volumes are detached, and they are force-deleted. Other pods keep running.
pub(super) async fn release(context: &Context, seen: &ObservedNodes, name: &str) -> Result<(), Error> {
    let users: Vec<User> = users(&context.client, name).await?;
    let ending = stuck(&users);
    let is_theirs = |volume: &String| ending.iter().any(|user| user.volumes.contains(volume));
    let held: Vec<String> = held_by(seen, name).filter(is_theirs).collect();
    let mut failures = take(context, seen, name, &held).await;
    failures.extend(shares::fence(context, seen, name, &ending).await);
    for user in deletable(ending.into_iter(), &failures) {
        delete(context, name, &user.pod, Some(0)).await?;
    }
    failures.pop().map_or(Ok(()), |(_, error)| Err(error))
}

fn held_by<'a>(seen: &'a ObservedNodes, name: &'a str) -> impl Iterator<Item = String> + 'a {
    let held = seen.volumes.iter().filter(move |volume| volume.is_attached_to(name));
    held.map(|volume| volume.name.clone())
}

/// Detaches volumes from a node, and returns those for which that failed.
async fn take(context: &Context, seen: &ObservedNodes, name: &str, volumes: &[String]) -> Vec<(String, Error)> {
    let take = async |volume: String| {
        let doing = format!("volume '{volume}' could not be detached from {name}");
        let engines = context
            .certificates
            .engines(seen.health_report.engines.clone(), FENCE_TIME_MAX);
        let detach = async |request: DetachVolumeRequest| {
            let reply = engines.call(&doing, async move |client| client.detach_volume(request.clone()).await);
            Ok(reply.await?.into_inner().epoch)
        };
        let request = GetVolumeRequest { name: volume.clone() };
        let current = engines.call(&doing, async move |client| {
            client.get_volume(request.clone()).await.map(Response::into_inner)
        });
        match detach_from(name, &volume, detach, current).await {
            Ok(()) => {
                tracing::info!(node = name, volume, "fenced");
                None
            }
            Err(failure) => Some((volume, failure.into())),
        }
    };
    at_once(volumes, take).await
}

/// Detaches a volume from one named node only, because it may have moved since it was listed, or be shared with the
/// other node of a live migration. `detach` returns the new epoch, or 0 if that client did not have the volume.
async fn detach_from<F: Future<Output = Result<u64, Failure>>>(
    node: &str,
    volume: &str,
    detach: impl Fn(DetachVolumeRequest) -> F,
    current: impl Future<Output = Result<Volume, Failure>>,
) -> Result<(), Failure> {
    let from = |client: &str, generation: u64| DetachVolumeRequest {
        name: volume.to_owned(),
        force: true,
        client: client.to_owned(),
        generation,
    };
    if detach(from(node, GENERATION_MAX)).await? == 0 {
        // An unnamed client of the node's engine is listed under the node's name, too. Only a detach without a name reaches it.
        let current: Volume = current.await?;
        if current.leader.is_empty() {
            return Err(Failure::new(
                Kind::Unavailable,
                format!("volume '{volume}' has no leader that could name its client"),
                "",
            ));
        }
        if current.shared_with.is_empty() && current.is_attached_to(node) {
            detach(from("", 0)).await?;
        }
    }
    Ok(())
}

/// Runs `work` for several volumes concurrently, since each volume without a quorum uses its whole timeout. Returns the
/// results that are not `None`.
pub(super) async fn at_once<T>(volumes: &[String], work: impl AsyncFn(String) -> Option<T>) -> Vec<T> {
    let work = volumes.iter().map(|volume| work(volume.clone()));
    let done = futures::stream::iter(work).buffer_unordered(VOLUMES_AT_ONCE);
    done.filter_map(std::future::ready).collect().await
}

/// Removes a recovered node's taint. Pods that an incomplete failover has left on a fenced mount are deleted first,
/// because they could never recover.
pub(super) async fn unfence(context: &Context, seen: &ObservedNodes, name: &str) -> Result<(), Error> {
    for user in users(&context.client, name).await? {
        let lost: Vec<&str> = shares::lost_mounts(&seen.volumes, name, &user);
        // The fence is completed first. Otherwise the pod's successor would get the same mount, which works only until
        // the next failover.
        for volume in &lost {
            if let Err(error) = shares::fence_one(context, seen, name, volume).await {
                tracing::warn!(%error, "a fence stays incomplete");
            }
        }
        if !lost.is_empty() {
            delete(context, name, &user.pod, None).await?;
        }
    }
    change_taint(context, name, false).await
}

/// Sets or removes Cairn's taint. The patch replaces the whole list, so it fails if the Node has changed meanwhile.
pub(super) async fn change_taint(context: &Context, name: &str, fenced: bool) -> Result<(), Error> {
    let nodes: Api<Node> = Api::all(context.client.clone());
    let node = nodes.get(name).await?;
    if is_fenced(&node) == fenced {
        return Ok(());
    }
    let patch = json!({
        "metadata": {"resourceVersion": node.resource_version()},
        "spec": {"taints": taints(&node, fenced)},
    });
    nodes
        .patch(name, &PatchParams::default(), &Patch::Merge(&patch))
        .await?;
    tracing::info!(node = name, fenced, "changed the taint of a node");
    Ok(())
}

/// Removes Cairn's volumes from a dead node's `volumesInUse`, which normally only its kubelet updates. With
/// VolumeAttachments, no other node could attach them for six minutes otherwise.
async fn forget_attachments(context: &Context, name: &str) -> Result<(), Error> {
    let nodes: Api<Node> = Api::all(context.client.clone());
    let node = nodes.get(name).await?;
    let in_use = node.status.as_ref().and_then(|status| status.volumes_in_use.clone());
    let in_use = in_use.unwrap_or_default();
    let ours = format!("kubernetes.io/csi/{DRIVER}^");
    let others: Vec<&String> = in_use.iter().filter(|volume| !volume.starts_with(&ours)).collect();
    if others.len() < in_use.len() {
        let patch = json!({
            "metadata": {"resourceVersion": node.resource_version()},
            "status": {"volumesInUse": others},
        });
        let patch = Patch::Merge(&patch);
        nodes.patch_status(name, &PatchParams::default(), &patch).await?;
    }
    Ok(())
}

/// Deletes a pod. A grace period of 0 is for a node whose kubelet cannot confirm the pod's end, because no other pod of
/// the same name starts before this one is gone.
async fn delete(context: &Context, node: &str, pod: &Pod, grace_period_seconds: Option<u32>) -> Result<(), Error> {
    let namespace = pod.namespace().unwrap_or_default();
    let pods: Api<Pod> = Api::namespaced(context.client.clone(), &namespace);
    let params = DeleteParams {
        grace_period_seconds,
        preconditions: Some(Preconditions {
            // The pod's name may belong to its successor already.
            uid: pod.uid(),
            resource_version: None,
        }),
        ..DeleteParams::default()
    };
    match pods.delete(&pod.name_any(), &params).await {
        Ok(_) => tracing::info!(node, namespace, pod = pod.name_any(), "deleted a pod of a dead node"),
        Err(kube::Error::Api(status)) if [404, 409].contains(&status.code) => {}
        Err(error) => return Err(error.into()),
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::cell::RefCell;
    use std::future::ready;

    use super::*;

    #[tokio::test]
    async fn volumes_without_a_majority_are_waited_for_together() {
        let volumes: Vec<String> = (0..VOLUMES_AT_ONCE).map(|number| number.to_string()).collect();
        // None ends before all have begun.
        let all = tokio::sync::Barrier::new(VOLUMES_AT_ONCE);
        let wait = async |volume: String| {
            tokio::time::timeout(Duration::from_secs(60), all.wait()).await.unwrap();
            (volume != "7").then_some(volume)
        };
        assert_eq!(at_once(&volumes, wait).await.len(), VOLUMES_AT_ONCE - 1);
    }

    #[tokio::test]
    async fn a_volume_that_has_moved_is_not_taken_from_its_new_node() {
        for (epoch, holder, sharers, wanted) in [
            (7, "dead", &[][..], &["dead"][..]),
            (0, "other", &[], &["dead"]),
            (0, "dead", &["dead", "other"], &["dead"]),
            (0, "dead", &[], &["dead", ""]),
        ] {
            let asked: RefCell<Vec<String>> = RefCell::default();
            let detach = |request: DetachVolumeRequest| {
                asked.borrow_mut().push(request.client);
                ready(Ok(epoch))
            };
            let current = Volume {
                leader: "other".to_owned(),
                attached_to: holder.to_owned(),
                shared_with: sharers.iter().copied().map(str::to_owned).collect(),
                ..Volume::default()
            };
            detach_from("dead", "v", detach, ready(Ok(current))).await.unwrap();
            assert_eq!(asked.take(), wanted, "epoch {epoch}, held by {holder} and {sharers:?}");
        }
    }

    #[tokio::test]
    async fn a_volume_without_a_leader_does_not_count_as_detached() {
        let result: Result<(), Failure> =
            detach_from("dead", "v", |_| ready(Ok(0)), ready(Ok(Volume::default()))).await;
        assert_eq!(result.unwrap_err().kind, Kind::Unavailable);
    }
}
