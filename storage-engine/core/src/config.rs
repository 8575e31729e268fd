//! The configuration of a core.

use std::time::Duration;

use cairn_api::ids::{ClusterId, DiskId, NodeId};
use cairn_api::units::BLOCK_BYTES;
use cairn_format::superblock::Geometry;

use crate::capacity::{needed_segments, spare_segments};

/// A core's identity, place and bounds.
#[derive(Clone, Debug)]
pub struct CoreConfig {
    /// The cluster it belongs to.
    pub cluster: ClusterId,
    /// The node it runs on.
    pub node: NodeId,
    /// The disk it owns: its address.
    pub disk: DiskId,
    /// The disk's layout.
    pub geometry: Geometry,
    /// Seeds the election time-outs; everything else is deterministic by itself.
    pub seed: u64,
    /// Clocks.
    pub timing: Timing,
    /// Bounds.
    pub limits: Limits,
}

/// Periods, all on the driver's monotonic clock.
#[derive(Clone, Copy, Debug)]
pub struct Timing {
    /// Raft's tick.
    pub tick: Duration,
    /// Ticks between heartbeats of a leader.
    pub heartbeat_ticks: u32,
    /// Ticks without a leader before a follower may campaign; its own time-out is drawn from one to one and a half times
    /// this. A follower grants nobody else its vote before.
    pub election_ticks: u32,
    /// A gateway looks for another leader when a request has had no answer for so long.
    pub request_timeout: Duration,
    /// A holder that was not heard from for so long no longer keeps others from attaching.
    pub holder_timeout: Duration,
    /// Ticks without a request after which a group hibernates.
    pub idle_ticks: u32,
}

impl Default for Timing {
    /// A leader's death is noticed after 1 to 1.5 s, which leaves room for the vote and the gateway's reattachment
    /// below 3 s, and is ten times what a stalled disk flush usually takes.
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

    /// How long after hearing from a leader a follower grants no vote by its clock, even if it has forgotten that leader.
    ///
    /// An election timeout counts whole ticks, the first of which may come at once. This is two ticks less, so it delays no election.
    pub fn promise(&self) -> Duration {
        self.tick * self.election_ticks.saturating_sub(2)
    }

    /// How long a leader may serve reads after the moment it sent what a majority has answered. It is a tenth less than what the
    /// followers promise, for clocks that run at different rates.
    pub fn lease(&self) -> Duration {
        let promise: Duration = self.promise();
        promise - promise / 10
    }
}

/// Bounds on what a core holds.
#[derive(Clone, Copy, Debug)]
pub struct Limits {
    /// Bytes queued to one peer beyond which all payload for it waits. A third of this is the usual window of a sender.
    pub link_bytes_max: usize,
    /// The windows that this disk grants to its peers, together.
    pub receive_bytes_max: usize,
    /// Bytes queued at the disk beyond which new writes are asked to come again.
    pub log_bytes_max: u64,
    /// Entry headers of one group kept in memory once they are applied; older ones are read back from the log.
    pub headers_kept_max: usize,
    /// Groups take turns at the disk. If not, what they write goes out in the order in which it came, and one with a deep
    /// queue keeps all others waiting: for measuring the difference.
    pub is_fair: bool,
    /// Move leadership to the node where the volume is used.
    pub move_leadership: bool,
    /// How the disk is read through for damage.
    pub scrub: ScrubSettings,
    /// Applied entries of one group that stay in its Raft log; who needs older ones is given the volume's state instead. 0 for
    /// all there ever were.
    pub log_kept_max: u64,
    /// A leader keeps more entries for a voter that lacks them, up to so much payload, as far as the disk's log has them.
    pub log_lacked_bytes_max: u64,
    /// Bytes a second that the replicas of this disk receive of such states; 0 for as many as come.
    pub catch_up_rate: u64,
    /// Bytes a second that clones led on this disk copy from their bases; 0 for as many as there are.
    pub flatten_rate: u64,
    /// When checkpoints are made and space is collected.
    pub space: SpaceSettings,
    /// When parts of volumes are put in order on the disk.
    pub ordering: OrderingSettings,
    /// How long writes that need new blocks wait on a full disk before they are refused.
    pub full_wait: Duration,
    /// Bytes of memory that the maps of all volumes on the disk take; what was not used lately is read back when it is needed.
    /// 0 for no limit.
    pub map_bytes_max: u64,
    /// Nothing is written to the disk, and nobody is answered, until the driver allows it ([`crate::event::Command::Open`]).
    pub asks_to_open: bool,
    /// Whether replicas are compared, until [`crate::event::Command::SetComparison`] says.
    pub comparison: ComparisonMode,
}

