//! A discrete-event simulation of a cluster: real cores over simulated disks, links and clocks, in one thread and from one seed.
//!
//! It simulates disk and link latency, pauses, restarts, clock drift, and crashes that keep any subset of the sectors in flight.
//! Partitions are one-way or two-way, and a connection that breaks loses or delays its messages. [`crate::disk`] has the disk faults.
//!
//! The cluster injects no faults itself: a test or [`crate::run`] does.

mod checkpoints;
pub mod commands;
mod comparisons;
mod control;
mod export;
mod links;
pub mod ops;
mod restarts;
mod secrets;
mod superblocks;

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet, BinaryHeap};
use std::time::Duration;

use bytes::Bytes;
use cairn_api::block::Tag;
use cairn_api::ids::{ClusterId, DiskId, GroupId, NodeId, ReplicaId};
use cairn_api::units::BLOCK_BYTES;
use cairn_core::LeaseStatus;
use cairn_core::config::{CoreConfig, Limits, Timing};
use cairn_core::event::{
    Command, Damage, DeviceId, Difference, DiskFault, Effect, Event, IoId, RecoverySummary, Report,
};
use cairn_format::entry::EntryHeader;
use cairn_format::member::{Member, MemberChange};
use cairn_format::peer::{PeerMessage, RaftKind, RaftMessage};
use cairn_format::superblock::{Geometry, Superblock};
use cairn_format::{chunk, frame};
use cairn_history::content::SECTOR;
use cairn_history::rng::Rng;

use crate::disk::SimDisk;
use crate::disk::timing::DiskCaps;
use crate::invariants::Invariants;
use crate::mutant::Mutant;
use crate::network::Link;
use crate::node::{Clock, Node};
use crate::rows::RowCounts;
use crate::trace::Trace;
use crate::wire::Packet;

pub use checkpoints::SpaceCounts;
pub use control::read_bytes;
pub use export::checksums_of;

pub const MICROSECOND: u64 = 1_000;
pub const MILLISECOND: u64 = 1_000_000;
pub const SECOND: u64 = 1_000_000_000;

/// How soon a stalled operation ends after its disk has healed.
const STALL_CHECK: u64 = 100 * MILLISECOND;

/// How a cluster is made.
#[derive(Clone, Debug)]
pub struct Setup {
    pub seed: u64,
    pub nodes: usize,
    pub disk_bytes: u64,
    pub segment_bytes: u64,
    pub timing: Timing,
    pub limits: Limits,
    /// Nanoseconds a disk write takes, from and to.
    pub write_latency: (u64, u64),
    pub read_latency: (u64, u64),
    /// Each discard takes such a time, halved up to seven times.
    pub discard_latency: (u64, u64),
    pub disk_caps: DiskCaps,
    /// The disks have a volatile cache, and FUA.
    pub has_caches: bool,
    /// What a node sends over all its links; `None` for any amount at once.
    pub card_bytes_per_s: Option<u64>,
    /// Grants are dropped, and slow frames go unnoticed. Whole states are then transferred one reply at a time, which otherwise happens
    /// only until a link has carried a grant.
    pub ignores_grants: bool,
    pub link_latency: (u64, u64),
    pub drift_ppm_max: u64,
    pub mutant: Mutant,
    /// Leaders compare the block maps of their volumes about once a second.
    pub compares: bool,
    /// A test makes replicas differ.
    pub may_differ: bool,
}

impl Setup {
    pub fn new(seed: u64) -> Self {
        Self {
            seed,
            nodes: 3,
            disk_bytes: 1 << 30,
            segment_bytes: 4 << 20,
            timing: Timing::default(),
            // So that `log_kept_max` alone decides who gets a state.
            limits: Limits {
                log_lacked_bytes_max: 0,
                ..Limits::default()
            },
            write_latency: (60 * MICROSECOND, 900 * MICROSECOND),
            read_latency: (40 * MICROSECOND, 300 * MICROSECOND),
            discard_latency: (0, 500 * MILLISECOND),
            disk_caps: DiskCaps::default(),
            has_caches: true,
            card_bytes_per_s: None,
            ignores_grants: false,
            link_latency: (20 * MICROSECOND, 300 * MICROSECOND),
            drift_ppm_max: 2_000,
            mutant: Mutant::default(),
            compares: false,
            may_differ: false,
        }
    }

    pub fn with_nodes(self, nodes: usize) -> Self {
        Self { nodes, ..self }
    }

