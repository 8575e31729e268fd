//! Fences a failed node's mounts of shared filesystems (`docs/internals/shared-filesystems.md`).

use std::collections::BTreeSet;

use cairn_api::control::{FenceMountRequest, FenceStage, MountFence, Volume};
use cairn_client::{Engines, Failure, Kind};

use super::execute::{FENCE_TIME_MAX, at_once};
use super::users::User;
use super::watch::ObservedNodes;
use crate::conditions::Finding;
use crate::context::{Context, Error};

/// Fences the mounts that these pods can write to. Returns the volumes for which that failed, and emits an event for
/// their pods.
pub(super) async fn fence(
    context: &Context,
    seen: &ObservedNodes,
    node: &str,
    users: &[&User],
) -> Vec<(String, Error)> {
    let written: BTreeSet<String> = users.iter().flat_map(|user| user.written_shares.clone()).collect();
    let failures: Vec<(String, Error)> = fence_all(context, seen, node, &written).await;
    let why = format!(
        "node {node} is unreachable, and its mount of a shared filesystem cannot be fenced before that volume has a quorum and all engines \
         are upgraded. To go on without that, power the node off, then force-delete this pod"
    );
    let finding: Finding = Finding::underway("Failover", "WaitingForPowerOff", why);
    for user in users {
        if failures.iter().any(|(volume, _)| user.written_shares.contains(volume)) {
            context.emit_events(&user.pod, &[&finding]).await;
        }
    }
    failures
}

/// Fences the node's mounts of these volumes. Returns those for which that failed.
pub(super) async fn fence_all(
    context: &Context,
    seen: &ObservedNodes,
    node: &str,
    volumes: &BTreeSet<String>,
) -> Vec<(String, Error)> {
    let fence = async |volume: String| {
        let fenced: Result<(), Failure> = fence_one(context, seen, node, &volume).await;
        fenced.err().map(|failure| (volume, failure.into()))
    };
    let volumes: Vec<String> = volumes.iter().cloned().collect();
    at_once(&volumes, fence).await
}

pub(super) async fn fence_one(
    context: &Context,
    seen: &ObservedNodes,
    node: &str,
    volume: &str,
) -> Result<(), Failure> {
    let doing = format!("the mount of volume '{volume}' on {node} could not be fenced");
    // Without a leader the fence could not complete, but would still break the mount of a node that may return before
    // the quorum does.
    if seen
        .volumes
        .iter()
        .any(|own| own.name == volume && own.leader.is_empty())
    {
        return Err(Failure::new(
            Kind::Unavailable,
            format!("{doing}: the volume has no leader"),
            "",
        ));
    }
    let engines: Engines = context
        .certificates
        .engines(seen.health_report.engines.clone(), FENCE_TIME_MAX);
    let request = FenceMountRequest {
        name: volume.to_owned(),
        node: node.to_owned(),
    };
    match engines
        .call(&doing, async move |client| client.fence_mount(request.clone()).await)
        .await
    {
        Err(failure) if failure.kind != Kind::NotFound => return Err(failure),
        _ => tracing::info!(node, volume, "fenced the mount"),
    }
    Ok(())
}

/// The volumes whose fenced mounts the pod runs on.
pub(super) fn lost_mounts<'a>(volumes: &'a [Volume], node: &str, user: &User) -> Vec<&'a str> {
    let is_in_force = |fence: &MountFence| fence.stage() != FenceStage::Remounted;
    let own = volumes
        .iter()
        .filter(|volume| user.runs() && user.shares.contains(&volume.name));
    let lost = own.filter(|volume| volume.fence_of(node).is_some_and(is_in_force));
    lost.map(|volume| volume.name.as_str()).collect()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn only_a_running_pod_on_a_mount_that_is_still_fenced_has_lost_it() {
        for (phase, node, stage, is_lost) in [
            ("Running", "a", FenceStage::Begun, true),
            ("Running", "a", FenceStage::Complete, true),
            ("Running", "a", FenceStage::Remounted, false),
            ("Running", "b", FenceStage::Complete, false),
            ("Pending", "a", FenceStage::Complete, false),
        ] {
            let user = User {
                pod: serde_json::from_value(json!({"status": {"phase": phase}})).unwrap(),
                shares: vec!["files".to_owned()],
                ..User::default()
            };
            let volume = Volume {
                name: "files".to_owned(),
                mount_fences: vec![MountFence {
                    node: node.to_owned(),
                    generation: 1,
                    stage: stage.into(),
                }],
                ..Volume::default()
            };
            assert_eq!(
                !lost_mounts(&[volume], "a", &user).is_empty(),
                is_lost,
                "{phase}, {node}, {stage:?}"
            );
        }
    }
}
