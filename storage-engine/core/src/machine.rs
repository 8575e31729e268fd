//! The core itself: events in, effects out.

mod commands;
mod deadline;
mod dirty;
mod links;
mod lost;
mod reads;
mod repair;
mod stalls;
mod ticks;
mod views;

use std::collections::BTreeMap;
use std::sync::Arc;

use cairn_api::ids::{DiskId, GroupId, ReplicaId, Term};
use cairn_format::peer::{GatewayReply, GatewayRequest, GatewayResult, PeerMessage, RepairRefusal};
use cairn_format::superblock::Superblock;

use crate::config::CoreConfig;
use crate::disk::base::MapRead;
use crate::disk::postponed::Postponed;
use crate::disk::space::anchors::Anchors;
use crate::disk::space::status::Teller;
use crate::disk::{DiskContext, Origin};
use crate::event::{
    CommandError, CommandId, CommandReply, DiskFault, Effect, Event, IoId, RecoverySummary, Report, Stage,
};
use crate::gateway::Gateway;
use crate::group::{Group, Location};
use crate::in_flight::Load;
use crate::log::recovery::{LogOutcome, LogRead};
use crate::log::{LogWrite, Ticket};
use crate::maintenance::checkpoint::{Checkpoints, Replicas};
use crate::maintenance::collect::Collector;
use crate::maintenance::flatten::Flattener;
use crate::maintenance::growth::Growth;
use crate::maintenance::lost::LostReview;
use crate::maintenance::merge::Merger;
use crate::maintenance::revert::Reverter;
use crate::maintenance::scrub::Scrub;
use crate::maintenance::scrub::superblocks::SuperblockScrub;
use crate::maintenance::scrub::verify::Verifier;
use crate::map::BlockMap;
use crate::membership::Membership;
use crate::memory::{Heap, Memory};
use crate::mutation::{Seeded, mutated};
use crate::recovery::{Ready, Recovering, Refusal};
use crate::time::Timestamp;

/// Messages that the gateways and groups of one core may exchange in one turn: some for each group, and all that clients can
/// have under way.
const LOCAL_MESSAGES_MAX: u32 = 1 << 22;

/// A core that serves.
struct Running {
    context: DiskContext,
    groups: BTreeMap<GroupId, Group>,
    /// The number under which each group was last dropped: that number and those below it never come back.
    dropped: BTreeMap<GroupId, ReplicaId>,
    lost: BTreeMap<GroupId, lost::LostReplica>,
    checkpoints: Checkpoints,
    collector: Collector,
    space: Teller,
    stalls: stalls::Stalls,
    reviews: ticks::Reviews,
    gateways: BTreeMap<GroupId, Gateway>,
    /// The volume that each open device is of.
    devices: BTreeMap<crate::event::DeviceId, GroupId>,
    dirty: dirty::Dirty,
    /// The submission time of each log frame in flight.
    writing: BTreeMap<IoId, Timestamp>,
    /// When the oldest record that waits for a frame came.
    queued_since: Option<Timestamp>,
    /// Commands that are done when a record is durable.
    durable_commands: BTreeMap<(GroupId, Ticket), Vec<CommandId>>,
    /// Groups whose creation waits for a frame.
    created: BTreeMap<GroupId, Ticket>,
    hand_over: Option<CommandId>,
    scrub: Scrub,
    growth: Growth,
    verifier: Verifier,
    lost_review: LostReview,
    merger: Merger,
    flattener: Flattener,
    reverter: Reverter,
    next_tick: Timestamp,
    /// What is written before all else.
    anchors: Anchors,
    /// What recovery found, until the frame that opens the log is durable, and what has come meanwhile. That frame
    /// vouches for what was read, which the driver has flushed when it opened the disk.
    opening: Option<(RecoverySummary, Vec<Event>)>,
}

enum Phase {
    New,
    Recovering(Box<Recovering>),
    /// Everything is read, and the driver is asked whether the disk may be opened.
    Asking(Box<Running>),
    Running(Box<Running>),
    Failed,
}

/// The lease of a replica.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct LeaseStatus {
    /// The replica's term.
    pub term: Term,
    /// Until when the group may be read under the lease of that term, by the clock that the core is given; `None` if it may not.
    pub until: Option<Timestamp>,
}