    pub fn with_mutant(self, mutant: Mutant) -> Self {
        Self { mutant, ..self }
    }

    pub fn with_drift(self, drift_ppm_max: u64) -> Self {
        Self { drift_ppm_max, ..self }
    }

    /// Disks of `mib` MiB.
    pub fn with_disks(mut self, mib: u64) -> Self {
        self.disk_bytes = mib << 20;
        self
    }

    /// Disks of `mib` MiB with segments of 2 MiB, which fill soon.
    pub fn with_small_disks(mut self, mib: u64) -> Self {
        (self.disk_bytes, self.segment_bytes) = (mib << 20, 2 << 20);
        self
    }

    /// Disks that transfer at most so many bytes a second.
    pub fn with_disk_rate(mut self, bytes_per_s: u64) -> Self {
        self.disk_caps.bytes_per_s = bytes_per_s;
        self
    }

    /// So short a log that a replica that was away is soon given a state.
    pub fn with_short_log(mut self) -> Self {
        (self.limits.headers_kept_max, self.limits.log_kept_max) = (64, 40);
        self
    }

    fn fresh_disk(&self, number: usize) -> SimDisk {
        let mut disk: SimDisk = SimDisk::formatted(self.disk_bytes, disk_id(number));
        if self.has_caches {
            disk.enable_cache(self.seed.rotate_left(8) ^ number as u64);
        }
        disk
    }
}

/// Something that will happen.
enum Happening {
    /// A node's driver hands over what it has collected.
    Wake {
        node: usize,
        life: u64,
    },
    /// A node's timer is due.
    Timer {
        node: usize,
        life: u64,
    },
    Written {
        node: usize,
        life: u64,
        io: IoId,
    },
    Read {
        node: usize,
        life: u64,
        io: IoId,
        offset: u64,
        length: u32,
    },
    /// The next parcel of a link may have arrived.
    Arrival {
        from: usize,
        to: usize,
        generation: u64,
    },
    /// A node's network card has sent a slice.
    CardFree {
        node: usize,
        next: usize,
    },
    /// A parcel of a connection that is broken already.
    Late {
        from: usize,
        to: usize,
        life: u64,
        packet: Packet,
    },
    /// `from` tries to connect to `to`.
    Dial {
        from: usize,
        to: usize,
    },
    /// A connection that has been stuck for too long breaks.
    Break {
        from: usize,
        to: usize,
        generation: u64,
    },
}

/// Something planned; what was planned first comes first among what is due at one time.
struct Planned {
    at: u64,
    number: u64,
    happening: Happening,
}

impl Planned {
    const fn key(&self) -> Reverse<(u64, u64)> {
        Reverse((self.at, self.number))
    }
}

impl PartialEq for Planned {
    fn eq(&self, other: &Self) -> bool {
        self.key() == other.key()
    }
}

impl Eq for Planned {}

impl PartialOrd for Planned {
    fn partial_cmp(&self, other: &Self) -> Option<std::cmp::Ordering> {
        Some(self.cmp(other))
    }
}

impl Ord for Planned {
    fn cmp(&self, other: &Self) -> std::cmp::Ordering {
        self.key().cmp(&other.key())
    }
}

/// Something that a run may act upon.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Notice {
    /// A request has a reply, which nobody has taken yet.
    Replied { node: usize, device: DeviceId, tag: Tag },
    /// A core has declared its disk failed, and its process has ended.
    DiskFailed { node: usize, life: u64, why: String },
    /// A core serves.
    Recovered { node: usize },
    /// A core writes the first frame of a segment.
    SegmentBegun { node: usize },
    /// A core writes an anchor, or a chunk of a checkpoint or of moved blocks.
    SpaceWritten { node: usize },
    /// A core writes a frame whose header, at this place of the disk, is longer than a sector.
    LongHeader { node: usize, io: IoId, header_at: u64 },
    /// A node has granted its vote.
    Voted { voter: usize, candidate: usize },
    /// A leader has sent entries to a follower.
    Appended { leader: usize, group: GroupId },
    /// A leader has told its successor to campaign.
    HandedOver { leader: usize, group: GroupId },
    /// A replica has become a candidate, has learned or forgotten who leads, or has applied a change of members.
    Changed { node: usize, group: GroupId },
}

