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
use crate::operation::{Destination, Operation, Receiving, is_transient};
use crate::socket;
use crate::tls_records::Opener;

/// The most receives on one link in one loop iteration, so that a busy peer does not keep others waiting.
const RECEIVES_PER_TURN_MAX: usize = 32;
/// The read-ahead behind a frame's header, before the frame's length is known. It fits a write of one block with its
/// metadata.
const AHEAD_BYTES: usize = 8 << 10;
/// After this much silence, delayed ACKs are enabled again, because the kernel returns to immediate ACKs after 40 ms.
const SILENCE_MAX: Duration = Duration::from_millis(20);
/// Bytes received at once with TLS: a few records.
const ENCRYPTED_BYTES: usize = 64 << 10;

/// All incoming links of a reactor.
#[derive(Default)]
pub(crate) struct Inbounds {
    links: BTreeMap<Serial, Inbound>,
    by_peer: BTreeMap<DiskId, Serial>,
    /// Links that wait for buffer memory.
    starved: BTreeSet<Serial>,
}

struct Inbound {
    file: Rc<RingFile>,
    frames: Frames,
    tls: Option<Box<Decryption>>,
    /// When data last arrived on this link.
    heard: Timestamp,
    arrivals: Arrivals,
    /// The receive operation, parked here while the link waits for buffer memory.
    idle: Option<Box<Receiving>>,
}

/// The TLS state of a link. Ciphertext is received into a separate buffer, and its plaintext is copied to the frame's
/// buffers.
struct Decryption {
    opener: Opener,
    /// The destination buffers for the plaintext. This operation is never submitted to the ring.
    plain: Receiving,
}

impl Inbounds {
    /// Takes over a peer's connection. It replaces that peer's older one, which the peer has evidently abandoned.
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
        let mut receiving = Box::new(Receiving::with_read_ahead(Rc::clone(&file), ahead));
        let mut plain = Receiving::new(Rc::clone(&file));
        let first = if opener.is_some() { &mut plain } else { &mut *receiving };
        let frames = Frames::begin(from, context.counters.link(from), first);
        let tls = opener.map(|opener| {
            receiving.destinations.push(Destination::Heap(vec![0; ENCRYPTED_BYTES]));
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

    /// Handles a completed receive, and keeps reading for as long as the socket fills the buffers.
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
            socket::delay_acks(&*link.file);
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

    /// Resumes the links that waited for memory. It runs at the end of each loop iteration.
    pub(crate) fn flush(&mut self, context: &mut Context) {
        for serial in std::mem::take(&mut self.starved) {
            let Some(link) = self.links.get_mut(&serial) else {
                continue;
            };
            let Some(mut receiving) = link.idle.take() else {
                continue;
            };
            match link.resume(context, &mut receiving) {
                Ok(true) => context.ring.submit(Tag::Inbound(serial), Operation::Receive(receiving)),
                Ok(false) => {
                    link.idle = Some(receiving);
                    self.starved.insert(serial);
                }
                Err(end) => self.end(serial, &end),
            }
        }
    }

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
    /// Tells the core if frames arrive slowly. Bytes left in `receiving` are part of a header or of a TLS record.
    fn note_arrival(&mut self, context: &mut Context, receiving: &Receiving, bytes: usize) {
        let is_incomplete: bool = self.frames.is_incomplete() || receiving.filled > 0;
        if self.arrivals.note(context.now, bytes, is_incomplete) {
            context.events.push(Event::PeerSlow(self.frames.from));
        }
    }

    /// Processes the result of a receive, and allocates the next buffers. False if there is no memory for them.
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

    /// Resumes a link that waited for memory. False if there is still none.
    fn resume(&mut self, context: &mut Context, receiving: &mut Receiving) -> Result<bool, End> {
        let Some(tls) = &mut self.tls else {
            return take_waiting(context, &mut self.frames, receiving);
        };
        if !self.frames.plan(context, &mut tls.plain) {
            return Ok(false);
        }
        tls.decrypt(context, &mut self.frames, receiving)
    }
}

/// Allocates the next buffers, and fills them from the read-ahead bytes. False if there is no memory for them.
fn take_waiting(context: &mut Context, frames: &mut Frames, receiving: &mut Receiving) -> Result<bool, End> {
    loop {
        if !frames.plan(context, receiving) {
            return Ok(false);
        }
        if receiving.waiting() == 0 {
            return Ok(true);
        }
        let landed = receiving.move_read_ahead();
        frames.take_in(context, receiving, Ok(landed))?;
    }
}

impl Decryption {
    /// Decrypts and parses all complete TLS records. False if there is no memory for the next frame.
    fn decrypt(&mut self, context: &mut Context, frames: &mut Frames, receiving: &mut Receiving) -> Result<bool, End> {
        let Some(Destination::Heap(received)) = receiving.destinations.first_mut() else {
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
