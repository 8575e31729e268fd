//! The event loop of a disk's thread.
//!
//! One iteration, a *turn*, has these steps:
//!
//! 1. Submit operations to the kernel, and wait for a completion or the next deadline.
//! 2. Reap all completions and convert them to events.
//! 3. Read the clock. This comes after reaping, because a lease must not be checked against a time before the request arrived.
//! 4. Pass each event to the core, and send its messages and replies to peers and clients.
//! 5. Let the core compose its writes, and pass them to the disk.
//!
//! There is no busy polling: an idle thread sleeps.

use std::collections::BTreeMap;
use std::os::fd::OwnedFd;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use cairn_api::ids::{ClusterId, NodeId};
use cairn_core::event::{Command, CommandId, Effect, Event, Report};
use cairn_core::time::Timestamp;

use crate::buffers::BufferPool;
use crate::context::{Context, Tag, clock};
use crate::counters::Counters;
use crate::decryptors::Decryptors;
use crate::discards::Discards;
use crate::disk::Disk;
use crate::disk_io::DiskIo;
use crate::error::Failure;
use crate::handle::Observer;
use crate::inbound::Inbounds;
use crate::links::{Identity, Links};
use crate::machine::Machine;
use crate::mailbox::{Mailbox, Reply, Request};
use crate::operation::{Operation, WakeRead};
use crate::streams::Streams;
use crate::uring::{Completion, Ring};
use crate::wake::Waker;
use crate::watchdog::{SLEEP_MAX, Watchdog};

/// How long a thread that was asked to stop goes on to answer what clients have in flight.
const DRAIN_TIME_MAX: Duration = Duration::from_secs(3);

/// The resources from which an [`EventLoop`] is built.
pub(crate) struct Parts {
    pub(crate) ring: Ring<Tag>,
    pub(crate) pool: BufferPool,
    pub(crate) disk: Disk,
    pub(crate) cluster: ClusterId,
    pub(crate) node: NodeId,
    pub(crate) counters: Arc<Counters>,
    pub(crate) waker: Arc<Waker>,
    pub(crate) mailbox: Arc<Mailbox>,
}

/// The loop and all it owns.
pub(crate) struct EventLoop<'a, M> {
    machine: M,
    observer: &'a mut Observer,
    disk: DiskIo,
    discards: Discards,
    links: Links,
    inbounds: Inbounds,
    streams: Streams,
    commands: BTreeMap<CommandId, Reply>,
    next_command: u64,
    waker: Arc<Waker>,
    wake_event: Rc<OwnedFd>,
    mailbox: Arc<Mailbox>,
    decryptors: Decryptors,
    watchdog: Watchdog,
    effects: Vec<Effect>,
    completions: Vec<Completion<Tag>>,
    /// Whether the core has more work, so that the next iteration must not sleep.
    has_more_work: bool,
    /// When to stop at the latest, once asked to.
    stop_at: Option<Timestamp>,
    failure: Option<Failure>,
    /// Last, so that all that refers to buffers and files is gone before the ring waits for its operations.
    context: Context,
}

impl<'a, M: Machine> EventLoop<'a, M> {
    pub(crate) fn new(parts: Parts, mut machine: M, observer: &'a mut Observer) -> Result<Self, Failure> {
        let Parts {
            ring,
            pool,
            disk,
            cluster,
            node,
            counters,
            waker,
            mailbox,
        } = parts;
        let identity = Identity {
            cluster,
            node,
            disk: disk.id(),
        };
        let wake_event = waker.descriptor().map_err(|error| Failure::Ring(error.to_string()))?;
        machine.use_memory(Arc::new(pool.clone()));
        let discards = Discards::new(&disk, Arc::clone(&mailbox), Arc::clone(&counters))
            .map_err(|error| Failure::Disk(error.to_string()))?;
        let mut context = Context::new(ring, pool, counters);
        let disk = DiskIo::new(disk, &mut context)?;
        Ok(Self {
            machine,
            observer,
            disk,
            discards,
            links: Links::new(identity),
            inbounds: Inbounds::default(),
            streams: Streams::new(),
            commands: BTreeMap::new(),
            next_command: 1,
            waker,
            wake_event: Rc::new(wake_event),
            decryptors: Decryptors::new(Arc::clone(&mailbox)),
            mailbox,
            watchdog: Watchdog::default(),
            effects: Vec::new(),
            completions: Vec::new(),
            has_more_work: false,
            stop_at: None,
            failure: None,
            context,
        })
    }

