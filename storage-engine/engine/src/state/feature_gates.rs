//! Which version of the catalogue's rules each engine knows ([`crate::peers::feature_gates`]).

use std::collections::BTreeMap;
use std::sync::Mutex;
use std::time::Instant;

use cairn_api::control as api;
use cairn_api::features::Feature;
use cairn_catalogue::NodeRecord;

use crate::mutex::locked;

/// The versions of the other engines.
#[derive(Debug, Default)]
pub(crate) struct KnownRules {
    /// The version that each engine has reported, by node id. It stays valid while the engine is offline, since
    /// versions only rise.
    said: Mutex<BTreeMap<String, u32>>,
    /// When a probe of each engine last timed out, by id, unless the engine has answered since.
    timeouts: Mutex<BTreeMap<String, Instant>>,
    /// The refusal of an engine that is too old, if one answered when they were last asked.
    old_engine: Mutex<Option<String>>,
}

impl KnownRules {
    /// Records the version that an engine has reported.
    pub(crate) fn note(&self, info: &api::NodeInfo) {
        locked(&self.said).insert(info.node_id.clone(), info.rules);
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

    /// An engine's version: the one that it has reported to this engine, or else that in its record.
    pub(crate) fn of(&self, node: &NodeRecord) -> u32 {
        *locked(&self.said).get(&node.id.to_string()).unwrap_or(&node.rules)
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
    use super::*;

    #[test]
    fn what_an_engine_has_said_counts_while_it_is_away() {
        let known = KnownRules::default();
        let [a, b] = [1, 2].map(cairn_catalogue::samples::record);
        let feature: Feature = Feature::Standing;
        assert!(!known.has(&a, feature));
        let info = |rules| api::NodeInfo {
            node_id: a.id.to_string(),
            rules,
            ..api::NodeInfo::default()
        };
        known.note(&info(feature.since() - 1));
        assert!(!known.has(&a, feature));
        known.note(&info(feature.since()));
        assert!(known.has(&a, feature) && !known.has(&b, feature));
        assert!(known.has(
            &NodeRecord {
                rules: feature.since(),
                ..b
            },
            feature
        ));
    }
}
