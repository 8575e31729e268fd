//! A scenario: the plain data that describes a run's cluster, its clients and its schedule of faults.
//!
//! It is generated from a seed ([`Scenario::draw`]), and is minimised ([`crate::shrink`]) and printed when it fails. It alone decides
//! which features are used and which faults are scheduled. Details, such as latencies and the clients' requests, are left to the seed.
//! A file need only have the fields that differ from their defaults.

mod draw;
mod fault;
mod schedule;

use serde::{Deserialize, Serialize};

use crate::capped::Hardware;
use crate::trials::Trial;

pub use fault::{Direction, Fault, Kind, Move, Planned, Target};

/// A run.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Scenario {
    /// Of latencies and requests.
    pub seed: u64,
    pub nodes: usize,
    pub disk_mib: u64,
    pub segment_mib: u64,
    /// From and to.
    pub write_latency_us: (u64, u64),
    pub read_latency_us: (u64, u64),
    pub link_latency_us: (u64, u64),
    /// What each node's clock gains, in parts per million.
    pub drift_ppm: Vec<i64>,
    pub link_bytes_max: usize,
    /// The bandwidth of each node's network card.
    pub card_mib_per_s: Option<u64>,
    /// See `Setup::ignores_grants`.
    pub ignores_grants: bool,
    pub log_lacked_bytes_max: u64,
    pub headers_kept_max: usize,
    pub move_leadership: bool,
    /// How fast disks are read through for damage; 0 for not at all.
    pub scrub_mib_per_s: u64,
    /// Entries that each replica keeps of its log, once they are applied; 0 for all.
    pub log_kept_max: u64,
    /// How fast replicas receive states, where the log is too short for them; 0 for as fast as they come.
    pub catch_up_mib_per_s: u64,
    /// How fast clones become whole; 0 for as fast as they can.
    pub flatten_kib_per_s: u64,
    /// Segments that the log may be in before a checkpoint is due; 0 for what follows from the size of the disk.
    pub window_segments_max: u32,
    /// Memory for the maps of a disk; 0 for as much as there is.
    pub map_bytes_max: u64,
    /// Segments are collected as soon as eight of them are in use.
    pub collects_always: bool,
    /// Garbage collection has so many zones, whether the disks can afford them or not.
    pub zones: Option<u32>,
    /// Freed segments are discarded.
    pub discards: bool,
    /// The disks have a volatile cache.
    pub has_caches: bool,
    /// Whatever clients read in pieces is put in order on the disks.
    pub puts_in_order: bool,
    /// Ticks after which idle groups hibernate, if not the default.
    pub idle_ticks: Option<u32>,
    /// Capped links and disks, whose latencies replace those above.
    pub hardware: Option<Hardware>,
    /// The real catalogue and planner run the cluster.
    pub planner: Option<PlannerPlan>,
    pub volumes: Vec<VolumePlan>,
    /// In order of time.
    pub faults: Vec<Planned>,
    /// When the faults end, and the first nodes heal.
    pub heal_at_us: u64,
    /// The order in which nodes heal.
    pub heal_order: Vec<usize>,
    /// How many heal first; `None` for a quorum of every volume.
    pub healed_first: Option<usize>,
    /// What becomes of the others.
    pub fate: Fate,
    /// At the end, what a start reads of one disk is corrupted.
    pub corrupts_structures: bool,
    /// Runs afterwards, on a cluster of its own.
    pub trial: Option<Trial>,
}

/// The state of the nodes that are stranded while the others must serve.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub enum Fate {
    /// They keep the faults that they have, if any.
    #[default]
    Unchanged,
    PoweredOff,
    Paused,
    /// They receive nothing, and perhaps send nothing.
    Isolated(Direction),
    /// Their disks answer nothing.
    Hung,
    /// Their replicas are dropped, and their disks keep beating. If `is_silent`, their links break before they can say so.
    Emptied {
        is_silent: bool,
    },
}

/// A cluster under the real planner.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct PlannerPlan {
    pub zones: usize,
    pub meta_voters: usize,
    /// How often the meta group loses its quorum at the end, and is salvaged.
    pub disasters: usize,
    /// At the end, a volume is deleted and undeleted.
    pub undeletes: bool,
}

/// A volume and its clients.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct VolumePlan {
    pub blocks: u64,
    pub hot_blocks: u64,
    /// Blocks of the longest request.
    pub blocks_max: u64,
    /// The nodes that hold a replica.
    pub members: Vec<usize>,
    pub write_percent: u64,
    pub unaligned_percent: u64,
    pub trim_percent: u64,
    pub zero_percent: u64,
    pub clients: Vec<ClientPlan>,
    /// Its first so many blocks are written before the faults begin.
    pub filled_blocks: u64,
    /// Those then get so many random overwrites.
    pub ageing_writes: u64,
    /// Snapshots of it are made, read and deleted.
    pub snapshots: bool,
    /// Recovery points are taken, and some are kept as snapshots.
    pub points: bool,
    /// One of its snapshots is cloned.
    pub clones: bool,
    /// It is restored from a backup while it is used.
    pub restored: bool,
    /// What its users write is ciphertext below their gateways.
    pub encrypted: bool,
    /// The last of its three members is a witness.
    pub witness: bool,
    /// It goes on with one copy when its witness is full.
    pub goes_alone: bool,
    /// It is idle most of the time.
    pub rests: bool,
}

/// A client of a volume.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ClientPlan {
    /// Where it starts.
    pub node: usize,
    pub writes: bool,
    /// Requests under way at most.
    pub depth: usize,
    /// Between requests, on average.
    pub gap_us: u64,
}

impl Default for Scenario {
    fn default() -> Self {
        Self {
            seed: 1,
            nodes: 3,
            disk_mib: 768,
            segment_mib: 2,
            write_latency_us: (60, 900),
            read_latency_us: (40, 300),
            link_latency_us: (20, 300),
            drift_ppm: Vec::new(),
            link_bytes_max: 16 << 20,
            card_mib_per_s: None,
            ignores_grants: false,
            log_lacked_bytes_max: 0,
            headers_kept_max: 4096,
            move_leadership: false,
            scrub_mib_per_s: 0,
            log_kept_max: 0,
            catch_up_mib_per_s: 0,
            flatten_kib_per_s: 0,
            window_segments_max: 0,
            map_bytes_max: 0,
            collects_always: false,
            zones: None,
            discards: false,
            has_caches: false,
            puts_in_order: false,
            idle_ticks: None,
            hardware: None,
            planner: None,
            volumes: Vec::new(),
            faults: Vec::new(),
            heal_at_us: 0,
            heal_order: Vec::new(),
            healed_first: None,
            fate: Fate::Unchanged,
            corrupts_structures: false,
            trial: None,
        }
    }
}

impl Scenario {
    /// Whether volumes may run out of space.
    pub const fn has_small_disks(&self) -> bool {
        self.disk_mib < 256
    }

    /// Whether a disk may be damaged or lost for good.
    pub fn has_damage(&self) -> bool {
        let mut kinds = self.faults.iter().map(|planned| Kind::from(&planned.fault));
        kinds.any(Kind::is_damage) || matches!(self.fate, Fate::Emptied { .. })
    }
}
