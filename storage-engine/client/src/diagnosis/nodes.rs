//! Problems of nodes, their disks and their engines.

use std::collections::{BTreeMap, BTreeSet};

use cairn_api::control::{
    ClusterStatus, Disk, DiskActivity, DiskCondition, EngineActivity, NodeHealth, NodeSpec, NodeStatus,
};
use cairn_api::features::OLDEST_RULES;
use cairn_api::status::Fate;
use cairn_api::units::ByteSize;

use super::found::Found;
use super::observation::Observation;
use crate::disks::{self, DiskStatus};
use crate::words::{span, without_errno};

const DAY_S: u64 = 86_400;
/// These three thresholds match those of the Prometheus alerts.
const ENDS_WITHIN_S: i64 = 7 * 86_400;
const FULL_WITHIN_S: u64 = 5 * DAY_S;
const FULL_FROM_PERCENT: u64 = 60;

pub(super) fn present(found: &mut Found, seen: &Observation) {
    let measured = seen.engines.iter().flat_map(|engine| &engine.disks);
    let activity: BTreeMap<&String, &DiskActivity> = measured.map(|disk| (&disk.disk_id, disk)).collect();
    let replaced = seen.cluster.replacements.iter().filter(|own| own.done);
    let replaced: BTreeSet<&String> = replaced.map(|own| &own.old_disk_id).collect();
    let nodes = seen.cluster.nodes.iter().filter(|node| !node.gone);
    let mut nodes: Vec<(&NodeSpec, &NodeStatus)> = nodes.filter_map(|node| Some((node.spec.as_ref()?, node))).collect();
    nodes.sort_by_key(|(spec, _)| &spec.name);
    for (NodeSpec { name, node_id, .. }, node) in nodes {
        let health: Option<&NodeHealth> = seen.health.nodes.iter().find(|health| health.node_id == *node_id);
        if !node.reachable {
            let mut sentence = format!("Node {name} does not answer");
            let silent_s: u64 = health.map_or(0, |health| health.silent_ms / 1000);
            sentence.extend((silent_s > 0).then(|| format!(", for {}", span(silent_s))));
            sentence.extend((!node.problem.is_empty()).then(|| format!(": {}", without_errno(&node.problem))));
            found.add("EngineSilent", sentence, &[]);
        } else if health.is_some_and(|health| health.isolated_ms > 0) {
            let sentence = format!("Node {name} answers, but is unreachable on the replication network");
            found.add("EngineSilent", sentence, &[]);
        }
        if node.info.as_ref().is_some_and(|info| info.rules < OLDEST_RULES) {
            let sentence =
                format!("The engine of node {name} is too old: nothing can change until it is stopped or upgraded");
            found.add("EngineTooOld", sentence, &[]);
        }
        for (one, status) in disks::of_node(node) {
            if !replaced.contains(&one.disk_id) {
                disk(found, name, &one, status, activity.get(&one.disk_id).copied());
            }
        }
    }
}

/// Nodes that were declared lost, and that nobody has removed or replaced since.
pub(super) fn lost(found: &mut Found, cluster: &ClusterStatus) {
    let present = cluster.nodes.iter().filter(|node| node.reachable || !node.gone);
    let present: BTreeSet<&String> = present.flat_map(|node| &node.spec).map(|spec| &spec.name).collect();
    let lost = cluster.former_nodes.iter().filter(|former| former.fate == Fate::Lost);
    for name in BTreeSet::from_iter(lost.map(|former| &former.name)).difference(&present) {
        let sentence = format!("Node {name} stopped answering, and was declared lost");
        found.add("NodeLost", sentence, &[("NODE", name)]);
    }
}

/// The seconds until the free space is used up at this rate of growth.
pub fn full_in_s(free_bytes: u64, growth_bytes_per_s: f64) -> Option<u64> {
    #[expect(clippy::cast_possible_truncation, reason = "it saturates")]
    (growth_bytes_per_s > 0.0).then(|| (free_bytes as f64 / growth_bytes_per_s) as u64)
}