pub struct Cluster {
    pub setup: Setup,
    pub now: u64,
    pub rng: Rng,
    pub nodes: Vec<Node>,
    pub trace: Trace,
    /// The rows of the recovery table that the nodes' recoveries have met.
    pub rows: RowCounts,
    /// What checkpoints and collection have done on all disks.
    pub space: SpaceCounts,
    /// The addresses, in any volume, at which a run has corrupted payload. Requests there may fail.
    pub corrupted: BTreeSet<u64>,
    /// The highest use that a disk has reported, in thousandths of its capacity.
    pub fullest_permille: u16,
    /// What leaders have last reported.
    pub differences: BTreeMap<GroupId, Difference>,
    links: BTreeMap<(usize, usize), Link>,
    agenda: BinaryHeap<Planned>,
    agenda_last: u64,
    names_last: u64,
    /// What a run wants to know at once; filled only if [`Self::takes_notice`].
    pub notices: Vec<Notice>,
    pub takes_notice: bool,
    /// A group has two histories, each with leaders and leases of its own.
    pub is_salvaged: bool,
    /// The groups whose leaders have proposed to demote their witnesses.
    demoted: BTreeSet<GroupId>,
    /// The members that were ever demoted, which stand for those that a catalogue lists, and the nodes that have yet to be told.
    joined: BTreeSet<ReplicaId>,
    untold: BTreeSet<usize>,
    effects: Vec<Effect>,
    secrets: secrets::Secrets,
    invariants: Invariants,
}

impl Cluster {
    /// Fresh disks, every core started.
    pub fn new(setup: Setup) -> Self {
        let mut rng = Rng::new(setup.seed);
        let mut nodes = Vec::new();
        for number in 0..setup.nodes {
            let clock = Clock {
                offset: rng.below(1_000 * SECOND),
                since: 0,
                drift_ppm: i64::try_from(rng.between(0, 2 * setup.drift_ppm_max)).unwrap()
                    - i64::try_from(setup.drift_ppm_max).unwrap(),
            };
            let config = CoreConfig {
                cluster: ClusterId::from_bytes([0xC1; 16]),
                node: node_id(number),
                disk: disk_id(number),
                geometry: Geometry::for_device(setup.disk_bytes, setup.segment_bytes).unwrap(),
                seed: rng.draw(),
                timing: setup.timing,
                limits: setup.limits,
            };
            nodes.push(Node::new(config, setup.fresh_disk(number), clock));
        }
        let mut cluster = Self {
            invariants: Invariants::new(setup.nodes, setup.may_differ),
            setup,
            now: 0,
            rng,
            nodes,
            trace: Trace::default(),
            links: BTreeMap::new(),
            agenda: BinaryHeap::new(),
            agenda_last: 0,
            names_last: 0,
            notices: Vec::new(),
            takes_notice: false,
            is_salvaged: false,
            demoted: BTreeSet::new(),
            joined: BTreeSet::new(),
            untold: BTreeSet::new(),
            effects: Vec::new(),
            secrets: secrets::Secrets::default(),
            rows: RowCounts::default(),
            space: SpaceCounts::default(),
            corrupted: BTreeSet::new(),
            fullest_permille: 0,
            differences: BTreeMap::new(),
        };
        for from in 0..cluster.nodes.len() {
            for to in 0..cluster.nodes.len() {
                if from != to {
                    cluster.links.insert((from, to), Link::default());
                }
            }
        }
        for number in 0..cluster.nodes.len() {
            cluster.start(number);
        }
        cluster
    }

    fn plan(&mut self, at: u64, happening: Happening) {
        self.agenda_last += 1;
        self.agenda.push(Planned {
            at: at.max(self.now),
            number: self.agenda_last,
            happening,
        });
    }

    /// Starts the process of a node that does not run.
    pub fn start(&mut self, number: usize) {
        let now = self.now;
        let node = &mut self.nodes[number];
        assert!(!node.is_running(), "node {number} runs already");
        self.setup.mutant.open(&mut node.disk);
        self.invariants.started(number);
        let superblock: Option<Superblock> = node.has_superblocks.then(|| superblocks::read(&node.disk));
        node.config.geometry = superblock.map_or(node.config.geometry, |own| own.geometry);
        // A restarted engine draws a new seed; this one stays a function of the run's.
        let mut config = node.config.clone();
        config.seed = config.seed.wrapping_add(node.life);
        let mut core = self.setup.mutant.core(config);
        superblock.into_iter().for_each(|own| core.scrub_superblock(own));
        let mut effects = Vec::new();
        core.start(node.clock.read(now), &mut effects);
        node.core = Some(core);
        self.carry_out(number, &mut effects);
        self.arm_timer(number);
        for other in (0..self.nodes.len()).filter(|other| *other != number) {
            self.plan_dial(number, other);
            self.plan_dial(other, number);
        }
    }

