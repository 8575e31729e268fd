//! Finds what Cairn cannot protect from a drain or a node pool upgrade, for the condition `Protected` and for alerts.
//!
//! A volume is at risk if leaving nodes have a quorum of its replicas and those are not being moved: either the nodes
//! are expected back, or the replicas have to move and cannot. Cairn cannot know whether a cordoned node will really
//! return.
//!
//! A node with replicas is at risk if its guard pod does not run, if Karpenter will delete it by force on expiry, or if emptying it takes
//! longer than its provider waits.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use cairn_api::control::Health;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::Registry;

use super::idle::Phase;
use super::locations::{Group, Locations};
use super::node::NodeView;
use crate::conditions::Finding;
use crate::drain_verdict::Verdict;
use crate::health::{self, Holder};
use crate::metrics::encoded;

/// How long a new guard pod may take to start before its node is reported as unguarded.
const GUARD_TIMEOUT: Duration = Duration::from_secs(30);
/// The most waiting volumes that the engines list.
const WAITING_MAX: usize = 100;
const NAMED_MAX: usize = 5;
const ABOUT: &str = "Protected";

/// The risks that the last poll has found.
#[derive(Default)]
pub(super) struct Risks {
    /// The volumes at risk. The meta group counts as one.
    volumes: Vec<String>,
    /// Why the first of `volumes` is at risk.
    cause: String,
    /// Since when each node has needed a guard pod without having a running one.
    guardless: BTreeMap<String, Instant>,
    /// The nodes that have lacked a running guard pod for longer than [`GUARD_TIMEOUT`].
    unguarded: Vec<String>,
    /// Nodes with replicas that Karpenter will delete by force.
    expiring: Vec<String>,
    /// Nodes whose replicas take longer to move than their provider waits.
    slow: Vec<String>,
}

impl Risks {
    pub(super) fn note_volumes(&mut self, nodes: &[NodeView], health: &Health, locations: &Locations) {
        let leaving = nodes.iter().filter_map(|node| Some((node.name.as_str(), node.leaves?)));
        let leaving: BTreeMap<&str, Holder> = leaving.collect();
        let found = locations.groups.iter().filter_map(|group| {
            let name: &str = if group.name.is_empty() {
                "the meta group"
            } else {
                &group.name
            };
            Some((name.to_owned(), cause(group, &leaving, health)?))
        });
        let (volumes, causes): (Vec<String>, Vec<String>) = found.unzip();
        (self.volumes, self.cause) = (volumes, causes.into_iter().next().unwrap_or_default());
        let is_slow = |node: &&NodeView| {
            node.drain_time_max
                .is_some_and(|limit| locations.time_to_empty(&node.name) > Some(limit))
        };
        self.slow = nodes.iter().filter(is_slow).map(|node| node.name.clone()).collect();
    }

    pub(super) fn note_guards(&mut self, nodes: &[NodeView], verdicts: &BTreeMap<String, Verdict>, now: Instant) {
        let needy = nodes
            .iter()
            .filter(|node| node.guard != Phase::Running && verdicts.get(&node.name).is_some_and(Verdict::blocks));
        let since = |node: &NodeView| (node.name.clone(), *self.guardless.get(&node.name).unwrap_or(&now));
        self.guardless = needy.map(since).collect();
        let late = self
            .guardless
            .iter()
            .filter(|(_, since)| now >= **since + GUARD_TIMEOUT);
        self.unguarded = late.map(|(name, _)| name.clone()).collect();
    }

    pub(super) fn note_expiry(&mut self, expiring: &BTreeSet<String>, health: &Health) {
        let stores = |name: &&String| health::node(health, name).is_some_and(|member| member.replicas > 0);
        self.expiring = expiring.iter().filter(stores).cloned().collect();
    }

    /// The condition `Protected`. It has the reason of the worst risk, and its message describes all of them.
    pub(super) fn finding(&self) -> Finding {
        let at_risk = format!(": {}", self.cause);
        let all: [(&str, &[String], &str, &str); 4] = [
            (
                "VolumesAtRisk",
                &self.volumes,
                "leaving nodes hold a quorum of",
                &at_risk,
            ),
            (
                "EvacuationTooSlow",
                &self.slow,
                "at the present rate, emptying",
                " takes longer than the provider waits for a drain by default: pause the upgrade, or raise its limit",
            ),
            (
                "GuardNotRunning",
                &self.unguarded,
                "no guard pod runs on",
                ", and a drain is not blocked where there is none at all: see the pod's events, or the operator's log",
            ),
            (
                "NodesExpire",
                &self.expiring,
                "Karpenter will delete",
                " on expiry, even with replicas: set expireAfter: Never in the NodePool, or remove its terminationGracePeriod",
            ),
        ];
        let found = all.iter().filter(|(_, names, ..)| !names.is_empty());
        let words = found
            .clone()
            .map(|(_, names, before, after)| format!("{before} {}{after}", named(names)));
        let message: String = Vec::from_iter(words).join(". Also, ");
        match found.clone().next() {
            Some((reason, ..)) => Finding::bad(ABOUT, reason, message),
            None => Finding::good(ABOUT, "NoKnownRisk", ""),
        }
    }

    /// The risks as Prometheus metrics.
    pub(super) fn metrics(&self) -> String {
        let mut registry = Registry::default();
        let volumes: Gauge = Gauge::default();
        volumes.set(i64::try_from(self.volumes.len()).unwrap_or(i64::MAX));
        let help: &str = "Volumes with a quorum of replicas on leaving nodes, from which they are not being moved";
        registry.register("cairn_volumes_at_risk", help, volumes);
        let by_node = |nodes: &[String]| {
            let family: Family<[(&str, String); 1], Gauge> = Family::default();
            for node in nodes {
                family.get_or_create(&[("node", node.clone())]).set(1);
            }
            family
        };
        let help: &str = "The node has replicas and no running guard pod";
        registry.register("cairn_node_unguarded", help, by_node(&self.unguarded));
        let help: &str = "The node has replicas, and Karpenter will delete it by force";
        registry.register("cairn_node_expires", help, by_node(&self.expiring));
        let help: &str = "The node's replicas take longer to move than its provider waits for a drain";
        registry.register("cairn_node_evacuation_too_slow", help, by_node(&self.slow));
        encoded(&registry)
    }
}

