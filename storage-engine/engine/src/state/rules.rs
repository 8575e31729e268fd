//! Which version of the catalogue's rules each engine knows ([`crate::peers::rules`]).

use std::collections::BTreeMap;
use std::sync::{Mutex, PoisonError};

use cairn_api::control as api;

/// What engines have said of themselves, by id. One that is away now knows them still: versions only rise.
#[derive(Debug, Default)]
pub(crate) struct KnownRules(Mutex<BTreeMap<String, u32>>);

impl KnownRules {
    /// Notes what an engine says.
    pub(crate) fn note(&self, info: &api::NodeInfo) {
        let mut known = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        known.insert(info.node_id.clone(), info.rules);
    }

    /// Whether an engine knows rules of this version.
    pub(crate) fn has(&self, node: &str, rules: u32) -> bool {
        let known = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        known.get(node).is_some_and(|known| *known >= rules)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_an_engine_has_said_counts_while_it_is_away() {
        let known = KnownRules::default();
        assert!(!known.has("a", 1));
        let info = |rules| api::NodeInfo {
            node_id: "a".to_owned(),
            rules,
            ..api::NodeInfo::default()
        };
        known.note(&info(1));
        assert!(known.has("a", 1) && !known.has("a", 2));
        known.note(&info(2));
        assert!(known.has("a", 2) && !known.has("b", 1));
    }
}
