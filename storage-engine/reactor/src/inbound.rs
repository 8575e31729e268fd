//! Incoming links: connections that other cores have dialled, on which this core only receives.
//!
//! A small frame is received in one operation, and its payload is copied into a page-aligned buffer, from which it is written to disk.
//! Of a longer frame only the beginning is copied: the rest is received directly into its buffer, together with the header of the next
//! frame. With TLS, ciphertext is received into a separate buffer, decrypted there, and copied to the same destinations. A decoding
//! error closes the connection: the peer dials again, and Raft retransmits what was lost.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::os::fd::OwnedFd;
use std::rc::Rc;
use std::time::Duration;

use cairn_api::ids::DiskId;
use cairn_core::Arrivals;
use cairn_core::event::Event;
use cairn_core::time::Timestamp;
use rustls::ServerConnection;

use crate::context::{Context, Serial, Tag};
use crate::files::RingFile;
use crate::frames::{End, Frames};
use crate::operation::{Landing, Operation, Receiving, is_transient};
use crate::records::Opener;
use crate::socket;

/// Receives that one link may do at once in one turn, so that a busy peer does not keep others waiting.
const RECEIVES_PER_TURN_MAX: usize = 32;
/// Bytes received behind a frame's header before it is known how long the frame is: a write of one block with all that goes with it.
const AHEAD_BYTES: usize = 8 << 10;
/// After a silence of so long, acknowledgements have to be put off again: before the kernel, which gives up after 40 ms, does so.
const SILENCE_MAX: Duration = Duration::from_millis(20);
/// Bytes received at once with TLS: a few records.
const ENCRYPTED_BYTES: usize = 64 << 10;

/// All incoming links of a reactor.
#[derive(Default)]
pub(crate) struct Inbounds {
    links: BTreeMap<Serial, Inbound>,
    by_peer: BTreeMap<DiskId, Serial>,
    /// Those that wait for memory.
    starved: BTreeSet<Serial>,
}

struct Inbound {
    file: Rc<RingFile>,
    frames: Frames,
    tls: Option<Box<Decryption>>,
    /// When something came last.
    heard: Timestamp,
    arrivals: Arrivals,
    /// Held while no receive is under way: while memory is missing.
    idle: Option<Box<Receiving>>,
}

/// With TLS a receive takes encrypted bytes, and what is in them goes to where a receive would have put it.
struct Decryption {
    opener: Opener,
    /// The places; never submitted.
    plain: Receiving,
}

impl Inbounds {
    /// Takes a connection over. It replaces an older one of the same peer, which has dialled again for a reason.
    pub(crate) fn adopt(
        &mut self,
        context: &mut Context,
        descriptor: OwnedFd,
        from: DiskId,
        tls: Option<Box<ServerConnection>>,
    ) {
        let prepared = socket::prepare_adopted(&descriptor).map_err(io::Error::from);
        let opener = match prepared.and_then(|()| tls.map(|connection| Opener::new(*connection)).transpose()) {
            Ok(opener) => opener,
            Err(error) => {
                tracing::warn!(peer = %from, %error, "a peer's connection could not be taken over");
                return;
            }
        };
        if let Some(older) = self.by_peer.get(&from).copied() {
            self.close(older);
        }
        let serial = context.next_serial();
        let file = context.ring.adopt(descriptor);
        let ahead = if opener.is_some() { 0 } else { AHEAD_BYTES };
        let mut receiving = Box::new(Receiving::with_room_ahead(Rc::clone(&file), ahead));
        let mut plain = Receiving::new(Rc::clone(&file));
        let first = if opener.is_some() { &mut plain } else { &mut *receiving };
        let frames = Frames::begin(from, context.counters.link(from), first);
        let tls = opener.map(|opener| {
            receiving.landings.push(Landing::Heap(vec![0; ENCRYPTED_BYTES]));
            Box::new(Decryption { opener, plain })
        });
        let link = Inbound {
            file,
            frames,
            tls,
            heard: Timestamp::from_nanos(0),
            arrivals: Arrivals::default(),
            idle: None,
        };
        self.links.insert(serial, link);
        self.by_peer.insert(from, serial);
        context.events.push(Event::PeerConnected(from));
        context.ring.submit(Tag::Inbound(serial), Operation::Receive(receiving));
    }