    /// The disk of a node that does not run grows with its device.
    pub fn grow_disk(&mut self, number: usize, size_bytes: u64) {
        let node: &mut Node = &mut self.nodes[number];
        assert!(!node.is_running(), "node {number} runs");
        node.disk.grow(size_bytes);
        node.config.geometry = Geometry::for_device(size_bytes, self.setup.segment_bytes).unwrap();
    }

    /// The power of a node fails.
    pub fn crash(&mut self, number: usize) {
        assert!(self.nodes[number].is_running(), "node {number} does not run");
        let node = &mut self.nodes[number];
        node.forget();
        node.disk.crash(&mut self.rng);
        self.break_links(number);
    }

    /// The process of a node is killed; what it had given to the disk gets there.
    pub fn kill(&mut self, number: usize) {
        assert!(self.nodes[number].is_running(), "node {number} does not run");
        let node = &mut self.nodes[number];
        node.forget();
        node.disk.complete_all(&mut self.rng);
        self.break_links(number);
    }

    /// A node stops as a disk's thread does: its links are closed, and its core winds down. Its clients have to be idle.
    pub fn stop(&mut self, number: usize) {
        self.isolate(number);
        let mut effects: Vec<Effect> = Vec::new();
        loop {
            let node = &mut self.nodes[number];
            let time = node.clock.read(self.now);
            if node.core.as_mut().is_none_or(|core| core.wind_down(time, &mut effects)) {
                break;
            }
            self.carry_out(number, &mut effects);
            self.run(Duration::from_millis(1));
        }
        self.crash(number);
        self.heal();
    }

    fn break_links(&mut self, number: usize) {
        for other in (0..self.nodes.len()).filter(|other| *other != number) {
            // What the dead node had sent may still arrive; what was on its way to it is gone.
            self.break_link(number, other);
            self.break_link(other, number);
        }
    }

    /// A node does nothing for so long (SIGSTOP); its disk and the network go on.
    pub fn pause(&mut self, number: usize, nanos: u64) {
        self.nodes[number].paused_until = self.now + nanos;
    }

    /// Lets a paused node go on.
    pub fn resume(&mut self, number: usize) {
        self.nodes[number].paused_until = self.now;
        self.wake(number);
        for other in (0..self.nodes.len()).filter(|other| *other != number) {
            self.plan_arrivals(other, number);
        }
    }

    fn wake(&mut self, number: usize) {
        let delay = self.rng.between(2 * MICROSECOND, 15 * MICROSECOND);
        let (now, node) = (self.now, &mut self.nodes[number]);
        let at = (now + delay).max(node.paused_until);
        if node.core.is_some() && node.wake_at.is_none_or(|planned| planned > at) {
            node.wake_at = Some(at);
            let life = node.life;
            self.plan(at, Happening::Wake { node: number, life });
        }
    }

    pub fn deliver(&mut self, number: usize, event: Event) {
        if self.nodes[number].is_running() {
            self.nodes[number].inbox.push(event);
            self.wake(number);
        }
    }

    fn turn(&mut self, number: usize) {
        let now = self.now;
        let node = &mut self.nodes[number];
        let Some(core) = node.core.as_mut() else { return };
        let time = node.clock.read(now);
        let mut effects = std::mem::take(&mut self.effects);
        for event in node.inbox.drain(..) {
            core.handle(time, event, &mut effects);
        }
        core.poll(time, &mut effects);
        assert!(
            node.disk.was_harmed || !core.has_damaged_log(),
            "[disk] node {number} finds a damaged header on a disk that nothing was done to"
        );
        assert!(
            !core.is_checkpoint_starved(),
            "[ledger] a checkpoint of node {number} finds no free segment"
        );
        // A run does not rebuild one replica: it replaces the disk.
        if let Some(why) = core.lost_replica().filter(|_| self.takes_notice).map(str::to_owned) {
            return self.on_disk_failed(number, why);
        }
        self.carry_out(number, &mut effects);
        for group in self.invariants.turned(number, &self.nodes) {
            self.notice(Notice::Changed { node: number, group });
        }
        self.effects = effects;
        self.arm_timer(number);
    }

