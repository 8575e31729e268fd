//! Purges the bin: the meta leader what has expired, and each engine what its own disks need space from.
//!
//! A write waits three seconds for space by default, so an engine looks at its disks more often than the planner could ask it.

use std::collections::BTreeMap;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use cairn_api::control as api;
use cairn_api::history::Point;
use cairn_api::ids::{DiskId, GroupId, LogIndex};
use cairn_api::units::BLOCK_BYTES;
use cairn_catalogue::bin::{Expiry, evict, shortfall};
use cairn_catalogue::{Binned, Catalogue, Item, SnapshotPhase};
use cairn_core::event::{Command, CommandReply, SpaceStatus};
use cairn_core::map::SnapshotSpace;
use tokio::time::Instant;
use tonic::Request;

use super::watch::Task;
use crate::clock::now_unix_s;
use crate::disks::{DiskThread, ask};
use crate::peers::purge;
use crate::state::Engine;

const TIMEOUT: Duration = Duration::from_secs(1);
/// How often a disk's part of the bin is measured while the bin is the same and space is plentiful.
const MEASURE_PAUSE: Duration = Duration::from_secs(3);

type Entry = (Binned, Item);

#[derive(Default)]
pub(super) struct BinDriver {
    expiry: Expiry,
    /// The bin at a revision of the catalogue.
    known: (LogIndex, Vec<Entry>),
    expired_at: Option<Instant>,
    /// And whether the disk had anything of the bin.
    measured_at: BTreeMap<DiskId, (Instant, bool)>,
}

/// What a disk holds for the bin, in blocks.
#[derive(Default)]
struct Holdings {
    /// What purging each entry may free. Less is found out, and made up for, by the next pass.
    entries: BTreeMap<Entry, u64>,
    /// What all of them free at least.
    reclaimable: u64,
    /// What its replicas store or wait for, without what is being freed already, and without points, which give way first.
    needed: u64,
    /// What recovery points keep.
    points: u64,
}

impl Task for BinDriver {
    const BUSY_PAUSE: Duration = Duration::from_millis(250);
    const IDLE_PAUSE: Duration = Duration::from_secs(2);

    async fn pass(&mut self, engine: &Arc<Engine>) -> bool {
        let view: Arc<Catalogue> = engine.meta.view();
        if self.known.0 != view.applied
            && std::mem::replace(&mut self.known, (view.applied, view.bin())).1 != self.known.1
        {
            (self.measured_at, self.expired_at) = Default::default();
        }
        let is_empty: bool = self.known.1.is_empty();
        for (disk, thread) in engine.disks.serving() {
            if !thread.is_unresponsive() && (!is_empty || thread.stats().bin_bytes > 0) {
                let entries: Vec<Entry> = self
                    .look_at(&engine.meta.view(), disk, &thread)
                    .await
                    .unwrap_or_default();
                request(engine, entries, "a disk needs the space").await;
            }
        }
        if !is_empty && engine.meta.is_leader() && self.expired_at.is_none_or(|at| at.elapsed() >= MEASURE_PAUSE) {
            self.expired_at = Some(Instant::now());
            request(
                engine,
                self.expiry.due(&view, now_unix_s(), engine.planning.now()),
                "it has expired, or exceeds a limit",
            )
            .await;
        }
        !is_empty
    }
}

impl BinDriver {
    /// The entries that have to go for this disk.
    async fn look_at(&mut self, view: &Catalogue, disk: DiskId, thread: &Arc<dyn DiskThread>) -> Option<Vec<Entry>> {
        let Ok(CommandReply::Space(space)) = ask(thread, Command::Space, TIMEOUT).await else {
            return None;
        };
        let is_short: bool = missing(&space, space.live_blocks) > 0;
        if self
            .measured_at
            .get(&disk)
            .is_some_and(|(at, has_any)| at.elapsed() < MEASURE_PAUSE && !(is_short && *has_any))
        {
            return None;
        }
        // Unless space is needed, only what the bin holds is of interest.
        let is_needed: bool = is_short || space.starved > 0;
        let binned: BTreeSet<GroupId> = self.known.1.iter().map(|(_, item)| item.group).collect();
        let held: Holdings = measure(
            view,
            thread,
            if is_needed {
                Command::Inspect
            } else {
                Command::InspectOnly(binned.into_iter().collect())
            },
        )
        .await?;
        self.measured_at
            .insert(disk, (Instant::now(), !held.entries.is_empty()));
        thread.set_bin_bytes(held.reclaimable * BLOCK_BYTES, space);
        let wanted_blocks: u64 = missing(&space, held.needed).div_ceil(BLOCK_BYTES);
        Some(evict(view, held.entries, wanted_blocks))
    }
}

