//! Frontend connections: moves bytes between sockets and protocol sessions, and requests between sessions and the core.
//!
//! Each payload ends up in its own page-aligned buffer. A long payload is received directly into it; a short one arrives in the same
//! receive as its request, and is copied. All replies of one turn of the loop leave in one send. For backpressure, nothing is received
//! from a client while it does not read its replies or has too much in flight.
//!
//! # Requests of a disconnected client
//! A client may close its connection while requests are still in the socket. By the time they are read, another client may have written
//! the same blocks and been acknowledged, and the stale requests must not overwrite that. So before requests are passed to the core,
//! the socket is checked for a disconnect. If the client has gone, they are set aside. They are executed only if the client
//! disconnected cleanly *and* neither backpressure nor a lack of memory delayed reading them; otherwise they are discarded with the
//! connection. If the client is still there, any write that follows its disconnect is sent after this check, and so starts after
//! these requests.
//!
//! # Shutdown and handover
//! A thread that is stopping receives nothing more, and answers the requests in flight. A connection that has a [`Successor`] is then
//! handed over, together with the bytes received after the last complete request. Each byte is processed by exactly one of the two, and
//! the client sees no interruption.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::io;
use std::os::fd::{AsFd as _, OwnedFd};
use std::rc::Rc;
use std::sync::atomic::Ordering;

use bytes::Bytes;
use cairn_api::block::{
    BlockError, BlockOp, BlockReply, DeviceInfo, FrontendSession, ReadPiece, Tag as RequestTag, Want,
};
use cairn_api::client::ClientId;
use cairn_api::ids::GroupId;
use cairn_core::event::{DeviceId, Event};

use crate::buffers::BufferPurpose;
use crate::context::{Context, Tag};
use crate::files::RingFile;
use crate::opening::{Opening, Successor};
use crate::operation::{Landing, Operation, Receiving, Sending, is_transient};
use crate::socket;

/// Bytes of replies that may wait for a client before nothing more is received from it: a few of the longest reads.
const OUTPUT_BYTES_MAX: usize = 8 << 20;
/// Bytes of requests in flight on one connection beyond which nothing more is received. A single request may be larger.
const IN_FLIGHT_BYTES_MAX: u64 = 16 << 20;
/// Up to so much in flight, a connection is no bulk writer.
const LIGHT_BYTES_MAX: u64 = 256 << 10;
/// The most protocol bytes one receive takes: enough for hundreds of requests without payload.
const PROTOCOL_BYTES_MAX: usize = 16 << 10;
/// Bytes received behind what the session wants next: a few small writes, or hundreds of reads.
const AHEAD_BYTES: usize = 16 << 10;
/// Receives that one connection may do at once in one turn when its socket holds more, so that pipelined requests share
/// a turn (and with it a frame of the log) without one connection keeping others waiting.
const RECEIVES_PER_TURN_MAX: usize = 64;

/// All frontend connections of a reactor.
pub(crate) struct Streams {
    streams: HashMap<DeviceId, Stream>,
    /// Those whose session may have something to send or receive since the last turn.
    dirty: BTreeSet<DeviceId>,
    /// Those that wait for memory.
    starved: BTreeSet<DeviceId>,
    next_device: u64,
    /// No more requests are taken.
    draining: bool,
    scratch_requests: Vec<(RequestTag, BlockOp)>,
}

struct Stream {
    file: Rc<RingFile>,
    session: Box<dyn FrontendSession>,
    info: DeviceInfo,
    group: GroupId,
    client: Option<ClientId>,
    successor: Option<Successor>,
    receiver: Receiver,
    output: Vec<Bytes>,
    /// Bytes in `output` and in the send under way.
    output_bytes: usize,
    sending: bool,
    /// Bytes of each request that the core has not answered.
    in_flight: BTreeMap<RequestTag, u64>,
    in_flight_bytes: u64,
    /// Kept for the next receive of protocol bytes.
    spare: Vec<u8>,
    /// Requests of a client that had closed its side before they were begun.
    left_behind: Vec<(RequestTag, BlockOp)>,
    /// What is in the socket came just now: it was empty the last time, and has been received from since.
    is_prompt: bool,
    /// That question was asked since the last bytes were received: it holds for all requests in them.
    is_peer_asked: bool,
    /// The client was found to have closed its side, whether or not everything before that has been read.
    has_left: bool,
    /// All that the client had sent has been read.
    ended: bool,
    broken: bool,
}

