//! Frees space from the recycle bin. The meta leader purges what has expired, and each engine evicts what writes or
//! rebuilds need on its own disks. [`cairn_catalogue::bin`] explains why that is safe.
//!
//! A report that a write waits may be older than the last eviction. So it only starts a measurement, and what is being freed already
//! counts as free. If that does not happen in time, as for a replica that its volume has no quorum to remove, it stops counting.
//!
//! Replicas that a salvage has fenced yield to the same demand, after the bin. [`super::donors`] drops them.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use cairn_api::control as api;
use cairn_api::features::Feature;
use cairn_api::ids::{DiskId, GroupId, LogIndex};
use cairn_api::units::BLOCK_BYTES;
use cairn_catalogue::bin::{Eviction, Expiry, choose_evictions, last_deletions};
use cairn_catalogue::planner::displacement::crowding_points;
use cairn_catalogue::{Binned, Catalogue, Item, donors};
use cairn_core::event::{BIN_WAIT, Command, CommandReply, Shortages, SpaceStatus, Waiter};
use tokio::time::{Instant, timeout};
use tonic::Request;

use super::bin_holdings::{Holdings, measure};
use super::task::Task;
use crate::clock::now_unix_s;
use crate::disks::{DiskThread, ask};
use crate::peers::{feature_gates, purge, route};
use crate::state::Engine;
use crate::tasks::spawn_boxed;

pub(super) const TIMEOUT: Duration = Duration::from_secs(1);
/// How often a disk's part of the bin is measured while the bin is the same and nothing waits.
const MEASURE_PAUSE: Duration = Duration::from_secs(3);
/// A margin for space that a disk has taken for unapplied log entries, which a measurement misses (1 MiB).
const UNAPPLIED_BLOCKS: u64 = 256;
/// An eviction frees at least this part of the capacity, so that a fast writer does not wait for each small entry.
const BATCH_PART: u64 = 1024;
/// A leader of release 0.1.0 does not report waiting writes. While there is one, a disk keeps this fraction of its
/// capacity free, up to 64 GiB.
const HEADROOM_PART: u64 = 8;
const HEADROOM_BLOCKS_MAX: u64 = 1 << 24;

type Entry = (Binned, Item);

#[derive(Default)]
pub(super) struct BinDriver {
    expiry: Expiry,
    /// The recycle bin's entries, and the catalogue revision that they are from.
    known: (LogIndex, Vec<Entry>),
    /// The disks with space to reclaim, for which the cores report shortages, each with its last deletion.
    deletions: Arc<BTreeMap<DiskId, u64>>,
    expired_at: Option<Instant>,
    measured_at: BTreeMap<DiskId, Instant>,
    waits: BTreeMap<DiskId, Wait>,
}

/// The free blocks that a disk needs for waiting writes and rebuilds; 0 if none waits.
#[derive(Clone, Copy, PartialEq, Eq, Default)]
struct Demand {
    for_writes: u64,
    for_catch_up: u64,
}

/// A period in which writes or rebuilds have waited for a disk, and no space was freed there.
#[derive(Clone, Copy)]
struct Wait {
    since: Instant,
    latest: Instant,
    live_blocks: u64,
}

impl Task for BinDriver {
    const BUSY_PAUSE: Duration = Duration::from_millis(250);
    const IDLE_PAUSE: Duration = Duration::from_secs(2);

    async fn pass(&mut self, engine: &Arc<Engine>) -> bool {
        let view: Arc<Catalogue> = engine.meta.view();
        let was_idle: bool = self.is_idle();
        if self.known.0 != view.applied {
            let mut deletions: BTreeMap<DiskId, u64> = donors::fenced_disks(&view).map(|disk| (disk, 0)).collect();
            deletions.extend(last_deletions(&view));
            self.deletions = Arc::new(deletions);
            if std::mem::replace(&mut self.known, (view.applied, view.bin())).1 != self.known.1 {
                (self.measured_at, self.expired_at) = Default::default();
            }
        }
        let (is_empty, is_idle): (bool, bool) = (self.known.1.is_empty(), self.is_idle());
        let requests: BTreeMap<DiskId, u64> = std::mem::take(&mut *engine.bin_requests.lock().await);
        let mut is_counted = false;
        for (disk, thread) in engine.disks.serving() {
            if !thread.is_unresponsive() && !(is_idle && was_idle && thread.stats().bin_bytes == 0) {
                let evictions = self
                    .evictions_for(engine, disk, &thread, requests.get(&disk).copied())
                    .await;
                evict(engine, evictions.unwrap_or_default(), purge::NEEDED).await;
                is_counted |= thread.stats().bin_bytes > 0;
            }
        }
        if !is_empty && engine.meta.is_leader() && self.expired_at.is_none_or(|at| at.elapsed() >= MEASURE_PAUSE) {
            self.expired_at = Some(Instant::now());
            let due: Vec<Entry> = self.expiry.due(&view, now_unix_s(), engine.planning.now());
            evict(engine, purges(due), "the bin has too many entries").await;
            let crowding: Vec<Entry> = crowding_points(&engine.meta.view());
            evict(engine, purges(crowding), "recovery points need its place").await;
        }
        !is_idle || is_counted
    }
}

