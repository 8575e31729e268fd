//! The configuration of a core.

use std::time::Duration;

use cairn_api::ids::{ClusterId, DiskId, NodeId};
use cairn_api::units::BLOCK_BYTES;
use cairn_format::superblock::Geometry;

use crate::capacity::{needed_segments, spare_segments};

/// The configuration of a core, the state machine that runs one disk: its identity, timeouts and limits.
#[derive(Clone, Debug)]
pub struct CoreConfig {
    /// The cluster that the disk belongs to.
    pub cluster: ClusterId,
    /// The node that the core runs on.
    pub node: NodeId,
    /// The disk that the core owns. Peers address the core by this id.
    pub disk: DiskId,
    /// The disk's layout.
    pub geometry: Geometry,
    /// The seed of the randomized election timeouts. Nothing else in a core is random.
    pub seed: u64,
    /// Tick length and timeouts.
    pub timing: Timing,
    /// Resource limits and tuning.
    pub limits: Limits,
}

/// A core's timeouts and intervals, all measured on the driver's monotonic clock.
#[derive(Clone, Copy, Debug)]
pub struct Timing {
    /// The length of one Raft tick.
    pub tick: Duration,
    /// Ticks between heartbeats of a leader.
    pub heartbeat_ticks: u32,
    /// Ticks without a leader before a follower may campaign or vote for another candidate. Its own election timeout is
    /// drawn from one to one and a half times this.
    pub election_ticks: u32,
    /// A gateway looks for another leader when a request is unanswered for this long.
    pub request_timeout: Duration,
    /// After this long without contact, the holder of a volume's attachment stops blocking others from attaching.
    pub holder_timeout: Duration,
    /// Ticks without a request after which a group hibernates.
    pub idle_ticks: u32,
}

impl Default for Timing {
    /// A failed leader is detected in 1 to 1.5 s. That leaves time for the election and the gateway's reattachment
    /// within 3 s, and is ten times a typical stall of a disk flush.
    fn default() -> Self {
        Self {
            tick: Duration::from_millis(50),
            heartbeat_ticks: 3,
            election_ticks: 20,
            request_timeout: Duration::from_secs(2),
            holder_timeout: Duration::from_secs(5),
            idle_ticks: 200,
        }
    }
}

impl Timing {
    /// How long after hearing from a leader a follower grants nobody else its vote, as counted by its own ticks.
    pub fn election_timeout(&self) -> Duration {
        self.tick * self.election_ticks
    }

    /// How long after hearing from a leader a follower refuses votes by its clock, even if it has forgotten that
    /// leader.
    ///
    /// An election timeout counts whole ticks, the first of which may come at once. This is two ticks less, so it
    /// delays no election.
    pub fn promise(&self) -> Duration {
        self.tick * self.election_ticks.saturating_sub(2)
    }

    /// How long a leader may serve reads after sending a message that a quorum has answered. It is a tenth less than
    /// the followers refuse votes for ([`Self::promise`]), to allow for clock drift.
    pub fn lease(&self) -> Duration {
        let promise: Duration = self.promise();
        promise - promise / 10
    }
}

/// A core's resource limits and tuning.
#[derive(Clone, Copy, Debug)]
pub struct Limits {
    /// Payload for a peer waits once this many bytes are queued to it. A sender's usual window is a third of this.
    pub link_bytes_max: usize,
    /// The sum of the flow-control windows that this disk grants to its peers.
    pub receive_bytes_max: usize,
    /// New writes are told to retry while more than this many bytes are queued for the disk's log.
    pub log_bytes_max: u64,
    /// Entry headers of one group kept in memory once they are applied; older ones are read back from the log.
    pub headers_kept_max: usize,
    /// Whether groups share the disk by fair queueing. If not, writes are FIFO, and one deep queue delays all others.
    /// It is turned off only to measure the difference.
    pub is_fair: bool,
    /// Move leadership to the node where the volume is used.
    pub move_leadership: bool,
    /// The rate and interval of scrubbing.
    pub scrub: ScrubSettings,
    /// The applied entries that a group keeps in its Raft log; 0 keeps all. A follower that needs older ones gets a
    /// state transfer instead.
    pub log_kept_max: u64,
    /// For a lagging voter, a leader keeps more entries, up to this much payload, if the disk's log still has them.
    pub log_lacked_bytes_max: u64,
    /// The rate at which this disk receives state transfers, in bytes per second; 0 for unlimited.
    pub catch_up_rate: u64,
    /// The rate at which clones led on this disk copy from their bases, in bytes per second; 0 for unlimited.
    pub flatten_rate: u64,
    /// When checkpoints are made and space is collected.
    pub space: SpaceSettings,
    /// When fragmented ranges of volumes are defragmented.
    pub ordering: OrderingSettings,
    /// How long writes that need new blocks wait on a full disk before they are refused.
    pub full_wait: Duration,
    /// The memory limit for the block maps of all volumes on the disk; 0 for none. Leaves that were not used recently
    /// are evicted, and read back on demand.
    pub map_bytes_max: u64,
    /// Whether the core neither writes nor replies until its driver sends [`crate::event::Command::Open`].
    pub asks_to_open: bool,
    /// Whether replicas are compared. [`crate::event::Command::SetComparison`] overrides this.
    pub comparison: ComparisonMode,
}