    fn arm_timer(&mut self, number: usize) {
        let (now, tick) = (self.now, self.setup.timing.tick);
        let node = &mut self.nodes[number];
        let Some(core) = node.core.as_ref() else { return };
        let tick_ns = u64::try_from(tick.as_nanos()).unwrap();
        let due = node
            .clock
            .when(core.next_deadline(), now)
            .clamp(now + 10 * MICROSECOND, now + tick_ns);
        if node.timer_at.is_none_or(|planned| planned <= now || planned > due) {
            node.timer_at = Some(due);
            let life = node.life;
            self.plan(due, Happening::Timer { node: number, life });
        }
    }

    fn carry_out(&mut self, number: usize, effects: &mut Vec<Effect>) {
        for effect in effects.drain(..) {
            self.trace.add(self.now, number, &effect);
            self.carry_out_one(number, effect);
        }
    }

    /// How long it takes until the disk has moved so many bytes more, behind all that it is asked for already.
    fn transfer(&mut self, number: usize, offset: u64, bytes: u64, is_write: bool) -> u64 {
        self.nodes[number]
            .disk_queue
            .serve(self.setup.disk_caps, self.now, offset, bytes, is_write)
    }

    fn carry_out_one(&mut self, number: usize, effect: Effect) {
        let life = self.nodes[number].life;
        match effect {
            Effect::Send { to, message } => {
                self.invariants.sent(number, &self.nodes, &message);
                self.watch(number, to, &message);
                self.send(number, to, message);
            }
            Effect::Write { io, offset, buffers } => {
                self.watch_write(number, io, offset, &buffers);
                self.check_written(number, &buffers);
                let (from, to) = self.nodes[number].write_latency.unwrap_or(self.setup.write_latency);
                let bytes = buffers.iter().map(|buffer| buffer.len() as u64).sum();
                self.nodes[number].disk.submit(io, offset, buffers);
                let slowdown: u64 = self.nodes[number]
                    .write_latency
                    .map_or(self.nodes[number].slowdown, |_| 1);
                let latency = self.rng.between(from, to) * slowdown + self.transfer(number, offset, bytes, true);
                self.plan(self.now + latency, Happening::Written { node: number, life, io });
            }
            Effect::Discard { io, offset, length } => {
                self.nodes[number].disk.discard(io, offset, length);
                let (from, to): (u64, u64) = self.setup.discard_latency;
                let latency: u64 = self.rng.between(from, to) >> self.rng.below(8);
                self.plan(self.now + latency, Happening::Written { node: number, life, io });
            }
            Effect::Read { io, offset, length } => {
                let latency = self.rng.between(self.setup.read_latency.0, self.setup.read_latency.1);
                let at = self.now
                    + latency * self.nodes[number].slowdown
                    + self.transfer(number, offset, length.into(), false);
                let node = number;
                let read = Happening::Read {
                    node,
                    life,
                    io,
                    offset,
                    length,
                };
                self.plan(at, read);
            }
            Effect::DeviceReply { device, tag, result } => {
                let previous = self.nodes[number].replies.insert((device, tag), result);
                assert!(previous.is_none(), "two replies to {tag:?} of {device:?}");
                let node = number;
                self.notice(Notice::Replied { node, device, tag });
            }
            Effect::Decrypt { device, tag, read } => {
                let result = read.finish();
                self.carry_out_one(number, Effect::DeviceReply { device, tag, result });
            }
            Effect::CommandReply {
                id: control::UNAWAITED, ..
            } => {}
            Effect::CommandReply { id, result } => {
                let previous = self.nodes[number].command_replies.insert(id, result);
                assert!(previous.is_none(), "two replies to {id:?}");
            }
            Effect::Report(report) => self.take_report(number, report),
        }
    }

