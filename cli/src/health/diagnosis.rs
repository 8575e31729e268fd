//! Derives a cluster's problems, as [the problem catalogue](cairn_client::problems) defines them, from its state. It does no I/O.

use cairn_api::client::STANDBY;
use cairn_api::control::DiskCondition;
use cairn_api::control::{DiskActivity, EngineActivity};
use cairn_api::labels::{COPY_LEASE, COPY_LEASE_OVER};
use cairn_api::units::ByteSize;
use cairn_client::problems;

use crate::health::look::ClusterState;
use crate::views::{DiskStatus, DiskView, NodeView, ProblemView, VolumeView, count, span};

const DAY_S: u64 = 86_400;
/// These three are those of the alerts.
const ENDS_WITHIN_S: i64 = 7 * 86_400;
const FULL_WITHIN_S: u64 = 5 * DAY_S;
const FULL_FROM_PERCENT: u64 = 60;
/// An engine of an earlier release tells only when it has last met a lost block.
const LOST_WITHIN_S: u64 = 3600;
/// Volumes that a sentence names.
const NAMED_MAX: usize = 3;

#[derive(Default)]
struct Found(Vec<ProblemView>);

impl Found {
    /// `places` fill in the runbook's command.
    fn add(&mut self, id: &str, sentence: String, places: &[(&str, &str)]) {
        let Some(runbook) = problems::named(id) else {
            unreachable!("{id} is not in the catalogue")
        };
        let word = |word| {
            places
                .iter()
                .find(|(place, _)| *place == word)
                .map_or(word, |(_, name)| *name)
        };
        let words = runbook
            .command
            .split(' ')
            .map(|part| Vec::from_iter(part.split('/').map(word)).join("/"));
        self.0.push(ProblemView {
            id: &runbook.id,
            severity: runbook.severity,
            sentence,
            command: Vec::from_iter(words).join(" "),
        });
    }
}

/// The most urgent first.
pub(crate) fn problems(look: &ClusterState) -> Vec<ProblemView> {
    let mut found = Found::default();
    volumes(
        &mut found,
        look,
        |volume| volume.health == "unavailable",
        "VolumesUnavailable",
        ["is unavailable", "are unavailable"],
    );
    losses(&mut found, look);
    if look.cluster.meta_leader.is_none() {
        let sentence: &str = "The meta group has no leader: volumes cannot be created or deleted until it has a quorum";
        found.add("NoMajority", sentence.to_owned(), &[]);
    }
    rebuilds(&mut found, look);
    nodes(&mut found, look);
    volumes(
        &mut found,
        look,
        has_lost_lease,
        "CopyFenced",
        ["is fenced", "are fenced"],
    );
    salvages(&mut found, look);
    for name in &look.lost {
        found.add(
            "NodeLost",
            format!("Node {name} stopped answering, and was declared lost"),
            &[("NODE", name)],
        );
    }
    look.engines.iter().for_each(|one| engine(&mut found, one));
    volumes(
        &mut found,
        look,
        |volume| volume.health == "degraded",
        "VolumesDegraded",
        ["is degraded", "are degraded"],
    );
    if let Some(first) = look.health.waiting.first() {
        found.add(
            "VolumesWaiting",
            format!("Replicas cannot be placed as required: {}", first.text),
            &[],
        );
    }
    found.0.sort_by_key(|problem| problem.severity);
    found.0
}

fn losses(found: &mut Found, look: &ClusterState) {
    let verb: [&str; 2] = ["has lost blocks", "have lost blocks"];
    volumes(found, look, |volume| volume.lost.is_some(), "BlocksLost", verb);
    for name in &look.deleted_with_losses {
        let sentence: String = format!("What is kept of the deleted volume {name} has lost blocks");
        found.add("BlocksLost", sentence, &[]);
        // It cannot be shown.
        if let Some(problem) = found.0.last_mut() {
            problem.command = "cairn runbook BlocksLost".to_owned();
        }
    }
}

fn nodes(found: &mut Found, look: &ClusterState) {
    for node in look.cluster.nodes.iter().filter(|node| !node.gone) {
        if !node.reachable {
            found.add("EngineSilent", silence(look, node), &[]);
        } else if look.health_of(node).is_some_and(|health| health.isolated_ms > 0) {
            let sentence: String = format!(
                "Node {} answers, but is unreachable on the replication network",
                node.name
            );
            found.add("EngineSilent", sentence, &[]);
        }
        // One that is given up is being dealt with, and its volumes tell the rest.
        for one in node
            .disks
            .iter()
            .filter(|disk| disk.given_up.as_ref().is_none_or(|it| !it.done))
        {
            disk(found, one, look.disks.get(&one.disk_id));
        }
    }
}

