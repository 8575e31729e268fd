//! Engines that were found to be from another salvage of the cluster.

use std::collections::BTreeSet;
use std::sync::Mutex;
use std::time::{Duration, Instant};

use cairn_api::ids::NodeId;

use crate::mutex::locked;

/// How long an engine from another salvage is reported after the last contact. One that still runs is contacted every
/// second.
const RIVAL_AGE_MAX: Duration = Duration::from_secs(30);

#[derive(Default)]
pub(crate) struct Rivals {
    /// The control address of the last such engine, and the time of the contact.
    latest: Mutex<Option<(String, Instant)>>,
    /// All nodes found to be from another salvage. None is forgotten, since a wiped node returns with another id.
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

    /// The address of an engine from another salvage, if there was recent contact with one.
    pub(crate) fn recent(&self) -> Option<String> {
        let (address, met): (String, Instant) = locked(&self.latest).clone()?;
        (met.elapsed() < RIVAL_AGE_MAX).then_some(address)
    }
}