    /// What a core tells of itself.
    fn take_report(&mut self, number: usize, report: Report) {
        match report {
            Report::Apply { group, index, data } => self.nodes[number].applied.push((group, index, data)),
            Report::Skipped { upto, .. } => {
                let node: &mut Node = &mut self.nodes[number];
                node.skipped.insert(node.applied.len(), upto);
            }
            Report::Recovered(summary) => self.on_recovered(number, summary),
            Report::AsksToOpen { .. } => {
                self.start_command(number, Command::Open);
            }
            Report::RecoveryRefused(rows) => self.rows.count(rows),
            Report::DiskFailed(why) => self.on_disk_failed(number, why),
            Report::LeaderChanged {
                group,
                leader,
                is_local,
            } => self.on_leader_changed(number, group, (leader, is_local)),
            Report::Damage {
                damage: Damage::Found, ..
            } => assert!(
                self.nodes[number].disk.was_harmed || !self.corrupted.is_empty(),
                "[disk] node {number} finds damage on a disk that nothing was done to"
            ),
            Report::WantsTakeover(_, client) => self.nodes[number].takeovers.push(client),
            Report::CaughtUp { bytes } => self.nodes[number].caught_up_bytes += bytes,
            Report::Startable(is_startable) => self.nodes[number].is_startable = Some(is_startable),
            Report::Throttled { nanos, .. } => {
                let throttled = &mut self.nodes[number].throttled;
                *throttled = (throttled.0 + 1, throttled.1 + nanos);
            }
            Report::Checkpointed(report) => {
                self.check_counts(number, report.generation);
                self.space.checkpoints += 1;
                self.space.freed += report.segments_freed;
            }
            Report::Collected(report) => {
                self.space.emptied += report.segments;
                self.space.moved += report.blocks;
                self.space.ordered += report.blocks_ordered;
            }
            Report::Space(status) => {
                let before = self.nodes[number].space.replace(status).unwrap_or_default();
                self.space.read += status.map_pages_read - before.map_pages_read;
                self.fullest_permille = self.fullest_permille.max(status.used_permille());
                if status.free_blocks != before.free_blocks {
                    self.compare_led_volumes(number);
                }
            }
            Report::ReplicasDiffer { group, difference, .. } => self.on_difference(group, difference),
            _ => {}
        }
    }

    fn on_leader_changed(&mut self, number: usize, group: GroupId, (leader, is_local): (Option<ReplicaId>, bool)) {
        self.nodes[number].leaders.insert(group, (leader, is_local));
        self.nodes[number].elections_won += u64::from(is_local);
        self.invariants.elected(number, &self.nodes[number], group);
        self.notice(Notice::Changed { node: number, group });
        if is_local && !self.is_salvaged {
            self.check_leases(number, group);
        }
    }

    fn on_recovered(&mut self, number: usize, summary: RecoverySummary) {
        self.nodes[number].open_log(&summary);
        self.check_anchors(number);
        assert!(self.nodes[number].recovered.is_none(), "recovered twice");
        // Whoever places a volume would take the disk for a full one.
        assert!(
            self.nodes[number].space.is_some(),
            "a disk serves before its room is known"
        );
        self.rows.count(self.nodes[number].disk.rows_of(&summary));
        self.nodes[number].recovered = Some(summary);
        self.untold.insert(number);
        self.notice(Notice::Recovered { node: number });
    }

    /// A node begins to lead: nobody may answer reads under the lease of an earlier term any more. A node that is elected late,
    /// by votes of a term that is past, wins nothing with it.
    fn check_leases(&self, leader: usize, group: GroupId) {
        let lease = |number: usize| self.nodes[number].core.as_ref()?.lease(group);
        let Some(LeaseStatus { term: led, .. }) = lease(leader) else {
            return;
        };
        for number in (0..self.nodes.len()).filter(|number| *number != leader) {
            let now = self.nodes[number].clock.read(self.now);
            if let Some(LeaseStatus { term, until: Some(end) }) = lease(number)
                && term < led
            {
                assert!(
                    end <= now,
                    "[lease] node {leader} leads {group} in term {led}, and node {number} may read under its lease of term \
                     {term} until {end:?}: it is {now:?}"
                );
            }
        }
    }

    /// The core declares its disk failed: its process ends, and what was in flight may be torn.
    fn on_disk_failed(&mut self, number: usize, why: String) {
        let node = &mut self.nodes[number];
        let life = node.life;
        node.failure = Some(why.clone());
        node.forget();
        node.disk.abort(&mut self.rng);
        self.break_links(number);
        self.notice(Notice::DiskFailed {
            node: number,
            life,
            why,
        });
    }

    fn notice(&mut self, notice: Notice) {
        if self.takes_notice {
            self.notices.push(notice);
        }
    }

