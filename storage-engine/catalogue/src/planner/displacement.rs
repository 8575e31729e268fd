//! Which snapshot in the bin is purged to free a snapshot slot for a new one, or for recovery points.
//!
//! A deletion into the bin takes no new slot, so it is never refused for lack of one. The command that needs a slot is
//! tried first, so that nothing is purged for one that is refused for another reason.
//!
//! A volume's leader takes recovery points without the catalogue, so they cannot ask for a slot. The bin leaves their
//! slots free instead.

use std::collections::BTreeMap;

use cairn_api::history::SNAPSHOTS_BESIDE_POINTS;
use cairn_api::ids::GroupId;
use cairn_core::SNAPSHOTS_MAX;

use crate::catalogue::Catalogue;
use crate::change::{Change, Refusal, preview};
use crate::commands::deletion::is_needed;
use crate::records::{SnapshotPhase, SnapshotRecord};
use crate::undo::{Binned, Item};
use crate::{Command, decide};

/// The snapshots that must be gone before `command` fits within the snapshot limit. Empty if it would be refused
/// anyway.
pub fn displaced<'a>(catalogue: &'a Catalogue, command: &Command) -> Vec<&'a SnapshotRecord> {
    if !matches!(decide(catalogue, command), Err(Refusal::Precondition(_))) {
        return Vec::new();
    }
    let mut leaving: Vec<&SnapshotRecord> = catalogue
        .volumes
        .values()
        .filter(|volume| catalogue.snapshots_of(volume.group).count() >= SNAPSHOTS_MAX)
        .filter_map(|volume| next_to_leave(catalogue, volume.group))
        .collect();
    if leaving.is_empty() {
        return leaving;
    }
    let changes: Vec<Change> = decide(&without(catalogue, &leaving), command)
        .map(|(_, changes)| changes)
        .unwrap_or_default();
    leaving.retain(|old| {
        changes
            .iter()
            .any(|change| matches!(change, Change::Snapshot(new) if new.group == old.group))
    });
    leaving
}

/// A snapshot that is already being deleted, or else the oldest one in the bin that no clone needs.
fn next_to_leave(catalogue: &Catalogue, group: GroupId) -> Option<&SnapshotRecord> {
    let is_leaving = |own: &SnapshotRecord| own.phase == SnapshotPhase::Deleting;
    catalogue
        .snapshots_of(group)
        .filter(|own| is_leaving(own) || (own.binned.is_some() && !is_needed(catalogue, group, own.id)))
        .min_by_key(|own| (!is_leaving(own), own.binned))
}

/// The snapshots in the bin that use slots needed for recovery points: the oldest ones that no clone needs.
pub fn crowding_points(catalogue: &Catalogue) -> Vec<(Binned, Item)> {
    let mut excess: BTreeMap<GroupId, usize> = BTreeMap::new();
    let mut entries: Vec<(Binned, Item)> = catalogue.bin();
    entries.retain(|(_, item)| {
        let group: GroupId = item.group;
        let left: &mut usize = excess
            .entry(group)
            .or_insert_with(|| excess_beside_points(catalogue, group));
        let leaves: bool = *left > 0 && item.snapshot.is_some_and(|id| !is_needed(catalogue, group, id));
        *left -= usize::from(leaves);
        leaves
    });
    entries
}

/// How many slots for recovery points a volume's snapshots use, not counting those being deleted. A deleted volume
/// needs no slots.
fn excess_beside_points(catalogue: &Catalogue, group: GroupId) -> usize {
    let volume = catalogue.volumes.get(&group);
    if volume.is_none_or(|own| own.hidden || own.policy.protection.points != Some(true)) {
        return 0;
    }
    let staying = catalogue
        .snapshots_of(group)
        .filter(|own| own.phase != SnapshotPhase::Deleting);
    staying.count().saturating_sub(SNAPSHOTS_BESIDE_POINTS)
}

/// The catalogue as it is once these snapshots are gone.
pub fn without(catalogue: &Catalogue, snapshots: &[&SnapshotRecord]) -> Catalogue {
    let changes: Vec<Change> = snapshots
        .iter()
        .map(|own| Change::ForgetSnapshot(own.group, own.id))
        .collect();
    preview(catalogue, &changes)
}
