//! Frontend connections: moves bytes between sockets and protocol sessions, and requests between sessions and the core.
//!
//! Each payload ends up in its own page-aligned buffer. A long payload is received directly into it; a short one arrives in the same
//! receive as its request, and is copied. All replies of one turn of the loop leave in one send. For backpressure, nothing is received
//! from a client while it does not read its replies or has too much in flight ([`meter`]). [`sweep`] deals with clients that stall.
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
//! the client sees no interruption. If those bytes cannot describe a write that was cut into pieces, the rest of it is received first.

mod meter;
mod sweep;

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
use cairn_core::time::Timestamp;

use self::meter::{Load, Meter};
use self::sweep::Departed;
use crate::context::{Context, Tag};
use crate::files::RingFile;
use crate::opening::{Opening, Successor};
use crate::operation::{Destination, Operation, Receiving, Sending, is_transient};
use crate::shares::AccountId;
use crate::socket;

/// Bytes of replies that may wait for a client before nothing more is received from it: a few of the longest reads.
const OUTPUT_BYTES_MAX: usize = 8 << 20;
/// The most protocol bytes one receive takes: enough for hundreds of requests without payload.
const PROTOCOL_BYTES_MAX: usize = 16 << 10;
/// The read-ahead beyond the bytes that the session asks for: a few small writes, or hundreds of reads.
const AHEAD_BYTES: usize = 16 << 10;
/// The most receives on one connection in one loop iteration. Several let pipelined requests share one log frame, and
/// the limit keeps one connection from delaying the others.
const RECEIVES_PER_TURN_MAX: usize = 64;

/// All frontend connections of a reactor.
pub(crate) struct Streams {
    streams: HashMap<DeviceId, Stream>,
    /// Connections whose session may have something to send or receive in this loop iteration.
    dirty: BTreeSet<DeviceId>,
    /// Connections whose next payload waits for their volume's share, and those whose reads do.
    starved_writers: BTreeSet<DeviceId>,
    starved_readers: BTreeSet<DeviceId>,
    departed: Vec<Departed>,
    sweep_at: Timestamp,
    next_device: u64,
    /// Whether the reactor is stopping, and accepts no more requests.
    draining: bool,
    scratch_requests: Vec<(RequestTag, BlockOp)>,
}

struct Stream {
    /// `None` once the client has gone, and the connection stays only for its writes ([`sweep`]).
    file: Option<Rc<RingFile>>,
    session: Box<dyn FrontendSession>,
    info: DeviceInfo,
    group: GroupId,
    client: Option<ClientId>,
    successor: Option<Successor>,
    counted: Option<std::sync::Arc<()>>,
    receiver: Receiver,
    output: Vec<Bytes>,
    /// Bytes in `output` and in the send under way.
    output_bytes: usize,
    sending: bool,
    send_began_at: Timestamp,
    /// When a byte was last received or sent, or the client was last given the turn.
    moved_at: Timestamp,
    /// The requests that the core has not answered.
    in_flight: BTreeMap<RequestTag, Load>,
    meter: Meter,
    /// A buffer that is reused for the next receive of protocol bytes.
    spare: Vec<u8>,
    /// Requests that were read after the client had closed its side, and have not been started.
    left_behind: Vec<(RequestTag, BlockOp)>,
    /// Whether the socket's data is recent: it was last found empty, and receiving has not paused since.
    is_recent: bool,
    /// Whether the socket was checked for a disconnect since the last receive. One check covers all requests received
    /// by then.
    is_peer_checked: bool,
    /// The client was found to have closed its side, whether or not everything before that has been read.
    has_left: bool,
    /// All that the client had sent has been read.
    ended: bool,
    broken: bool,
}

/// The receiving side of a connection: idle and holding its operation, or submitted to the ring.
enum Receiver {
    Idle(Box<Receiving>),
    UnderWay,
}

