//! Which version of the catalogue's rules each engine knows ([`crate::peers::feature_gates`]).

use std::collections::BTreeMap;
use std::sync::Mutex;
use std::time::Instant;

use cairn_api::control as api;
use cairn_api::features::Feature;
use cairn_api::ids::NodeId;
use cairn_catalogue::{Catalogue, NodeRecord};

use crate::mutex::locked;

/// A version that an engine has reported directly. An engine outside the meta group may never hear from it again, and
/// upgrades and rollbacks both change it. So it overrides the node's record only until that changes.
#[derive(Debug)]
struct Reported {
    rules: u32,
    /// The version in the node's record at that time.
    instead_of: Option<u32>,
}

/// The versions of the other engines.
#[derive(Debug, Default)]
pub(crate) struct KnownRules {
    reported: Mutex<BTreeMap<NodeId, Reported>>,
    /// When a probe of each engine last timed out, by id, unless the engine has answered since.
    timeouts: Mutex<BTreeMap<String, Instant>>,
    /// The refusal of an engine that is too old, if one answered when they were last asked.
    old_engine: Mutex<Option<String>>,
}

impl KnownRules {
    /// Records the version that an engine has reported.
    pub(crate) fn note(&self, info: &api::NodeInfo, catalogue: &Catalogue) {
        let Ok(node) = info.node_id.parse() else { return };
        let reported = Reported {
            rules: info.rules,
            instead_of: catalogue.nodes.get(&node).map(|record| record.rules),
        };
        locked(&self.reported).insert(node, reported);
        locked(&self.timeouts).remove(&info.node_id);
    }

    /// Notes that a probe of an engine has timed out.
    pub(crate) fn note_timeout(&self, node: &NodeRecord, now: Instant) {
        locked(&self.timeouts).insert(node.id.to_string(), now);
    }

    /// When a probe of the engine last timed out, unless it has answered since.
    pub(crate) fn last_timeout(&self, node: &NodeRecord) -> Option<Instant> {
        locked(&self.timeouts).get(&node.id.to_string()).copied()
    }

    /// An engine's version: the one that it has reported to this engine, or that in its record if that is newer.
    pub(crate) fn of(&self, node: &NodeRecord) -> u32 {
        let mut all = locked(&self.reported);
        match all.get(&node.id) {
            Some(reported) if reported.instead_of == Some(node.rules) => reported.rules,
            _ => {
                all.remove(&node.id);
                node.rules
            }
        }
    }

    /// Whether an engine has a feature.
    pub(crate) fn has(&self, node: &NodeRecord, feature: Feature) -> bool {
        feature.is_in(self.of(node))
    }

    pub(crate) fn old_engine(&self) -> Option<String> {
        locked(&self.old_engine).clone()
    }

    pub(crate) fn set_old_engine(&self, refusal: Option<String>) {
        *locked(&self.old_engine) = refusal;
    }
}

#[cfg(test)]
mod tests {
    use cairn_catalogue::samples::{node, sample};

    use super::*;

    const NEW: u32 = Feature::Standing.since();
    const OLD: u32 = NEW - 1;

    fn record(rules: u32) -> NodeRecord {
        NodeRecord {
            rules,
            ..cairn_catalogue::samples::record(1)
        }
    }

    fn heard(rules: u32, recorded: u32) -> KnownRules {
        let (known, mut catalogue) = (KnownRules::default(), sample(1));
        catalogue.nodes.insert(node(1), record(recorded));
        let info = api::NodeInfo {
            node_id: node(1).to_string(),
            rules,
            ..api::NodeInfo::default()
        };
        known.note(&info, &catalogue);
        known
    }

    #[test]
    fn what_an_engine_has_said_counts_while_it_is_away() {
        let has = |known: &KnownRules, node: &NodeRecord| known.has(node, Feature::Standing);
        assert!(!has(&KnownRules::default(), &record(OLD)));
        assert!(!has(&heard(OLD, OLD), &record(OLD)));
        let (known, other) = (heard(NEW, OLD), cairn_catalogue::samples::record(2));
        assert!(has(&known, &record(OLD)) && !has(&known, &other));
        assert!(has(&known, &NodeRecord { rules: NEW, ..other }));
    }

    #[test]
    fn a_record_that_changes_ends_what_an_engine_has_said() {
        assert_eq!(heard(OLD, OLD).of(&record(NEW)), NEW, "an upgrade");
        assert_eq!(heard(NEW, NEW).of(&record(OLD)), OLD, "a rollback");
        let known = heard(NEW, OLD);
        assert_eq!([OLD, NEW, OLD].map(|rules| known.of(&record(rules))), [NEW, NEW, OLD]);
    }
}