impl BinDriver {
    /// Whether no disk has any space to reclaim.
    fn is_idle(&self) -> bool {
        self.known.1.is_empty() && self.deletions.is_empty()
    }

    /// Decides what to evict from this disk. `requested` is the largest write that leaders on other disks have
    /// reported.
    async fn evictions_for(
        &mut self,
        engine: &Arc<Engine>,
        disk: DiskId,
        thread: &Arc<dyn DiskThread>,
        requested: Option<u64>,
    ) -> Option<Vec<Eviction>> {
        let take: Command = Command::TakeShortages(Arc::clone(&self.deletions));
        let Ok(CommandReply::Shortages(shortages)) = ask(thread, take, TIMEOUT).await else {
            return None;
        };
        let view: Arc<Catalogue> = engine.meta.view();
        let mut demand: Demand = distribute_demand(engine, &view, disk, &shortages, requested);
        let Ok(CommandReply::Space(space)) = ask(thread, Command::Space, TIMEOUT).await else {
            return None;
        };
        let is_upgraded: bool = feature_gates::are_known(engine, &view, Feature::BinOnDemand);
        let headroom: u64 = (space.capacity_blocks / HEADROOM_PART).min(HEADROOM_BLOCKS_MAX);
        if !is_upgraded && self.deletions.contains_key(&disk) && lacking(&space, space.live_blocks, headroom) > 0 {
            demand.for_writes = demand.for_writes.max(headroom);
        }
        let is_needed: bool = demand != Demand::default();
        if !is_needed
            && self
                .measured_at
                .get(&disk)
                .is_some_and(|at| at.elapsed() < MEASURE_PAUSE)
        {
            return None;
        }
        // Unless space is needed, only the volumes with entries in the bin are measured.
        let binned: BTreeSet<GroupId> = self.known.1.iter().map(|(_, item)| item.group).collect();
        let inspection: Command = match is_needed {
            true => Command::Inspect,
            false => Command::InspectOnly(binned.into_iter().collect()),
        };
        let mut held: Holdings = measure(&view, thread, inspection).await?;
        let purged: u64 = purged_blocks(&view, thread, &space, &held).await?;
        // A pending removal is measured again at once, so that its bytes stop counting as free when they are gone.
        if is_needed || purged > 0 || !held.leaving.is_empty() {
            self.measured_at.remove(&disk);
        } else {
            self.measured_at.insert(disk, Instant::now());
        }
        thread.set_bin_bytes((held.reclaimable + purged) * BLOCK_BYTES, space);
        if is_needed && is_upgraded && self.is_overdue(disk, &space, engine.config.full_wait.max(BIN_WAIT) / 2) {
            (held.needed, held.points) = (space.live_blocks, 0);
            if !held.leaving.is_empty() {
                held.entries = std::mem::take(&mut held.leaving);
            }
        }
        if wants_fenced(&space, &held, demand) {
            engine.fenced_wanted.lock().await.insert(disk, Instant::now());
        }
        let wanted: u64 = wanted_blocks(&space, &held, demand);
        let mut evictions: Vec<Eviction> = choose_evictions(&view, disk, held.entries, wanted);
        // An engine of release 0.1.0 cannot apply the command that sheds a replica.
        for eviction in evictions.iter_mut().filter(|_| !is_upgraded) {
            if let Eviction::Shed(group, _) = *eviction
                && let Some((binned, item)) = view.bin_of(group).max()
            {
                *eviction = Eviction::Purge(binned, item);
            }
        }
        Some(evictions)
    }