    /// Runs the loop until it is asked to stop, or until a fatal failure.
    pub(crate) fn run(&mut self) -> Result<(), Failure> {
        self.listen_for_wakes();
        self.machine.start(self.context.now, &mut self.effects);
        self.carry_out();
        self.disk.flush(&mut self.context);
        while self.failure.is_none() && !self.is_done() {
            self.turn()?;
            if self.stop_at.is_some() && self.streams.is_drained() {
                // Closing the connections makes the core detach their volumes, so other nodes need not wait until this
                // one counts as dead.
                self.streams.close_all(&mut self.context);
            }
        }
        self.wind_down()?;
        self.close();
        self.failure.take().map_or(Ok(()), Err)
    }

    /// Runs the loop until the core has prepared its disk for the next start, which it can finish only after all writes
    /// have ended.
    fn wind_down(&mut self) -> Result<(), Failure> {
        self.stop_at = None;
        self.close_connections();
        while self.failure.is_none() && !self.machine.wind_down(self.context.now, &mut self.effects) {
            self.carry_out();
            self.disk.flush(&mut self.context);
            self.turn()?;
            // The engine may have handed over a connection meanwhile.
            self.close_connections();
        }
        Ok(())
    }

    fn turn(&mut self) -> Result<(), Failure> {
        let timeout = self.sleep_time();
        let has_more_work = std::mem::take(&mut self.has_more_work);
        self.context
            .ring
            .wait(timeout)
            .map_err(|error| Failure::Ring(error.to_string()))?;
        let mut completions = std::mem::take(&mut self.completions);
        self.context.ring.reap(&mut completions);
        self.context.now = clock();
        for completion in completions.drain(..) {
            self.dispatch(completion);
        }
        self.completions = completions;
        self.context.ring.release_closed_files();
        self.links.on_time(&mut self.context);
        // Read the clock again: leases must not be checked against a time before the requests just received.
        self.context.now = clock();
        if self.machine.next_deadline() <= self.context.now {
            self.context.events.push(Event::Tick);
        }
        if has_more_work || !self.context.events.is_empty() {
            self.feed();
        }
        self.streams.sweep(&mut self.context, |group, device| {
            self.machine.write_bytes_of(group, device)
        });
        self.streams.flush(&mut self.context);
        self.links.flush(&mut self.context);
        self.inbounds.flush(&mut self.context);
        self.report_sent();
        self.disk.flush(&mut self.context);
        self.watchdog.sample(&self.context, self.disk.oldest_starved());
        self.context.counters.turns.fetch_add(1, Ordering::Relaxed);
        Ok(())
    }

    /// Reports the bytes sent to peers to the core. If that produces effects, the next iteration starts without
    /// sleeping.
    fn report_sent(&mut self) {
        let mut sent = std::mem::take(&mut self.context.sent);
        for (to, bytes) in sent.drain(..) {
            let event = Event::PeerDrained { to, bytes };
            self.machine.handle(self.context.now, event, &mut self.effects);
        }
        self.context.sent = sent;
        if !self.effects.is_empty() {
            self.carry_out();
            self.has_more_work = true;
        }
    }

    /// Passes this iteration's events to the core, and applies its effects. Events that those cause at once, such as a
    /// follow-up request or a broken link, wait for the next iteration.
    fn feed(&mut self) {
        let mut events = std::mem::take(&mut self.context.events);
        for event in events.drain(..) {
            self.machine.handle(self.context.now, event, &mut self.effects);
        }
        if self.context.events.is_empty() {
            self.context.events = events;
        }
        self.machine.answer(self.context.now, &mut self.effects);
        self.carry_out();
        // Send first, so that peers and clients do not wait while the core builds the frame for its own disk.
        self.streams.flush(&mut self.context);
        self.links.flush(&mut self.context);
        self.machine.settle(self.context.now, &mut self.effects);
        self.carry_out();
    }

    fn carry_out(&mut self) {
        let mut effects = std::mem::take(&mut self.effects);
        for effect in effects.drain(..) {
            self.apply(effect);
        }
        self.effects = effects;
    }

    fn apply(&mut self, effect: Effect) {
        match effect {
            Effect::Send { to, message } => self.links.send(&mut self.context, to, message),
            Effect::Write { io, offset, buffers } => self.disk.write(&mut self.context, io, offset, buffers),
            Effect::Discard { io, offset, length } => {
                if !self.discards.discard(io, offset, length) {
                    self.context.events.push(Event::Written { io, result: Ok(()) });
                }
            }
            Effect::Read { io, offset, length } => self.disk.read(&mut self.context, io, offset, length),
            Effect::DeviceReply { device, tag, result } => self.streams.reply(&mut self.context, device, tag, result),
            Effect::Decrypt { device, tag, read } => {
                if let Some(result) = self.decryptors.decrypt(device, tag, read) {
                    self.streams.reply(&mut self.context, device, tag, result);
                }
            }
            Effect::CommandReply { id, result } => {
                if let Some(reply) = self.commands.remove(&id) {
                    reply.send(result);
                }
            }
            Effect::Report(Report::DiskFailed(reason)) => {
                self.failure.get_or_insert(Failure::Disk(reason));
            }
            Effect::Report(report) => (self.observer)(report),
        }
    }