fn disk(found: &mut Found, node: &str, disk: &Disk, status: DiskStatus, activity: Option<&DiskActivity>) {
    let mut add = |id: &str, what: &str| {
        found.add(
            id,
            format!("Disk {} of node {node} {what}", disk.path),
            &[("DISK", &disk.disk_id)],
        );
    };
    let percent: u64 = (disk.used_bytes * 100).checked_div(disk.capacity_bytes).unwrap_or(0);
    let full_in: Option<u64> = activity.and_then(|it| full_in_s(disk.free_bytes, it.growth_bytes_per_s?));
    let regions: String = disks::fullest_regions(disk).unwrap_or_default();
    match status {
        status if !regions.is_empty() && status.shortage().is_some() => add(
            "DiskNearlyFull",
            &format!(
                "is {} {regions}; a volume's data must fit in one region",
                status.shortage().unwrap_or_default()
            ),
        ),
        DiskStatus::Missing => add("DiskFailed", "is missing"),
        DiskStatus::Reported(DiskCondition::Failed) => add("DiskFailed", &format!("has {}", disk.state)),
        DiskStatus::Reported(DiskCondition::Unresponsive) => add("DiskFailed", &format!("is {}", disk.state)),
        DiskStatus::Reported(DiskCondition::Full) => {
            add("DiskNearlyFull", "is full, and refuses writes that need free space");
        }
        DiskStatus::Reported(DiskCondition::NearlyFull) => add("DiskNearlyFull", &format!("is {percent} % full")),
        _ => {
            if let Some(seconds) = full_in.filter(|seconds| *seconds < FULL_WITHIN_S && percent > FULL_FROM_PERCENT) {
                add("DiskFullSoon", &format!("will be full in about {}", span(seconds)));
            }
        }
    }
    if let Some(health) = disk.health.as_ref().filter(|health| !health.symptoms.is_empty()) {
        let reasons = health.symptoms.iter().map(|own| disks::describe_symptom(*own).1);
        add(
            "DiskFailing",
            &format!("is failing: {}", Vec::from_iter(reasons).join(", and ")),
        );
    }
    if let Some(activity) = activity {
        measurements(add, activity);
    }
}

fn measurements(mut add: impl FnMut(&str, &str), activity: &DiskActivity) {
    if activity.replicas_without_room > 0 {
        add(
            "NoRoomForReplica",
            &format!(
                "has no space for {} of its replicas to keep up",
                activity.replicas_without_room
            ),
        );
    }
    if activity.map_shortfall_bytes > 0 {
        let shortfall: ByteSize = ByteSize(activity.map_shortfall_bytes);
        add(
            "MapMemoryLow",
            &format!("needs {shortfall} more memory for its block maps"),
        );
    }
    if activity.pinned_bytes > 0 {
        let pinned: ByteSize = ByteSize(activity.pinned_bytes);
        add(
            "BlocksLost",
            &format!("is out of space for writes, and unreadable blocks keep {pinned} from being freed"),
        );
    }
    if let Some(ago) = activity.damaged_s_ago.filter(|ago| *ago < DAY_S) {
        add(
            "BlocksDamaged",
            &format!("has returned a corrupt block, {} ago", span(ago)),
        );
    }
}

pub(super) fn engine(found: &mut Found, engine: &EngineActivity) {
    let node: &str = &engine.node;
    let for_nbd: &[(&str, &str)] = &[("NODE", node), ("tls", "nbd --host ADDRESSES")];
    for (id, what, in_s, places) in [
        (
            "CertificateEnds",
            "certificate",
            engine.certificate_ends_in_s,
            &for_nbd[..1],
        ),
        (
            "CertificateEnds",
            "NBD certificate",
            engine.nbd_certificate_ends_in_s,
            for_nbd,
        ),
        ("KeyTokenEnds", "Vault token", engine.key_token_ends_in_s, &for_nbd[..1]),
    ] {
        if let Some(in_s) = in_s.filter(|in_s| *in_s < ENDS_WITHIN_S) {
            found.add(
                id,
                format!("The {what} of node {node} {}", crate::words::expiry(in_s)),
                places,
            );
        }
    }
    for (id, holds, what) in [
        (
            "KeysOutOfReach",
            engine.key_requests_fail,
            "could not use a master key in the last five minutes",
        ),
        (
            "WritesSlow",
            engine.writes_slow,
            "leads volumes whose writes take more than half a second",
        ),
        (
            "CatalogueUnwritten",
            engine.catalogue_unwritten,
            "cannot write the catalogue to its data directory",
        ),
    ] {
        if holds {
            found.add(id, format!("Node {node} {what}"), &[]);
        }
    }
}