/// One disk's groups and gateways as a state machine. See [`crate::event`] for the rhythm in which it is driven.
pub struct Core {
    config: CoreConfig,
    seeded: Seeded,
    memory: Arc<dyn Memory>,
    superblock: Option<Superblock>,
    phase: Phase,
}

/// Whether a corrupt block of any group could be repaired from another replica.
fn is_replicated(groups: &BTreeMap<GroupId, Group>) -> bool {
    groups
        .values()
        .all(|group| group.members.applied().data_voters().count() > 1)
}

impl Core {
    /// A core that has not read its disk yet.
    pub fn new(config: CoreConfig) -> Self {
        Self {
            config,
            seeded: Seeded::default(),
            memory: Arc::new(Heap),
            superblock: None,
            phase: Phase::New,
        }
    }

    /// A core with a seeded fault, for testing the tests.
    #[cfg(feature = "mutations")]
    pub fn with_mutation(config: CoreConfig, mutation: Option<crate::mutation::Mutation>) -> Self {
        Self {
            seeded: Seeded::with(mutation),
            ..Self::new(config)
        }
    }

    /// Where to make payloads, from before the start on.
    pub fn use_memory(&mut self, memory: Arc<dyn Memory>) {
        self.memory = memory;
    }

    /// The disk's superblock, to be scrubbed and rewritten. Only for the core of its first region, and before the start.
    pub const fn scrub_superblock(&mut self, superblock: Superblock) {
        self.superblock = Some(superblock);
    }

    /// Starts recovery.
    pub fn start(&mut self, now: Timestamp, effects: &mut Vec<Effect>) {
        let mut reads = Vec::new();
        let recovering = Recovering::start(&self.config, &mut reads);
        self.phase = Phase::Recovering(Box::new(recovering));
        self.recovery_step(now, reads, None, effects);
    }

    /// Takes an event. Call [`Self::poll`] once after a batch of them.
    pub fn handle(&mut self, now: Timestamp, event: Event, effects: &mut Vec<Effect>) {
        match &mut self.phase {
            Phase::Running(_) => self.run(now, effects, |running| running.event(event)),
            Phase::Recovering(recovering) => match event {
                Event::Read { io, result } => {
                    let mut reads = Vec::new();
                    let outcome = recovering.read(&self.config, self.seeded, io, result, &mut reads);
                    self.recovery_step(now, reads, outcome, effects);
                }
                Event::Tick => {}
                event => recovering.early.push(event),
            },
            Phase::Asking(running) => match event {
                Event::Command {
                    id,
                    command: crate::event::Command::Open,
                } => {
                    let result = Ok(CommandReply::Done);
                    effects.push(Effect::CommandReply { id, result });
                    self.phase = match std::mem::replace(&mut self.phase, Phase::Failed) {
                        Phase::Asking(running) => Phase::Running(running),
                        other => other,
                    };
                }
                Event::Tick => {}
                event => running.with(now, effects, |running| running.event(event)),
            },
            Phase::New | Phase::Failed => refuse(&event, effects),
        }
    }

    /// Drives what the events changed; composes frames.
    pub fn poll(&mut self, now: Timestamp, effects: &mut Vec<Effect>) {
        self.answer(now, effects);
        self.settle(now, effects);
    }

    /// The first half of [`Self::poll`]: what peers and clients are told. It may be on its way before the second half begins.
    pub fn answer(&mut self, now: Timestamp, effects: &mut Vec<Effect>) {
        self.run(now, effects, Running::drive);
    }

    /// The second half of [`Self::poll`]: what nobody waits for, and the frames for the disk.
    pub fn settle(&mut self, now: Timestamp, effects: &mut Vec<Effect>) {
        self.run(now, effects, Running::settle);
    }

    fn run(&mut self, now: Timestamp, effects: &mut Vec<Effect>, step: impl FnOnce(&mut Running)) {
        if let Phase::Running(running) = &mut self.phase {
            let before: usize = effects.len();
            running.with(now, effects, step);
            self.note_failure(&effects[before..]);
        }
    }