fn volumes(found: &mut Found, look: &ClusterState, is_meant: fn(&VolumeView) -> bool, id: &str, verb: [&str; 2]) {
    let all: Vec<&VolumeView> = look.cluster.volumes.iter().filter(|volume| is_meant(volume)).collect();
    let Some(first) = all.first() else { return };
    let mut names: String = Vec::from_iter(all.iter().take(NAMED_MAX).map(|volume| volume.title())).join(", ");
    if all.len() > NAMED_MAX {
        names += &format!(" and {} more", all.len() - NAMED_MAX);
    }
    let sentence: String = format!(
        "{} {}: {names}",
        count(all.len(), "volume"),
        verb[usize::from(all.len() > 1)]
    );
    found.add(id, sentence, &[("VOLUME", first.word())]);
}

/// A standby has no lease, or one that is known to be over.
fn has_lost_lease(volume: &VolumeView) -> bool {
    volume.attached_to.as_deref() == Some(STANDBY)
        && volume
            .labels
            .get(COPY_LEASE)
            .is_some_and(|lease| volume.labels.get(COPY_LEASE_OVER) != Some(lease))
}

fn rebuilds(found: &mut Found, look: &ClusterState) {
    if !look.health.outage.is_empty() {
        found.add("Outage", format!("Rebuilds are postponed: {}", look.health.outage), &[]);
    }
    if look.health.rebuilds.is_some_and(|rebuilds| rebuilds.paused) {
        let sentence: &str = "Rebuilds are paused: lost replicas are not replaced, and no replica moves";
        found.add("RebuildsPaused", sentence.to_owned(), &[]);
    }
}

fn salvages(found: &mut Found, look: &ClusterState) {
    for name in &look.health.salvaging {
        let volume: Option<&VolumeView> = look.cluster.volumes.iter().find(|volume| volume.name == *name);
        let word: &str = volume.map_or(name, |volume| volume.word());
        found.add(
            "SalvageUnfinished",
            format!("The salvage of volume {word} is not complete"),
            &[("VOLUME", word)],
        );
    }
    if let Some(engine) = look.engines.iter().find(|engine| !engine.rival.is_empty()) {
        let (node, rival): (&str, &str) = (&engine.node, &engine.rival);
        let sentence: String =
            format!("Node {node} and the engine at {rival} are from two different salvages of the cluster");
        found.add("RivalSalvages", sentence, &[]);
    }
}

fn silence(look: &ClusterState, node: &NodeView) -> String {
    let silent_s: u64 = look.health_of(node).map_or(0, |health| health.silent_ms / 1000);
    let since: String = if silent_s > 0 {
        format!(", for {}", span(silent_s))
    } else {
        String::new()
    };
    let why: String = node.trouble().map(|why| format!(": {why}")).unwrap_or_default();
    format!("Node {} does not answer{since}{why}", node.name)
}

/// Seconds until so much is used up at this pace.
pub(crate) fn full_in_s(free_bytes: u64, growth_bytes_per_s: f64) -> Option<u64> {
    #[expect(clippy::cast_possible_truncation, reason = "it saturates")]
    (growth_bytes_per_s > 0.0).then(|| (free_bytes as f64 / growth_bytes_per_s) as u64)
}

