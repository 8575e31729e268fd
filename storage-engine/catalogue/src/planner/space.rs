//! Space accounting: how much unfinished work will still write to each disk.
//!
//! Nothing is reserved on a disk, and only a restore's size is stored. The amounts are derived from the catalogue and
//! from what the replicas contain now, so no crash or cancellation can leak a reservation.
//!
//! | work | still needs |
//! |---|---|
//! | a replica that is being copied | what the group stores, minus what has arrived |
//! | a clone that is not flattened | what it inherits, minus what it contains, on each of its disks |
//! | a restore | the backup's data, minus what the volume contains, on each of its disks |
//!
//! What a clone inherits is an upper bound: replicas report the data of all snapshots of a volume together, not of each
//! one.

use std::collections::BTreeMap;

use cairn_api::ids::DiskId;

use crate::catalogue::Catalogue;
use crate::group::Group;
use crate::observation::{Observation, ReplicaReport};
use crate::records::VolumeRecord;

/// Bytes that are still to be written, by disk.
#[derive(Default)]
pub(super) struct Owed {
    copying: BTreeMap<DiskId, u64>,
    filling: BTreeMap<DiskId, u64>,
}

impl Owed {
    pub(super) fn new(catalogue: &Catalogue, seen: &Observation) -> Self {
        let mut owed = Self::default();
        for group in catalogue.groups() {
            for member in group.coming().filter(|member| !member.is_witness()) {
                let arrived: u64 = seen.replicas.get(&member.replica).map_or(0, |own| own.stored_bytes);
                *owed.copying.entry(member.disk).or_default() += seen.stored_bytes(&group).saturating_sub(arrived);
            }
            let unfilled: u64 = unfilled_bytes(catalogue, seen, &group);
            for member in group.planned().filter(|member| unfilled > 0 && !member.is_witness()) {
                *owed.filling.entry(member.disk).or_default() += unfilled;
            }
        }
        owed
    }

    /// Counts one more replica of the group on a disk.
    pub(super) fn add(&mut self, catalogue: &Catalogue, seen: &Observation, group: &Group<'_>, disk: DiskId) {
        *self.copying.entry(disk).or_default() += seen.stored_bytes(group);
        *self.filling.entry(disk).or_default() += unfilled_bytes(catalogue, seen, group);
    }

    /// The bytes that moves have yet to write to the disk.
    pub(super) fn copying(&self, disk: DiskId) -> u64 {
        self.copying.get(&disk).copied().unwrap_or(0)
    }

    /// The bytes that moves, clones and restores have yet to write to the disk.
    pub(super) fn all(&self, disk: DiskId) -> u64 {
        self.copying(disk) + self.filling.get(&disk).copied().unwrap_or(0)
    }
}

/// What each replica of a clone or of a restored volume has yet to receive.
pub(super) fn unfilled_bytes(catalogue: &Catalogue, seen: &Observation, group: &Group<'_>) -> u64 {
    group.volume.map_or(0, |volume| unfilled(catalogue, seen, volume))
}

fn unfilled(catalogue: &Catalogue, seen: &Observation, volume: &VolumeRecord) -> u64 {
    let Some(origin) = volume.origin.as_ref().filter(|origin| !origin.is_whole()) else {
        return 0;
    };
    let all: u64 = match volume.reads_from().and_then(|source| catalogue.volumes.get(&source)) {
        Some(source) => inherited_bytes(catalogue, seen, source, origin.name.contains('@')),
        // No worker fills a volume that sleeps or is in the bin.
        None if volume.policy.tier.is_asleep || volume.hidden => 0,
        None => volume.policy.restore_bytes,
    };
    all.min(origin.size_bytes)
        .saturating_sub(most(seen, volume, |own| own.allocated_bytes))
}

/// What a clone of a snapshot of `source`, or of its present content, copies at most.
pub(super) fn inherited_bytes(
    catalogue: &Catalogue,
    seen: &Observation,
    source: &VolumeRecord,
    is_of_snapshot: bool,
) -> u64 {
    let own: u64 = most(seen, source, |own| {
        if is_of_snapshot {
            own.snapshotted_bytes
        } else {
            own.allocated_bytes
        }
    });
    own + unfilled(catalogue, seen, source)
}

fn most(seen: &Observation, volume: &VolumeRecord, bytes: impl Fn(&ReplicaReport) -> u64) -> u64 {
    let reports = volume
        .replicas
        .iter()
        .filter_map(|replica| seen.replicas.get(&replica.id));
    reports.map(bytes).max().unwrap_or(0)
}