    fn dispatch(&mut self, completion: Completion<Tag>) {
        let Completion { tag, operation, result } = completion;
        match (tag, operation) {
            (Tag::Wake, _) => {
                self.waker.acknowledge();
                self.listen_for_wakes();
                self.read_mail();
            }
            (Tag::DiskWrite(io), Operation::Write(write)) => self.disk.written(&mut self.context, io, write, result),
            (Tag::DiskRead(io), Operation::Read(read)) => self.disk.was_read(&mut self.context, io, read, result),
            (Tag::Link(peer, serial), operation) => {
                self.links.completed(&mut self.context, peer, serial, operation, result);
            }
            (Tag::Inbound(serial), Operation::Receive(receiving)) => {
                self.inbounds.completed(&mut self.context, serial, receiving, result);
            }
            (Tag::Stream(device), operation) => {
                self.streams.completed(&mut self.context, device, operation, result);
            }
            (Tag::DiskWrite(_) | Tag::DiskRead(_) | Tag::Inbound(_), _) => {
                unreachable!("an operation comes back with the tag it was submitted under");
            }
        }
    }

    fn listen_for_wakes(&mut self) {
        let read = WakeRead {
            event: Rc::clone(&self.wake_event),
            count: [0; 8],
        };
        self.context.ring.submit(Tag::Wake, Operation::Wake(Box::new(read)));
    }

    fn read_mail(&mut self) {
        for request in self.mailbox.take() {
            match request {
                Request::SetPeer(disk, target) => self.links.set_peer(&mut self.context, disk, target),
                Request::AdoptPeer { socket, from, tls } => {
                    self.inbounds.adopt(&mut self.context, socket, from, tls);
                }
                Request::AdoptStream {
                    socket,
                    session,
                    opening,
                } => {
                    self.streams.adopt(&mut self.context, socket, session, opening);
                }
                Request::Command { command, reply } => {
                    let id = CommandId(self.next_command);
                    self.next_command += 1;
                    self.commands.insert(id, reply);
                    if let Command::UpdateVolume { group, size_bytes, .. } = command {
                        self.streams.resized(group, size_bytes);
                    }
                    self.context.events.push(Event::Command { id, command });
                }
                Request::WakeStreamsOf(group) => self.streams.wake(group),
                Request::CloseStreamsOf { group, keeps_snapshots } => {
                    self.streams.close_group(&mut self.context, group, keeps_snapshots);
                }
                Request::Decrypted { device, tag, result } => {
                    self.streams.reply(&mut self.context, device, tag, result);
                }
                Request::Discarded(io) => self.context.events.push(Event::Written { io, result: Ok(()) }),
                Request::Stop => {
                    self.streams.start_draining(&mut self.context);
                    self.stop_at.get_or_insert(self.context.now.after(DRAIN_TIME_MAX));
                }
            }
        }
    }

    /// How long the loop may sleep before its next deadline.
    fn sleep_time(&self) -> Duration {
        if self.has_more_work || !self.context.events.is_empty() {
            return Duration::ZERO;
        }
        let now = clock();
        let deadlines = [
            Some(self.machine.next_deadline()),
            self.links.next_deadline(),
            self.disk.next_deadline(),
            self.stop_at,
        ];
        let earliest = deadlines
            .into_iter()
            .flatten()
            .min()
            .unwrap_or_else(|| now.after(SLEEP_MAX));
        earliest.since(now).min(SLEEP_MAX)
    }

    /// Whether a stop was requested, and either all replies are sent and volumes released, or the drain has timed out.
    fn is_done(&self) -> bool {
        let Some(stop_at) = self.stop_at else { return false };
        let owes_nothing = self.context.events.is_empty()
            && self.streams.is_drained()
            && !self.machine.holds_volumes()
            && self.links.is_drained();
        self.context.now >= stop_at || owes_nothing
    }

    fn close_connections(&mut self) {
        self.streams.close_all(&mut self.context);
        self.links.close_all(&mut self.context);
        self.inbounds.close_all();
    }

    /// Ends all connections. The ring waits for its operations when it is dropped.
    fn close(&mut self) {
        self.close_connections();
        self.context.events.clear();
        self.commands.clear();
        tracing::debug!(
            operations = self.context.ring.in_flight(),
            "a disk's thread waits for its operations"
        );
    }
}