/// The receiving half: idle with its operation at hand, or under way.
enum Receiver {
    Idle(Box<Receiving>),
    UnderWay,
}

/// What the landings of a receive are.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Plan {
    Protocol,
    Payload,
}

impl Streams {
    pub(crate) fn new() -> Self {
        Self {
            streams: HashMap::new(),
            dirty: BTreeSet::new(),
            starved: BTreeSet::new(),
            next_device: 1,
            draining: false,
            scratch_requests: Vec::new(),
        }
    }

    /// Takes a connection over.
    pub(crate) fn adopt(
        &mut self,
        context: &mut Context,
        descriptor: OwnedFd,
        session: Box<dyn FrontendSession>,
        opening: Opening,
    ) {
        let Opening {
            info,
            spec,
            cipher,
            client,
            admission,
            successor,
        } = opening;
        if let Err(error) = socket::prepare_adopted(&descriptor) {
            tracing::warn!(volume = info.name, %error, "a frontend's connection could not be taken over");
            return;
        }
        if let Some(client) = client {
            let is_earlier = |stream: &Stream| stream.client.is_some_and(|earlier| earlier.precedes(client));
            self.close_those(context, |stream| stream.group == spec.group && is_earlier(stream));
        }
        let device = DeviceId(self.next_device);
        self.next_device += 1;
        let file = context.ring.adopt(descriptor);
        let stream = Stream {
            receiver: Receiver::Idle(Box::new(Receiving::with_room_ahead(Rc::clone(&file), AHEAD_BYTES))),
            file,
            session,
            group: spec.group,
            client,
            successor,
            info: info.clone(),
            output: Vec::new(),
            output_bytes: 0,
            sending: false,
            in_flight: BTreeMap::new(),
            in_flight_bytes: 0,
            spare: Vec::new(),
            left_behind: Vec::new(),
            is_prompt: true,
            is_peer_asked: false,
            has_left: false,
            ended: false,
            broken: false,
        };
        context.counters.streams_open.fetch_add(1, Ordering::Relaxed);
        self.streams.insert(device, stream);
        self.dirty.insert(device);
        context.events.push(Event::OpenDevice {
            device,
            spec,
            info,
            cipher,
            client,
            admission,
        });
    }

    /// A receive or send on a connection has ended.
    pub(crate) fn completed(
        &mut self,
        context: &mut Context,
        device: DeviceId,
        operation: Operation,
        result: io::Result<u32>,
    ) {
        let Some(stream) = self.streams.get_mut(&device) else {
            return;
        };
        self.dirty.insert(device);
        match operation {
            Operation::Receive(receiving) => {
                stream.received(context, device, receiving, result, &mut self.scratch_requests);
            }
            Operation::Send(send) => stream.sent(context, device, send, result),
            _ => {}
        }
    }

    /// The core has answered a request.
    pub(crate) fn reply(
        &mut self,
        context: &Context,
        device: DeviceId,
        tag: RequestTag,
        mut result: Result<BlockReply, BlockError>,
    ) {
        let Some(stream) = self.streams.get_mut(&device) else {
            return;
        };
        if let Some(bytes) = stream.in_flight.remove(&tag) {
            stream.in_flight_bytes -= bytes;
        }
        if let Ok(BlockReply::Read(pieces)) = &mut result
            && context.pool.is_scarce()
        {
            for piece in pieces {
                if let ReadPiece::Data(data) = piece {
                    *data = Bytes::copy_from_slice(data);
                }
            }
        }
        stream.session.complete(tag, result);
        self.dirty.insert(device);
    }

