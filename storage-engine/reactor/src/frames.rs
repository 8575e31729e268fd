//! Parsing an incoming link's bytes into events: a frame's header, then its body and payload along with the next frame's header.

use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use bytes::Bytes;
use cairn_api::ids::DiskId;
use cairn_core::event::Event;
use cairn_format::error::FormatError;
use cairn_format::peer::{self, FrameHeader, HEADER_BYTES};

use crate::buffers::BufferPurpose;
use crate::context::Context;
use crate::counters::LinkCounters;
use crate::operation::{Destination, Receiving, is_transient};

/// Why an incoming link is closed.
pub(crate) enum End {
    /// The peer closed the connection, or it broke.
    Closed(String),
    /// The peer sent an invalid frame.
    Garbage(FormatError),
}

/// The frame parser of one incoming link.
pub(crate) struct Frames {
    pub(crate) from: DiskId,
    pub(crate) counters: Arc<LinkCounters>,
    /// The header of the frame whose body and payload are being received; `None` while a header is being received.
    header: Option<FrameHeader>,
}

impl Frames {
    /// Creates the parser of a new link, and sets up `receiving` for the first frame header.
    pub(crate) fn begin(from: DiskId, counters: Arc<LinkCounters>, receiving: &mut Receiving) -> Self {
        receiving.destinations.push(header_destination());
        Self {
            from,
            counters,
            header: None,
        }
    }

    /// Processes the result of a receive. Emits an event if a frame is complete, and decodes the next header if that
    /// is.
    pub(crate) fn take_in(
        &mut self,
        context: &mut Context,
        receiving: &mut Receiving,
        result: io::Result<u32>,
    ) -> Result<(), End> {
        let bytes = match result {
            Ok(0) => return Err(End::Closed("the peer closed it".to_owned())),
            Ok(bytes) => bytes as usize,
            Err(error) if is_transient(&error) => return Ok(()),
            Err(error) => return Err(End::Closed(error.to_string())),
        };
        self.counters.bytes_received.fetch_add(bytes as u64, Ordering::Relaxed);
        receiving.filled += bytes;
        if let Some(header) = &self.header {
            let frame_length = header.body_len as usize + header.payload_len as usize;
            if receiving.filled < frame_length {
                return Ok(());
            }
            let messages = take_frame(header, receiving).map_err(End::Garbage)?;
            receiving.filled -= frame_length;
            self.header = None;
            self.counters.frames_received.fetch_add(1, Ordering::Relaxed);
            context.events.push(Event::Peer {
                from: self.from,
                messages,
            });
        }
        if receiving.filled < HEADER_BYTES {
            return Ok(());
        }
        let Some(Destination::Heap(bytes)) = receiving.destinations.pop() else {
            unreachable!("the last landing is always that of a header");
        };
        #[expect(clippy::expect_used, reason = "the landing of a header has the length of a header")]
        let bytes: &[u8; HEADER_BYTES] = bytes.as_slice().try_into().expect("a header's length");
        self.header = Some(peer::decode_header(bytes).map_err(End::Garbage)?);
        receiving.filled = 0;
        Ok(())
    }

    /// Whether a frame's header has arrived, and not all of the rest.
    pub(crate) const fn is_incomplete(&self) -> bool {
        self.header.is_some()
    }

    /// Allocates the buffers for the frame's body and payload and for the next header. False if the pool has no memory.
    pub(crate) fn plan(&self, context: &Context, receiving: &mut Receiving) -> bool {
        let Some(header) = self.header.as_ref().filter(|_| receiving.destinations.is_empty()) else {
            return true;
        };
        if header.payload_len > 0 {
            let purpose = BufferPurpose::Peer {
                charged_bytes: context.reads.held_bytes(),
            };
            let Some(buffer) = context.pool.allocate(header.payload_len as usize, purpose) else {
                return false;
            };
            receiving.destinations.push(Destination::Pooled(buffer));
        }
        if header.body_len > 0 {
            receiving
                .destinations
                .insert(0, Destination::Heap(vec![0; header.body_len as usize]));
        }
        receiving.destinations.push(header_destination());
        true
    }
}

fn header_destination() -> Destination {
    Destination::Heap(vec![0; HEADER_BYTES])
}

/// Decodes a completely received frame, and leaves only the buffer for the next header in `receiving`.
fn take_frame(header: &FrameHeader, receiving: &mut Receiving) -> Result<Vec<peer::PeerMessage>, FormatError> {
    let next_header = receiving.destinations.pop();
    let mut parts = std::mem::take(&mut receiving.destinations).into_iter();
    let mut part = |length: u32| match length {
        0 => Bytes::new(),
        _ => parts.next().map(Destination::into_bytes).unwrap_or_default(),
    };
    let body = part(header.body_len);
    let payload = part(header.payload_len);
    receiving.destinations.extend(next_header);
    peer::decode_body(header, &body, &payload)
}
