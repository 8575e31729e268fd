//! Engines that were found to be from another salvage of the cluster.

use std::collections::BTreeSet;
use std::sync::Mutex;
use std::time::{Duration, Instant};

use cairn_api::ids::NodeId;

use crate::mutex::locked;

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
        locked(&self.nodes).extend(node);
        *locked(&self.latest) = Some((address.to_owned(), Instant::now()));
    }

    pub(crate) fn contains(&self, node: NodeId) -> bool {
        locked(&self.nodes).contains(&node)
    }

    /// The address of one that was met lately.
    pub(crate) fn recent(&self) -> Option<String> {
        let (address, met): (String, Instant) = locked(&self.latest).clone()?;
        (met.elapsed() < RIVAL_AGE_MAX).then_some(address)
    }
}