    /// Brings all leaves of the maps into memory, for checks that look at whole maps; `read` gives so many bytes of the disk from a place
    /// on. They go again with the next turn.
    pub fn load_maps(&mut self, read: &mut dyn FnMut(u64, u32) -> bytes::Bytes) {
        if let Phase::Running(running) = &mut self.phase {
            for (number, group) in &mut running.groups {
                running.context.pager.load_all(*number, group.map_mut(), read);
                group.account(&mut running.context);
            }
        }
    }

    fn running(&self) -> Option<&Running> {
        match &self.phase {
            Phase::Running(running) => Some(running),
            _ => None,
        }
    }

    /// The map of a local group, once the core serves: for checks.
    pub fn map(&self, group: GroupId) -> Option<&BlockMap> {
        self.running()?.groups.get(&group).map(Group::map)
    }

    /// The members of a local group, once the core serves: for checks.
    pub fn membership(&self, group: GroupId) -> Option<&Membership> {
        self.running()?.groups.get(&group).map(|own| own.members.applied())
    }

    /// Whether a local group hibernates: for checks.
    pub fn is_hibernating(&self, group: GroupId) -> bool {
        matches!(&self.phase, Phase::Running(running) if running.groups.get(&group).is_some_and(Group::is_hibernating))
    }

    /// Why a replica has stopped that is not dropped yet, if one has: for checks.
    pub fn lost_replica(&self) -> Option<&str> {
        self.running()?.lost.values().next().map(|lost| lost.reason.as_str())
    }

    /// Whether the log has a damaged header that is not cut off yet: for checks.
    pub fn has_damaged_log(&self) -> bool {
        matches!(&self.phase, Phase::Running(running) if running.context.checkpoint_needs.damaged_frame().is_some())
    }

    /// Whether a checkpoint has found no free segment: for checks.
    pub fn is_checkpoint_starved(&self) -> bool {
        matches!(&self.phase, Phase::Running(running) if running.checkpoints.is_starved())
    }

    /// The lease of a local group: for checks.
    pub fn lease(&self, group: GroupId) -> Option<LeaseStatus> {
        let running: &Running = self.running()?;
        let group = running.groups.get(&group)?;
        Some(LeaseStatus {
            term: Term(group.term()),
            until: group.lease_end(&running.context),
        })
    }

    /// What is under way, once the core serves.
    pub fn load(&self) -> Option<Load> {
        self.running().map(Running::load)
    }

    /// The client requests in flight for one volume: for checks.
    pub fn operations(&self, group: GroupId) -> usize {
        match &self.phase {
            Phase::Running(running) => running.gateways.get(&group).map_or(0, Gateway::operations),
            _ => 0,
        }
    }

    /// Whether volumes are held for clients of this core, or are being given back.
    pub fn holds_volumes(&self) -> bool {
        matches!(&self.phase, Phase::Running(running) if running.gateways.values().any(|gateway| !gateway.is_idle()))
    }

    /// All connections to clients and peers are closed, and the core starts no more writes for volumes. It is asked after each turn from
    /// then on, and returns whether it can stop, which it does after some seconds at the latest.
    /// An earlier stop is safe, but the next start might meet a bad sector.
    pub fn wind_down(&mut self, now: Timestamp, effects: &mut Vec<Effect>) -> bool {
        let mut is_done: bool = true;
        self.run(now, effects, |running| {
            is_done = running.scrub.wind_down(&running.context);
            if !is_done {
                running.settle();
            }
        });
        is_done
    }

    /// When a [`Event::Tick`] is wanted at the latest.
    pub fn next_deadline(&self) -> Timestamp {
        match &self.phase {
            Phase::Running(running) => running.next_deadline(),
            _ => Timestamp::from_nanos(u64::MAX),
        }
    }

    /// After a failure of the disk nothing in memory may be trusted, least of all acknowledged.
    fn note_failure(&mut self, effects: &[Effect]) {
        if effects
            .iter()
            .any(|effect| matches!(effect, Effect::Report(Report::DiskFailed(_))))
        {
            self.phase = Phase::Failed;
        }
    }

