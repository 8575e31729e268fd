//! What the engine measures, for Prometheus. The hot path touches atomics and a lock of its own thread; everything else is gathered at a
//! scrape.

mod disk;
mod histogram;
mod recent;
mod space;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Weak;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock};
use std::time::Duration;

use cairn_api::ids::{DiskId, GroupId};
use cairn_core::event::{CheckpointReport, CollectionReport, Damage, Stage};
use cairn_core::map::HeadSpace;

pub(crate) use disk::{DiskMetrics, Harm, Tally, ThreadTraffic, Traffic};
pub use histogram::StageHistogram;
use recent::Recent;
pub(crate) use recent::{Counts, WINDOW};
pub(crate) use space::SpaceHistory;

use crate::mutex::locked;

/// The latency above which a commit counts as slow. The Prometheus alert has the same threshold.
const SLOW: Duration = Duration::from_millis(500);

/// Counters and histograms that are fed from the disks' threads.
#[derive(Debug, Default)]
pub struct Metrics {
    queue: StageHistogram,
    disk: StageHistogram,
    replication: StageHistogram,
    commit: StageHistogram,
    pub(crate) frontend_write: StageHistogram,
    pub(crate) frontend_read: StageHistogram,
    pub(crate) leader_changes: AtomicU64,
    pub(crate) blocks_damaged: AtomicU64,
    pub(crate) blocks_repaired: AtomicU64,
    pub(crate) blocks_unrepairable: AtomicU64,
    pub(crate) blocks_scrubbed: AtomicU64,
    pub(crate) catch_up_bytes: AtomicU64,
    pub(crate) filled_blocks: AtomicU64,
    pub(crate) scrubs: AtomicU64,
    pub(crate) blocks_moved: AtomicU64,
    pub(crate) blocks_ordered: AtomicU64,
    pub(crate) segments_emptied: AtomicU64,
    pub(crate) bin_purged_early: AtomicU64,
    pub(crate) checkpoints: AtomicU64,
    pub(crate) checkpoint_bytes: AtomicU64,
    led: Mutex<BTreeSet<(DiskId, GroupId)>>,
    stalled: Mutex<BTreeMap<DiskId, Vec<(GroupId, Duration)>>>,
    disks: Mutex<BTreeMap<DiskId, Arc<DiskMetrics>>>,
    /// The I/O counters of each disk's or region's thread.
    traffic: Mutex<BTreeMap<DiskId, Arc<ThreadTraffic>>>,
    /// What earlier processes have counted for metering.
    pub(crate) earlier_traffic: OnceLock<cairn_api::control::Traffic>,
    /// The moves requested on this engine, for each volume with a cold pool. Metering counts each as a request.
    moves: Mutex<BTreeMap<GroupId, u64>>,
    /// The stalled volumes that have failed over to another node.
    taken_over: Mutex<BTreeSet<GroupId>>,
    recent: Mutex<Recent>,
    space: Mutex<SpaceHistory>,
    /// The gauges of the volumes whose leader is on this engine, as of the last scrape.
    volumes: Mutex<BTreeMap<GroupId, VolumeSpace>>,
    /// The blocks that witnesses stored at the last scrape, by whole disk.
    witness_blocks: Mutex<BTreeMap<DiskId, u64>>,
    /// NBD connections that are negotiating.
    pub nbd_negotiating: AtomicU64,
    /// NBD connections refused or dropped before their transmission.
    pub nbd_refused: Arc<AtomicU64>,
    /// Peers' connections refused.
    pub links_refused: Arc<AtomicU64>,
    /// The volumes that clients on this node are connected to.
    connected: Mutex<BTreeMap<GroupId, Weak<()>>>,
}

/// A volume's space usage and redundancy, as its leader reports them.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct VolumeSpace {
    /// The volume's provisioned size.
    pub size_blocks: u64,
    /// The blocks allocated for the volume and its snapshots, per replica.
    pub space: HeadSpace,
    /// Replicas that do not answer the leader, or have lagged for a long time.
    pub replicas_away: usize,
    /// The age of the volume's oldest recovery point.
    pub recovery_window_s: u64,
    /// Recovery points are enabled, but are dropped or skipped for lack of space or of snapshot slots.
    pub is_losing_points: bool,
    /// Blocks of the volume and its snapshots that no replica could supply.
    pub lost_blocks: u64,
    /// Writes wait, because a replica is missing and the witness is full.
    pub is_witness_full: bool,
    /// The volume should have several full copies, but has only one.
    pub has_one_copy: bool,
    /// Replicas that differ from the version that clients use.
    pub replicas_set_aside: usize,
}