fn missing(space: &SpaceStatus, data_blocks: u64) -> u64 {
    shortfall(
        space.capacity_bytes(),
        (data_blocks + space.charged_blocks + space.transfer_blocks) * BLOCK_BYTES,
    )
}

async fn measure(view: &Catalogue, thread: &Arc<dyn DiskThread>, inspection: Command) -> Option<Holdings> {
    let Ok(CommandReply::Groups(groups)) = ask(thread, inspection, TIMEOUT).await else {
        return None;
    };
    let mut held: Holdings = Holdings::default();
    // Points make no space for a replica that is being rebuilt.
    let is_lacking: bool = groups.iter().any(|status| status.lacking_blocks > 0);
    for status in groups {
        let group: GroupId = status.spec.group;
        if view.is_forgotten(group) || view.volumes.get(&group).is_some_and(|volume| volume.deleting) {
            continue;
        }
        let stored: u64 = status.space.allocated + status.space.snapshots;
        held.needed += stored + status.lacking_blocks;
        if view.is_only_binned(group) {
            held.entries.extend(view.bin_of(group).map(|entry| (entry, 0)));
            held.entries.extend(view.bin_of(group).max().map(|last| (last, stored)));
            held.reclaimable += stored;
        } else if status.history.oldest_point_unix_s.is_some()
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
    held.needed = held.needed.saturating_sub(if is_lacking { 0 } else { held.points });
    Some(held)
}

/// `counted` is what the snapshots kept a moment before they were listed. One that was deleted in between is not needed either.
fn count_snapshots(view: &Catalogue, group: GroupId, counted: u64, snapshots: &[SnapshotSpace], held: &mut Holdings) {
    let listed: u64 = snapshots.iter().map(|own| own.kept).sum();
    held.needed = held.needed.saturating_sub(counted.saturating_sub(listed));
    // What a snapshot shares with older ones is freed only if those go too.
    let mut has_heir: bool = false;
    for own in snapshots {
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
                    own.kept,
                );
                held.reclaimable += blocks;
            }
            _ => has_heir = true,
        }
    }
}

async fn request(engine: &Arc<Engine>, entries: Vec<Entry>, reason: &str) {
    let view: Arc<Catalogue> = engine.meta.view();
    for entry in entries.into_iter().filter_map(|own| purge::entry(&view, own)) {
        match purge::empty_bin(engine, Request::new(api::BinEntries { entries: vec![entry] })).await {
            Ok(purged) => purged
                .get_ref()
                .entries
                .iter()
                .for_each(|own| report(engine, own, reason)),
            Err(status) => return tracing::warn!(%status, reason, "cannot purge the bin"),
        }
    }
}

fn report(engine: &Engine, own: &api::BinEntry, reason: &str) {
    if own.until_unix_s > now_unix_s() {
        engine.metrics.bin_purged_early.fetch_add(1, Ordering::Relaxed);
        tracing::warn!(
            own.volume,
            own.snapshot,
            own.tenant,
            own.claim,
            reason,
            "purged from the bin before its time"
        );
    } else {
        tracing::info!(own.volume, own.snapshot, reason, "purged from the bin");
    }
}

#[cfg(test)]
mod tests {
    use cairn_api::ids::SnapshotId;

    use super::*;

    #[test]
    fn a_snapshot_that_is_deleted_during_a_measurement_pushes_nothing_else_out() {
        let left: SnapshotSpace = SnapshotSpace {
            id: SnapshotId(1),
            at: LogIndex(5),
            size_blocks: 100,
            kept: 10,
            exclusive: 10,
        };
        for (counted, needed) in [(80, 30), (10, 100), (4, 100)] {
            let mut held: Holdings = Holdings {
                needed: 100,
                ..Holdings::default()
            };
            count_snapshots(&Catalogue::default(), GroupId(2), counted, &[left], &mut held);
            assert_eq!(held.needed, needed);
        }
    }
}
