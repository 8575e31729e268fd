//! Writes a pool's status, including why devices were not claimed.

use std::collections::BTreeSet;
use std::time::Duration;

use cairn_api::units::{ByteSize, counted};

use super::plan::{Plan, listed};
use super::{Applied, MANAGER, ObservedPool, POLL_MAX, POLL_MIN};
use crate::conditions::{Finding, State, conditions, ready, transitions};
use crate::context::{Context, Error, write_status};
use crate::crds::{StoragePool, StoragePoolStatus};

/// The most disks that a status lists, because etcd refuses an object of more than 1.5 MiB.
const LISTED_DISKS_MAX: usize = 4000;

/// Writes the status, and returns the pause before the next reconciliation.
pub(super) async fn report(
    context: &Context,
    object: &StoragePool,
    seen: &ObservedPool,
    plan: &Plan,
    applied: &Applied,
) -> Result<Duration, Error> {
    let old = object.status.clone().unwrap_or_default();
    let generation: i64 = object.metadata.generation.unwrap_or_default();
    let findings = findings(seen, plan, applied);
    let nodes: BTreeSet<&str> = plan.disks.iter().map(|disk| disk.node.as_str()).collect();
    let pool = applied.pool.clone().unwrap_or_default();
    let status = StoragePoolStatus {
        observed_generation: generation,
        disks: i64::try_from(plan.disks.len()).unwrap_or(i64::MAX),
        nodes: i64::try_from(nodes.len()).unwrap_or(i64::MAX),
        capacity: ByteSize(pool.capacity_bytes).to_string(),
        used: format!("{}%", pool.used_bytes.saturating_mul(100) / pool.capacity_bytes.max(1)),
        largest_volume: ByteSize(pool.largest_volume_bytes).to_string(),
        claimed: plan.disks.iter().take(LISTED_DISKS_MAX).cloned().collect(),
        bindings: plan.bindings.iter().take(LISTED_DISKS_MAX).cloned().collect(),
        conditions: conditions(&old.conditions, &findings, generation),
    };
    write_status(&context.client, MANAGER, object, &status).await?;
    context
        .emit_events(object, &transitions(&old.conditions, &findings))
        .await;
    Ok(context.pause(object, &findings, POLL_MIN..=POLL_MAX))
}

fn findings(seen: &ObservedPool, plan: &Plan, applied: &Applied) -> Vec<Finding> {
    let claimed = claimed(plan, applied);
    let usable = usable(seen, plan, applied);
    let reason = if usable.reason == "Overcommitted" {
        usable.reason
    } else {
        "Serving"
    };
    let good = Finding::good("Ready", reason, usable.message.clone());
    // A pool with free space is ready, even if a further device could not be claimed.
    let first = match usable.state {
        State::Good => good,
        _ => ready(&[claimed.clone(), usable], good),
    };
    vec![first, claimed]
}

fn claimed(plan: &Plan, applied: &Applied) -> Finding {
    let about = "Claimed";
    let problems: Vec<&str> = plan
        .blocked
        .iter()
        .chain(&applied.refused)
        .map(String::as_str)
        .collect();
    if !problems.is_empty() && plan.directory.is_some() {
        return Finding::bad(about, "DirectoryRefused", listed(&problems));
    }
    if !problems.is_empty() {
        let message = format!(
            "{}. Only empty devices are claimed, and nothing is ever removed from one",
            problems.join("; ")
        );
        return Finding::bad(about, "DeviceRefused", message);
    }
    if !applied.claimed.is_empty() {
        return Finding::underway(about, "Claiming", applied.claimed.join("; "));
    }
    if let Some(finding) = caveat(about, plan) {
        return finding;
    }
    if !plan.candidates.is_empty() {
        let message = format!(
            "set spec.claim to true to use these empty devices, or name them in spec.selector.devices: {}",
            plan.candidates.join("; ")
        );
        let state = if plan.disks.is_empty() { State::Bad } else { State::Good };
        return Finding::new(about, state, "NotAskedTo", message);
    }
    if !plan.doubtful.is_empty() {
        let message = format!(
            "empty devices that may belong to something else are claimed only if spec.selector.devices names them: {}",
            plan.doubtful.join("; ")
        );
        let state = if plan.disks.is_empty() {
            State::Underway
        } else {
            State::Good
        };
        return Finding::new(about, state, "DevicesInDoubt", message);
    }
    if plan.disks.is_empty() {
        let message = format!(
            "the selector matches no empty device. There are: {}",
            plan.why_nothing()
        );
        let state = if plan.others.is_empty() {
            State::Underway
        } else {
            State::Bad
        };
        return Finding::new(about, state, "NoDeviceMatches", message);
    }
    Finding::good(about, "AllClaimed", counted(plan.disks.len(), "disk"))
}

/// A problem or a pending change to report for a pool that has no device to claim now.
fn caveat(about: &'static str, plan: &Plan) -> Option<Finding> {
    if !plan.failed.is_empty() {
        let message = format!(
            "these disks have failed, hang or are missing: {}. `cairn disk list` says why",
            listed(&plan.failed)
        );
        return Some(Finding::bad(about, "DiskFailed", message));
    }
    if !plan.failing.is_empty() {
        let message = format!(
            "these disks are about to fail, and get no new replicas: {}. `cairn disk list` says why",
            listed(&plan.failing)
        );
        return Some(Finding::bad(about, "DiskFailing", message));
    }
    if !plan.on_system_disks.is_empty() {
        let message = format!(
            "an update of the operating system may overwrite these partitions of system disks: {}. Remove them with `cairn disk remove`, or name them in spec.selector.devices",
            listed(&plan.on_system_disks)
        );
        return Some(Finding::bad(about, "SystemPartition", message));
    }
    if !plan.waiting.is_empty() {
        let message = format!(
            "engines see a new directory once they were replaced, one at a time. Still to come: {}",
            listed(&plan.waiting)
        );
        return Some(Finding::underway(about, "WaitingForEngines", message));
    }
    if plan.directory.is_some() && plan.disks.is_empty() {
        return Some(Finding::underway(
            about,
            "WaitingForEngines",
            "no node that the selector matches has a running engine",
        ));
    }
    None
}