    /// Takes notice of writes that faults may wait for.
    fn watch_write(&mut self, node: usize, io: IoId, offset: u64, buffers: &[Bytes]) {
        for group in self.invariants.submitted(node, disk_id(node), (io, offset, buffers)) {
            self.notice(Notice::Changed { node, group });
        }
        let geometry: Geometry = self.nodes[node].geometry();
        let segment = geometry.segment_of(offset);
        let is_first = segment.is_some_and(|segment| geometry.segment_offset(segment) == offset);
        if let Some(segment) = segment.filter(|_| is_first) {
            self.check_begun(node, segment);
            self.notice(Notice::SegmentBegun { node });
        }
        let chunk = buffers.get(usize::from(is_first));
        if segment.is_none() || chunk.is_some_and(chunk::is_chunk) {
            self.notice(Notice::SpaceWritten { node });
        }
        let is_long = |header: &Bytes| {
            frame::header_bytes_of(header).is_ok() && header.iter().skip(SECTOR).any(|byte| *byte != 0)
        };
        if buffers.get(usize::from(is_first)).is_some_and(is_long) {
            let header_at = offset + if is_first { BLOCK_BYTES } else { 0 };
            self.notice(Notice::LongHeader { node, io, header_at });
        }
    }

    /// Takes notice of what faults may wait for.
    fn watch(&mut self, number: usize, to: DiskId, message: &PeerMessage) {
        let PeerMessage::Raft(raft) = message else { return };
        match raft.kind {
            RaftKind::RequestVoteResponse if !raft.reject => {
                let candidate = self.number_of(to);
                self.notice(Notice::Voted {
                    voter: number,
                    candidate,
                });
            }
            RaftKind::TimeoutNow => self.notice(Notice::HandedOver {
                leader: number,
                group: raft.group,
            }),
            RaftKind::Append if !raft.entries.is_empty() => {
                let mut numbered = raft.entries.iter().zip(raft.index.get() + 1..);
                let is_in_order: bool = numbered.all(|(entry, index)| entry.index.get() == index);
                assert!(
                    is_in_order,
                    "node {number} sends entries that do not follow {}",
                    raft.index
                );
                self.note_demotions(raft);
                self.notice(Notice::Appended {
                    leader: number,
                    group: raft.group,
                });
            }
            _ => {}
        }
    }

    fn note_demotions(&mut self, append: &RaftMessage) {
        let changes = append
            .entries
            .iter()
            .filter(|entry| EntryHeader::is_members(&entry.header));
        for header in changes.filter_map(|entry| EntryHeader::decode(&entry.header).ok()) {
            let mut memberships = self
                .nodes
                .iter()
                .filter_map(|node| node.core.as_ref()?.membership(append.group));
            if let EntryHeader::Members {
                change: MemberChange::Demote(replica),
            } = header
            {
                self.demoted.extend(
                    memberships
                        .any(|members| members.is_witness(replica))
                        .then_some(append.group),
                );
                if self.joined.insert(replica) {
                    self.untold.extend(0..self.nodes.len());
                }
            }
        }
    }

    /// Does the next thing. False if nothing is left to do.
    pub fn step(&mut self) -> bool {
        while let Some(node) = self.untold.pop_first() {
            if !self.joined.is_empty() && self.nodes[node].recovered.is_some() {
                self.tell(node, Command::SetJoinedReplicas(self.joined.clone()));
            }
        }
        let Some(Planned { at, happening, .. }) = self.agenda.pop() else {
            return false;
        };
        assert!(at >= self.now);
        self.now = at;
        if let Some(until) = self.stalled_until(&happening) {
            // Looked at again and again, since the disk may heal earlier.
            self.plan(until.min(self.now + STALL_CHECK), happening);
            return true;
        }
        match happening {
            Happening::Wake { node, life } => self.on_wake(node, life),
            Happening::Timer { node, life } => self.on_timer(node, life),
            Happening::Written { node, life, io } => self.on_written(node, life, io),
            Happening::Read {
                node,
                life,
                io,
                offset,
                length,
            } => {
                if self.nodes[node].life == life {
                    let result = self.nodes[node].disk.try_read(offset, length, &mut self.rng);
                    self.deliver(node, Event::Read { io, result });
                }
            }
            Happening::Arrival { from, to, generation } => self.arrive(from, to, generation),
            Happening::Late { from, to, life, packet } => {
                if self.nodes[to].life == life {
                    self.receive(from, to, &packet);
                }
            }
            Happening::CardFree { node, next } => self.serve_card(node, next),
            Happening::Dial { from, to } => self.dial(from, to),
            Happening::Break { from, to, generation } => {
                let link = &self.links[&(from, to)];
                if link.generation == generation && link.is_blocked && link.stuck_since.is_some() {
                    self.break_link(from, to);
                }
            }
        }
        true
    }

