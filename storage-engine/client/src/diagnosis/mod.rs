//! The one diagnosis of a cluster, for the command line, the dashboard and the operator.
//!
//! [`diagnose`] does no I/O. Its problems are those of [the catalogue](crate::problems), and each appears as soon as its alert's
//! condition holds, without the alert's delay. The tests have a case for each alert, except for rates over Prometheus' history.

mod found;
mod nodes;
mod observation;
mod obstacles;
mod procedures;
#[cfg(test)]
mod tests;
mod witnesses;

use std::collections::{BTreeMap, BTreeSet};

use cairn_api::control::{Finding, IscsiPortal, Tenant, Volume, VolumeState};
use cairn_api::notes::copy_of;
use cairn_api::quota::amount;
use cairn_api::status::VolumeHealth;
pub use found::Problem;
use found::{Found, NAMED_MAX, argument};
pub use nodes::full_in_s;
pub use observation::{Observation, activity};
use obstacles::FullDisks;

use crate::problems;
use crate::reports::fenced_primaries;
use crate::words::printable;

/// The source of the operator's report to the meta leader.
pub const OPERATOR_SOURCE: &str = "operator";

fn kept_versions(volume: &Volume) -> String {
    match volume.versions_snapshot.as_str() {
        "" => " (no snapshot keeps their versions from later writes)".to_owned(),
        snapshot => format!(" (snapshot {snapshot} keeps their versions)"),
    }
}

/// A cluster's problems, the most urgent first.
pub fn diagnose(seen: &Observation) -> Vec<Problem> {
    let mut found = Found::default();
    let with = |holds: fn(&Volume) -> bool| seen.cluster.volumes.iter().filter(move |volume| holds(volume));
    let full: FullDisks<'_> = FullDisks::of(&seen.cluster);
    let unavailable = with(|volume| volume.health == VolumeHealth::Unavailable && !volume.witness_full);
    found.add_volumes_with(
        "VolumesUnavailable",
        ["is unavailable", "are unavailable"],
        unavailable,
        |volume| full.of_unavailable(volume),
    );
    let differing = with(|volume| !volume.set_aside_nodes.is_empty());
    found.add_volumes_with(
        "ReplicasDiffer",
        ["has replicas that differ", "have replicas that differ"],
        differing,
        kept_versions,
    );
    losses(&mut found, seen);
    witnesses::all(&mut found, &seen.cluster);
    if seen.cluster.meta_leader.is_empty() {
        let sentence: &str = "The meta group has no leader: volumes cannot be created or deleted until it has a quorum";
        found.add("NoMajority", sentence.to_owned(), &[]);
    }
    rebuilds(&mut found, seen);
    nodes::present(&mut found, seen);
    let fenced = fenced_primaries(&seen.cluster.volumes);
    found.add_volumes("CopyFenced", ["is fenced", "are fenced"], fenced);
    salvages(&mut found, seen);
    portals(&mut found, seen);
    nodes::lost(&mut found, &seen.cluster);
    seen.engines.iter().for_each(|one| nodes::engine(&mut found, one));
    let degraded = with(|volume| volume.health == VolumeHealth::Degraded && volume.set_aside_nodes.is_empty());
    found.add_volumes_with(
        "VolumesDegraded",
        ["is degraded", "are degraded"],
        degraded,
        obstacles::of_degraded,
    );
    blocked_work(&mut found, seen);
    procedures::all(&mut found, seen, &full);
    for tenant in &seen.tenants {
        let high: Vec<String> = nearly_used(tenant, tenant.quota.iter().flat_map(|quota| &quota.limits));
        if !high.is_empty() {
            let sentence = format!("Tenant {} is at or near its quota for {}", tenant.name, high.join(", "));
            found.add("QuotaNearlyUsed", sentence, &[]);
        }
    }
    reported(&mut found, seen);
    if let Some(in_s) = seen.login_ends_in_s {
        found.add(
            "LoginEnds",
            format!("The certificate of your login {}", crate::words::expiry(in_s)),
            &[],
        );
    }
    // Missing answers are reported only if nothing else is wrong, since another problem would be their likely cause.
    if seen.is_partial && found.0.is_empty() {
        let sentence: &str = "The engines did not answer every request, so there may be problems that are not shown";
        found.add("DiagnosisIncomplete", sentence.to_owned(), &[]);
    }
    found.0.sort_by_key(|problem| problem.severity);
    found.0
}

/// The texts of the first findings, and how many more there are.
fn listed(findings: &[Finding]) -> String {
    let mut texts: Vec<String> = findings.iter().take(NAMED_MAX).map(|own| own.text.clone()).collect();
    texts.extend((findings.len() > NAMED_MAX).then(|| format!("and {} more", findings.len() - NAMED_MAX)));
    texts.join("; ")
}

/// Adds the work that the planner cannot begin, and the work that has begun and stands still.
fn blocked_work(found: &mut Found, seen: &Observation) {
    if !seen.health.waiting.is_empty() {
        let sentence = format!(
            "Replicas cannot be placed as required: {}",
            listed(&seen.health.waiting)
        );
        found.add("VolumesWaiting", sentence, &[]);
    }
    if !seen.health.stalled.is_empty() {
        let is_stalled = |volume: &&Volume| seen.health.stalled.iter().any(|own| own.volume == volume.name);
        let first: Option<&Volume> = seen.cluster.volumes.iter().find(is_stalled);
        let sentence = format!("Work has stalled: {}", listed(&seen.health.stalled));
        found.add("WorkStalled", sentence, &[("VOLUME", first.map_or("", argument))]);
        // The meta group and a deleted volume cannot be explained.
        if let Some(problem) = found.0.last_mut().filter(|_| first.is_none()) {
            problem.command = "cairn runbook WorkStalled".to_owned();
        }
    }
}