/// Whether a disk's leaders compare their followers. Every engine must know the messages first.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ComparisonMode {
    /// The control plane has not said yet. Nothing is compared, and no replica is promoted or removed.
    Unknown,
    /// An engine is too old.
    Off,
    /// They do.
    On,
}

/// When checkpoints are made and space is collected. What is not set follows from the size of the disk.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct SpaceSettings {
    /// A checkpoint is made when the log is in more segments than this: what a start reads through, and what followers may lag
    /// behind before they are brought up from the map.
    pub window_segments_max: Option<u32>,
    /// Segments that are kept free: with fewer, collection begins.
    pub free_segments_low: Option<u32>,
    /// The address zones into which collection sorts what it moves, as far as segments are long enough for them.
    pub zones: Option<u32>,
    /// Whether freed segments are discarded on the device ([`crate::event::Effect::Discard`]).
    pub discards: bool,
}

impl SpaceSettings {
    /// Beyond what writers must find free, the burst pool: the spare segments, and a sixteenth of a small disk, at least 2 segments, or
    /// a hundredth of a large one. What is kept free cannot hold garbage, and so makes collection move more.
    pub fn free_segments_low(&self, geometry: &Geometry) -> usize {
        self.low_with(geometry, (geometry.segment_count as usize / 16).clamp(2, 256))
    }

    /// The same for a disk that is nearly full, and so needs the room for garbage: a hundredth, however small it is.
    pub(crate) fn free_segments_low_min(&self, geometry: &Geometry) -> usize {
        self.low_with(geometry, 2)
    }

    fn low_with(&self, geometry: &Geometry, segments: usize) -> usize {
        let needed: usize = needed_segments(geometry) + spare_segments(geometry);
        let set: Option<usize> = self.free_segments_low.map(|set| set as usize);
        set.unwrap_or(needed + segments.max(geometry.segment_count as usize / 100))
    }
}

/// When parts of volumes that lie in many pieces on the disk are put in order.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct OrderingSettings {
    /// As often as clients read a part in pieces, on average, before that is done; 0 for never.
    pub after_reads: u32,
    /// Blocks of the shortest read that counts.
    pub read_blocks_min: u64,
}

impl Default for OrderingSettings {
    /// Reads of 128 KiB, as a kernel reads ahead, count; and no more than a quarter of what clients read so is written again.
    fn default() -> Self {
        Self {
            after_reads: 4,
            read_blocks_min: (128 << 10) / BLOCK_BYTES,
        }
    }
}

/// How a disk is read through for damage.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ScrubSettings {
    /// Bytes a second; 0 for only when it is asked for.
    pub bytes_per_s: u64,
    /// From the beginning of one pass to that of the next; a pass that takes longer is followed by the next at once.
    pub every: Duration,
}

impl Default for ScrubSettings {
    /// A disk of 4 TiB in six days, with a hundredth of what it can read.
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

/// Entries kept of a log, unless set otherwise: a follower that restarts finds what it missed in a minute of 1,000 writes a
/// second.
pub const LOG_KEPT_MAX: u64 = 65_536;
/// Bytes a second that clones copy, unless set otherwise: a terabyte in nine hours, with little of what a disk can do.
pub const FLATTEN_RATE: u64 = 32 << 20;
/// How long writes wait on a full disk, unless set otherwise: long enough for a trim that is on its way, short enough for a person or a
/// program that copies.
const FULL_WAIT: Duration = Duration::from_secs(3);
/// Bytes of memory of the maps of a disk, unless set otherwise: the maps of 128 GiB that were written block by block, or of four times
/// as much that was written in long runs.
pub const MAP_BYTES_MAX: u64 = 512 << 20;