    /// At the end of a turn: sends what is to be sent, starts the receives that may go on, closes what is finished.
    pub(crate) fn flush(&mut self, context: &mut Context) {
        let mut due = std::mem::take(&mut self.dirty);
        // Memory goes first to the connection that has the least of it.
        let mut starved: Vec<DeviceId> = Vec::from_iter(std::mem::take(&mut self.starved));
        starved.sort_by_key(|device| self.streams.get(device).map(|stream| stream.in_flight_bytes));
        starved.iter().for_each(|device| _ = due.remove(device));
        for device in starved.into_iter().chain(due) {
            let Some(stream) = self.streams.get_mut(&device) else {
                continue;
            };
            stream.is_peer_asked = false;
            loop {
                stream.take_requests(context, device, &mut self.scratch_requests);
                if stream.send(context, device) {
                    continue;
                }
                if self.draining || !stream.take_held_up(context, device, &mut self.scratch_requests) {
                    break;
                }
            }
            if stream.is_over() {
                self.close(context, device);
            } else if self.draining {
                if stream.pass_on() {
                    self.forget(context, device);
                }
            } else if !stream.receive(context, device) {
                self.starved.insert(device);
            }
        }
    }

    /// A volume is larger: its clients may ask for what is new at once.
    pub(crate) fn resized(&mut self, group: GroupId, size_bytes: u64) {
        let is_of_volume = |stream: &&mut Stream| stream.group == group && stream.info.snapshot.is_none();
        for stream in self.streams.values_mut().filter(is_of_volume) {
            stream.session.resized(size_bytes);
        }
    }

    /// Polls a volume's sessions in this turn, although nothing was received or completed for them.
    pub(crate) fn wake(&mut self, group: GroupId) {
        let own = self.streams.iter().filter(|(_, stream)| stream.group == group);
        self.dirty.extend(own.map(|(device, _)| device));
    }

    /// Closes the connections to a volume, and to its snapshots unless `keeps_snapshots`.
    pub(crate) fn close_group(&mut self, context: &mut Context, group: GroupId, keeps_snapshots: bool) {
        self.close_those(context, |stream| {
            stream.group == group && !(keeps_snapshots && stream.info.snapshot.is_some())
        });
    }

    fn close_those(&mut self, context: &mut Context, is_meant: impl Fn(&Stream) -> bool) {
        let meant = self.streams.iter().filter(|(_, stream)| is_meant(stream));
        let devices: BTreeSet<DeviceId> = meant.map(|(device, _)| *device).collect();
        for device in devices {
            self.close(context, device);
        }
    }

    /// Takes no more requests.
    pub(crate) fn start_draining(&mut self, context: &mut Context) {
        self.draining = true;
        self.dirty.extend(self.streams.keys());
        context
            .ring
            .cancel(|tag, operation| matches!((tag, operation), (Tag::Stream(_), Operation::Receive(_))));
    }

    /// Whether every request has been answered and every answer sent, and no connection is left to pass on.
    pub(crate) fn is_drained(&self) -> bool {
        self.streams
            .values()
            .all(|stream| stream.in_flight.is_empty() && stream.output_bytes == 0 && stream.successor.is_none())
    }

    /// Closes everything.
    pub(crate) fn close_all(&mut self, context: &mut Context) {
        self.close_those(context, |_| true);
    }

    fn close(&mut self, context: &mut Context, device: DeviceId) {
        if let Some(stream) = self.streams.get(&device) {
            stream.file.shutdown();
            self.forget(context, device);
        }
    }

    fn forget(&mut self, context: &mut Context, device: DeviceId) {
        self.streams.remove(&device);
        context.counters.streams_open.fetch_sub(1, Ordering::Relaxed);
        context.events.push(Event::CloseDevice(device));
    }
}

