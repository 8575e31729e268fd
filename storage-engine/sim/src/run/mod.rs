//! Runs a scenario: a cluster, its clients, the fault injection and the checks.
//!
//! # Phases
//! 1. The volumes are created, filled and aged.
//! 2. Clients read and write while faults come and go. Every reply is checked against the history.
//! 3. Some nodes heal, and the others are stranded. Every volume that has a quorum and space must serve requests of every size, and
//!    its work must end, while the clients of the blocked volumes keep writing ([`liveness`]).
//! 4. Everything heals, and the same must hold. If work then waits for space, the disks are enlarged, and it must end.
//! 5. Exactly the blocks without an intact copy fail, until they are repaired ([`losses`]).
//! 6. The replicas must be identical and match the history, also after all nodes have lost power ([`finish`]).
//! 7. Under the [`planner`], the meta group may lose its quorum and be salvaged.

mod agenda;
mod asking;
mod bounds;
mod clones;
mod finish;
mod growth;
mod healing;
mod inject;
mod liveness;
mod losses;
mod members;
mod meta;
mod obstacles;
mod planner;
mod restore;
mod reverts;
mod snapshots;
mod together;
mod users;
mod volume;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Debug;
use std::time::Duration;

use cairn_api::ids::GroupId;
use cairn_core::config::{OrderingSettings, ScrubSettings, SpaceSettings};
use cairn_core::event::DeviceId;
use cairn_history::rng::Rng;
use serde::Serialize;

use crate::atlas::Atlas;
use crate::check::{Violation, catching};
use crate::cluster::{Cluster, MICROSECOND, MILLISECOND, Notice, SECOND, Setup, SpaceCounts};
use crate::coverage::Feature;
use crate::mutant::Mutant;
use crate::rows::RowCounts;
use crate::scenario::{Kind, Scenario};

use self::agenda::{Act, Agenda};
use self::inject::Ambushes;
use self::meta::Meta;
use self::planner::Plane;
use self::together::Together;
use self::volume::Volume;

/// Longer than any run.
const FOR_GOOD: u64 = 36_000 * SECOND;
/// From one pass of scrubbing to the next: some in each run.
const SCRUBBED_EVERY: Duration = Duration::from_secs(10);
/// Between two checks of the bounds.
const BOUNDS_EVERY: u64 = 250 * MILLISECOND;

/// What came of a run.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize)]
pub struct Outcome {
    pub simulated_s: u64,
    /// The features that took effect, for each volume.
    pub features: Vec<BTreeSet<Feature>>,
    /// Faults that took effect, by kind.
    pub injected: BTreeMap<Kind, u64>,
    /// Recoveries that met a row of the recovery table, by row.
    pub rows: RowCounts,
    /// What checkpoints and collection did.
    pub space: SpaceCounts,
    /// How often other things happened.
    pub counts: BTreeMap<String, u64>,
    /// A digest of everything the cores did, and how many effects it is of.
    pub trace: (u64, u64),
    pub violation: Option<Violation>,
}

/// How a run is watched.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Watch {
    /// Print what happens.
    pub is_printing: bool,
    /// What is wrong with the product, to test the checks.
    pub mutant: Mutant,
}

/// Carries out a scenario.
pub fn run(scenario: &Scenario, watch: Watch) -> Outcome {
    let mut run: Option<ScenarioRun<'_>> = None;
    watch.mutant.enter();
    let result: Result<(), Violation> = catching(|| {
        if !scenario.volumes.is_empty() {
            run.insert(ScenarioRun::new(scenario, watch)).go();
        }
        scenario.trial.inspect(|trial| trial.run(scenario.seed, watch));
    });
    Outcome {
        violation: result.err(),
        ..run.map(ScenarioRun::outcome).unwrap_or_default()
    }
}

