//! What the manual says of volumes, as plain values. It shares no code with the product.
//!
//! The model does not decide every refusal. It says what a step has done if it succeeded ([`Model::after`]), and which steps must
//! succeed ([`Model::promises`]). A refusal changes nothing. Where the manual allows several results,
//! it returns all, and the next observation drops the wrong ones.

mod bin;
mod copies;
mod effects;
mod promises;
mod states;

use std::collections::{BTreeMap, BTreeSet};

pub(crate) use self::states::State;
use crate::image::{Image, Writes};
use crate::setting::{Setting, Settings};
use crate::step::{Name, Operation, Site, Step};

/// How many results a step has at most.
const CHOICES: usize = 2;

/// Where a volume's data is.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Content {
    Whole,
    Asleep,
    Waking,
    Restoring,
    /// A standby whose worker has begun a round, and was killed.
    MidRound,
}

/// Who keeps other clients from writing.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Holder {
    Nobody,
    Client,
    Fence,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Role {
    None,
    /// It has its own clients' writes.
    Primary,
    /// It has a round.
    Standby,
}

/// The command that made a volume, which `--keep-existing` compares.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Origin {
    Created,
    Cloned(Name, Option<Name>),
    Restored(u32),
    Copied,
}

/// What a clone, a backup or a round takes from a volume.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Data {
    pub(crate) image: Image,
    pub(crate) is_encrypted: bool,
    pub(crate) settings: Settings,
    has_full_labels: bool,
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Volume {
    pub(crate) data: Data,
    pub(crate) replicas: usize,
    pub(crate) content: Content,
    pub(crate) holder: Holder,
    pub(crate) is_exported: bool,
    pub(crate) role: Role,
    pub(crate) snapshots: BTreeMap<Name, Image>,
    /// Content that a forced failover has left behind. It must be in a snapshot.
    pub(crate) diverged: BTreeSet<Writes>,
    binned_snapshots: Vec<bin::BinnedSnapshot>,
    origin: Origin,
    has_slept: bool,
    was_copied: bool,
    was_salvaged: bool,
}

impl Volume {
    fn new(data: Data, replicas: usize, origin: Origin) -> Self {
        Self {
            data,
            replicas,
            content: Content::Whole,
            holder: Holder::Nobody,
            is_exported: false,
            role: Role::None,
            snapshots: BTreeMap::new(),
            diverged: BTreeSet::new(),
            binned_snapshots: Vec::new(),
            origin,
            has_slept: false,
            was_copied: false,
            was_salvaged: false,
        }
    }

    /// Whether any client may use it now.
    fn is_free(&self) -> bool {
        self.content == Content::Whole && self.holder == Holder::Nobody && !self.is_exported
    }

    fn has_tenant(&self) -> bool {
        self.data.settings.contains_key(&Setting::Tenant)
    }

    fn uses_bin(&self) -> bool {
        let retention: Option<&String> = self.data.settings.get(&Setting::Bin);
        retention.is_none_or(|seconds| seconds != "0")
    }
}

#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Cluster {
    pub(crate) volumes: BTreeMap<Name, Volume>,
    /// Oldest first.
    deleted: Vec<bin::Deleted>,
    /// Whether the tenant's quota is zero volumes and zero snapshots.
    has_quota: bool,
}

impl Cluster {
    /// Whether a quota refuses new volumes and snapshots like this one.
    pub(crate) fn limits(&self, volume: &Volume) -> bool {
        self.has_quota && volume.has_tenant()
    }

    /// The volumes that a copy has, or has left behind.
    pub(crate) fn copied(&self) -> Vec<Name> {
        let volumes = self.volumes.iter().filter(|(_, volume)| volume.role != Role::None);
        volumes.map(|(name, _)| *name).collect()
    }
}

#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Model {
    clusters: [Cluster; 2],
    /// By the name of their volume, and their number.
    pub(crate) backups: BTreeMap<(Name, u32), Data>,
    copy: Option<copies::Replication>,
    /// All that any round has had.
    sent: BTreeSet<Writes>,
}

impl Model {
    pub(crate) const fn at(&self, site: Site) -> &Cluster {
        &self.clusters[site as usize]
    }

    pub(crate) const fn at_mut(&mut self, site: Site) -> &mut Cluster {
        &mut self.clusters[site as usize]
    }

    pub(crate) fn volume(&self, step: &Step) -> Option<&Volume> {
        self.at(step.site).volumes.get(step.volume)
    }

    /// What may hold after the step has succeeded: nothing, if it must be refused.
    pub(crate) fn after(&self, step: &Step) -> BTreeSet<Self> {
        let apply = |choice: usize| {
            let mut next: Self = self.clone();
            next.apply(step, choice).map(|()| next)
        };
        (0..CHOICES).filter_map(apply).collect()
    }

    /// A kill may come before or after the step's effect, a client that never connects loses its volume after a while, and a request
    /// for data in a backup times out.
    pub(crate) fn depends_on_timing(&self, step: &Step) -> bool {
        let is_client: bool = matches!(step.operation, Operation::Write | Operation::Trim | Operation::Export);
        let waits = |volume: &Volume| volume.holder == Holder::Client || volume.content != Content::Whole;
        step.kill_after_ms.is_some()
            || matches!(step.operation, Operation::Salvage | Operation::Drain)
            || (is_client && self.volume(step).is_some_and(waits))
    }

    /// Whether the step needs a complete round, and so waits until it times out.
    pub(crate) fn waits_for_round(&self, step: &Step) -> bool {
        matches!(
            step.operation,
            Operation::Snapshot | Operation::Clone | Operation::BackUp
        ) && self.volume(step).is_some_and(|own| own.content == Content::MidRound)
            && self.after(step).is_empty()
    }

    pub(crate) fn is_changed_by(&self, step: &Step) -> bool {
        self.after(step).iter().any(|next| next != self)
    }

    /// What may hold after admitted work has failed or was interrupted: the step may have its first result. A client's connection has
    /// woken its volume, or a copy's worker has matched the fences to its role.
    pub(crate) fn after_failure(&self, step: &Step) -> [Self; 2] {
        let mut next: Self = self.clone();
        match step.operation {
            Operation::Write | Operation::Trim => next.wake_for_client(step),
            operation if operation.is_of_copy() => next.match_fences_to_role(step),
            _ => {}
        }
        [self.clone(), next]
    }
}