impl Stream {
    /// Gives the connection to its successor, once nothing is under way on it. True if it has.
    fn pass_on(&mut self) -> bool {
        let Receiver::Idle(receiving) = &mut self.receiver else {
            return false;
        };
        if !self.in_flight.is_empty() || self.output_bytes > 0 {
            return false;
        }
        let Some(successor) = self.successor.take().filter(|_| !self.has_left) else {
            return false;
        };
        let (Some(mut unread), Ok(socket)) = (
            self.session.unfinished_request(),
            self.file.as_fd().try_clone_to_owned(),
        ) else {
            return false;
        };
        unread.extend(receiving.unread());
        successor(socket, unread);
        true
    }

    /// Whether nobody waits for anything. Of a client that vanished without a word nothing is finished that was not begun: it may be
    /// started again elsewhere, and what it had asked for here must not come after what it writes there.
    fn is_over(&self) -> bool {
        let is_gone = self.ended && (self.in_flight.is_empty() || !self.session.has_taken_leave());
        // The session waits for answers that nobody will give.
        let is_abandoned = !self.left_behind.is_empty()
            && self.in_flight.is_empty()
            && (self.session.has_taken_leave() || self.session.want() == Want::Nothing);
        let owes_nothing = self.session.is_finished() || is_gone || is_abandoned;
        self.broken || (owes_nothing && self.output_bytes == 0)
    }

    /// Whether the client must be waited for, or the core.
    fn is_held_back(&self) -> bool {
        self.output_bytes > OUTPUT_BYTES_MAX || self.in_flight_bytes >= IN_FLIGHT_BYTES_MAX
    }

    /// A receive has ended: hands over what it brought, and takes more at once while receives come back full.
    fn received(
        &mut self,
        context: &mut Context,
        device: DeviceId,
        mut receiving: Box<Receiving>,
        mut result: io::Result<u32>,
        requests: &mut Vec<(RequestTag, BlockOp)>,
    ) {
        let mut receives = 0;
        loop {
            let was_full = result.as_ref().is_ok_and(|bytes| receiving.is_filled_by(*bytes));
            let landed = result.map(|bytes| receiving.landed(bytes));
            self.is_peer_asked = false;
            let mut goes_on = self.take_in(context, &mut receiving, landed);
            self.take_requests(context, device, requests);
            goes_on = goes_on && self.take_waiting(context, device, &mut receiving, requests);
            // What is left behind stays as late as it was found to be.
            self.is_prompt |= !was_full && !self.has_left && receiving.waiting() == 0;
            receives += 1;
            // A receive that came back short has emptied the socket.
            receiving.poll_first = !was_full;
            if !goes_on || !was_full || receives == RECEIVES_PER_TURN_MAX {
                break;
            }
            result = match receiving.receive_now() {
                Ok(None) => {
                    receiving.poll_first = true;
                    break;
                }
                Ok(Some(bytes)) => Ok(u32::try_from(bytes).unwrap_or(u32::MAX)),
                Err(error) => Err(error),
            };
        }
        self.receiver = Receiver::Idle(receiving);
    }

    /// Hands received bytes to the session. False when the connection brings no more.
    fn take_in(&mut self, context: &Context, receiving: &mut Receiving, result: io::Result<u32>) -> bool {
        let bytes = match result {
            Ok(0) => {
                self.session.received_end();
                self.ended = true;
                return false;
            }
            Ok(bytes) => bytes as usize,
            Err(error) if matches!(error.raw_os_error(), Some(libc::EINTR | libc::EAGAIN | libc::ECANCELED)) => {
                return true;
            }
            Err(error) => {
                tracing::debug!(volume = self.info.name, %error, "a frontend's connection broke");
                self.broken = true;
                return false;
            }
        };
        context
            .counters
            .stream_bytes_received
            .fetch_add(bytes as u64, Ordering::Relaxed);
        receiving.filled += bytes;
        let payload_length = match plan_of(receiving) {
            Plan::Protocol => 0,
            Plan::Payload => receiving.landings[0].len(),
        };
        if receiving.filled < payload_length {
            return true;
        }
        let mut landings = std::mem::take(&mut receiving.landings).into_iter();
        let filled = std::mem::take(&mut receiving.filled);
        if payload_length > 0
            && let Some(payload) = landings.next()
        {
            self.session.received_payload(payload.into_bytes());
        }
        let protocol_length = filled - payload_length;
        if let Some(Landing::Heap(protocol)) = landings.next() {
            if protocol_length > 0 {
                self.session.received(&protocol[..protocol_length]);
            }
            self.spare = protocol;
        }
        true
    }

