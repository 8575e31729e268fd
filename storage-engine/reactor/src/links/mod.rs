//! Outgoing links: this core dials every core that it talks to, and uses that connection only to send.
//!
//! Messages are queued unencoded, and are encoded when the socket is free, so those that accumulate during one send are batched into
//! the next frame, in the order of a [`SendQueue`].
//! A link's states are `Waiting -> Connecting -> Greeting -> Up`, and a failure in any of them leads back to `Waiting`.
//! The queue is then dropped, because Raft and the gateways retransmit what matters.
//!
//! If the engine has certificates, a link starts with TLS. A peer without TLS closes the connection at the first bytes. If the engine
//! allows plaintext, the next attempt then uses it, and its greeting is marked as a fallback. This mark is the downgrade protection: a
//! peer that does support TLS rejects such a greeting, so a lost packet or a connection cut in transit cannot downgrade the link.

mod dialling;
mod unsent;

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use cairn_api::ids::{ClusterId, DiskId, NodeId};
use cairn_core::event::Event;
use cairn_core::time::Timestamp;
use cairn_core::{SEND_BYTES_MAX, SendQueue, message_bytes};
use cairn_format::peer::{BODY_BYTES_MAX, HELLO_REPLY_BYTES, Hello, HelloCode, HelloReply, PeerMessage, encode};
use nix::sys::socket::SockaddrStorage;

use self::unsent::UnsentLimit;
use crate::context::{Context, Serial, Tag};
use crate::counters::LinkCounters;
use crate::files::RingFile;
use crate::operation::{Connecting, Destination, Operation, Receiving, Sending};
use crate::socket;
use crate::tls::Channel;

pub use dialling::Dialling;
pub(crate) use dialling::Target;

/// The first delay before redialling. It is short, so that a restarted engine is found at once.
const BACKOFF_MIN: Duration = Duration::from_millis(50);
/// The longest delay before redialling: a dead node costs each peer one connection attempt per second.
const BACKOFF_MAX: Duration = Duration::from_secs(1);
/// The timeout for connecting and the handshake. A stopped process accepts connections and never answers.
const GREETING_TIME_MAX: Duration = Duration::from_secs(3);
/// The backoff is reset if a link that breaks had been up for this long.
const STEADY_TIME: Duration = Duration::from_secs(5);
/// Bytes that may wait for one peer. The core's windows keep it below 84 MiB, so a queue of this size means a peer that has
/// taken nothing for a very long time, and the link is dropped.
const QUEUE_BYTES_MAX: usize = 96 << 20;
// A batch of messages must fit the peer format's limit on a frame's body.
const _: () = assert!(SEND_BYTES_MAX <= BODY_BYTES_MAX);
/// The receive buffer for the handshake, sized for a certificate chain.
const ANSWER_BYTES: usize = 4 << 10;

/// The ids with which this core introduces itself in a link's handshake.
#[derive(Clone, Copy)]
pub(crate) struct Identity {
    pub(crate) cluster: ClusterId,
    pub(crate) node: NodeId,
    pub(crate) disk: DiskId,
}

/// All outgoing links of a reactor.
pub(crate) struct Links {
    identity: Identity,
    links: BTreeMap<DiskId, Link>,
    /// Links with messages to send and none being sent.
    dirty: BTreeSet<DiskId>,
    /// Includes all links that are not up: only those have deadlines.
    pending: BTreeSet<DiskId>,
    /// Peers that are dialled on demand, and have no link now.
    dormant: BTreeMap<DiskId, Target>,
    sweep_at: Timestamp,
}

struct Link {
    peer: DiskId,
    target: Target,
    state: State,
    /// The link was dormant, and the core treats it as up until the first connection attempt has ended.
    is_presumed_up: bool,
    /// When the last message was queued.
    used: Timestamp,
    /// The link's encryption state: plaintext, TLS handshake, or established TLS.
    channel: Channel,
    /// The bytes received so far of the peer's reply to the handshake.
    answer: Vec<u8>,
    /// The peer did not answer TLS: the next attempt is plain.
    is_fallback: bool,
    backoff: Duration,
    /// Whether a connection failure has been logged since the link was last up.
    is_reported: bool,
    queue: SendQueue,
    /// The size of the queued messages and of the frame being sent, as the core's flow control counts it.
    queued_bytes: usize,
    counters: Arc<LinkCounters>,
}