impl Metrics {
    /// Stores the gauges of the volumes whose leader is on this engine.
    pub fn set_volumes(&self, volumes: BTreeMap<GroupId, VolumeSpace>) {
        *locked(&self.volumes) = volumes;
    }

    /// Stores the number of blocks that the witnesses on each disk use.
    pub fn set_witness_blocks(&self, blocks: BTreeMap<DiskId, u64>) {
        *locked(&self.witness_blocks) = blocks;
    }

    /// The number of blocks that witnesses use, for each disk with a witness.
    pub fn witness_blocks(&self) -> BTreeMap<DiskId, u64> {
        locked(&self.witness_blocks).clone()
    }

    pub(crate) fn volumes(&self) -> BTreeMap<GroupId, VolumeSpace> {
        locked(&self.volumes).clone()
    }

    /// Records the latency of one stage of a write.
    pub fn measured(&self, stage: Stage, nanos: u64) {
        let histogram: &StageHistogram = match stage {
            Stage::Queue => &self.queue,
            Stage::Disk => &self.disk,
            Stage::Replication => &self.replication,
            Stage::Commit => &self.commit,
        };
        histogram.observe(nanos);
    }

    /// Each latency histogram, with its labels for stage and operation.
    pub(crate) fn histograms(&self) -> [(&'static str, &'static str, &StageHistogram); 6] {
        [
            ("frontend", "write", &self.frontend_write),
            ("frontend", "read", &self.frontend_read),
            ("queue", "write", &self.queue),
            ("disk", "write", &self.disk),
            ("replication", "write", &self.replication),
            ("commit", "write", &self.commit),
        ]
    }

    /// Counts corrupt blocks that were found, repaired, or could not be repaired.
    pub fn damaged(&self, damage: Damage, blocks: u64) {
        let counter = match damage {
            Damage::Found => &self.blocks_damaged,
            Damage::Repaired => &self.blocks_repaired,
            Damage::Unrepairable => &self.blocks_unrepairable,
        };
        counter.fetch_add(blocks, Ordering::Relaxed);
    }

    /// Counts blocks that were copied into clones to flatten them.
    pub fn filled(&self, blocks: u64) {
        self.filled_blocks.fetch_add(blocks, Ordering::Relaxed);
    }

    /// Counts bytes received by state transfer, for a replica that is too far behind to catch up from the log.
    pub fn caught_up(&self, bytes: u64) {
        self.catch_up_bytes.fetch_add(bytes, Ordering::Relaxed);
    }

    /// Counts the blocks that garbage collection has moved, and the segments that it has freed.
    pub fn collected(&self, report: CollectionReport) {
        self.blocks_moved.fetch_add(report.blocks, Ordering::Relaxed);
        self.blocks_ordered.fetch_add(report.blocks_ordered, Ordering::Relaxed);
        self.segments_emptied.fetch_add(report.segments, Ordering::Relaxed);
    }

    /// Counts a durable checkpoint and its size.
    pub fn checkpointed(&self, report: CheckpointReport) {
        self.checkpoints.fetch_add(1, Ordering::Relaxed);
        self.checkpoint_bytes.fetch_add(report.bytes, Ordering::Relaxed);
    }

    /// Counts scrubbed blocks, and a completed scrub if `is_over`.
    pub fn scrubbed(&self, blocks: u64, is_over: bool) {
        self.blocks_scrubbed.fetch_add(blocks, Ordering::Relaxed);
        self.scrubs.fetch_add(u64::from(is_over), Ordering::Relaxed);
    }

    /// Records the latency of a client's read or write.
    pub fn served(&self, is_write: bool, nanos: u64) {
        if is_write {
            &self.frontend_write
        } else {
            &self.frontend_read
        }
        .observe(nanos);
    }

    /// The metrics of a disk. A region's id gives those of its whole disk.
    pub(crate) fn disk(&self, disk: DiskId) -> Arc<DiskMetrics> {
        Arc::clone(locked(&self.disks).entry(disk.whole()).or_default())
    }

    pub(crate) fn disks(&self) -> BTreeMap<DiskId, Arc<DiskMetrics>> {
        locked(&self.disks).clone()
    }