    /// Whether the client may ask for more now.
    fn takes_more(&self) -> bool {
        !self.ended && !self.is_held_back() && !self.session.is_finished() && self.session.want() != Want::Nothing
    }

    /// Hands over what was received and had to wait for an answer, or for memory. False if there is nothing of the kind.
    fn take_held_up(
        &mut self,
        context: &mut Context,
        device: DeviceId,
        requests: &mut Vec<(RequestTag, BlockOp)>,
    ) -> bool {
        if !self.takes_more() {
            return false;
        }
        let Receiver::Idle(mut receiving) = std::mem::replace(&mut self.receiver, Receiver::UnderWay) else {
            return false;
        };
        let before = receiving.waiting();
        if before > 0 {
            self.is_peer_asked = false;
            self.take_waiting(context, device, &mut receiving, requests);
        }
        let is_less = receiving.waiting() < before;
        self.receiver = Receiver::Idle(receiving);
        is_less
    }

    /// Prepares the next receive, and hands over what is here of it already. False when nothing more is to be received now.
    fn take_waiting(
        &mut self,
        context: &mut Context,
        device: DeviceId,
        receiving: &mut Receiving,
        requests: &mut Vec<(RequestTag, BlockOp)>,
    ) -> bool {
        while !self.is_held_back() && self.plan(context, receiving) {
            if receiving.waiting() == 0 {
                return true;
            }
            let landed = receiving.land_waiting();
            if !self.take_in(context, receiving, Ok(landed)) {
                return false;
            }
            self.take_requests(context, device, requests);
        }
        false
    }

    /// Prepares the next receive as the session wants it, unless a payload is half-way. False if there is none to do,
    /// or no memory for it.
    fn plan(&mut self, context: &Context, receiving: &mut Receiving) -> bool {
        if !receiving.landings.is_empty() {
            return true;
        }
        match self.session.want() {
            Want::Nothing | Want::Bytes(0) => return false,
            Want::Bytes(length) => receiving.landings.push(self.protocol_landing(length)),
            Want::Payload { length, then } => {
                let is_light: bool = self.in_flight_bytes + length as u64 <= LIGHT_BYTES_MAX;
                let purpose: BufferPurpose = if is_light {
                    BufferPurpose::LightFrontend
                } else {
                    BufferPurpose::Frontend
                };
                let Some(buffer) = context.pool.allocate(length, purpose) else {
                    return false;
                };
                receiving.landings.push(Landing::Pooled(buffer));
                if then > 0 {
                    receiving.landings.push(self.protocol_landing(then));
                }
            }
        }
        true
    }

    fn protocol_landing(&mut self, length: usize) -> Landing {
        let mut bytes = std::mem::take(&mut self.spare);
        bytes.resize(length.min(PROTOCOL_BYTES_MAX), 0);
        Landing::Heap(bytes)
    }

    /// Starts a receive if one may be. False if only memory is missing.
    fn receive(&mut self, context: &mut Context, device: DeviceId) -> bool {
        if !self.takes_more() {
            self.is_prompt = false;
            return true;
        }
        let mut receiving = match std::mem::replace(&mut self.receiver, Receiver::UnderWay) {
            Receiver::Idle(receiving) => receiving,
            Receiver::UnderWay => return true,
        };
        // What is still waiting has found no memory, which may have come back since.
        if receiving.waiting() == 0 && self.plan(context, &mut receiving) {
            context.ring.submit(Tag::Stream(device), Operation::Receive(receiving));
            return true;
        }
        self.receiver = Receiver::Idle(receiving);
        // While this connection waits for memory, others are served.
        self.is_prompt = false;
        !matches!(self.session.want(), Want::Payload { .. })
    }