fn disk(found: &mut Found, disk: &DiskView, activity: Option<&DiskActivity>) {
    let mut add = |id: &str, what: &str| {
        found.add(
            id,
            format!("Disk {} of node {} {what}", disk.path, disk.node),
            &[("DISK", &disk.disk_id)],
        );
    };
    let percent: u64 = disk.used_percent().unwrap_or(0);
    let full_in: Option<u64> = activity.and_then(|it| full_in_s(disk.free_bytes?, it.growth_bytes_per_s?));
    let regions: &str = disk.fullest_regions.as_deref().unwrap_or_default();
    match disk.status {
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
    if let Some(health) = disk.health.as_ref().filter(|health| health.failing) {
        add("DiskFailing", &format!("is failing: {}", health.reasons));
    }
    let Some(activity) = activity else { return };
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
    if let Some(ago) = activity
        .lost_s_ago
        .filter(|ago| *ago < LOST_WITHIN_S && !activity.lists_lost_blocks)
    {
        add(
            "BlocksLost",
            &format!("has lost a block that no other replica had, {} ago", span(ago)),
        );
    }
    if let Some(ago) = activity.damaged_s_ago.filter(|ago| *ago < DAY_S) {
        add(
            "BlocksDamaged",
            &format!("has returned a corrupt block, {} ago", span(ago)),
        );
    }
}

fn engine(found: &mut Found, engine: &EngineActivity) {
    let node: &str = &engine.node;
    for (id, what, in_s) in [
        ("CertificateEnds", "certificate", engine.certificate_ends_in_s),
        ("KeyTokenEnds", "Vault token", engine.key_token_ends_in_s),
    ] {
        if let Some(in_s) = in_s.filter(|in_s| *in_s < ENDS_WITHIN_S) {
            let when: String = u64::try_from(in_s).map_or_else(
                |_| "has expired".to_owned(),
                |in_s| format!("expires in {}", span(in_s)),
            );
            found.add(id, format!("The {what} of node {node} {when}"), &[("NODE", node)]);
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

#[cfg(test)]
mod tests {
    use cairn_api::control as api;

    use super::*;

    fn found(state: &str, disk: DiskActivity, engine: EngineActivity) -> Vec<ProblemView> {
        let disks: Vec<api::Disk> = vec![api::Disk {
            disk_id: "d1".to_owned(),
            state: state.to_owned(),
            size_bytes: 1_100_000,
            capacity_bytes: 1_000_000,
            used_bytes: 700_000,
            free_bytes: 300_000,
            ..Default::default()
        }];
        let node = api::NodeStatus {
            reachable: true,
            info: Some(api::NodeInfo {
                disks,
                ..Default::default()
            }),
            ..Default::default()
        };
        let status = api::ClusterStatus {
            meta_leader: "a".to_owned(),
            nodes: vec![node],
            ..Default::default()
        };
        let engine = EngineActivity {
            node: "a".to_owned(),
            disks: vec![DiskActivity {
                disk_id: "d1".to_owned(),
                ..disk
            }],
            ..engine
        };
        ClusterState::new(&status, api::Health::default(), api::Activity { engines: vec![engine] }).problems
    }

    #[test]
    fn a_full_region_is_named_with_its_volume_and_not_by_the_percentage_of_the_disk() {
        let summed = api::Disk {
            state: "ok, nearly full".to_owned(),
            regions: 4,
            regions_in_state: 1,
            crowded_volumes: vec!["v".to_owned()],
            ..Default::default()
        };
        let mut found = Found::default();
        disk(&mut found, &DiskView::new(&summed, "a", true), None);
        let sentence: &str = &found.0[0].sentence;
        assert!(
            sentence.contains("is nearly full in 1 of 4 regions, with volume v;"),
            "{sentence}"
        );
    }

    #[test]
    fn an_unfinished_salvage_names_the_command_that_completes_it() {
        let status = api::ClusterStatus {
            meta_leader: "a".to_owned(),
            ..Default::default()
        };
        let health = api::Health {
            salvaging: vec!["v".to_owned()],
            ..Default::default()
        };
        let all: Vec<ProblemView> = ClusterState::new(&status, health, api::Activity::default()).problems;
        assert_eq!(
            (all[0].id, all[0].command.as_str()),
            ("SalvageUnfinished", "cairn volume salvage v")
        );
    }

    #[test]
    fn a_loss_is_a_problem_exactly_while_its_volume_lists_it() {
        let status: api::ClusterStatus = api::ClusterStatus {
            meta_leader: "a".to_owned(),
            volumes: vec![api::Volume {
                name: "v".to_owned(),
                lost: Some(api::LostBlocks::default()),
                ..Default::default()
            }],
            ..Default::default()
        };
        let all: Vec<ProblemView> =
            ClusterState::new(&status, api::Health::default(), api::Activity::default()).problems;
        assert_eq!(
            (all[0].id, all[0].command.as_str()),
            ("BlocksLost", "cairn volume show v")
        );
        let repaired: DiskActivity = DiskActivity {
            lost_s_ago: Some(1),
            lists_lost_blocks: true,
            ..Default::default()
        };
        assert_eq!(found("ok", repaired, EngineActivity::default()), []);
    }

    #[test]
    fn what_is_past_or_far_away_is_no_problem() {
        let disk = DiskActivity {
            damaged_s_ago: Some(DAY_S),
            lost_s_ago: Some(DAY_S),
            growth_bytes_per_s: Some(0.5),
            ..Default::default()
        };
        let engine = EngineActivity {
            certificate_ends_in_s: Some(ENDS_WITHIN_S),
            ..Default::default()
        };
        assert_eq!(found("ok, filling up", disk, engine), []);
    }

    #[test]
    fn all_that_an_engine_tells_is_found_and_the_critical_comes_first() {
        let disk = DiskActivity {
            damaged_s_ago: Some(1),
            lost_s_ago: Some(1),
            growth_bytes_per_s: Some(1.0),
            replicas_without_room: 1,
            map_shortfall_bytes: 1,
            ..Default::default()
        };
        let engine = EngineActivity {
            certificate_ends_in_s: Some(-1),
            key_token_ends_in_s: Some(1),
            key_requests_fail: true,
            writes_slow: true,
            catalogue_unwritten: true,
            ..Default::default()
        };
        let all: Vec<ProblemView> = found("ok", disk, engine);
        assert_eq!(
            Vec::from_iter(all.iter().map(|problem| problem.id)).join(" "),
            "NoRoomForReplica BlocksLost CertificateEnds KeysOutOfReach DiskFullSoon MapMemoryLow BlocksDamaged KeyTokenEnds WritesSlow CatalogueUnwritten"
        );
        assert_eq!(all[6].command, "cairn disk scrub d1 --wait");
        assert!(all[2].command.contains(" engine/a "), "{}", all[2].command);
    }
}
