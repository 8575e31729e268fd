//! Which version of the catalogue's rules each engine knows ([`crate::peers::feature_gates`]).

use std::collections::BTreeMap;
use std::sync::{Mutex, PoisonError};

use cairn_api::control as api;
use cairn_api::features::Feature;
use cairn_catalogue::NodeRecord;

/// What engines have said of themselves, by id. One that is away now knows them still: versions only rise.
#[derive(Debug, Default)]
pub(crate) struct KnownRules(Mutex<BTreeMap<String, u32>>);

impl KnownRules {
    /// Notes what an engine says.
    pub(crate) fn note(&self, info: &api::NodeInfo) {
        let mut known = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        known.insert(info.node_id.clone(), info.rules);
    }

    /// Whether an engine has a feature: by what it said here, else by its record.
    pub(crate) fn has(&self, node: &NodeRecord, feature: Feature) -> bool {
        let known = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        feature.is_in(*known.get(&node.id.to_string()).unwrap_or(&node.rules))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_an_engine_has_said_counts_while_it_is_away() {
        let known = KnownRules::default();
        let [a, b] = [1, 2].map(cairn_catalogue::samples::record);
        assert!(!known.has(&a, Feature::DottedNames));
        let info = |rules| api::NodeInfo {
            node_id: a.id.to_string(),
            rules,
            ..api::NodeInfo::default()
        };
        known.note(&info(1));
        assert!(known.has(&a, Feature::DottedNames) && !known.has(&a, Feature::ReplicaCounts));
        known.note(&info(2));
        assert!(known.has(&a, Feature::ReplicaCounts) && !known.has(&b, Feature::DottedNames));
        assert!(known.has(&NodeRecord { rules: 4, ..b }, Feature::Drains));
    }
}