    fn recovery_step(
        &mut self,
        now: Timestamp,
        reads: Vec<LogRead>,
        outcome: Option<Result<LogOutcome, Refusal>>,
        effects: &mut Vec<Effect>,
    ) {
        effects.extend(
            reads
                .into_iter()
                .map(|LogRead { io, offset, length }| Effect::Read { io, offset, length }),
        );
        let Some(outcome) = outcome else { return };
        let Phase::Recovering(recovering) = std::mem::replace(&mut self.phase, Phase::Failed) else {
            return;
        };
        let rows = recovering.rows();
        let finished = outcome.and_then(|outcome| recovering.finish(&self.config, self.seeded, now, outcome));
        match finished.map(|ready| Running::new(&self.config, now, ready)) {
            Ok(mut running) => {
                running.context.memory = Arc::clone(&self.memory);
                running.scrub.superblocks = SuperblockScrub::new(self.superblock, now);
                let opening = running.opening.as_ref().filter(|_| self.config.limits.asks_to_open);
                if let Some(incarnation) = opening.map(|(summary, _)| summary.incarnation) {
                    effects.push(Report::AsksToOpen { incarnation }.into());
                    self.phase = Phase::Asking(Box::new(running));
                    return;
                }
                self.phase = Phase::Running(Box::new(running));
            }
            Err(refusal) => {
                let failure: Report = Report::DiskFailed(refusal.to_string());
                effects.extend([Report::RecoveryRefused(rows).into(), failure.into()]);
            }
        }
    }
}

/// Ends what an event asks for on a disk that cannot serve.
fn refuse(event: &Event, effects: &mut Vec<Effect>) {
    match *event {
        Event::Command { id, .. } => {
            let result = Err(CommandError::Refused("the disk has failed".to_owned()));
            effects.push(Effect::CommandReply { id, result });
        }
        Event::Device { device, tag, .. } => {
            let result = Err(cairn_api::block::BlockError::ShuttingDown);
            effects.push(Effect::DeviceReply { device, tag, result });
        }
        _ => {}
    }
}

impl Running {
    fn new(config: &CoreConfig, now: Timestamp, ready: Ready) -> Self {
        let mut running: Self = Self {
            next_tick: now.after(config.timing.tick),
            context: ready.context,
            groups: ready.groups,
            dropped: ready.dropped,
            lost: BTreeMap::new(),
            checkpoints: ready.checkpoints,
            collector: Collector::new(now),
            space: Teller::default(),
            stalls: stalls::Stalls::default(),
            reviews: ticks::Reviews::default(),
            gateways: BTreeMap::new(),
            devices: BTreeMap::new(),
            dirty: dirty::Dirty::default(),
            writing: BTreeMap::new(),
            queued_since: None,
            durable_commands: BTreeMap::new(),
            created: BTreeMap::new(),
            hand_over: None,
            scrub: Scrub::new(config.limits.scrub, now),
            growth: Growth::default(),
            verifier: Verifier::default(),
            lost_review: LostReview::default(),
            merger: ready.merger,
            reverter: Reverter::default(),
            flattener: Flattener::new(now),
            anchors: ready.anchors,
            opening: Some((ready.summary, ready.early)),
        };
        for group in running.groups.keys() {
            running.context.beats.start_ticks(*group);
        }
        for (status, what) in ready.lost {
            running.note_lost(status, &what);
        }
        running
    }

    /// Runs `step` with the caller's effects in place.
    fn with(&mut self, now: Timestamp, effects: &mut Vec<Effect>, step: impl FnOnce(&mut Self)) {
        self.context.now = self.context.now.max(now);
        let before: usize = effects.len();
        self.context.io.swap_effects(effects);
        step(self);
        self.context.io.swap_effects(effects);
        self.context.latency.begun(&effects[before..], self.context.now);
    }

    fn event(&mut self, event: Event) {
        if let (Some((_, early)), false) = (&mut self.opening, matches!(event, Event::Written { .. } | Event::Tick)) {
            return early.push(event);
        }
        self.take(event);
        self.exchange();
    }

    /// The frame that opens the log is durable: the core serves.
    fn opened(&mut self) {
        let Some((summary, early)) = self.opening.take() else {
            return;
        };
        // First, so that a disk never serves of which nobody knows how much room it has.
        let space = self.context.space_status();
        self.context.report(Report::Space(space));
        self.context.report(Report::Recovered(summary));
        for event in early {
            self.take(event);
        }
    }