pub(crate) struct ScenarioRun<'a> {
    scenario: &'a Scenario,
    cluster: Cluster,
    rng: Rng,
    /// Those of the scenario, and then clones and others in the order of their creation.
    volumes: Vec<Volume>,
    /// The group of the last volume, unless the catalogue assigns them.
    group_last: GroupId,
    together: Together,
    /// The meta group without the planner, and the control plane with it.
    meta: Meta,
    plane: Plane,
    /// The volume that each open device is of.
    devices: BTreeMap<DeviceId, usize>,
    agenda: Agenda,
    /// How many faults cut each direction of each link.
    cuts: BTreeMap<(usize, usize), u32>,
    atlas: Atlas,
    /// Nodes whose disks are gone, or were declared failed for what had happened to them.
    lost: BTreeSet<usize>,
    /// Nodes whose disks have acknowledged what they did not write.
    liars: BTreeSet<usize>,
    /// Nodes whose disks hang or crawl until they are healed.
    bad_disks: BTreeSet<usize>,
    ambushes: Ambushes,
    /// Nodes whose next write was made to fail, and how long they stay down after it.
    failing: BTreeMap<usize, u64>,
    /// Nodes that hand over what they lead, and are to be restarted.
    draining: BTreeSet<usize>,
    /// Faults are over: what is down comes up only if it is to.
    is_healing: bool,
    /// Nodes that have not healed with the others.
    stranded: BTreeSet<usize>,
    /// The versions of blocks that were corrupted, each with its address and its stored bytes.
    corrupted: BTreeSet<(u64, bytes::Bytes)>,
    injected: BTreeMap<Kind, u64>,
    counts: BTreeMap<String, u64>,
}

fn setup_of(scenario: &Scenario, mutant: Mutant) -> Setup {
    let span = |(from, to): (u64, u64)| (from * MICROSECOND, to * MICROSECOND);
    let mut setup = Setup {
        nodes: scenario.nodes + scenario.planner.map_or(0, |_| planner::SPARES),
        disk_bytes: scenario.disk_mib << 20,
        segment_bytes: scenario.segment_mib << 20,
        write_latency: span(scenario.write_latency_us),
        read_latency: span(scenario.read_latency_us),
        link_latency: span(scenario.link_latency_us),
        card_bytes_per_s: scenario.card_mib_per_s.map(|mib| mib << 20),
        ignores_grants: scenario.ignores_grants,
        has_caches: scenario.has_caches,
        drift_ppm_max: 0,
        mutant,
        compares: true,
        ..Setup::new(scenario.seed)
    };
    setup.limits.link_bytes_max = scenario.link_bytes_max;
    setup.limits.headers_kept_max = scenario.headers_kept_max;
    setup.limits.log_kept_max = scenario.log_kept_max;
    setup.limits.log_lacked_bytes_max = scenario.log_lacked_bytes_max;
    setup.limits.catch_up_rate = scenario.catch_up_mib_per_s << 20;
    setup.limits.flatten_rate = scenario.flatten_kib_per_s << 10;
    let segments = scenario.disk_mib / scenario.segment_mib;
    setup.limits.space = SpaceSettings {
        window_segments_max: Some(scenario.window_segments_max).filter(|max| *max > 0),
        free_segments_low: scenario
            .collects_always
            .then_some((segments - 8).try_into().unwrap_or(u32::MAX)),
        zones: scenario.zones,
        discards: scenario.discards,
    };
    setup.limits.ordering = OrderingSettings {
        after_reads: u32::from(scenario.puts_in_order),
        read_blocks_min: 2,
    };
    setup.timing.idle_ticks = scenario.idle_ticks.unwrap_or(setup.timing.idle_ticks);
    setup.limits.map_bytes_max = scenario.map_bytes_max;
    setup.limits.move_leadership = scenario.move_leadership;
    setup.limits.scrub = ScrubSettings {
        bytes_per_s: scenario.scrub_mib_per_s << 20,
        every: SCRUBBED_EVERY,
    };
    scenario.hardware.inspect(|hardware| hardware.apply(&mut setup));
    setup
}

impl<'a> ScenarioRun<'a> {
    fn new(scenario: &'a Scenario, watch: Watch) -> Self {
        let mut cluster = Cluster::new(setup_of(scenario, watch.mutant));
        cluster.trace.is_printing |= watch.is_printing;
        cluster.takes_notice = true;
        for (number, node) in cluster.nodes.iter_mut().enumerate() {
            node.clock
                .set_rate(0, scenario.drift_ppm.get(number).copied().unwrap_or(0));
            node.disk.spoils_torn = true;
        }
        Self {
            scenario,
            cluster,
            rng: Rng::new(scenario.seed ^ 0x4E75_4E21),
            volumes: Vec::new(),
            group_last: GroupId::META,
            together: Together::default(),
            meta: Meta::default(),
            plane: Plane::default(),
            devices: BTreeMap::new(),
            agenda: Agenda::default(),
            cuts: BTreeMap::new(),
            atlas: Atlas::default(),
            lost: BTreeSet::new(),
            liars: BTreeSet::new(),
            bad_disks: BTreeSet::new(),
            ambushes: Ambushes::default(),
            failing: BTreeMap::new(),
            draining: BTreeSet::new(),
            is_healing: false,
            stranded: BTreeSet::new(),
            corrupted: BTreeSet::new(),
            injected: BTreeMap::new(),
            counts: BTreeMap::new(),
        }
    }