    /// A receive has ended.
    pub(crate) fn completed(
        &mut self,
        context: &mut Context,
        serial: Serial,
        mut receiving: Box<Receiving>,
        mut result: io::Result<u32>,
    ) {
        let Some(link) = self.links.get_mut(&serial) else {
            return;
        };
        let heard = std::mem::replace(&mut link.heard, context.now);
        if context.now.since(heard) > SILENCE_MAX {
            socket::acknowledge_late(&*link.file);
        }
        let mut receives = 0;
        loop {
            let was_full = result.as_ref().is_ok_and(|bytes| receiving.is_filled_by(*bytes));
            let bytes: usize = result.as_ref().map_or(0, |bytes| *bytes as usize);
            match link.take_in(context, &mut receiving, result) {
                Ok(true) => link.note_arrival(context, &receiving, bytes),
                Ok(false) => {
                    link.idle = Some(receiving);
                    self.starved.insert(serial);
                    return;
                }
                Err(end) => return self.end(serial, &end),
            }
            receives += 1;
            // A receive that came back short has emptied the socket.
            receiving.poll_first = !was_full;
            if !was_full || receives == RECEIVES_PER_TURN_MAX {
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
        context.ring.submit(Tag::Inbound(serial), Operation::Receive(receiving));
    }

    /// At the end of a turn: goes on with the links that waited for memory.
    pub(crate) fn flush(&mut self, context: &mut Context) {
        for serial in std::mem::take(&mut self.starved) {
            let Some(link) = self.links.get_mut(&serial) else {
                continue;
            };
            let Some(mut receiving) = link.idle.take() else {
                continue;
            };
            match link.go_on(context, &mut receiving) {
                Ok(true) => context.ring.submit(Tag::Inbound(serial), Operation::Receive(receiving)),
                Ok(false) => {
                    link.idle = Some(receiving);
                    self.starved.insert(serial);
                }
                Err(end) => self.end(serial, &end),
            }
        }
    }

    /// Closes everything.
    pub(crate) fn close_all(&mut self) {
        for serial in self.links.keys().copied().collect::<Vec<_>>() {
            self.close(serial);
        }
    }

    fn end(&mut self, serial: Serial, end: &End) {
        if let Some(link) = self.links.get(&serial) {
            match end {
                End::Closed(reason) => tracing::debug!(peer = %link.frames.from, reason, "an incoming link ended"),
                End::Garbage(error) => tracing::warn!(
                    peer = %link.frames.from, %error, "a peer sent an invalid frame; its connection is closed"
                ),
            }
        }
        self.close(serial);
    }

    fn close(&mut self, serial: Serial) {
        if let Some(link) = self.links.remove(&serial) {
            link.file.shutdown();
            if self.by_peer.get(&link.frames.from) == Some(&serial) {
                self.by_peer.remove(&link.frames.from);
            }
        }
    }
}

impl Inbound {
    /// Tells the core if frames arrive slowly. What `receiving` still has is a part of a header or of a TLS record.
    fn note_arrival(&mut self, context: &mut Context, receiving: &Receiving, bytes: usize) {
        let is_incomplete: bool = self.frames.is_incomplete() || receiving.filled > 0;
        if self.arrivals.note(context.now, bytes, is_incomplete) {
            context.events.push(Event::PeerSlow(self.frames.from));
        }
    }

    /// Takes what a receive brought, and makes room for what comes next. False if there is no memory for it.
    fn take_in(
        &mut self,
        context: &mut Context,
        receiving: &mut Receiving,
        result: io::Result<u32>,
    ) -> Result<bool, End> {
        let Some(tls) = &mut self.tls else {
            let landed = result.map(|bytes| receiving.landed(bytes));
            self.frames.take_in(context, receiving, landed)?;
            return take_waiting(context, &mut self.frames, receiving);
        };
        match result {
            Ok(0) => return Err(End::Closed("the peer closed it".to_owned())),
            Ok(bytes) => receiving.filled += bytes as usize,
            Err(error) if is_transient(&error) => return Ok(true),
            Err(error) => return Err(End::Closed(error.to_string())),
        }
        tls.decrypt(context, &mut self.frames, receiving)
    }

    /// Goes on after memory was missing.
    fn go_on(&mut self, context: &mut Context, receiving: &mut Receiving) -> Result<bool, End> {
        let Some(tls) = &mut self.tls else {
            return take_waiting(context, &mut self.frames, receiving);
        };
        if !self.frames.plan(context, &mut tls.plain) {
            return Ok(false);
        }
        tls.decrypt(context, &mut self.frames, receiving)
    }
}

/// Makes room for what comes next, and takes of it what is here already. False if there is no memory for it.
fn take_waiting(context: &mut Context, frames: &mut Frames, receiving: &mut Receiving) -> Result<bool, End> {
    loop {
        if !frames.plan(context, receiving) {
            return Ok(false);
        }
        if receiving.waiting() == 0 {
            return Ok(true);
        }
        let landed = receiving.land_waiting();
        frames.take_in(context, receiving, Ok(landed))?;
    }
}

impl Decryption {
    /// Passes on all that was received whole. False if memory is missing for the rest.
    fn decrypt(&mut self, context: &mut Context, frames: &mut Frames, receiving: &mut Receiving) -> Result<bool, End> {
        let Some(Landing::Heap(received)) = receiving.landings.first_mut() else {
            return Ok(true);
        };
        let received = &mut received[..receiving.filled];
        loop {
            loop {
                let bytes = self.plain.fill(|place| self.opener.take(received, place));
                if bytes == 0 {
                    break;
                }
                let bytes = u32::try_from(bytes).unwrap_or(u32::MAX);
                frames.take_in(context, &mut self.plain, Ok(bytes))?;
                if !frames.plan(context, &mut self.plain) {
                    return Ok(false);
                }
            }
            let is_opened = self.opener.open(received);
            if !is_opened.map_err(|error| End::Closed(error.to_string()))? {
                receiving.filled = self.opener.keep_rest(received);
                return Ok(true);
            }
        }
    }
}