    fn take(&mut self, event: Event) {
        match event {
            Event::Tick if self.opening.is_some() => {}
            Event::Tick => self.tick(),
            Event::Peer { from, messages } => {
                self.context
                    .note_frame(from, messages.iter().map(PeerMessage::payload_bytes).sum());
                for message in messages {
                    self.peer_message(from, message);
                }
            }
            Event::PeerSlow(disk) => self.context.note_congestion(disk, true),
            Event::PeerConnected(disk) => self.context.links.accepted(disk, self.context.now),
            Event::PeerUp(disk) => self.peer_up(disk),
            Event::PeerDown(disk) => self.peer_down(disk),
            Event::PeerDrained { to, bytes } => {
                self.context
                    .links
                    .drained(to, bytes, self.context.config.limits.link_bytes_max);
            }
            Event::Written { io, result } => self.written(io, result),
            Event::Read { io, result } => self.read(io, result),
            Event::OpenDevice {
                device,
                spec,
                info,
                cipher,
                client,
                admission,
            } => self.open_device(device, spec, |gateway, context| {
                gateway.open(context, device, info, cipher, client, admission);
            }),
            Event::CloseDevice(device) => {
                let Some(group) = self.devices.remove(&device) else {
                    return;
                };
                if let Some(gateway) = self.gateways.get_mut(&group) {
                    gateway.close(&mut self.context, device);
                }
            }
            Event::Device { device, tag, op } => {
                let gateway = self.devices.get(&device).and_then(|group| self.gateways.get_mut(group));
                match gateway {
                    Some(gateway) => {
                        gateway.submit(&mut self.context, self.groups.get(&gateway.spec.group), device, tag, op);
                    }
                    None => {
                        let result = Err(cairn_api::block::BlockError::ShuttingDown);
                        self.context.io.emit(Effect::DeviceReply { device, tag, result });
                    }
                }
            }
            Event::Command { id, command } => self.command(id, command),
        }
    }

    fn peer_message(&mut self, from: DiskId, message: PeerMessage) {
        match message {
            PeerMessage::Raft(wire) => {
                let Some(group) = self.groups.get_mut(&wire.group) else {
                    return self.call_to_lost(&wire);
                };
                self.dirty.insert(wire.group);
                group.step(&mut self.context, from, wire);
            }
            PeerMessage::Request(request) => {
                let origin = Origin::Peer(from, request.request);
                self.request(origin, request);
            }
            PeerMessage::Reply(reply) => self.reply(reply),
            PeerMessage::RepairRequest(request) => match self.groups.get(&request.group) {
                Some(group) => group.answer_repair(&mut self.context, from, request),
                None => self.context.refuse_repair(from, &request, RepairRefusal::Absent),
            },
            PeerMessage::RepairReply(reply) => self.context.repair_reply(from, reply),
            PeerMessage::CatchUpOffer(offer) => {
                let number = offer.group;
                self.for_peer(number, |group, context| {
                    group.wake(context);
                    group.offered(context, from, *offer);
                });
                let group: Option<&mut Group> = self.groups.get_mut(&number);
                if let Some(offer) = group.and_then(|own| own.catch_up.take_renewal()) {
                    self.renew(from, offer);
                }
            }
            PeerMessage::CatchUpRequest(request) => {
                self.for_peer(request.group, |group, context| {
                    group.catch_up_request(context, from, request);
                });
            }
            PeerMessage::CatchUpReply(reply) => {
                self.for_peer(reply.group, |group, context| {
                    group.transfers().take_reply(context, from, reply);
                });
            }
            PeerMessage::Comparison(own) => {
                let group: Option<&mut Group> = self.groups.get_mut(&own.group);
                if group.is_some_and(|group| group.take_comparison(&mut self.context, from, &own)) {
                    self.dirty.insert(own.group);
                }
            }
            PeerMessage::Beat(beat) => self.context.take_beat(from, &beat),
            PeerMessage::Hibernation { session, notice } => self.take_notice(from, session, notice),
            PeerMessage::Grant(grant) => self.context.take_grant(from, &grant),
            PeerMessage::Receipt(receipt) => self.context.take_receipt(from, &receipt),
            PeerMessage::Reach(own) => {
                self.for_peer(own.group, |group, context| {
                    group.take_reach_message(context, from, &own);
                });
            }
        }
    }