enum State {
    Waiting {
        until: Timestamp,
    },
    Connecting {
        serial: Serial,
        file: Rc<RingFile>,
        deadline: Timestamp,
    },
    Greeting {
        serial: Serial,
        file: Rc<RingFile>,
        deadline: Timestamp,
    },
    Up {
        serial: Serial,
        file: Rc<RingFile>,
        since: Timestamp,
        sending: Option<usize>,
        unsent: UnsentLimit,
    },
}

impl Links {
    pub(crate) fn new(identity: Identity) -> Self {
        Self {
            identity,
            links: BTreeMap::new(),
            dirty: BTreeSet::new(),
            pending: BTreeSet::new(),
            dormant: BTreeMap::new(),
            sweep_at: Timestamp::from_nanos(0),
        }
    }

    /// Queues a message; dropped if the link is down.
    pub(crate) fn send(&mut self, context: &mut Context, to: DiskId, message: PeerMessage) {
        let Some(link) = self.links.get_mut(&to) else {
            if let Some(target) = self.dormant.remove(&to) {
                self.open(context, to, target, true);
                self.send(context, to, message);
            }
            return;
        };
        match link.state {
            State::Up { sending: None, .. } => _ = self.dirty.insert(to),
            _ if link.is_up() || link.is_presumed_up => {}
            _ => return,
        }
        link.used = context.now;
        link.queued_bytes += message_bytes(&message);
        link.queue.push(message);
        link.counters
            .bytes_queued
            .store(link.queued_bytes as u64, Ordering::Relaxed);
        if link.queued_bytes > QUEUE_BYTES_MAX {
            link.fail(context, "it does not take what it is sent");
            self.pending.insert(to);
        }
    }

    /// Sends the queued messages. It runs at the end of each loop iteration.
    pub(crate) fn flush(&mut self, context: &mut Context) {
        for peer in std::mem::take(&mut self.dirty) {
            if let Some(link) = self.links.get_mut(&peer) {
                link.send_next(context);
                self.pending.extend((!link.is_up()).then_some(peer));
            }
        }
    }

    /// Dials the links whose backoff has expired, and fails those whose connection attempt has timed out.
    pub(crate) fn on_time(&mut self, context: &mut Context) {
        if self.sweep_at <= context.now {
            self.sweep(context);
        }
        self.pending.retain(|peer| {
            let Some(link) = self.links.get_mut(peer) else {
                return false;
            };
            match link.state {
                State::Waiting { until } if until <= context.now => link.dial(context),
                State::Connecting { deadline, .. } | State::Greeting { deadline, .. } if deadline <= context.now => {
                    link.fail(context, "it did not answer in time");
                }
                _ => {}
            }
            !link.is_up()
        });
    }

    /// When [`Self::on_time`] has something to do.
    pub(crate) fn next_deadline(&self) -> Option<Timestamp> {
        let deadline = |link: &Link| match link.state {
            State::Waiting { until } => Some(until),
            State::Connecting { deadline, .. } | State::Greeting { deadline, .. } => Some(deadline),
            State::Up { .. } => None,
        };
        self.pending
            .iter()
            .filter_map(|peer| self.links.get(peer))
            .filter_map(deadline)
            .min()
    }

    /// Handles a completed connect, send or receive on a link.
    pub(crate) fn completed(
        &mut self,
        context: &mut Context,
        peer: DiskId,
        serial: Serial,
        operation: Operation,
        result: io::Result<u32>,
    ) {
        let identity = self.identity;
        let Some(link) = self.links.get_mut(&peer).filter(|link| link.serial() == Some(serial)) else {
            return;
        };
        match (operation, result) {
            (_, Err(error)) => link.ended(context, &error.to_string()),
            (Operation::Connect(_), Ok(_)) => link.greet(context, identity),
            (Operation::Send(send), Ok(bytes)) => link.sent(context, send, bytes),
            (Operation::Receive(receiving), Ok(bytes)) => {
                link.received(context, receiving, bytes);
                // Messages may have waited for the greeting.
                self.dirty.insert(peer);
            }
            (Operation::Write(_) | Operation::Read(_) | Operation::Wake(_), Ok(_)) => {}
        }
        self.pending.extend((!link.is_up()).then_some(peer));
    }

