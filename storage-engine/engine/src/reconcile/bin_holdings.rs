//! Measures how much of a disk the recycle bin takes, and how much is in use apart from what is already being freed.

use std::collections::BTreeMap;
use std::sync::Arc;

use cairn_api::history::Point;
use cairn_api::ids::{GroupId, ReplicaId};
use cairn_catalogue::{Binned, Catalogue, Item, MoveStep, SnapshotPhase, VolumeRecord, donors};
use cairn_core::event::{Command, CommandReply};
use cairn_core::map::SnapshotSpace;

use super::bin::TIMEOUT;
use crate::disks::{DiskThread, ask};

/// A disk's space usage by kind, in blocks.
#[derive(Default)]
pub(super) struct Holdings {
    /// The most that purging each entry of the bin may free. If it frees less, the next pass evicts more.
    pub(super) entries: BTreeMap<(Binned, Item), u64>,
    /// Like `entries`, for volumes whose local replicas are being removed or are fenced, or whose moves are about to
    /// end.
    pub(super) leaving: BTreeMap<(Binned, Item), u64>,
    /// The least that purging all entries would free.
    pub(super) reclaimable: u64,
    /// What the disk's replicas store, without what is already being freed.
    pub(super) needed: u64,
    /// The part of `needed` that recovery points keep.
    pub(super) points: u64,
    /// The part of `needed` in replicas that a salvage has fenced.
    pub(super) fenced: u64,
}

pub(super) async fn measure(view: &Catalogue, thread: &Arc<dyn DiskThread>, inspection: Command) -> Option<Holdings> {
    let Ok(CommandReply::Groups(groups)) = ask(thread, inspection, TIMEOUT).await else {
        return None;
    };
    let mut held = Holdings::default();
    for status in groups {
        let group: GroupId = status.spec.group;
        if view.is_forgotten(group) || view.volumes.get(&group).is_some_and(|volume| volume.deleting) {
            continue;
        }
        let stored: u64 = status.space.allocated + status.space.snapshots;
        let is_fenced: bool = (view.volumes.get(&group)).is_some_and(|volume| donors::is_fenced(volume, &status));
        held.fenced += stored * u64::from(is_fenced);
        if view.is_only_binned(group) {
            let stays: bool = (view.volumes.get(&group)).is_some_and(|volume| is_staying(volume, status.replica));
            let entries = if stays { &mut held.entries } else { &mut held.leaving };
            entries.extend(view.bin_of(group).max().map(|last| (last, stored)));
            // A fenced replica is dropped only on demand, so until then its space counts as needed.
            held.needed += stored * u64::from(stays || is_fenced);
            held.reclaimable += stored;
            continue;
        }
        held.needed += stored;
        if status.history.oldest_point_unix_s.is_some()
            || view
                .snapshots_of(group)
                .any(|own| own.binned.is_some() || own.phase == SnapshotPhase::Deleting)
        {
            let Ok(CommandReply::Snapshots(snapshots)) = ask(thread, Command::Snapshots(group), TIMEOUT).await else {
                return None;
            };
            count_snapshots(view, group, status.space.snapshots, &snapshots, &mut held);
        }
    }
    Some(held)
}

/// Whether a replica is not about to leave. While a move changes voters, no replica can be shed, so its end is waited
/// for like a removal.
fn is_staying(volume: &VolumeRecord, replica: ReplicaId) -> bool {
    let changes = &volume.member_changes;
    volume.members_and_coming().any(|member| member.replica == replica)
        && changes.departing.iter().all(|member| member.replica != replica)
        && changes.moves.iter().all(|own| own.step < MoveStep::Switch)
}

/// Adds a volume's snapshots to `held`. `counted` is their size just before they were listed, so that one deleted in
/// between is subtracted.
fn count_snapshots(view: &Catalogue, group: GroupId, counted: u64, snapshots: &[SnapshotSpace], held: &mut Holdings) {
    let listed: u64 = snapshots.iter().map(|own| own.kept).sum();
    held.needed = held.needed.saturating_sub(counted.saturating_sub(listed));
    // What a snapshot shares with older ones is freed only if those go too.
    let (mut has_heir, mut older_stays): (bool, bool) = (false, false);
    for own in snapshots {
        let at_most: u64 = if std::mem::take(&mut older_stays) {
            own.exclusive
        } else {
            own.kept
        };
        let blocks: u64 = if has_heir { own.exclusive } else { own.kept };
        match view
            .snapshots
            .get(&(group, own.id))
            .map(|record| (record.phase, record.binned))
        {
            Some((SnapshotPhase::Deleting, _)) => held.needed = held.needed.saturating_sub(own.kept),
            None if Point::of(own.id).is_some() => (held.points, has_heir) = (held.points + own.kept, true),
            Some((_, Some(binned))) => {
                held.entries.insert(
                    (
                        binned,
                        Item {
                            group,
                            snapshot: Some(own.id),
                        },
                    ),
                    at_most,
                );
                held.reclaimable += blocks;
            }
            _ => (has_heir, older_stays) = (true, true),
        }
    }
}

#[cfg(test)]
mod tests {
    use cairn_api::ids::{LogIndex, SnapshotId};

    use super::*;

    #[test]
    fn a_snapshot_that_is_deleted_during_a_measurement_pushes_nothing_else_out() {
        let left = SnapshotSpace {
            id: SnapshotId(1),
            at: LogIndex(5),
            size_blocks: 100,
            kept: 10,
            exclusive: 10,
            is_outdated: true,
        };
        for (counted, needed) in [(80, 30), (10, 100), (4, 100)] {
            let mut held = Holdings {
                needed: 100,
                ..Holdings::default()
            };
            count_snapshots(&Catalogue::default(), GroupId(2), counted, &[left], &mut held);
            assert_eq!(held.needed, needed);
        }
    }
}