    /// Hands a peer's message to a group, if it is here.
    fn for_peer(&mut self, number: GroupId, act: impl FnOnce(&mut Group, &mut DiskContext)) {
        if let Some(group) = self.groups.get_mut(&number) {
            self.dirty.insert(number);
            act(group, &mut self.context);
        }
    }

    fn request(&mut self, origin: Origin, request: GatewayRequest) {
        match self.groups.get_mut(&request.group) {
            Some(group) => {
                self.dirty.insert(request.group);
                group.tell_members(&mut self.context, origin, request.revision);
                group.request(&mut self.context, origin, request.opened, request.op);
            }
            None => self
                .context
                .reply(request.group, origin, GatewayResult::NotLeader { leader: None }),
        }
    }

    fn reply(&mut self, reply: GatewayReply) {
        if let Some(gateway) = self.gateways.get_mut(&reply.group) {
            gateway.on_reply(&mut self.context, reply);
        }
    }

    /// Passes what gateways and groups of this core say to each other.
    ///
    /// # Panics
    /// If they answer each other for ever: a disk's thread that stops can be started again, one that spins cannot.
    fn exchange(&mut self) {
        let mut messages = 0;
        loop {
            messages += 1;
            assert!(
                messages < LOCAL_MESSAGES_MAX,
                "the gateways and groups of disk {} answer each other for ever",
                self.context.config.disk
            );
            if let Some(request) = self.context.mailbox.next_request() {
                self.request(Origin::Local(request.request), request);
            } else if let Some(reply) = self.context.mailbox.next_reply() {
                self.reply(reply);
            } else if let Some(read) = self.context.mailbox.next_map_read() {
                self.read_map(read);
            } else if let Some(read) = self.context.next_background_read() {
                self.read_map(read);
            } else if let Some(ended) = self.context.repairs.take_ended() {
                self.repair_ended(ended);
            } else {
                return;
            }
        }
    }

    fn tick(&mut self) {
        // Never more than one tick at a time: an election clock that runs fast would break leases.
        let is_due: bool = self.context.now >= self.next_tick;
        if is_due {
            self.next_tick = self.context.now.after(self.context.config.timing.tick);
            self.context.latency.tick(self.context.now);
            self.stalls.tick(&mut self.context, &self.gateways);
            self.tick_groups();
            self.continue_hand_over();
            self.tick_lost();
            self.tick_links();
            self.context.tick_repairs();
            self.context.tick_quarantine(|| is_replicated(&self.groups));
            self.scrub.superblocks.tick(&mut self.context);
            let groups = &self.groups;
            self.context
                .catch_up
                .retain(|group| groups.get(&group).is_some_and(|own| own.catch_up.is_receiving()));
            self.context.log.vouch();
            let is_bulk_only: bool = !self.context.ledger.writers().has_database();
            self.context
                .log
                .fit_frames_to(self.context.latency.efficient_write_bytes() * u64::from(is_bulk_only));
            self.space.tick(&mut self.context);
            self.context.ledger.tick(self.context.now);
            self.context.fit_pool();
            self.context.throttle.tick(self.context.now);
            self.context.expire_background_reads();
        }
        for number in self.context.catch_up.take_due(self.context.now) {
            self.for_peer(number, Group::resume_catch_up);
        }
        let waiting = self.context.tallies.take_waiting_gateways();
        let mut tick = |gateway: &mut Gateway| {
            gateway.tick(&mut self.context);
            if gateway.is_waiting() {
                self.context.tallies.gateway_waits(gateway.spec.group);
            }
        };
        if is_due {
            self.gateways.values_mut().for_each(tick);
            return self.gateways.retain(|_, gateway| !gateway.is_idle());
        }
        for number in waiting {
            self.gateways.get_mut(&number).map(&mut tick);
        }
    }