    fn outcome(mut self) -> Outcome {
        let common: [(Feature, bool); 4] = [
            (
                Feature::Aged,
                self.volumes
                    .iter()
                    .any(|own| own.plan.ageing_writes > 0 && own.plan.filled_blocks > 0),
            ),
            (Feature::Full, self.cluster.fullest_permille >= 900),
            (Feature::Capped, self.scenario.hardware.is_some()),
            (Feature::Planner, self.scenario.planner.is_some()),
        ];
        for own in &mut self.volumes {
            own.features
                .extend(common.iter().filter(|(_, is_on)| *is_on).map(|(feature, _)| feature));
            let history = &own.load.history;
            for (what, count) in [
                ("writes acknowledged", history.acknowledged),
                ("sectors checked", history.checked),
            ] {
                *self.counts.entry(what.to_owned()).or_default() += count;
            }
        }
        Outcome {
            simulated_s: self.cluster.now / SECOND,
            features: self.volumes.into_iter().map(|own| own.features).collect(),
            trace: self.cluster.trace.digest(),
            injected: self.injected,
            rows: self.cluster.rows,
            space: self.cluster.space,
            counts: self.counts,
            violation: None,
        }
    }

    fn go(&mut self) {
        match self.scenario.planner {
            Some(plan) => self.found(plan),
            None => self.create_meta(),
        }
        self.scenario.volumes.iter().for_each(|plan| self.create(plan));
        (0..self.volumes.len()).for_each(|volume| self.fill(volume));
        (0..self.volumes.len()).for_each(|volume| self.begin_volume(volume));
        self.after_us(1_000_000, Act::Together);
        self.after_us(0, Act::CheckBounds);
        self.begin_planned();
        for (place, planned) in self.scenario.faults.iter().enumerate() {
            if planned.at_us < self.scenario.heal_at_us {
                self.after_us(planned.at_us, Act::Fault(place));
            }
        }
        self.run_to(self.cluster.now + self.scenario.heal_at_us * MICROSECOND);
        self.heal_some();
        self.check_liveness();
        self.heal_all();
        self.check_liveness();
        self.finish_work();
        self.check_losses();
        self.verify();
        self.scenario.planner.inspect(|plan| self.end_planned(*plan));
    }

    /// How many machines there are or have been.
    fn nodes(&self) -> usize {
        self.scenario.nodes.max(self.plane.machines.len())
    }

    /// Plans an act in so many microseconds.
    fn after_us(&mut self, us: u64, act: Act) {
        self.agenda.plan(self.cluster.now + us * MICROSECOND, act);
    }

    /// Plans an act after a random pause of up to so many milliseconds.
    fn within_ms(&mut self, ms: u64, act: Act) {
        let us: u64 = self.rng.between(ms * 20, ms * 1000);
        self.after_us(us, act);
    }

    /// Counts something that has happened, and traces it.
    fn note(&mut self, what: &str, detail: impl Debug) {
        self.cluster
            .trace
            .say(self.cluster.now, format_args!("=== {what}: {detail:?}"));
        *self.counts.entry(what.to_owned()).or_default() += 1;
    }

    /// Lets everything happen up to `end`.
    fn run_to(&mut self, end: u64) {
        loop {
            let cluster_at = self.cluster.next_at().unwrap_or(u64::MAX);
            let act_at = self.agenda.next_at().unwrap_or(u64::MAX);
            if cluster_at.min(act_at) > end {
                break;
            }
            if cluster_at <= act_at {
                self.cluster.step();
            } else if let Some(act) = self.agenda.pop() {
                self.cluster.advance_to(act_at);
                self.act(act);
            }
            self.handle_notices();
        }
        self.cluster.advance_to(end);
    }

