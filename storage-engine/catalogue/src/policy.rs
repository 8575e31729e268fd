//! Administrators' input to the planner: a node's failure domain and drain requests, and a volume's placement policy.

use std::collections::BTreeMap;

use cairn_api::ids::NodeId;
use cairn_api::labels::EVICTING_HOLDER;

use crate::undo::Protection;
use crate::wire::{ExplicitLimits, Terms, Tier};

/// What a node may fail together with. Nodes without a zone are in one zone; so with racks, within a zone.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Domain {
    /// Its zone; empty for none.
    pub zone: String,
    /// Its rack; empty for none.
    pub rack: String,
}

/// Somebody's request that a node may be away.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct DrainRequest {
    /// It leaves for good, and is emptied first.
    pub retires: bool,
    /// For how long it is wanted.
    pub valid_s: u32,
}

/// Who wants a node to be away, and whether it may.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Drain {
    /// The requests, by their holders.
    pub requests: BTreeMap<String, DrainRequest>,
    /// It may stop at any moment: no majority counts on it.
    pub is_permitted: bool,
}

impl Drain {
    /// Whether anybody wants the node to be away.
    pub fn is_requested(&self) -> bool {
        !self.requests.is_empty()
    }

    /// Whether it leaves for good.
    pub fn retires(&self) -> bool {
        self.requests.values().any(|request| request.retires)
    }

    /// Whether somebody waits to delete it, so that it is emptied before other nodes that retire.
    pub fn is_awaited(&self) -> bool {
        self.requests
            .get(EVICTING_HOLDER)
            .is_some_and(|request| request.retires)
    }
}

/// Where a volume belongs, and what others have noted on it.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct VolumePolicy {
    /// The pool that it is moving to.
    pub pool: Option<String>,
    /// The pool that it belongs in, unless it is moving to another; `None` in a record stored before version 6 of the rules.
    pub settled_pool: Option<String>,
    /// How many replicas it is to have; `None` in a record stored before version 6 of the rules, whose count is what it has.
    pub replicas: Option<u32>,
    /// How much data the backup holds that it is restored from; 0 if that is not known.
    pub restore_bytes: u64,
    /// It rather lacks a replica than have so many in one zone that it would stop without that zone.
    pub is_strict: bool,
    /// The node that its only replica has left for a drain, and goes back to.
    pub home: Option<NodeId>,
    /// The user's labels, the settings that are stored as labels, and [`cairn_api::notes`]. The catalogue's rules read some of Cairn's.
    pub labels: BTreeMap<String, String>,
    /// Its protection from mistakes.
    pub protection: Protection,
    /// Whose it is, and what its class has promised.
    pub terms: Terms,
    /// Where those have put it.
    pub tier: Tier,
    /// Which of its QoS limits were asked for.
    pub explicit: ExplicitLimits,
}

impl VolumePolicy {
    /// The pool that its replicas are to be in, if that is stored.
    pub fn wanted_pool(&self) -> Option<&str> {
        self.pool.as_deref().or(self.settled_pool.as_deref())
    }

    /// Whether it is on its way to no pool, or only back from its cold one.
    pub fn may_cool(&self) -> bool {
        self.pool.is_none() || self.pool == self.tier.warm_pool
    }

    /// Whether a replica may be in this zone.
    pub fn allows_zone(&self, zone: &str) -> bool {
        self.terms.zones.is_empty() || self.terms.zones.iter().any(|own| own == zone)
    }
}

/// What of a [`VolumePolicy`] is to be different; `None` leaves it as it is.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct PolicyChange {
    /// The pool that it is to move to.
    pub pool: Option<String>,
    /// Whether it is spread strictly.
    pub is_strict: Option<bool>,
    /// The node that it goes back to; nil for none.
    pub home: Option<NodeId>,
    /// Labels to set; an empty value removes one.
    pub labels: BTreeMap<String, String>,
}