    fn written(&mut self, io: IoId, result: Result<(), DiskFault>) {
        self.context.latency.ended(true, io, self.context.now);
        if let Err(fault) = result
            && !mutated!(self.context.seeded, FailedFlushTrusted)
        {
            // What the media holds now is unknown. A second flush that succeeds would prove nothing.
            self.context
                .report(Report::DiskFailed(format!("a durable write failed: {fault}")));
            return;
        }
        if self.context.healed(io) || self.anchors.written(io) || self.context.end_discard(io) {
            return;
        }
        let mut replicas = Replicas {
            groups: &mut self.groups,
            dropped: &self.dropped,
        };
        if self.checkpoints.written(&mut self.context, &mut replicas, io)
            || self.collector.written(&mut self.context, &mut self.groups, io)
        {
            return;
        }
        let Some(submitted) = self.writing.remove(&io) else {
            if !self.growth.written(&mut self.context, &mut self.scrub.superblocks, io) {
                self.scrub.superblocks.written(&mut self.context, io);
            }
            return;
        };
        self.context.measured(Stage::Disk, submitted);
        let Some(records) = self.context.log.completed(io) else {
            return;
        };
        self.opened();
        for (number, ticket) in records {
            if let Some(group) = self.groups.get_mut(&number) {
                group.durable(&mut self.context, ticket);
                self.dirty.insert(number);
            }
            let up_to = (number, Ticket(0))..=(number, ticket);
            while let Some(due) = self.durable_commands.range(up_to.clone()).next().map(|(due, _)| *due) {
                for id in self.durable_commands.remove(&due).unwrap_or_default() {
                    self.context.end_command(id, Ok(CommandReply::Done));
                }
            }
        }
    }

    /// A read that needs the maps of several groups: what a clone's own map does not have, its base shows.
    fn read_map(&mut self, read: MapRead) {
        let Some(group) = self.groups.get(&read.group) else {
            let nobody = GatewayResult::NotLeader { leader: None };
            return self.context.reply(read.group, read.origin, nobody);
        };
        let shown = group.shown(&self.groups, read.query);
        self.for_peer(read.group, |group, context| group.answer_with(context, read, shown));
    }

    /// Does again what has waited for leaves of maps, and drives the groups that have.
    fn retry(&mut self) {
        if self.context.postponed.len() == 0 && !self.context.pager.is_any_waiting() {
            return;
        }
        self.context.request_postponed(&self.groups, false);
        for again in self.context.postponed.take_active() {
            match again {
                Postponed::Read(read) => self.read_map(read),
                Postponed::Peer(from, message) => self.peer_message(from, message),
                Postponed::Request(origin, group, op) => {
                    self.for_peer(group, |group, context| group.request(context, origin, None, op));
                }
                Postponed::Stream(group, to) => self.for_peer(group, |group, context| group.resume_stream(context, to)),
                Postponed::Command(id, command) => self.command(id, command),
            }
        }
        self.context.request_postponed(&self.groups, true);
        self.dirty.extend(self.context.pager.take_waiting());
    }

    /// Drives every group that changed.
    fn drive(&mut self) {
        let is_serving: bool = self.opening.is_none() && !self.scrub.is_winding_down();
        if is_serving {
            self.retry();
            while let Some(number) = self.context.throttle.take_due(self.context.now) {
                self.for_peer(number, Group::resume_catch_up);
            }
            if let Some(number) = self.reverter.step(&mut self.context, &mut self.groups) {
                self.dirty.insert(number);
            }
        }
        loop {
            self.exchange();
            if !self.flattener.is_idle() && self.dirty.is_empty() && is_serving {
                self.dirty
                    .extend(self.flattener.step(&mut self.context, &mut self.groups));
            }
            if self.dirty.is_empty() && self.context.links.is_any_contended() {
                self.give_turns();
            }
            if self.dirty.is_empty() {
                break;
            }
            self.dirty.begin_round();
            while let Some(number) = self.dirty.next_due() {
                if let Some(group) = self.groups.get_mut(&number) {
                    group.drive(&mut self.context);
                    if group.continue_comparison(&mut self.context) {
                        self.dirty.insert(number);
                    }
                    self.merger.note(number, group);
                    self.flattener.note(&self.context, number, group);
                    self.reverter.note(&self.context, number, group);
                    if group.members.take_changed()
                        && let Some(gateway) = self.gateways.get_mut(&number)
                    {
                        let members = group.members.applied();
                        gateway.update_members(&mut self.context, members.revision, &members.voters);
                    }
                    if group.take_leader_changed()
                        && let Some(gateway) = self.gateways.get_mut(&number)
                    {
                        gateway.leader_changed(&mut self.context, group.leader());
                    }
                }
            }
        }
    }