/// Whether a disk's leaders check that their followers have the same content. All engines must support that first.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ComparisonMode {
    /// The control plane has not set the mode yet. Nothing is compared, and no replica is promoted or removed.
    Unknown,
    /// Replicas are not compared, because an engine is too old.
    Off,
    /// Leaders compare their followers with themselves.
    On,
}

/// Checkpoint and garbage collection settings. Those that are unset are derived from the size of the disk.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct SpaceSettings {
    /// A checkpoint is made when the log spans more segments than this. It bounds how much log recovery replays, and
    /// how far a follower may lag before it needs a state transfer.
    pub window_segments_max: Option<u32>,
    /// The low watermark: garbage collection starts when fewer segments than this are free.
    pub free_segments_low: Option<u32>,
    /// The number of address zones into which garbage collection sorts relocated blocks, if segments are large enough.
    pub zones: Option<u32>,
    /// Whether freed segments are discarded on the device ([`crate::event::Effect::Discard`]).
    pub discards: bool,
}

impl SpaceSettings {
    /// The low watermark of garbage collection. By default it is what writers need free, plus the burst pool: the spare
    /// segments, and a sixteenth of a small disk (at least 2 segments) or a hundredth of a large one. A higher one
    /// leaves less space for garbage, so collection copies more.
    pub fn free_segments_low(&self, geometry: &Geometry) -> usize {
        self.low_with(geometry, (geometry.segment_count as usize / 16).clamp(2, 256))
    }

    /// The low watermark of a nearly full disk, which needs the space for garbage. Its burst pool is a hundredth.
    pub(crate) fn free_segments_low_min(&self, geometry: &Geometry) -> usize {
        self.low_with(geometry, 2)
    }

    fn low_with(&self, geometry: &Geometry, segments: usize) -> usize {
        let needed: usize = needed_segments(geometry) + spare_segments(geometry);
        let set: Option<usize> = self.free_segments_low.map(|set| set as usize);
        set.unwrap_or(needed + segments.max(geometry.segment_count as usize / 100))
    }
}

/// When ranges of a volume that are fragmented on the disk are rewritten in address order.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct OrderingSettings {
    /// The average number of fragmented client reads of a range before it is defragmented; 0 for never.
    pub after_reads: u32,
    /// Reads of fewer blocks than this do not trigger defragmentation.
    pub read_blocks_min: u64,
}

impl Default for OrderingSettings {
    /// Reads count from 128 KiB, the kernel's readahead. At most a quarter of what they read is rewritten.
    fn default() -> Self {
        Self {
            after_reads: 4,
            read_blocks_min: (128 << 10) / BLOCK_BYTES,
        }
    }
}

/// The rate and interval at which a disk is scrubbed for corrupt blocks.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ScrubSettings {
    /// The scrub rate in bytes per second; 0 to scrub only on request.
    pub bytes_per_s: u64,
    /// The interval between the starts of two scrub passes. After a pass that takes longer, the next starts at once.
    pub every: Duration,
}

impl Default for ScrubSettings {
    /// The default rate scrubs 4 TiB in six days, with about a hundredth of the disk's throughput.
    fn default() -> Self {
        Self {
            bytes_per_s: 8 << 20,
            every: Duration::from_secs(24 * 3600),
        }
    }
}

impl Default for Limits {
    fn default() -> Self {
        Self {
            link_bytes_max: 48 << 20,
            receive_bytes_max: 32 << 20,
            log_bytes_max: 64 << 20,
            headers_kept_max: 4096,
            is_fair: true,
            move_leadership: true,
            scrub: ScrubSettings::default(),
            log_kept_max: LOG_KEPT_MAX,
            log_lacked_bytes_max: 16 << 30,
            catch_up_rate: 0,
            flatten_rate: FLATTEN_RATE,
            space: SpaceSettings::default(),
            ordering: OrderingSettings::default(),
            full_wait: FULL_WAIT,
            map_bytes_max: MAP_BYTES_MAX,
            asks_to_open: false,
            comparison: ComparisonMode::On,
        }
    }
}

/// The default of [`Limits::log_kept_max`]: enough for a follower that was down for a minute at 1,000 write IOPS.
pub const LOG_KEPT_MAX: u64 = 65_536;
/// The default rate of flattening clones, in bytes per second: a terabyte in nine hours, which hardly loads a disk.
pub const FLATTEN_RATE: u64 = 32 << 20;
/// The default wait of writes on a full disk: long enough for a trim in flight to free space, and short enough for a
/// person or a program that copies files.
const FULL_WAIT: Duration = Duration::from_secs(3);
/// The default memory limit for a disk's block maps. It covers 128 GiB of random 4 KiB writes, or four times as much of
/// sequential writes.
pub const MAP_BYTES_MAX: u64 = 512 << 20;