    /// Whether everything that was queued has been sent.
    pub(crate) fn is_drained(&self) -> bool {
        self.links.values().all(|link| link.queued_bytes == 0)
    }

    pub(crate) fn close_all(&mut self, context: &mut Context) {
        for link in self.links.values_mut() {
            link.fail(context, "this core stops");
        }
        self.links.clear();
        self.dormant.clear();
    }
}

impl Link {
    fn new(context: &Context, peer: DiskId, target: Target, is_presumed_up: bool) -> Self {
        Self {
            peer,
            target,
            state: State::Waiting { until: context.now },
            is_presumed_up,
            used: context.now,
            channel: Channel::Plain,
            answer: Vec::new(),
            is_fallback: false,
            backoff: BACKOFF_MIN,
            is_reported: false,
            queue: SendQueue::default(),
            queued_bytes: 0,
            counters: context.counters.link(peer),
        }
    }

    const fn is_up(&self) -> bool {
        matches!(self.state, State::Up { .. })
    }

    fn serial(&self) -> Option<Serial> {
        match &self.state {
            State::Waiting { .. } => None,
            State::Connecting { serial, .. } | State::Greeting { serial, .. } | State::Up { serial, .. } => {
                Some(*serial)
            }
        }
    }

    fn dial(&mut self, context: &mut Context) {
        let descriptor = match socket::for_link(&self.target.address) {
            Ok(descriptor) => descriptor,
            Err(error) => return self.fail(context, &error.to_string()),
        };
        let file = context.ring.adopt(descriptor);
        let serial = context.next_serial();
        let connect = Connecting {
            file: Rc::clone(&file),
            address: SockaddrStorage::from(self.target.address),
        };
        context
            .ring
            .submit(Tag::Link(self.peer, serial), Operation::Connect(Box::new(connect)));
        self.state = State::Connecting {
            serial,
            file,
            deadline: context.now.after(GREETING_TIME_MAX),
        };
    }

    /// Sends the handshake on a newly connected socket, and starts receiving the reply.
    fn greet(&mut self, context: &mut Context, identity: Identity) {
        let State::Connecting { serial, file, deadline } = &self.state else {
            return;
        };
        let (serial, file, deadline) = (*serial, Rc::clone(file), *deadline);
        self.channel = match self
            .target
            .tls
            .as_ref()
            .filter(|_| !self.is_fallback)
            .map(|tls| tls.begin())
        {
            None => Channel::Plain,
            Some(Ok(connection)) => Channel::greeting(connection),
            Some(Err(error)) => return self.fail(context, &error.to_string()),
        };
        self.answer.clear();
        self.state = State::Greeting {
            serial,
            file: Rc::clone(&file),
            deadline,
        };
        let hello = Hello {
            is_fallback: self.is_fallback,
            ..Hello::new(identity.cluster, identity.node, identity.disk, self.peer)
        };
        self.transmit(context, vec![hello.encode()]);
        let mut receiving = Receiving::new(file);
        receiving.destinations.push(Destination::Heap(vec![0; ANSWER_BYTES]));
        context
            .ring
            .submit(Tag::Link(self.peer, serial), Operation::Receive(Box::new(receiving)));
    }

    /// Sends buffers, encrypted if the link uses TLS. Only one send is in flight at a time: during the handshake, each
    /// send waits for the answer to the previous one.
    fn transmit(&mut self, context: &mut Context, buffers: Vec<Bytes>) {
        let (State::Greeting { serial, file, .. } | State::Up { serial, file, .. }) = &self.state else {
            return;
        };
        let buffers = match self.channel.seal(&context.pool, buffers) {
            Ok(buffers) => buffers,
            Err(error) => return self.fail(context, &error.to_string()),
        };
        if buffers.iter().all(Bytes::is_empty) {
            return;
        }
        let mut send = Sending::new(Rc::clone(file), buffers);
        let bytes = send.send_now();
        self.counters.bytes_sent.fetch_add(bytes, Ordering::Relaxed);
        if send.gather.left() == 0 {
            return self.frame_sent(context);
        }
        context
            .ring
            .submit(Tag::Link(self.peer, *serial), Operation::Send(Box::new(send)));
    }

