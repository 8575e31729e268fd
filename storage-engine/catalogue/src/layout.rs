//! Ranking disks for replica placement: the cluster's disks, what is planned on each, and the best one for another replica.
//!
//! The criteria are, in this order: the node is not being drained; the disk is not nearly full; its zone, then its rack, has the fewest
//! replicas of the same group; it has the most free space, in coarse steps; it gains new partners, but preferably none beyond
//! [`PARTNERS_MAX`]; it has the most free space exactly.
//!
//! **Partners** are disks that share a group. Bounding their number is the idea of copysets (Cidon et al., USENIX ATC 2013). If all
//! disks were partners, any two failures would cost some volume its quorum. If each had only two partners, a lost disk would be rebuilt
//! from only two.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use cairn_api::ids::{DiskId, NodeId};
use cairn_core::event::MemberKind;

use crate::catalogue::Catalogue;
use crate::indices::DiskLoad;
use crate::observation::Observation;
use crate::records::{DiskRecord, NodeRecord};
use crate::shape::WITNESS_POOL;

/// The number of other disks that a disk may share volumes with before placement avoids adding more.
pub(crate) const PARTNERS_MAX: usize = 24;
/// Free space is compared in this many steps of a disk's size. With less than one step free, a disk is nearly full.
const FREE_SPACE_STEPS: u64 = 20;

/// A disk that may take a replica, with its load. Moves in progress count as done.
#[derive(Debug)]
pub(crate) struct Candidate<'a> {
    pub(crate) node: &'a NodeRecord,
    pub(crate) disk: &'a DiskRecord,
    /// The disk's free space; 0 if it takes no replicas now.
    pub(crate) free_bytes: u64,
    /// The number of volumes whose first replica is here. That replica leads until the volume is attached.
    pub(crate) firsts: usize,
    pub(crate) partners: BTreeSet<DiskId>,
    /// The most data that the disk can store; its size if its engine does not report that.
    capacity_bytes: u64,
    promised_bytes: i128,
    replicas: usize,
}

impl Candidate<'_> {
    /// Bytes that are neither used nor provisioned. Negative on an overcommitted disk, which is still usable because
    /// volumes are thin.
    pub(crate) fn unprovisioned_bytes(&self) -> i128 {
        i128::from(self.free_bytes).min(i128::from(self.capacity_bytes) - self.promised_bytes)
    }

    pub(crate) const fn place(&self) -> (NodeId, DiskId) {
        (self.node.id, self.disk.id)
    }

    /// How many of `others` are in this disk's zone, and how many in its rack.
    pub(crate) fn shared(&self, others: &[&Self]) -> (usize, usize) {
        let in_zone = others.iter().filter(|other| other.node.zone() == self.node.zone());
        let in_rack = in_zone.clone().filter(|other| other.node.rack() == self.node.rack());
        (in_zone.count(), in_rack.count())
    }

    /// How many of `others` would be new partners beyond [`PARTNERS_MAX`] on either side, and how many are partners
    /// already.
    fn partnerships(&self, others: &[&Self]) -> (usize, usize) {
        let new = others.iter().filter(|other| !self.partners.contains(&other.disk.id));
        let beyond = new
            .clone()
            .filter(|other| self.partners.len().max(other.partners.len()) >= PARTNERS_MAX);
        (beyond.count(), others.len() - new.count())
    }
}

/// All disks of the cluster, as candidates for placement.
#[derive(Debug)]
pub(crate) struct Layout<'a> {
    pub(crate) disks: BTreeMap<DiskId, Candidate<'a>>,
    /// Whether the disks are in several zones. If not, a strict spread is over racks.
    has_zones: bool,
}

impl<'a> Layout<'a> {
    pub(crate) fn new(catalogue: &'a Catalogue, seen: &Observation) -> Self {
        let free: BTreeMap<DiskId, u64> = seen
            .nodes
            .iter()
            .flat_map(|report| &report.disks)
            .flatten()
            .copied()
            .collect();
        let mut disks: BTreeMap<DiskId, Candidate<'a>> = BTreeMap::new();
        let mut zones: BTreeSet<&str> = BTreeSet::new();
        let empty = DiskLoad::default();
        for node in catalogue.nodes.values() {
            for disk in &node.disks {
                let is_usable: bool =
                    catalogue.is_usable(disk) && !seen.isolated.contains(&node.id) && !seen.failing.contains(&disk.id);
                let free_bytes: u64 = free.get(&disk.id).copied().filter(|_| is_usable).unwrap_or(0);
                zones.extend(Some(node.zone()).filter(|zone| disk.takes_replicas() && !zone.is_empty()));
                let capacity_bytes: Option<u64> = seen.capacities.get(&disk.id).copied().filter(|bytes| *bytes > 0);
                let load: &DiskLoad = catalogue.volumes.totals().get(&disk.id).unwrap_or(&empty);
                let candidate = Candidate {
                    node,
                    disk,
                    free_bytes,
                    firsts: load.firsts,
                    partners: load.partners.keys().copied().collect(),
                    capacity_bytes: capacity_bytes.unwrap_or(disk.size_bytes),
                    promised_bytes: load.promised_bytes,
                    replicas: load.planned,
                };
                disks.insert(disk.id, candidate);
            }
        }
        Self {
            disks,
            has_zones: zones.len() > 1,
        }
    }