/// Why the group is at risk, if it is.
fn cause(group: &Group, leaving: &BTreeMap<&str, Holder>, health: &Health) -> Option<String> {
    let is_quorum = |count: usize| count * 2 > group.nodes.len();
    let doomed = group.nodes.iter().filter(|node| leaving.contains_key(node.as_str()));
    if !is_quorum(doomed.clone().count()) {
        return None;
    }
    let returning = doomed.filter(|node| leaving[node.as_str()] == Holder::Drain);
    let returning: Vec<String> = returning.cloned().collect();
    if group.nodes.len() > 1 && is_quorum(returning.len()) {
        return Some(format!(
            "nothing moves, because {} are expected back. If they will be replaced, match them with spec.replaceableNodes",
            named(&returning)
        ));
    }
    let waits = health.waiting.iter().find(|found| found.volume == group.name);
    let may_wait: bool = health.waiting.len() >= WAITING_MAX && health.moves == 0;
    waits
        .map(|found| found.text.clone())
        .or_else(|| may_wait.then(|| "no replica can move: see the condition SelfHealing".to_owned()))
}

fn named(names: &[String]) -> String {
    match names.len().saturating_sub(NAMED_MAX) {
        0 => names.join(", "),
        more => format!("{} and {more} more", names[..NAMED_MAX].join(", ")),
    }
}

#[cfg(test)]
mod tests {
    use cairn_api::control;

    use super::*;

    #[test]
    fn a_volume_is_at_risk_if_its_quorum_stays_on_leaving_nodes() {
        for (holder, leaving, volume, waits, words) in [
            (Holder::Drain, "a", "abc", false, ""),
            (Holder::Drain, "ab", "abc", false, "a, b are expected back"),
            (Holder::Drain, "ad", "abc", false, ""),
            (Holder::Drain, "a", "a", false, ""),
            (Holder::Drain, "a", "a", true, "add one"),
            (Holder::Retire, "abc", "abc", false, ""),
            (Holder::Retire, "abc", "abc", true, "add one"),
            (Holder::Retire, "a", "abc", true, ""),
        ] {
            let node = |name: char| NodeView {
                name: name.into(),
                leaves: leaving.contains(name).then_some(holder),
                ..NodeView::default()
            };
            let waiting = control::Finding {
                volume: volume.to_owned(),
                text: "add one".to_owned(),
            };
            let health = Health {
                waiting: Vec::from_iter(waits.then_some(waiting)),
                ..Health::default()
            };
            let nodes: Vec<NodeView> = "abcd".chars().map(node).collect();
            let mut risks = Risks::default();
            risks.note_volumes(&nodes, &health, &Locations::sample("abcd", &[volume]));
            let (found, count): (Finding, u8) = (risks.finding(), u8::from(!words.is_empty()));
            assert_eq!(found.reason == "VolumesAtRisk", count == 1, "{leaving} {found:?}");
            assert!(found.message.contains(words), "{found:?}");
            assert!(risks.metrics().contains(&format!("\ncairn_volumes_at_risk {count}\n")));
        }
    }

    #[test]
    fn a_guard_that_does_not_start_is_reported_unless_its_node_may_go() {
        let start = Instant::now();
        let mut risks = Risks::default();
        for (at_s, guard, verdict, expected) in [
            (0, Phase::Absent, Verdict::Held, false),
            (29, Phase::Pending, Verdict::Held, false),
            (30, Phase::Pending, Verdict::Held, true),
            (31, Phase::Running, Verdict::Held, false),
            (32, Phase::Absent, Verdict::Permitted, false),
            (99, Phase::Absent, Verdict::Permitted, false),
        ] {
            let node = NodeView {
                name: "a".to_owned(),
                guard,
                ..NodeView::default()
            };
            let now: Instant = start + Duration::from_secs(at_s);
            risks.note_guards(&[node], &[("a".to_owned(), verdict)].into(), now);
            assert_eq!(risks.finding().reason == "GuardNotRunning", expected, "{at_s}");
            assert_eq!(
                risks.metrics().contains(r#"cairn_node_unguarded{node="a"} 1"#),
                expected
            );
        }
    }

    #[test]
    fn a_node_that_cannot_be_emptied_before_its_provider_times_out_is_reported() {
        for (limit_s, bytes_per_s, expected) in [
            (Some(900), 1, true),
            (Some(900), 2, false),
            (Some(900), 0, false),
            (None, 1, false),
        ] {
            let node = NodeView {
                name: "a".to_owned(),
                leaves: Some(Holder::Retire),
                drain_time_max: limit_s.map(Duration::from_secs),
                ..NodeView::default()
            };
            let mut locations: Locations = Locations::sample("abcd", &["abc", "abd", "bcd"]);
            locations.groups.iter_mut().for_each(|group| group.left_bytes = 800);
            locations.groups[0].bytes_per_s = bytes_per_s;
            let mut risks = Risks::default();
            risks.note_volumes(&[node], &Health::default(), &locations);
            assert_eq!(risks.finding().reason == "EvacuationTooSlow", expected, "{bytes_per_s}");
            assert_eq!(risks.metrics().contains(r#"too_slow{node="a"} 1"#), expected);
        }
    }
}