    /// Until when a disk holds an operation up that would end now.
    fn stalled_until(&self, happening: &Happening) -> Option<u64> {
        let (node, life, until): (usize, u64, u64) = match *happening {
            Happening::Written { node, life, .. } => (node, life, self.nodes[node].stalled_until),
            Happening::Read { node, life, .. } => (node, life, self.nodes[node].reads_stalled_until),
            _ => return None,
        };
        (self.nodes[node].life == life && until > self.now).then_some(until)
    }

    /// No write of a disk ends for so long, and perhaps no read.
    pub fn hang_disk(&mut self, number: usize, nanos: u64, with_reads: bool) {
        let (until, node): (u64, &mut Node) = (self.now + nanos, &mut self.nodes[number]);
        node.stalled_until = node.stalled_until.max(until);
        if with_reads {
            node.reads_stalled_until = node.reads_stalled_until.max(until);
        }
    }

    /// A disk is as fast as the others again.
    pub fn heal_disk(&mut self, number: usize) {
        let node: &mut Node = &mut self.nodes[number];
        (node.stalled_until, node.reads_stalled_until) = (0, 0);
        (node.write_latency, node.slowdown) = (None, 1);
    }

    fn on_wake(&mut self, number: usize, life: u64) {
        let node = &mut self.nodes[number];
        if node.life != life || node.wake_at != Some(self.now) {
            return;
        }
        node.wake_at = None;
        if node.paused_until > self.now {
            self.wake(number);
            return;
        }
        self.turn(number);
    }

    fn on_timer(&mut self, number: usize, life: u64) {
        let node = &mut self.nodes[number];
        if node.life != life || node.timer_at != Some(self.now) {
            return;
        }
        node.timer_at = None;
        if node.paused_until > self.now {
            let at = node.paused_until;
            node.timer_at = Some(at);
            self.plan(at, Happening::Timer { node: number, life });
            return;
        }
        node.inbox.push(Event::Tick);
        self.turn(number);
    }

    fn on_written(&mut self, number: usize, life: u64, io: IoId) {
        if self.nodes[number].life != life {
            return;
        }
        let result: Option<Result<(), DiskFault>> = self.nodes[number].disk.complete(io, &mut self.rng);
        if let Some(result) = result {
            if result.is_ok() {
                self.invariants.completed(number, io);
            }
            self.deliver(number, Event::Written { io, result });
        }
    }

    /// Lets time pass.
    pub fn run(&mut self, duration: Duration) {
        let end = self.now + u64::try_from(duration.as_nanos()).unwrap();
        while self.next_at().is_some_and(|at| at <= end) {
            self.step();
        }
        self.now = end;
    }

    /// Time passes without anything happening.
    pub fn advance_to(&mut self, at: u64) {
        assert!(self.next_at().is_none_or(|next| next >= at), "something happens before");
        self.now = self.now.max(at);
    }

    /// When the next thing happens.
    pub fn next_at(&self) -> Option<u64> {
        self.agenda.peek().map(|planned| planned.at)
    }

    /// How many things are planned.
    pub fn agenda_length(&self) -> usize {
        self.agenda.len()
    }

    /// Lets time pass until something holds; false if it does not within `limit`.
    pub fn run_until(&mut self, limit: Duration, mut holds: impl FnMut(&Self) -> bool) -> bool {
        let end = self.now + u64::try_from(limit.as_nanos()).unwrap();
        while !holds(self) {
            if self.next_at().is_none_or(|at| at > end) {
                return false;
            }
            self.step();
        }
        true
    }
}

pub fn node_id(number: usize) -> NodeId {
    NodeId::from_bytes([0xA0 + u8::try_from(number).unwrap(); 16])
}

pub fn disk_id(number: usize) -> DiskId {
    DiskId::from_bytes([0xD0 + u8::try_from(number).unwrap(); 16])
}

/// A data replica on a node. Its replica id is the node's number plus one.
pub fn member(number: usize) -> Member {
    Member::data(ReplicaId(number as u64 + 1), node_id(number), disk_id(number))
}
