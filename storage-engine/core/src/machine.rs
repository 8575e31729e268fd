//! The state machine of one disk: takes events, drives its groups, gateways and maintenance, and emits effects.

mod commands;
mod deadline;
mod dirty;
mod links;
mod lost_replica;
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
    CommandError, CommandId, CommandReply, DeviceId, DiskFault, Effect, Event, IoId, RecoverySummary, Report, Stage,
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

/// The most messages that a core's gateways and groups may exchange in one poll before it counts as a livelock. It
/// allows some for each group, and all that clients can have in flight.
const LOCAL_MESSAGES_MAX: u32 = 1 << 22;

/// The state of a core after recovery.
struct Running {
    context: DiskContext,
    groups: BTreeMap<GroupId, Group>,
    /// The id of the last replica of each group that was dropped here. That id and lower ones are never accepted again.
    dropped: BTreeMap<GroupId, ReplicaId>,
    lost: BTreeMap<GroupId, lost_replica::LostReplica>,
    checkpoints: Checkpoints,
    collector: Collector,
    space: Teller,
    stalls: stalls::Stalls,
    reviews: ticks::Reviews,
    gateways: BTreeMap<GroupId, Gateway>,
    /// The volume that each open device belongs to.
    devices: BTreeMap<DeviceId, GroupId>,
    dirty: dirty::Dirty,
    /// The submission time of each log frame in flight.
    writing: BTreeMap<IoId, Timestamp>,
    /// When the oldest log record that waits for a frame was queued.
    queued_since: Option<Timestamp>,
    /// Commands that are answered once a log record is durable, by its group and ticket.
    durable_commands: BTreeMap<(GroupId, Ticket), Vec<CommandId>>,
    /// New replicas whose creation record is not in a log frame yet.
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
    /// The checkpoint anchors that must be written before the first log frame.
    anchors: Anchors,
    /// Recovery's summary and the events that arrive early, kept until the frame that opens the log is durable. That
    /// frame certifies what recovery has read, which the driver flushed when it opened the disk.
    opening: Option<(RecoverySummary, Vec<Event>)>,
}

enum Phase {
    New,
    Recovering(Box<Recovering>),
    /// Recovery has finished, and the core waits for the driver's permission to write to the disk.
    Asking(Box<Running>),
    Running(Box<Running>),
    Failed,
}

/// A replica's leader lease, for the simulator's checks.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct LeaseStatus {
    /// The replica's term.
    pub term: Term,
    /// Until when the replica may serve reads under its lease, by the core's clock; `None` if it may not.
    pub until: Option<Timestamp>,
}