    /// Notes that something waits for a disk. Returns whether that has lasted for `limit` without any space being freed.
    fn is_overdue(&mut self, disk: DiskId, space: &SpaceStatus, limit: Duration) -> bool {
        let now = Instant::now();
        let fresh = Wait {
            since: now,
            latest: now,
            live_blocks: space.live_blocks,
        };
        let wait: &mut Wait = self.waits.entry(disk).or_insert(fresh);
        let has_ended: bool =
            now - wait.latest > limit / 2 || space.live_blocks.abs_diff(wait.live_blocks) >= UNAPPLIED_BLOCKS;
        let is_overdue: bool = !has_ended && now - wait.since > limit;
        *wait = if has_ended || is_overdue {
            fresh
        } else {
            Wait { latest: now, ..*wait }
        };
        is_overdue
    }
}

/// Blocks that are purged from the bin, but not yet freed. They still count as free, or the disk would be reported as
/// full meanwhile.
async fn purged_blocks(
    view: &Catalogue,
    thread: &Arc<dyn DiskThread>,
    space: &SpaceStatus,
    held: &Holdings,
) -> Option<u64> {
    let left_bin: u64 = (thread.stats().bin_bytes / BLOCK_BYTES).saturating_sub(held.reclaimable);
    if left_bin == 0 {
        return Some(0);
    }
    let all: Holdings = measure(view, thread, Command::Inspect).await?;
    Some(unfreed_blocks(space, &all).min(left_bin))
}

/// The blocks that are being freed on a disk, apart from replicas that are being removed. `all` covers all its
/// replicas.
fn unfreed_blocks(space: &SpaceStatus, all: &Holdings) -> u64 {
    let blocks: u64 = (space.live_blocks).saturating_sub(all.needed + all.leaving.values().sum::<u64>());
    if blocks > UNAPPLIED_BLOCKS { blocks } else { 0 }
}

/// Notifies other disks' engines of the writes that wait for them, and returns the demand on this disk. Nothing is
/// evicted for an optional move, or to flatten or rebuild a volume that is in the bin itself.
fn distribute_demand(
    engine: &Arc<Engine>,
    view: &Catalogue,
    disk: DiskId,
    shortages: &Shortages,
    requested: Option<u64>,
) -> Demand {
    let (mut writes, mut for_catch_up): (BTreeMap<DiskId, u64>, u64) = (BTreeMap::new(), 0);
    for ((full, _, waiter), blocks) in shortages
        .blocks
        .iter()
        .filter(|((full, group, _), _)| !view.is_only_binned(*group) && !view.is_optional_on(*group, *full))
    {
        let most: &mut u64 = match waiter {
            Waiter::Write => writes.entry(*full).or_default(),
            Waiter::CatchUp => &mut for_catch_up,
        };
        *most = (*most).max(*blocks);
    }
    let own: Option<u64> = writes.remove(&disk).max(requested);
    for (full, blocks) in writes {
        let request = api::RequestBinSpaceRequest {
            disk_id: full.to_string(),
            blocks,
        };
        // The write is reported again for as long as it waits, so a failed call needs no retry.
        if let Some(Ok(mut client)) = view
            .node_of(full)
            .map(|node| engine.channels.client(&node.control_address))
        {
            spawn_boxed(async move { drop(timeout(TIMEOUT, client.request_bin_space(route::forward(request))).await) });
        }
    }
    Demand {
        for_writes: own.map_or(0, |blocks| {
            blocks
                .saturating_mul(shortages.shares)
                .saturating_add(shortages.margin_blocks + UNAPPLIED_BLOCKS)
        }),
        for_catch_up,
    }
}

/// How many blocks a disk with `data_blocks` of data is short of having `free_blocks` free.
const fn lacking(space: &SpaceStatus, data_blocks: u64, free_blocks: u64) -> u64 {
    (data_blocks + space.charged_blocks + space.transfer_blocks)
        .saturating_add(free_blocks)
        .saturating_sub(space.capacity_blocks)
}

/// The larger of two shortfalls, in blocks: that of writes, and that of a rebuild if `spare` blocks would cover it.
fn lacking_most(space: &SpaceStatus, held: &Holdings, demand: Demand, spare: u64) -> Option<u64> {
    let lacks = |data_blocks: u64, free_blocks: u64| {
        Some(lacking(space, data_blocks, free_blocks)).filter(|blocks| free_blocks > 0 && *blocks > 0)
    };
    // Recovery points are dropped for writes before the bin is, but never for a rebuild.
    let for_writes: Option<u64> = lacks(held.needed.saturating_sub(held.points), demand.for_writes);
    // Nothing is evicted for a rebuild that would not fit anyway.
    let for_catch_up: Option<u64> = lacks(held.needed, demand.for_catch_up).filter(|blocks| *blocks <= spare);
    for_writes.max(for_catch_up)
}