    /// Handles a completed receive: all or part of the handshake reply, or the end of the connection.
    fn received(&mut self, context: &mut Context, mut receiving: Box<Receiving>, bytes: u32) {
        if bytes == 0 {
            return self.ended(context, "the peer closed it");
        }
        self.counters
            .bytes_received
            .fetch_add(u64::from(bytes), Ordering::Relaxed);
        if let Some(Destination::Heap(landed)) = receiving.destinations.first()
            && let Err(error) = self.channel.hear(&landed[..bytes as usize], &mut self.answer)
        {
            return self.fail(context, &error.to_string());
        }
        let (State::Greeting { serial, file, .. } | State::Up { serial, file, .. }) = &self.state else {
            return;
        };
        let (serial, file) = (*serial, Rc::clone(file));
        let is_greeting = matches!(self.state, State::Greeting { .. });
        let awaited = if is_greeting { HELLO_REPLY_BYTES } else { 0 };
        if self.answer.len() > awaited {
            return self.fail(context, "the peer sent something on a link that it may only receive on");
        }
        if is_greeting && self.answer.len() == awaited {
            match HelloReply::decode(&self.answer) {
                Ok(HelloReply {
                    code: HelloCode::Accepted,
                    ..
                }) => self.establish(context, serial, file),
                Ok(HelloReply { code, .. }) => return self.refused(context, code),
                Err(error) => return self.fail(context, &error.to_string()),
            }
            self.answer.clear();
        } else if is_greeting {
            // The TLS handshake may have more messages to send.
            self.transmit(context, Vec::new());
        }
        // Nothing arrives on an established link. The receive stays pending only to detect that it closes.
        receiving.poll_first = true;
        context
            .ring
            .submit(Tag::Link(self.peer, serial), Operation::Receive(receiving));
    }

    fn establish(&mut self, context: &mut Context, serial: Serial, file: Rc<RingFile>) {
        let bytes_max = self.target.tls.as_ref().map_or(0, |tls| tls.bytes_max());
        if let Err(error) = self.channel.establish(bytes_max) {
            return self.fail(context, &error.to_string());
        }
        tracing::info!(peer = %self.peer, address = %self.target.address, "the link to a peer is established");
        self.state = State::Up {
            serial,
            file,
            since: context.now,
            sending: None,
            unsent: UnsentLimit::new(context.now),
        };
        self.is_reported = false;
        self.counters.up.store(1, Ordering::Relaxed);
        if !std::mem::take(&mut self.is_presumed_up) {
            context.events.push(Event::PeerUp(self.peer));
        }
    }

    fn refused(&mut self, context: &mut Context, code: HelloCode) {
        if code != HelloCode::WantsTls {
            self.backoff = BACKOFF_MAX;
        }
        // Do not log a peer that is starting or shutting down: that is expected, and the link reconnects automatically.
        self.is_reported |= matches!(code, HelloCode::DiskNotReady | HelloCode::ShuttingDown);
        self.fail(context, code.reason());
    }

    /// Sends what is queued, until the socket takes no more.
    fn send_next(&mut self, context: &mut Context) {
        while matches!(self.state, State::Up { sending: None, .. }) && !self.queue.is_empty() {
            self.send_frame(context);
        }
    }

    /// Encodes and sends the next frame: as many messages as its bounds allow.
    fn send_frame(&mut self, context: &mut Context) {
        if self.channel.is_exhausted() {
            self.fail(context, "its keys have reached their usage limit: reconnecting");
            self.state = State::Waiting { until: context.now };
            return;
        }
        let (mut messages, mut bytes): (Vec<PeerMessage>, usize) = (Vec::new(), 0);
        while let Some(next) = self
            .queue
            .peek()
            .map(message_bytes)
            .filter(|next| bytes == 0 || bytes + next <= SEND_BYTES_MAX)
        {
            bytes += next;
            messages.extend(self.queue.pop());
        }
        let frame = encode(&messages);
        if let State::Up { sending, .. } = &mut self.state {
            *sending = Some(bytes);
        }
        let mut buffers: Vec<Bytes> = Vec::with_capacity(1 + frame.payload.len());
        buffers.push(frame.head);
        buffers.extend(frame.payload);
        self.transmit(context, buffers);
    }