/// Describes each of these limits of which a tenant uses at least 80%. An unused limit of zero is a prohibition, and no problem.
pub fn nearly_used<'a>(tenant: &Tenant, limits: impl IntoIterator<Item = (&'a String, &'a u64)>) -> Vec<String> {
    let describe = |(resource, &limit): (&String, &u64)| {
        let used: u64 = *tenant.used.get(resource)?;
        (used >= (limit - limit / 5).max(1))
            .then(|| format!("{resource}: {} of {}", amount(resource, used), amount(resource, limit)))
    };
    BTreeMap::from_iter(limits).into_iter().filter_map(describe).collect()
}

/// Adds the problems that the operator and workers have reported. A worker's report on a copy counts only until the
/// copy has a volume whose labels carry it.
fn reported(found: &mut Found, seen: &Observation) {
    for report in &seen.health.reported {
        if seen
            .cluster
            .volumes
            .iter()
            .any(|volume| copy_of(&volume.labels) == Some(&report.source))
        {
            continue;
        }
        for (id, sentence) in BTreeMap::from_iter(&report.problems) {
            // A later release may have more runbooks.
            let id: &str = problems::named(id).map_or("DiagnosisIncomplete", |runbook| &runbook.id);
            found.add(id, printable(sentence), &[]);
        }
    }
}

fn losses(found: &mut Found, seen: &Observation) {
    let volumes = seen.cluster.volumes.iter().filter(|volume| volume.lost.is_some());
    found.add_volumes("BlocksLost", ["has lost blocks", "have lost blocks"], volumes);
    let short = seen.cluster.volumes.iter().filter(|volume| volume.losing_points);
    let verb: [&str; 2] = [
        "has no space for recovery points (run `cairn bin empty`, add space or delete snapshots)",
        "have no space for recovery points (run `cairn bin empty`, add space or delete snapshots)",
    ];
    found.add_volumes("RecoveryPointsLost", verb, short);
    for name in &seen.cluster.deleted_with_losses {
        let sentence = format!("What is kept of the deleted volume {name} has lost blocks");
        found.add("BlocksLost", sentence, &[]);
        // The runbook's usual command would fail, since a deleted volume cannot be shown.
        if let Some(problem) = found.0.last_mut() {
            problem.command = "cairn runbook BlocksLost".to_owned();
        }
    }
}

fn rebuilds(found: &mut Found, seen: &Observation) {
    if !seen.health.outage.is_empty() {
        found.add("Outage", format!("Rebuilds are postponed: {}", seen.health.outage), &[]);
    }
    if seen.health.rebuilds.is_some_and(|rebuilds| rebuilds.paused) {
        let sentence: &str = "Rebuilds are paused: lost replicas are not replaced, and no replica moves";
        found.add("RebuildsPaused", sentence.to_owned(), &[]);
    }
}

/// Finds dead iSCSI portals. A portal whose engine is merely unreachable is reported as that engine's problem instead.
fn portals(found: &mut Found, seen: &Observation) {
    let listening: BTreeSet<&str> = (seen.cluster.nodes.iter())
        .filter(|node| node.info.as_ref().and_then(|info| info.iscsi_address.as_deref()) != Some(""))
        .filter_map(|node| Some(node.spec.as_ref()?.name.as_str()))
        .collect();
    let is_dead = |portal: &IscsiPortal| !listening.contains(portal.node.as_str());
    let volumes = seen.cluster.volumes.iter();
    let affected = volumes.filter(|volume| {
        volume.iscsi_portals.iter().any(is_dead) || (!volume.iscsi_target.is_empty() && listening.is_empty())
    });
    let verb: [&str; 2] = ["has a dead iSCSI portal", "have a dead iSCSI portal"];
    found.add_volumes("IscsiPortalDead", verb, affected);
}

fn salvages(found: &mut Found, seen: &Observation) {
    let is_locked = |volume: &&Volume| volume.is_key_lost() && volume.state() != VolumeState::Deleting;
    let verb: [&str; 2] = [
        "is locked, because a salvage may have lost its key",
        "are locked, because a salvage may have lost their keys",
    ];
    found.add_volumes("VolumesLocked", verb, seen.cluster.volumes.iter().filter(is_locked));
    for name in &seen.health.salvaging {
        let volume: Option<&Volume> = seen.cluster.volumes.iter().find(|volume| volume.name == *name);
        let word: &str = volume.map_or(name, argument);
        let sentence = format!("The salvage of volume {word} is not complete");
        found.add("SalvageUnfinished", sentence, &[("VOLUME", word)]);
    }
    for info in seen.cluster.nodes.iter().filter_map(|node| node.info.as_ref()) {
        for fenced in &seen.health.fenced {
            let disk = info.disks.iter().find(|disk| disk.disk_id == fenced.disk_id);
            let (Some(disk), Some(first)) = (disk, fenced.volumes.first()) else {
                continue;
            };
            let sentence = format!(
                "Disk {} of node {} may have writes that a salvage has lost, until its fenced replicas are deleted: {}",
                disk.path,
                info.name,
                fenced.volumes.join(", ")
            );
            found.add(
                "FencedReplicasKept",
                sentence,
                &[("DISK", disk.path.as_str()), ("VOLUME", first.as_str())],
            );
        }
    }
    if let Some(engine) = seen.engines.iter().find(|engine| !engine.rival.is_empty()) {
        let (node, rival): (&str, &str) = (&engine.node, &engine.rival);
        let sentence: String =
            format!("Node {node} and the engine at {rival} are from two different salvages of the cluster");
        found.add("RivalSalvages", sentence, &[]);
    }
}