/// The number of blocks to evict from the bin.
fn wanted_blocks(space: &SpaceStatus, held: &Holdings, demand: Demand) -> u64 {
    lacking_most(space, held, demand, held.entries.values().sum())
        .map_or(0, |blocks| blocks.max(space.capacity_blocks / BATCH_PART))
}

/// Whether fenced replicas must be dropped too, because the bin cannot cover the demand.
fn wants_fenced(space: &SpaceStatus, held: &Holdings, demand: Demand) -> bool {
    let binned: u64 = held.entries.values().sum();
    held.fenced > 0 && lacking_most(space, held, demand, binned + held.fenced).is_some_and(|blocks| blocks > binned)
}

fn purges(entries: Vec<Entry>) -> Vec<Eviction> {
    entries
        .into_iter()
        .map(|(binned, item)| Eviction::Purge(binned, item))
        .collect()
}

/// Stops at the first failure: the next pass decides again, by a newer catalogue.
async fn evict(engine: &Arc<Engine>, evictions: Vec<Eviction>, reason: &str) {
    let view: Arc<Catalogue> = engine.meta.view();
    for eviction in evictions {
        match eviction {
            Eviction::Shed(group, replica) => {
                let request = api::ShedReplicaRequest {
                    volume_id: group.get(),
                    replica_id: replica.get(),
                };
                if let Err(status) = purge::shed_replica(engine, Request::new(request)).await {
                    return tracing::info!(%status, reason, "a volume in the bin keeps its replica");
                }
            }
            Eviction::Purge(binned, item) => {
                let entries: Vec<api::BinEntry> = Vec::from_iter(purge::entry(&view, (binned, item)));
                match purge::empty_bin(engine, Request::new(api::BinEntries { entries })).await {
                    Ok(purged) => purged
                        .get_ref()
                        .entries
                        .iter()
                        .for_each(|own| purge::report(engine, own, reason)),
                    Err(status) => return tracing::warn!(%status, reason, "cannot purge the bin"),
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const ENTRY: Entry = (
        Binned {
            deleted_unix_s: 0,
            until_unix_s: 1,
        },
        Item {
            group: GroupId(2),
            snapshot: None,
        },
    );

    fn demand(for_writes: u64, for_catch_up: u64) -> Demand {
        Demand {
            for_writes,
            for_catch_up,
        }
    }

    #[test]
    fn what_was_purged_counts_as_free_until_the_disk_has_dropped_it() {
        let all = Holdings {
            needed: 5000,
            ..Holdings::default()
        };
        for (live_blocks, unfreed) in [(9000, 4000), (5010, 0), (4990, 0)] {
            let space = SpaceStatus {
                live_blocks,
                ..SpaceStatus::default()
            };
            assert_eq!(unfreed_blocks(&space, &all), unfreed);
        }
    }

    #[test]
    fn a_fenced_replica_yields_only_to_what_waits_and_after_the_bin() {
        let space = SpaceStatus {
            capacity_blocks: 1000,
            ..SpaceStatus::default()
        };

        let held = Holdings {
            entries: [(ENTRY, 100)].into(),
            needed: 990,
            fenced: 200,
            ..Holdings::default()
        };
        let wants = |for_writes, for_catch_up| wants_fenced(&space, &held, demand(for_writes, for_catch_up));
        assert!(!wants(0, 0), "the disk is nearly full, but nothing waits");
        assert_eq!([wants(110, 0), wants(111, 0)], [false, true]);
        assert_eq!(
            [110, 111, 310, 311].map(|blocks| wants(0, blocks)),
            [false, true, true, false]
        );
    }

    #[test]
    fn only_what_waits_and_would_then_fit_takes_space() {
        let space = SpaceStatus {
            capacity_blocks: 1000,
            ..SpaceStatus::default()
        };

        let wanted = |needed, points, for_writes, for_catch_up| {
            let held = Holdings {
                entries: [(ENTRY, 100)].into(),
                needed,
                points,
                ..Holdings::default()
            };
            wanted_blocks(&space, &held, demand(for_writes, for_catch_up))
        };
        assert_eq!(wanted(1010, 0, 0, 0), 0, "nothing waits");
        assert_eq!([wanted(990, 0, 30, 0), wanted(970, 0, 30, 0)], [20, 0]);
        assert_eq!([wanted(990, 50, 30, 0), wanted(990, 50, 0, 30)], [0, 20]);
        assert_eq!([wanted(500, 0, 0, 600), wanted(500, 0, 0, 601)], [100, 0]);
    }
}