    /// Handles a completed send. The rest of a short send is resubmitted.
    fn sent(&mut self, context: &mut Context, mut send: Box<Sending>, bytes: u32) {
        send.gather.advance(u64::from(bytes));
        self.counters.bytes_sent.fetch_add(u64::from(bytes), Ordering::Relaxed);
        if send.gather.left() > 0 {
            if let Some(serial) = self.serial() {
                context.ring.submit(Tag::Link(self.peer, serial), Operation::Send(send));
            }
            return;
        }
        self.frame_sent(context);
        self.send_next(context);
    }

    /// Accounts for a frame that the socket has fully accepted. It does nothing for the handshake, which is sent in the
    /// same way.
    fn frame_sent(&mut self, context: &mut Context) {
        let State::Up {
            file, sending, unsent, ..
        } = &mut self.state
        else {
            return;
        };
        let Some(bytes) = sending.take() else { return };
        if let Some(limit) = unsent.note_frame(bytes, context.now) {
            // An error is harmless: the socket keeps its previous limit.
            let _ = socket::limit_unsent(file, limit);
        }
        self.queued_bytes -= bytes;
        self.counters.frames_sent.fetch_add(1, Ordering::Relaxed);
        self.counters
            .bytes_queued
            .store(self.queued_bytes as u64, Ordering::Relaxed);
        context.sent.push((self.peer, bytes));
    }

    /// Handles a closed or broken connection. A peer without TLS closes it without a reply, which may trigger the
    /// plaintext fallback.
    fn ended(&mut self, context: &mut Context, reason: &str) {
        if !self.channel.awaits_first_record() {
            return self.fail(context, reason);
        }
        let may_be_plain = self.target.tls.as_ref().is_some_and(|tls| tls.may_be_plain());
        if !may_be_plain {
            return self.fail(context, "it does not speak TLS: it has no [tls] section");
        }
        // Messages that wait for the first attempt wait for its fallback, too.
        let is_presumed_up: bool = std::mem::take(&mut self.is_presumed_up);
        self.fail(context, reason);
        (self.is_fallback, self.is_presumed_up) = (true, is_presumed_up);
    }

    /// Drops the connection and what was queued for it, and plans the next attempt.
    fn fail(&mut self, context: &mut Context, reason: &str) {
        (self.channel, self.is_fallback) = (Channel::Plain, false);
        let until = context.now.after(self.backoff);
        self.backoff = (self.backoff * 2).min(BACKOFF_MAX);
        if std::mem::take(&mut self.is_presumed_up) || self.is_up() {
            self.drop_queue(context);
            context.events.push(Event::PeerDown(self.peer));
        }
        match std::mem::replace(&mut self.state, State::Waiting { until }) {
            State::Waiting { .. } => {}
            State::Connecting { file, .. } | State::Greeting { file, .. } => {
                file.shutdown();
                if !self.is_reported {
                    tracing::info!(peer = %self.peer, address = %self.target.address, reason, "a peer cannot be reached");
                }
                self.is_reported = true;
            }
            State::Up { file, since, .. } => {
                file.shutdown();
                tracing::info!(peer = %self.peer, address = %self.target.address, reason, "the link to a peer broke");
                if context.now.since(since) >= STEADY_TIME {
                    self.backoff = BACKOFF_MIN;
                }
                self.counters.up.store(0, Ordering::Relaxed);
                self.counters.breaks.fetch_add(1, Ordering::Relaxed);
            }
        }
    }

    fn drop_queue(&mut self, context: &mut Context) {
        self.queue = SendQueue::default();
        let bytes = std::mem::take(&mut self.queued_bytes);
        self.counters.bytes_queued.store(0, Ordering::Relaxed);
        if bytes > 0 {
            context.events.push(Event::PeerDrained { to: self.peer, bytes });
        }
    }
}
