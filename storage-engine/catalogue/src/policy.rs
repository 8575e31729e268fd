//! Administrators' input to the planner: a node's failure domain and drain requests, and a volume's placement policy.

use std::collections::BTreeMap;

use cairn_api::ids::NodeId;
use cairn_api::labels::EVICTING_HOLDER;

use crate::undo::Protection;
use crate::wire::{ExplicitLimits, Terms, Tier};

/// A node's failure domain. Nodes without a zone count as one zone, and within a zone those without a rack as one rack.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Domain {
    /// The node's zone; empty for none.
    pub zone: String,
    /// The node's rack; empty for none.
    pub rack: String,
}

/// A request to take a node offline.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct DrainRequest {
    /// Whether the node leaves permanently, and so is emptied first.
    pub retires: bool,
    /// How long the request lasts unless it is renewed.
    pub valid_s: u32,
}

/// A node's drain requests, and whether its drain is approved.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Drain {
    /// The requests, by the requester's name.
    pub requests: BTreeMap<String, DrainRequest>,
    /// Whether the drain is approved: the node may stop at any moment, because no quorum depends on it.
    pub is_permitted: bool,
}

impl Drain {
    /// Whether the node has any drain request.
    pub fn is_requested(&self) -> bool {
        !self.requests.is_empty()
    }

    /// Whether the node leaves permanently.
    pub fn retires(&self) -> bool {
        self.requests.values().any(|request| request.retires)
    }

    /// Whether the node's deletion is waiting for its retirement, so that it is emptied before other retiring nodes.
    pub fn is_awaited(&self) -> bool {
        self.requests
            .get(EVICTING_HOLDER)
            .is_some_and(|request| request.retires)
    }
}

/// A volume's placement policy, settings and labels.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct VolumePolicy {
    /// The pool that the volume is moving to.
    pub pool: Option<String>,
    /// The volume's pool, unless it is moving to another; `None` in a record from before version 6 of the rules.
    pub settled_pool: Option<String>,
    /// The volume's replica count; `None` in a record from before version 6 of the rules, whose present replicas count.
    pub replicas: Option<u32>,
    /// The amount of data in the backup that the volume is restored from; 0 if unknown.
    pub restore_bytes: u64,
    /// Whether the volume stays degraded rather than have a quorum depend on one zone.
    pub is_strict: bool,
    /// The node that the volume's only replica has left for a drain, and returns to.
    pub home: Option<NodeId>,
    /// The user's labels, the settings that are stored as labels, and [`cairn_api::notes`]. The catalogue's rules read
    /// some of Cairn's.
    pub labels: BTreeMap<String, String>,
    /// The volume's settings for the bin, recovery points and reverts.
    pub protection: Protection,
    /// The volume's tenant, allowed zones, data locality and tiering settings.
    pub terms: Terms,
    /// Whether tiering has moved the volume to its cold pool, or put it to sleep.
    pub tier: Tier,
    /// Which QoS limits were set explicitly, and so do not follow the tenant's defaults.
    pub explicit: ExplicitLimits,
}

impl VolumePolicy {
    /// The pool that the volume's replicas should be in, if one is stored.
    pub fn wanted_pool(&self) -> Option<&str> {
        self.pool.as_deref().or(self.settled_pool.as_deref())
    }

    /// Whether the volume may move to its cold pool: it is not moving between pools, except back from the cold one.
    pub fn may_cool(&self) -> bool {
        self.pool.is_none() || self.pool == self.tier.warm_pool
    }

    /// Whether a replica may be in this zone.
    pub fn allows_zone(&self, zone: &str) -> bool {
        self.terms.zones.is_empty() || self.terms.zones.iter().any(|own| own == zone)
    }
}

/// A change of a [`VolumePolicy`]. `None` leaves a setting as it is.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct PolicyChange {
    /// The pool to move the volume to.
    pub pool: Option<String>,
    /// Whether the volume's replicas must be spread over zones or racks.
    pub is_strict: Option<bool>,
    /// The node that the volume's only replica returns to after a drain; nil for none.
    pub home: Option<NodeId>,
    /// Labels to set; an empty value removes one.
    pub labels: BTreeMap<String, String>,
}