    /// Counts a replica of a volume of this size on a disk, beside others of the same volume.
    pub(crate) fn add(&mut self, disk: DiskId, beside: &[DiskId], size_bytes: u64) {
        for other in beside {
            if let Some(other) = self.disks.get_mut(other) {
                other.partners.insert(disk);
            }
        }
        if let Some(own) = self.disks.get_mut(&disk) {
            own.partners.extend(beside);
            own.promised_bytes += i128::from(size_bytes);
            own.replicas += 1;
            own.firsts += usize::from(beside.is_empty());
        }
    }

    pub(crate) fn get(&self, disks: &[DiskId]) -> Vec<&Candidate<'a>> {
        disks.iter().filter_map(|disk| self.disks.get(disk)).collect()
    }

    /// The disks that take replicas, on other nodes than those of `beside`.
    pub(crate) fn candidates(&self, beside: &[&Candidate<'a>]) -> Vec<&Candidate<'a>> {
        let usable = self.disks.values().filter(|own| own.free_bytes > 0);
        usable
            .filter(|own| beside.iter().all(|other| other.node.id != own.node.id))
            .collect()
    }

    /// The kind of failure domain that a strict spread uses.
    pub(crate) const fn domain_kind(&self) -> &'static str {
        if self.has_zones { "zone" } else { "rack" }
    }

    /// Whether a volume of `replicas` replicas, with one on `own` and the others on `beside`, keeps its quorum without
    /// the zone or rack of `own`.
    pub(crate) fn is_spread(&self, own: &Candidate<'a>, beside: &[&Candidate<'a>], replicas: usize) -> bool {
        let (in_zone, in_rack) = own.shared(beside);
        let (name, shared) = if self.has_zones {
            (own.node.zone(), in_zone)
        } else {
            (own.node.rack(), in_rack)
        };
        replicas == 1 || !name.is_empty() && (shared + 1) * 2 < replicas
    }
}

/// Whether a member of this kind may be on a disk of the pool `own`, if its volume belongs in `pool`.
pub(crate) fn is_in_pool(kind: MemberKind, own: &str, pool: &str) -> bool {
    own == pool || (kind == MemberKind::Witness && own == WITNESS_POOL)
}

/// Narrows the candidates for a witness to the witness pool, if one of its disks gives the best possible spread.
pub(crate) fn prefer_witness_pool<'a>(candidates: &mut Vec<&Candidate<'a>>, beside: &[&Candidate<'a>]) {
    let rank = |own: &Candidate<'a>| (own.node.drain.is_requested(), own.shared(beside));
    let best = candidates.iter().map(|own| rank(own)).min();
    if candidates
        .iter()
        .any(|own| own.disk.pool == WITNESS_POOL && Some(rank(own)) == best)
    {
        candidates.retain(|own| own.disk.pool == WITNESS_POOL);
    }
}

/// The best candidate for a replica whose peers are on `beside`. Ids break ties, so equal input gives equal results.
pub(crate) fn best<'l, 'a>(candidates: &[&'l Candidate<'a>], beside: &[&Candidate<'a>]) -> Option<&'l Candidate<'a>> {
    let emptiest = candidates.iter().max_by_key(|own| own.unprovisioned_bytes())?;
    let step_bytes = i128::from(emptiest.disk.size_bytes / FREE_SPACE_STEPS).max(1);
    candidates.iter().copied().min_by_key(|own| {
        let (beyond, known) = own.partnerships(beside);
        let drain = (
            own.node.drain.retires(),
            own.node.drain.is_permitted,
            own.node.drain.is_requested(),
        );
        let is_nearly_full = own.free_bytes < own.disk.size_bytes / FREE_SPACE_STEPS;
        let steps: i128 = (emptiest.unprovisioned_bytes() - own.unprovisioned_bytes()) / step_bytes;
        let exactly = (Reverse(own.unprovisioned_bytes()), own.replicas, own.place());
        (drain, is_nearly_full, own.shared(beside), steps, beyond, known, exactly)
    })
}