/// One disk's groups and gateways as a state machine. [`crate::event`] describes how to drive it.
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

    /// A core with seeded bugs, to check that the simulator detects them.
    #[cfg(feature = "mutations")]
    pub fn with_mutations(config: CoreConfig, mutations: impl Iterator<Item = crate::mutation::Mutation>) -> Self {
        Self {
            seeded: Seeded::with(mutations),
            ..Self::new(config)
        }
    }

    /// Sets the allocator for the payloads that the core produces. Call it before [`Self::start`].
    pub fn use_memory(&mut self, memory: Arc<dyn Memory>) {
        self.memory = memory;
    }

    /// Has the core scrub and rewrite the disk's superblock. Call it before the start, and only for the first region.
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

    /// Processes the handled events, and builds the log frames to write.
    pub fn poll(&mut self, now: Timestamp, effects: &mut Vec<Effect>) {
        self.answer(now, effects);
        self.settle(now, effects);
    }

    /// The first half of [`Self::poll`]: emits messages and replies, which may be sent before the second half.
    pub fn answer(&mut self, now: Timestamp, effects: &mut Vec<Effect>) {
        self.run(now, effects, Running::drive);
    }

    /// The second half of [`Self::poll`]: runs background maintenance, and emits the log frames for the disk.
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

    /// Loads all block map leaves, for checks of whole maps. `read` returns the disk's bytes at an offset and length.
    /// The next poll evicts the leaves again.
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

    /// For checks: why a replica has stopped after losing a map page, if there is one that is not dropped yet.
    pub fn lost_replica(&self) -> Option<&str> {
        self.running()?.lost.values().next().map(|lost| lost.reason.as_str())
    }

    /// For checks: whether the log has a corrupt frame header that is not truncated yet.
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

    /// Counts of the work in flight; `None` unless the core is running.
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

    /// Whether any gateway of this core has clients, or has not finished detaching its volume.
    pub fn holds_volumes(&self) -> bool {
        matches!(&self.phase, Phase::Running(running) if running.gateways.values().any(|gateway| !gateway.is_idle()))
    }

    /// The payload that the writes of a device keep in memory. Some outlive the device, because they may have been
    /// proposed.
    pub fn write_bytes_of(&self, group: GroupId, device: DeviceId) -> u64 {
        let Phase::Running(running) = &self.phase else {
            return 0;
        };
        running
            .gateways
            .get(&group)
            .map_or(0, |gateway| gateway.write_bytes_of(device))
    }

    /// Prepares for shutdown, after all connections to clients and peers are closed: the core starts no more writes for
    /// volumes. Call it after each poll until it returns `true`, which takes some seconds at most. Stopping earlier is
    /// safe, but the next start might meet a bad sector.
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

    /// The latest time for the next [`Event::Tick`].
    pub fn next_deadline(&self) -> Timestamp {
        match &self.phase {
            Phase::Running(running) => running.next_deadline(),
            _ => Timestamp::from_nanos(u64::MAX),
        }
    }

    /// Stops the core if an effect reports a disk failure. Nothing in memory may be trusted or acknowledged after that.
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
                let failure = Report::DiskFailed(refusal.to_string());
                effects.extend([Report::RecoveryRefused(rows).into(), failure.into()]);
            }
        }
    }
}

/// Fails a command or a frontend's request that arrives while the disk cannot serve.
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
        let mut running = Self {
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
        running.count_volumes();
        for group in running.groups.keys() {
            running.context.beats.start_ticks(*group);
        }
        for (status, what) in ready.lost {
            running.note_lost(status, &what);
        }
        running
    }

    /// Runs `step` at the time `now`, collecting its effects in the caller's vector.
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

    /// Starts serving, once the frame that opens the log is durable.
    fn opened(&mut self) {
        let Some((summary, early)) = self.opening.take() else {
            return;
        };
        // Report the space first, so that a disk never serves before its free space is known.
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
                    return self.contact_lost_replica(&wire);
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

    /// Delivers the messages between this core's own gateways and groups, until none is left.
    ///
    /// # Panics
    /// If they answer each other forever. A disk's thread that panics can be restarted, but one that spins cannot.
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
        self.context.io.end_write(io);
        if let Err(fault) = result
            && !mutated!(self.context.seeded, FailedFlushTrusted)
        {
            // The content of the media is unknown now, and a second flush that succeeds would prove nothing.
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

    /// Serves a read with access to all local block maps, since a clone's unwritten blocks come from its base.
    fn read_map(&mut self, read: MapRead) {
        let Some(group) = self.groups.get(&read.group) else {
            let nobody = GatewayResult::NotLeader { leader: None };
            return self.context.reply(read.group, read.origin, nobody);
        };
        let shown = group.shown(&self.groups, read.query);
        self.for_peer(read.group, |group, context| group.answer_with(context, read, shown));
    }

    /// Retries the work that waited for evicted map leaves, and marks the groups that waited as dirty.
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

    /// Runs background maintenance, and then builds log frames from all queued records: group commit.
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
        // Evict last, so that leaves which were loaded for a waiter have been used.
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
            // Time the remaining records from here, which understates their wait by at most one frame's time.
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