    /// The I/O counters that the thread of a disk or region updates.
    pub(crate) fn traffic_of(&self, region: DiskId) -> Arc<ThreadTraffic> {
        Arc::clone(locked(&self.traffic).entry(region).or_default())
    }

    /// The I/O counters of each volume that was used through this engine, summed over all threads.
    pub(crate) fn traffic(&self) -> BTreeMap<GroupId, Traffic> {
        let mut sums: BTreeMap<GroupId, Traffic> = BTreeMap::new();
        for thread in locked(&self.traffic).values() {
            // The disk's thread blocks while its counters are locked, so they are copied before they are summed.
            let counted: BTreeMap<GroupId, Traffic> = thread.lock().clone();
            for (group, traffic) in counted {
                let sum: &mut Traffic = sums.entry(group).or_default();
                *sum = sum.with(traffic, u64::wrapping_add);
            }
        }
        sums
    }

    pub(crate) fn forget_volumes(&self, is_gone: impl Fn(GroupId) -> bool) {
        let gone: Vec<GroupId> = self.traffic().into_keys().filter(|group| is_gone(*group)).collect();
        for thread in locked(&self.traffic).values() {
            gone.iter().for_each(|group| _ = thread.lock().remove(group));
        }
    }

    /// A sample of the counters for [`Self::recent`]. The caller fills in the key services' failures.
    pub(crate) fn counts(&self) -> Counts {
        let writes = |(disk, metrics): (DiskId, Arc<DiskMetrics>)| {
            let (seconds, count, _) = metrics.writes.snapshot();
            (disk, (count, seconds))
        };
        let (_, commits, buckets) = self.commit.snapshot();
        let slow = buckets.iter().filter(|(bound, _)| *bound > SLOW.as_secs_f64());
        Counts {
            volumes: self.traffic(),
            disks: self.disks().into_iter().map(writes).collect(),
            commits,
            slow_commits: slow.map(|(_, count)| count).sum(),
            key_failures: 0,
        }
    }

    pub(crate) fn recent(&self) -> MutexGuard<'_, Recent> {
        locked(&self.recent)
    }

    pub(crate) fn space(&self) -> MutexGuard<'_, SpaceHistory> {
        locked(&self.space)
    }

    /// Counts a change of a group's leader, as the replica on `disk` reports it.
    pub fn leader_changed(&self, disk: DiskId, group: GroupId, is_local: bool) {
        self.leader_changes.fetch_add(1, Ordering::Relaxed);
        let mut led = locked(&self.led);
        if is_local {
            led.insert((disk, group));
        } else {
            led.remove(&(disk, group));
        }
    }

    /// Forgets the leaderships and stalled volumes of a failed disk.
    pub fn disk_failed(&self, disk: DiskId) {
        locked(&self.led).retain(|(of, _)| *of != disk);
        locked(&self.stalled).remove(&disk);
    }

    /// Stores the volumes whose requests are stalled on a disk's thread, each with its longest wait.
    pub(crate) fn note_stalled(&self, disk: DiskId, volumes: Vec<(GroupId, Duration)>) {
        locked(&self.stalled).insert(disk, volumes);
    }

    /// The volumes whose requests through this engine are stalled, each with its longest wait.
    pub(crate) fn stalled(&self) -> BTreeMap<GroupId, Duration> {
        locked(&self.stalled).values().flatten().copied().collect()
    }

    pub(crate) fn taken_over(&self) -> MutexGuard<'_, BTreeSet<GroupId>> {
        locked(&self.taken_over)
    }

    pub(crate) fn groups_led(&self) -> usize {
        locked(&self.led).len()
    }

    /// Counts a volume as connected until the result is dropped.
    pub(crate) fn connect(&self, group: GroupId) -> Arc<()> {
        let mut all = locked(&self.connected);
        all.retain(|_, own| own.strong_count() > 0);
        let own: Arc<()> = all.get(&group).and_then(Weak::upgrade).unwrap_or_default();
        all.insert(group, Arc::downgrade(&own));
        own
    }

    pub(crate) fn count_move(&self, group: GroupId) {
        *locked(&self.moves).entry(group).or_default() += 1;
    }

    pub(crate) fn moves(&self) -> BTreeMap<GroupId, u64> {
        locked(&self.moves).clone()
    }

    pub(crate) fn connected(&self) -> Vec<GroupId> {
        locked(&self.connected)
            .iter()
            .filter(|(_, own)| own.strong_count() > 0)
            .map(|(group, _)| *group)
            .collect()
    }
}