fn usable(seen: &ObservedPool, plan: &Plan, applied: &Applied) -> Finding {
    let about = "Usable";
    let Some(pool) = &applied.pool else {
        let message =
            "the engines know no such pool yet; `kubectl describe storagecluster cairn` says what they wait for";
        return Finding::underway(about, "WaitingForCluster", message);
    };
    let needed: i64 = applied.nodes_needed.map_or(seen.members, i64::from);
    if i64::from(pool.nodes) < needed {
        let message = format!(
            "{} of {} nodes have a disk in it, {} disks in all: volumes keep each replica on another node",
            pool.nodes,
            needed,
            plan.disks.len()
        );
        return Finding::underway(about, "TooFewNodes", message);
    }
    if pool.largest_volume_bytes == 0 && i64::from(pool.nodes_with_room) >= needed {
        let message = format!(
            "volumes are provisioned with {} of {}, replicas included, and {} are used: more volumes can be created unless there is an overcommit limit, and writes fail once the disks are full. Add disks before that",
            ByteSize(pool.promised_bytes),
            ByteSize(pool.capacity_bytes),
            ByteSize(pool.used_bytes)
        );
        return Finding::good(about, "Overcommitted", message);
    }
    if pool.largest_volume_bytes == 0 {
        return Finding::bad(about, "Full", "no volume fits: add disks, or delete volumes");
    }
    let largest: ByteSize = ByteSize(pool.largest_volume_bytes);
    let message: String = match applied.nodes_needed {
        Some(1) => format!("witnesses can store up to {largest}"),
        Some(_) => format!("volumes with two replicas of up to {largest} fit"),
        None => format!("volumes of up to {largest} fit"),
    };
    Finding::good(about, "Usable", message)
}

#[cfg(test)]
mod tests {
    use cairn_api::control::Pool;

    use super::*;
    use crate::crds::ClaimedDevice;

    fn seen() -> ObservedPool {
        ObservedPool {
            nodes: Vec::new(),
            members: 3,
        }
    }

    fn reasons(plan: &Plan, pool: Option<Pool>) -> [&'static str; 2] {
        let applied = Applied {
            pool,
            ..Applied::default()
        };
        let findings = findings(&seen(), plan, &applied);
        [findings[0].reason, findings[1].reason]
    }

    #[test]
    fn two_nodes_are_enough_beside_a_pool_for_witnesses() {
        let pool = |name: &str, nodes: u32| Pool {
            name: name.to_owned(),
            nodes,
            largest_volume_bytes: 1 << 30,
            ..Pool::default()
        };
        let reason = |pools: &[Pool]| {
            let applied = Applied {
                pool: Some(pools[0].clone()),
                nodes_needed: crate::pool::nodes_beside_witnesses(&pools[0].name, pools),
                ..Applied::default()
            };
            usable(&seen(), &Plan::default(), &applied).reason
        };
        assert_eq!(reason(&[pool("default", 2), pool("witness", 1)]), "Usable");
        assert_eq!(reason(&[pool("witness", 1)]), "Usable");
        assert_eq!(reason(&[pool("default", 2), pool("hdd", 1)]), "TooFewNodes");
        assert_eq!(reason(&[pool("default", 1), pool("witness", 1)]), "TooFewNodes");
    }

    #[test]
    fn a_pool_says_first_what_somebody_has_to_do() {
        let pool = |nodes, largest_volume_bytes| {
            Some(Pool {
                nodes,
                largest_volume_bytes,
                ..Pool::default()
            })
        };
        let mut plan = Plan::default();
        assert_eq!(reasons(&plan, None), ["NoDeviceMatches", "NoDeviceMatches"]);
        plan.candidates = vec!["x".to_owned()];
        assert_eq!(reasons(&plan, None), ["NotAskedTo", "NotAskedTo"]);
        plan.candidates.clear();
        plan.disks = vec![ClaimedDevice::default()];
        assert_eq!(reasons(&plan, None), ["WaitingForCluster", "AllClaimed"]);
        assert_eq!(reasons(&plan, pool(2, 0)), ["TooFewNodes", "AllClaimed"]);
        assert_eq!(reasons(&plan, pool(3, 0)), ["Full", "AllClaimed"]);
        let promised = pool(3, 0).map(|pool| Pool {
            nodes_with_room: 3,
            ..pool
        });
        assert_eq!(reasons(&plan, promised), ["Overcommitted", "AllClaimed"]);
        plan.failing = vec!["z".to_owned()];
        assert_eq!(reasons(&plan, pool(3, 1 << 30)), ["Serving", "DiskFailing"]);
        plan.failed = vec!["w".to_owned()];
        assert_eq!(reasons(&plan, None), ["DiskFailed", "DiskFailed"]);
        plan.blocked = vec!["y".to_owned()];
        assert_eq!(reasons(&plan, pool(3, 1 << 30)), ["Serving", "DeviceRefused"]);
    }
}
