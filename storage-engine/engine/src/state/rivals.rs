//! Engines that were found to be from another salvage of the cluster.

use std::collections::BTreeSet;
use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant};

use cairn_api::ids::NodeId;

/// How long an engine from another salvage is told of. One that still runs is met every second.
const RIVAL_AGE_MAX: Duration = Duration::from_secs(30);

#[derive(Default)]
pub(crate) struct Rivals {
    /// The control address of the last one, and when it was met.
    latest: Mutex<Option<(String, Instant)>>,
    /// All that were met. One that is wiped comes back with another id.
    nodes: Mutex<BTreeSet<NodeId>>,
}

impl Rivals {
    pub(crate) fn note(&self, address: &str, node: Option<NodeId>) {
        self.nodes.lock().unwrap_or_else(PoisonError::into_inner).extend(node);
        *self.latest.lock().unwrap_or_else(PoisonError::into_inner) = Some((address.to_owned(), Instant::now()));
    }

    pub(crate) fn contains(&self, node: NodeId) -> bool {
        self.nodes
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
            .contains(&node)
    }

    /// The address of one that was met lately.
    pub(crate) fn recent(&self) -> Option<String> {
        let (address, met): (String, Instant) = self.latest.lock().unwrap_or_else(PoisonError::into_inner).clone()?;
        (met.elapsed() < RIVAL_AGE_MAX).then_some(address)
    }
}