    /// Maintains the disk, then composes frames: group commit.
    fn settle(&mut self) {
        if self.opening.is_none() {
            self.merger.step(&mut self.context, &mut self.groups);
            let mut replicas = Replicas {
                groups: &mut self.groups,
                dropped: &self.dropped,
            };
            self.checkpoints
                .step(&mut self.context, &mut replicas, self.lost.is_empty());
            self.collector.step(&mut self.context, &mut self.groups);
            self.context.release_dead(|blocks| self.collector.forget_blocks(blocks));
            self.context.discard_freed();
            self.scrub.step(&mut self.context, &self.groups, self.lost.len());
            self.verifier.step(&mut self.context, &self.groups);
            self.lost_review.step(&mut self.context, &self.groups);
            self.context.request_postponed(&self.groups, false);
            self.context.read_discarded();
        }
        // Last, so that what somebody waits for was looked at.
        self.context.pager.evict_excess(&mut self.groups, Group::map_mut);
        self.compose();
        self.context.write_heals();
    }

    fn compose(&mut self) {
        if !self.context.log.has_queued() || !self.anchors.secure(&mut self.context) {
            return;
        }
        let since = *self.queued_since.get_or_insert(self.context.now);
        let mut writes: Vec<LogWrite> = Vec::new();
        self.collector.compose_log(&mut self.context, &mut writes);
        let is_any_composed = !writes.is_empty();
        for write in writes {
            for (number, last) in &write.records {
                if self.created.get(number).is_some_and(|ticket| ticket <= last) {
                    self.created.remove(number);
                    if let Some(group) = self.groups.get_mut(number) {
                        group.created_sequence = write.sequence;
                    }
                }
            }
            for placed in &write.placed {
                if let Some(group) = self.groups.get_mut(&placed.group) {
                    let location = Location {
                        frame_offset: placed.frame_offset,
                        payload_block: placed.payload_block,
                    };
                    group.place(placed.index, placed.term, location);
                }
            }
            for portion in &write.portions {
                if let Some(group) = self.groups.get_mut(&portion.group) {
                    group.catch_up.portion_placed(portion.ticket, portion.payload_block);
                }
            }
            self.writing.insert(write.io, self.context.now);
            self.context.measured(Stage::Queue, since);
            self.context.io.emit(Effect::Write {
                io: write.io,
                offset: write.offset,
                buffers: write.buffers,
            });
        }
        if !self.context.log.is_open() && self.context.log.in_flight() == 0 {
            // Nothing that recovery read may be relied on before that frame is durable, and it never will be.
            let reason = "the disk has no room left for the frame that opens its log: format a larger one".to_owned();
            self.context.report(Report::DiskFailed(reason));
        }
        if is_any_composed {
            // What is left was not the oldest: its wait is counted from here, at most one frame's time too late.
            self.queued_since = self.context.log.has_queued().then_some(self.context.now);
        }
    }

    fn load(&self) -> Load {
        let mut load = Load {
            log_bytes: self.context.log.queued_bytes(),
            frames: self.writing.len(),
            reads: self.context.io.reads_in_flight()
                + self.context.reading.waiting()
                + self.context.background.waiting()
                + self.context.postponed.len(),
            link_bytes: self.context.links.queued_bytes_in_all(),
            window_bytes: self.context.links.appended_bytes_in_all() + self.context.tallies.retained_bytes(),
            operations: self.gateways.values().map(Gateway::operations).sum(),
            write_backs: self.context.repairs.write_backs(),
            ..Load::default()
        };
        for group in self.groups.values() {
            group.add_load(&mut load);
        }
        load
    }
}