    fn take_requests(&mut self, context: &mut Context, device: DeviceId, requests: &mut Vec<(RequestTag, BlockOp)>) {
        self.session.take_requests(requests);
        if !requests.is_empty() && !self.has_left && !self.is_peer_asked {
            self.has_left = socket::has_peer_left(&self.file);
            self.is_peer_asked = true;
        }
        if self.has_left {
            self.left_behind.append(requests);
            if self.is_prompt && self.session.has_taken_leave() {
                requests.append(&mut self.left_behind);
            }
        }
        for (tag, op) in requests.drain(..) {
            let bytes: u64 = op.payload_bytes();
            if self.in_flight.insert(tag, bytes).is_some() {
                // The replies could not be told apart; the session is defective, the other connections are not.
                tracing::error!(
                    volume = self.info.name,
                    ?tag,
                    "a frontend used one tag for two requests"
                );
                self.broken = true;
                continue;
            }
            self.in_flight_bytes += bytes;
            context.events.push(Event::Device { device, tag, op });
        }
    }

    /// Starts a send of all output, unless one is under way. True if the session may have held requests back for what it has given up.
    fn send(&mut self, context: &mut Context, device: DeviceId) -> bool {
        let (known, pace): (usize, Option<usize>) = (self.output.len(), self.session.output_bytes_max());
        // What a slow client cannot take yet stays with the session, which can then hold its own requests back.
        if !self.sending || self.output_bytes <= pace.unwrap_or(OUTPUT_BYTES_MAX) {
            self.session.take_output(&mut self.output);
        }
        let taken: usize = self.output[known..].iter().map(Bytes::len).sum();
        self.output_bytes += taken;
        if !self.sending && !self.broken && self.output_bytes > 0 {
            self.start_send(context, device);
        }
        pace.is_some_and(|most| taken >= most)
    }

    fn start_send(&mut self, context: &mut Context, device: DeviceId) {
        let buffers = std::mem::take(&mut self.output);
        let mut send = Sending::new(Rc::clone(&self.file), buffers);
        let sent = send.send_now();
        self.note_sent(context, sent);
        if send.gather.left() > 0 {
            self.sending = true;
            context
                .ring
                .submit(Tag::Stream(device), Operation::Send(Box::new(send)));
        }
    }

    #[expect(clippy::cast_possible_truncation, reason = "no more than is in memory")]
    fn note_sent(&mut self, context: &Context, bytes: u64) {
        self.output_bytes -= bytes as usize;
        context.counters.stream_bytes_sent.fetch_add(bytes, Ordering::Relaxed);
    }

    /// A send has ended, or a piece of it.
    fn sent(&mut self, context: &mut Context, device: DeviceId, mut send: Box<Sending>, result: io::Result<u32>) {
        match result {
            Ok(bytes) => {
                send.gather.advance(u64::from(bytes));
                self.note_sent(context, u64::from(bytes));
            }
            Err(error) if is_transient(&error) => {}
            Err(error) => {
                tracing::debug!(volume = self.info.name, %error, "a frontend's connection broke");
                self.broken = true;
            }
        }
        if send.gather.left() > 0 && !self.broken {
            context.ring.submit(Tag::Stream(device), Operation::Send(send));
        } else {
            self.sending = false;
        }
    }
}

/// A payload is always the first landing.
fn plan_of(receiving: &Receiving) -> Plan {
    match receiving.landings.first() {
        Some(Landing::Pooled(_)) => Plan::Payload,
        Some(Landing::Heap(_)) | None => Plan::Protocol,
    }
}