    /// Lets everything happen until something holds; false if it does not within `limit`. It is asked less often as time passes.
    fn run_until(&mut self, limit: Duration, mut holds: impl FnMut(&mut Self) -> bool) -> bool {
        let (began, end): (u64, u64) = (self.cluster.now, self.cluster.now + self.scaled(limit));
        while !holds(self) {
            if self.cluster.now >= end {
                return false;
            }
            self.run_to(end.min(self.cluster.now + 2 * MILLISECOND + (self.cluster.now - began) / 64));
        }
        true
    }

    /// The nanoseconds of a time limit on this hardware.
    fn scaled(&self, limit: Duration) -> u64 {
        u64::try_from(limit.as_nanos()).unwrap() * if self.scenario.hardware.is_some() { 4 } else { 1 }
    }

    /// Acts upon what the cluster has given notice of.
    fn handle_notices(&mut self) {
        if self.cluster.notices.is_empty() {
            return;
        }
        let mut notices = std::mem::take(&mut self.cluster.notices);
        for notice in notices.drain(..) {
            match notice {
                Notice::Replied { node, device, tag } => self.on_reply(node, device, tag),
                Notice::DiskFailed { node, life, why } => self.on_disk_failed(node, life, &why),
                Notice::Recovered { node } => {
                    self.start_applying(node);
                    self.tell_alone_volumes(node);
                    self.on_recovered(node);
                }
                Notice::SegmentBegun { node } => self.on_segment_begun(node),
                Notice::SpaceWritten { node } => self.on_space_written(node),
                Notice::LongHeader { node, io, header_at } => self.on_long_header(node, io, header_at),
                Notice::Voted { voter, candidate } => self.on_vote(voter, candidate),
                Notice::Appended { leader, group } => self.on_append(leader, group),
                Notice::HandedOver { leader, group } => self.on_handed_over(leader, group),
                Notice::Changed { node, group } => self.on_change(node, group),
            }
        }
        if self.cluster.notices.is_empty() {
            self.cluster.notices = notices;
        }
    }

    fn act(&mut self, act: Act) {
        match act {
            Act::Fault(place) => self.inject(&self.scenario.faults[place].fault),
            Act::Sequel(place) => self.follow_revert(place),
            Act::Restore(volume) => self.restore(volume),
            Act::Inspect => self.inspect(),
            Act::Tick => self.tick(),
            Act::Submit { volume, slot, opening } => self.submit(volume, slot, opening),
            Act::Reopen { volume, slot } => self.reopen(volume, slot),
            Act::Stray { volume, device } => self.stray(volume, device),
            Act::CloseStray { volume, device } => self.close_stray(volume, device),
            Act::CheckBounds => {
                self.check_bounds();
                self.check_second_copies();
                self.note_features();
                self.agenda.plan(self.cluster.now + BOUNDS_EVERY, Act::CheckBounds);
            }
            Act::Start(node) => self.start(node),
            Act::Crash { node, life, down } => self.crash_life(node, life, down),
            Act::CrashWithLateWrites { node, life, down } => self.crash_with_late_writes(node, life, down),
            Act::Isolate { node, direction, cut } => self.partition(&[node], direction, cut),
            Act::Delay { node, by } => self.delay_to(node, by),
            Act::Away { volume, node } => self.move_away(volume, node),
            Act::BreakLink(from, to) => self.cluster.break_link(from, to),
            Act::Resume(node) => self.resume(node),
            Act::Join(from, to) => self.join(from, to),
            Act::Unclog(from, to) => self.cluster.clog(from, to, None),
            Act::FastDisk(node) => self.cluster.nodes[node].write_latency = None,
            Act::Readable(node) => {
                self.cluster.nodes[node].disk.read_errors_percent = 0;
                self.cluster.nodes[node].disk.misreads_percent = 0;
            }
            Act::ClockRate(node, ppm) => self.set_clock_rate(node, ppm),
            Act::Replace { volume, node } => {
                self.replace(volume, node, node);
            }
            Act::Snapshots(volume) => self.snapshots(volume),
            Act::Together => self.together(),
            Act::Clones(volume) => self.clones(volume),
            Act::Administer(volume) => self.administer(volume),
            Act::Grow(volume) => self.drive_growth(volume),
            Act::Calm(volume) => self.volumes[volume].calm(),
            Act::KeepMeta => self.keep_meta(),
            Act::Propose => self.propose(),
        }
    }

    fn count(&mut self, kind: Kind) {
        *self.injected.entry(kind).or_default() += 1;
    }
}