/// What the first buffer of a receive is for.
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
            starved_writers: BTreeSet::new(),
            starved_readers: BTreeSet::new(),
            departed: Vec::new(),
            sweep_at: Timestamp::default(),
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
            counted,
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
            receiver: Receiver::Idle(Box::new(Receiving::with_read_ahead(Rc::clone(&file), AHEAD_BYTES))),
            file: Some(file),
            session,
            group: spec.group,
            client,
            successor,
            counted,
            info: info.clone(),
            output: Vec::new(),
            output_bytes: 0,
            sending: false,
            in_flight: BTreeMap::new(),
            send_began_at: context.now,
            moved_at: context.now,
            meter: Meter::new(context, (spec.group, info.snapshot)),
            spare: Vec::new(),
            left_behind: Vec::new(),
            is_recent: true,
            is_peer_checked: false,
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

    /// Handles a completed receive or send on a connection.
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
                let receives_max: usize = if self.draining { 1 } else { RECEIVES_PER_TURN_MAX };
                stream.received(
                    context,
                    device,
                    receiving,
                    result,
                    receives_max,
                    &mut self.scratch_requests,
                );
            }
            Operation::Send(send) => stream.sent(context, device, send, result),
            _ => {}
        }
    }

    /// Passes the core's answer to a request on to the connection's session.
    pub(crate) fn reply(
        &mut self,
        context: &mut Context,
        device: DeviceId,
        tag: RequestTag,
        mut result: Result<BlockReply, BlockError>,
    ) {
        let Some(stream) = self.streams.get_mut(&device) else {
            return;
        };
        if let Some(load) = stream.in_flight.remove(&tag) {
            stream.meter.answered(load);
            stream.charge_writes(context);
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

    /// Sends pending output, starts the receives that may continue, and closes finished connections.
    pub(crate) fn flush(&mut self, context: &mut Context) {
        let mut due = std::mem::take(&mut self.dirty);
        let may_write = |stream: &Stream| context.writes.admits(stream.meter.writes.account());
        for device in take_admitted(&mut self.starved_writers, &self.streams, may_write) {
            due.remove(&device);
            self.serve(context, device);
        }
        for device in due {
            self.serve(context, device);
        }
        // Reads come last, because sending frees their share.
        let may_read = |stream: &Stream| stream.meter.may_read(&context.reads);
        for device in take_admitted(&mut self.starved_readers, &self.streams, may_read) {
            let Some(stream) = self.streams.get_mut(&device) else {
                continue;
            };
            stream.start_reads(context, device);
            if stream.meter.has_queued_reads() {
                self.starved_readers.insert(device);
            }
        }
    }

    fn serve(&mut self, context: &mut Context, device: DeviceId) {
        let Some(stream) = self.streams.get_mut(&device) else {
            return;
        };
        stream.is_peer_checked = false;
        loop {
            stream.take_requests(context, device, &mut self.scratch_requests);
            if stream.send(context, device) {
                continue;
            }
            let is_stopped: bool = self.draining && !stream.needs_rest_of_write();
            if is_stopped || !stream.take_held_up(context, device, &mut self.scratch_requests) {
                break;
            }
        }
        stream.charge_writes(context);
        stream.charge_reads(context);
        if stream.meter.has_queued_reads() {
            self.starved_readers.insert(device);
        }
        if stream.is_over() {
            self.close(context, device);
        } else if self.draining && !stream.needs_rest_of_write() {
            if stream.hand_over() {
                self.forget(context, device);
            }
        } else if !stream.receive(context, device) && !stream.meter.has_most_writes() {
            let account: AccountId = stream.meter.writes.account();
            if context.writes.admits(account) {
                // The pool has refused, and wakes the thread when a buffer comes back.
                self.dirty.insert(device);
            } else {
                self.starved_writers.insert(device);
            }
        }
    }

    /// Tells a volume's sessions that it was expanded, so that they accept requests for the new range at once.
    pub(crate) fn resized(&mut self, group: GroupId, size_bytes: u64) {
        let is_of_volume = |stream: &&mut Stream| stream.group == group && stream.info.snapshot.is_none();
        for stream in self.streams.values_mut().filter(is_of_volume) {
            stream.session.resized(size_bytes);
        }
    }

    /// Polls a volume's sessions in this loop iteration, although nothing was received or completed for them.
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

    fn close_those(&mut self, context: &mut Context, is_selected: impl Fn(&Stream) -> bool) {
        let selected = self.streams.iter().filter(|(_, stream)| is_selected(stream));
        let devices: BTreeSet<DeviceId> = selected.map(|(device, _)| *device).collect();
        for device in devices {
            self.close(context, device);
        }
    }

    /// Stops accepting requests, and cancels the pending receives.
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

    pub(crate) fn close_all(&mut self, context: &mut Context) {
        self.close_those(context, |_| true);
    }

    fn close(&mut self, context: &mut Context, device: DeviceId) {
        if let Some(stream) = self.streams.get(&device) {
            if let Some(file) = &stream.file {
                file.shutdown();
            }
            self.forget(context, device);
        }
    }

    fn forget(&mut self, context: &mut Context, device: DeviceId) {
        let Some(Stream { file, group, meter, .. }) = self.streams.remove(&device) else {
            return;
        };
        self.starved_writers.remove(&device);
        self.starved_readers.remove(&device);
        let Meter {
            mut writes,
            reads,
            write_bytes,
            ..
        } = meter;
        context.reads.leave(reads);
        context.writes.set(&mut writes, write_bytes);
        self.departed.push(Departed { group, device, writes });
        if file.is_some() {
            context.counters.streams_open.fetch_sub(1, Ordering::Relaxed);
        }
        context.events.push(Event::CloseDevice(device));
    }
}

impl Stream {
    /// Whether a handover has to wait for more of a write's payload, because no successor could finish that write.
    fn needs_rest_of_write(&self) -> bool {
        self.successor.is_some()
            && self.in_flight.is_empty()
            && self.output_bytes == 0
            && matches!(self.session.want(), Want::Payload { .. })
            && self.session.unfinished_request().is_none()
    }

    /// Hands the connection to its successor, if no I/O is in flight on it. Returns whether it did.
    fn hand_over(&mut self) -> bool {
        let Receiver::Idle(receiving) = &mut self.receiver else {
            return false;
        };
        if !self.in_flight.is_empty() || self.output_bytes > 0 {
            return false;
        }
        let Some(successor) = self.successor.take().filter(|_| !self.has_left) else {
            return false;
        };
        let (Some(mut unread), Some(Ok(socket))) = (
            self.session.unfinished_request(),
            self.file.as_ref().map(|file| file.as_fd().try_clone_to_owned()),
        ) else {
            return false;
        };
        unread.extend(receiving.unread());
        successor(socket, unread);
        true
    }

    /// Whether the connection can be closed. After an unclean disconnect, no unstarted request is executed: the client
    /// may restart elsewhere, and its old writes must not overwrite its new ones.
    fn is_over(&self) -> bool {
        let is_gone = self.ended && (self.in_flight.is_empty() || !self.session.has_announced_disconnect());
        // The session would wait for ever for replies to the requests that were set aside.
        let is_abandoned = !self.left_behind.is_empty()
            && self.in_flight.is_empty()
            && (self.session.has_announced_disconnect() || self.session.want() == Want::Nothing);
        let owes_nothing = self.session.is_finished() || is_gone || is_abandoned;
        if self.broken {
            return !self.owes_writes();
        }
        owes_nothing && self.output_bytes == 0
    }

    /// Closing drops the writes that the core has not sent, and a client that has left cleanly relies on them.
    fn owes_writes(&self) -> bool {
        self.session.has_announced_disconnect() && self.in_flight.values().any(|load| matches!(load, Load::Write(_)))
    }

    /// Whether backpressure applies: too much output is unsent, or too many reads will add to it.
    fn is_held_back(&self) -> bool {
        self.output_bytes > OUTPUT_BYTES_MAX || self.meter.has_most_reads()
    }

    /// Handles a completed receive, and keeps reading for as long as the socket fills the buffers.
    fn received(
        &mut self,
        context: &mut Context,
        device: DeviceId,
        mut receiving: Box<Receiving>,
        mut result: io::Result<u32>,
        receives_max: usize,
        requests: &mut Vec<(RequestTag, BlockOp)>,
    ) {
        let mut receives = 0;
        loop {
            let was_full = result.as_ref().is_ok_and(|bytes| receiving.is_filled_by(*bytes));
            let landed = result.map(|bytes| receiving.landed(bytes));
            self.is_peer_checked = false;
            let mut goes_on = self.take_in(context, &mut receiving, landed);
            self.take_requests(context, device, requests);
            goes_on = goes_on && self.take_waiting(context, device, &mut receiving, requests);
            // Data counts as recent again only when the socket is empty and the client is still connected.
            self.is_recent |= !was_full && !self.has_left && receiving.waiting() == 0;
            receives += 1;
            // A receive that came back short has emptied the socket.
            receiving.poll_first = !was_full;
            if !goes_on || !was_full || receives == receives_max {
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

    /// Passes received bytes to the session. False if the connection has ended or broken.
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
        self.moved_at = context.now;
        receiving.filled += bytes;
        let payload_length = match plan_of(receiving) {
            Plan::Protocol => 0,
            Plan::Payload => receiving.destinations[0].len(),
        };
        if receiving.filled < payload_length {
            return true;
        }
        let mut destinations = std::mem::take(&mut receiving.destinations).into_iter();
        let filled = std::mem::take(&mut receiving.filled);
        if payload_length > 0
            && let Some(payload) = destinations.next()
        {
            self.meter.arriving = None;
            self.session.received_payload(payload.into_bytes());
        }
        let protocol_length = filled - payload_length;
        if let Some(Destination::Heap(protocol)) = destinations.next() {
            if protocol_length > 0 {
                self.session.received(&protocol[..protocol_length]);
            }
            self.spare = protocol;
        }
        true
    }

    /// Whether more requests may be received from the client at present.
    fn takes_more(&self) -> bool {
        !self.ended
            && !self.broken
            && !self.is_held_back()
            && !self.session.is_finished()
            && self.session.want() != Want::Nothing
    }

    /// Passes read-ahead bytes that were held back by backpressure or a lack of memory to the session. False if none
    /// were consumed.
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
            self.is_peer_checked = false;
            self.take_waiting(context, device, &mut receiving, requests);
        }
        let is_less = receiving.waiting() < before;
        self.receiver = Receiver::Idle(receiving);
        is_less
    }

    /// Prepares the next receive, and feeds it from the read-ahead bytes. False if nothing more is to be received at
    /// present.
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
            let landed = receiving.move_read_ahead();
            if !self.take_in(context, receiving, Ok(landed)) {
                return false;
            }
            self.take_requests(context, device, requests);
        }
        false
    }

    /// Allocates the buffers that the session asks for, unless a receive is half done. False if the session wants
    /// nothing, or there is no memory.
    fn plan(&mut self, context: &mut Context, receiving: &mut Receiving) -> bool {
        if !receiving.destinations.is_empty() {
            return true;
        }
        match self.session.want() {
            Want::Nothing | Want::Bytes(0) => return false,
            Want::Bytes(length) => {
                if !self.admit_protocol_bytes(context) {
                    return false;
                }
                receiving.destinations.push(self.protocol_destination(length));
            }
            Want::Payload { length, then } => {
                let Some((buffer, then)) = self.payload_buffer(context, length, then) else {
                    return false;
                };
                receiving.destinations.push(Destination::Pooled(buffer));
                if then > 0 {
                    receiving.destinations.push(self.protocol_destination(then));
                }
            }
        }
        true
    }

    fn protocol_destination(&mut self, length: usize) -> Destination {
        let mut bytes = std::mem::take(&mut self.spare);
        bytes.resize(length.min(PROTOCOL_BYTES_MAX), 0);
        Destination::Heap(bytes)
    }

    /// Submits a receive if the connection may receive. Returns false only if it has to wait for memory.
    fn receive(&mut self, context: &mut Context, device: DeviceId) -> bool {
        if !self.takes_more() {
            self.is_recent = false;
            return true;
        }
        let mut receiving = match std::mem::replace(&mut self.receiver, Receiver::UnderWay) {
            Receiver::Idle(receiving) => receiving,
            Receiver::UnderWay => return true,
        };
        // If read-ahead bytes remain, they found no memory. They must be consumed before more is received.
        if receiving.waiting() == 0 && self.plan(context, &mut receiving) {
            context.ring.submit(Tag::Stream(device), Operation::Receive(receiving));
            return true;
        }
        self.receiver = Receiver::Idle(receiving);
        // While this connection waits for memory, others are served.
        self.is_recent = false;
        false
    }

    fn take_requests(&mut self, context: &mut Context, device: DeviceId, requests: &mut Vec<(RequestTag, BlockOp)>) {
        self.session.take_requests(requests);
        if !requests.is_empty() && !self.has_left && !self.is_peer_checked {
            self.has_left = self.file.as_ref().is_none_or(socket::has_peer_left);
            self.is_peer_checked = true;
        }
        if self.has_left {
            self.left_behind.append(requests);
            if self.is_recent && self.session.has_announced_disconnect() {
                requests.append(&mut self.left_behind);
            }
        }
        for (tag, op) in requests.drain(..) {
            if let Some(first) = self.in_flight.insert(tag, Load::of(&op)) {
                self.in_flight.insert(tag, first);
                // The replies could not be told apart; the session is defective, the other connections are not.
                tracing::error!(
                    volume = self.info.name,
                    ?tag,
                    "a frontend used one tag for two requests"
                );
                self.broken = true;
                continue;
            }
            self.submit(context, device, tag, op);
        }
    }

    /// Starts a send of all output, unless one is in flight. Returns true if the session's output had reached its
    /// limit, so that it may have held requests back and must be polled again.
    fn send(&mut self, context: &mut Context, device: DeviceId) -> bool {
        let (known, pace): (usize, Option<usize>) = (self.output.len(), self.session.output_bytes_max());
        // What a slow client cannot take yet stays with the session, which can then hold its own requests back.
        if !self.sending || self.output_bytes <= pace.unwrap_or(OUTPUT_BYTES_MAX) {
            self.session.take_output(&mut self.output);
            self.meter.answered_bytes = 0;
        }
        let taken: usize = self.output[known..].iter().map(Bytes::len).sum();
        self.output_bytes += taken;
        if !self.sending && self.output_bytes > 0 {
            self.start_send(context, device);
        }
        pace.is_some_and(|most| taken >= most)
    }

    /// Sends the output, or drops it if the connection is broken.
    fn start_send(&mut self, context: &mut Context, device: DeviceId) {
        let buffers = std::mem::take(&mut self.output);
        let Some(file) = self.file.as_ref().filter(|_| !self.broken) else {
            self.output_bytes = 0;
            return;
        };
        let mut send = Sending::new(Rc::clone(file), buffers);
        let sent = send.send_now();
        self.note_sent(context, sent);
        if send.gather.left() > 0 {
            (self.sending, self.send_began_at, send.reports_progress) = (true, context.now, true);
            context
                .ring
                .submit(Tag::Stream(device), Operation::Send(Box::new(send)));
        }
    }

    #[expect(clippy::cast_possible_truncation, reason = "no more than is in memory")]
    fn note_sent(&mut self, context: &Context, bytes: u64) {
        self.output_bytes -= bytes as usize;
        self.moved_at = context.now;
        context.counters.stream_bytes_sent.fetch_add(bytes, Ordering::Relaxed);
    }

    /// Handles a completed send. The rest of a short send is resubmitted.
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

/// Removes the connections that may begin a request, and returns them, the least recently served first.
fn take_admitted(
    starved: &mut BTreeSet<DeviceId>,
    streams: &HashMap<DeviceId, Stream>,
    is_admitted: impl Fn(&Stream) -> bool,
) -> Vec<DeviceId> {
    let mut admitted: Vec<DeviceId> = Vec::new();
    if !starved.is_empty() {
        admitted.extend(starved.extract_if(.., |device| streams.get(device).is_some_and(&is_admitted)));
        admitted.sort_by_key(|device| streams.get(device).map(|stream| stream.meter.served_at));
    }
    admitted
}

/// Tells whether a receive is for a payload, which is always its first buffer.
fn plan_of(receiving: &Receiving) -> Plan {
    match receiving.destinations.first() {
        Some(Destination::Pooled(_)) => Plan::Payload,
        Some(Destination::Heap(_)) | None => Plan::Protocol,
    }
}
