//! The transmission phase: receives requests and sends replies ("Transmission").
//!
//! A request is validated as soon as its header is complete ([`validate`]), and waits if the in-flight limits are
//! reached (backpressure). Its payload, if any, is then received, and it goes to the device under a tag that the server
//! assigns. Replies ([`reply`]) are sent in the order of completion. The client's cookie is only echoed, so a client
//! that reuses one cannot confuse the server.

mod cuts;
mod error;
mod in_flight;
mod reply;
mod validate;

use bytes::{Bytes, BytesMut};
use cairn_api::block::{BlockError, BlockOp, BlockReply, CUT_BYTES, DeviceInfo, Tag, Want};

use self::cuts::Cuts;
use self::in_flight::{InFlight, Slots};
use self::validate::{Refusal, RequestStep, Terms};
use crate::CloseReason;
use crate::align::AlignedBuffer;
use crate::limits::{DISCARD_PIECE_BYTES, HEADER_BATCH_RUN, HEADERS_PER_RECEIVE_MAX, Limits};
use crate::negotiation::Entry;
use crate::output::Output;
use crate::wire::{Agreement, Dialect, REQUEST_HEADER_BYTES_MAX, Request, command};

/// Length of a block status filter with one context: an effect length and an id. This server has one context, so
/// that a longer filter always names an unknown one or the same twice.
const STATUS_FILTER_BYTES: usize = 12;

/// What is being received.
#[derive(Debug)]
enum Receiving {
    /// A request header.
    Header,
    /// Receiving is paused: this request waits until less is in flight.
    Held(InFlight),
    /// The payload of this write; `head` is set if its first part came together with the header.
    Payload {
        write: InFlight,
        head: Option<AlignedBuffer>,
    },
    /// A payload that is thrown away; the refusal is sent after it.
    Discard {
        request: Request,
        refusal: Refusal,
        remaining: u64,
    },
    /// The payload of a block status request.
    StatusFilter { request: Request },
    /// Nothing more is received on this connection.
    Ended,
}

#[derive(Debug)]
pub(crate) struct Transmission {
    export: DeviceInfo,
    terms: Terms,
    limits: Limits,
    receiving: Receiving,
    /// The part of a header or of a status filter that has arrived.
    partial: [u8; REQUEST_HEADER_BYTES_MAX],
    partial_bytes: usize,
    /// Bytes that arrived behind a request that waits for the in-flight limits.
    backlog: Vec<u8>,
    /// The number of requests since the last write, which decides whether headers are read in batches.
    run_without_payload: u32,
    in_flight: Slots,
    cuts: Cuts,
    /// Operations for the device that the driver has not taken yet.
    requests: Vec<(Tag, BlockOp)>,
    /// Whether a write was refused because of another writer. That is logged once for each connection.
    was_busy: bool,
}

impl Transmission {
    pub(crate) fn new(entry: Entry, limits: Limits) -> Self {
        let terms = Terms {
            size_bytes: entry.export.size_bytes,
            read_only: entry.export.read_only,
            dialect: entry.dialect,
            allocation: entry.allocation,
        };
        Self {
            export: entry.export,
            terms,
            limits,
            receiving: Receiving::Header,
            partial: [0; REQUEST_HEADER_BYTES_MAX],
            partial_bytes: 0,
            backlog: Vec::new(),
            run_without_payload: 0,
            in_flight: Slots::default(),
            cuts: Cuts::default(),
            requests: Vec::new(),
            was_busy: false,
        }
    }

    pub(crate) fn resized(&mut self, size_bytes: u64) {
        self.terms.size_bytes = self.terms.size_bytes.max(size_bytes);
    }

    pub(crate) const fn export(&self) -> &DeviceInfo {
        &self.export
    }

    pub(crate) const fn agreement(&self) -> Agreement {
        Agreement {
            dialect: self.terms.dialect,
            allocation: self.terms.allocation,
        }
    }

    const fn dialect(&self) -> Dialect {
        self.terms.dialect
    }

    pub(crate) fn want(&self) -> Want {
        let header_bytes = self.dialect().request_header_bytes();
        match &self.receiving {
            Receiving::Header if !self.in_flight.has_capacity(&self.limits, 0) => Want::Nothing,
            Receiving::Header => {
                let headers = if self.run_without_payload < HEADER_BATCH_RUN {
                    1
                } else {
                    HEADERS_PER_RECEIVE_MAX
                };
                Want::Bytes(headers * header_bytes - self.partial_bytes)
            }
            Receiving::Payload { write, head } => {
                let length = head
                    .as_ref()
                    .map_or_else(|| write.payload_length(), AlignedBuffer::missing);
                let last = self.in_flight.len() + 1 >= self.limits.requests_max.into();
                Want::Payload {
                    length,
                    then: if last || self.cuts.rest_bytes() > 0 {
                        0
                    } else {
                        header_bytes
                    },
                }
            }
            Receiving::Discard { remaining, .. } => Want::Bytes(
                usize::try_from(*remaining)
                    .unwrap_or(usize::MAX)
                    .min(DISCARD_PIECE_BYTES),
            ),
            Receiving::StatusFilter { .. } => Want::Bytes(STATUS_FILTER_BYTES - self.partial_bytes),
            Receiving::Held(_) | Receiving::Ended => Want::Nothing,
        }
    }

    /// Consumes all of `bytes`. An error closes the connection.
    pub(crate) fn received(&mut self, mut bytes: &[u8], output: &mut Output) -> Result<(), CloseReason> {
        while !bytes.is_empty() {
            match &mut self.receiving {
                Receiving::Header => {
                    let whole = self.dialect().request_header_bytes();
                    if self.take_partial(&mut bytes, whole) {
                        self.header(output)?;
                    }
                }
                Receiving::Held(_) => {
                    self.backlog.extend_from_slice(bytes);
                    return Ok(());
                }
                Receiving::Payload { write, head } => {
                    let length = write.payload_length();
                    let buffer = head.get_or_insert_with(|| AlignedBuffer::new(length));
                    let count = buffer.fill(bytes);
                    bytes = &bytes[count..];
                    if buffer.missing() == 0 {
                        self.received_payload(Bytes::new())?;
                    }
                }
                Receiving::Discard {
                    request,
                    refusal,
                    remaining,
                } => {
                    let count = usize::try_from(*remaining).unwrap_or(usize::MAX).min(bytes.len());
                    bytes = &bytes[count..];
                    *remaining -= count as u64;
                    if *remaining == 0 {
                        reply::refused(output, self.terms.dialect, request, refusal);
                        self.receiving = Receiving::Header;
                    }
                }
                Receiving::StatusFilter { .. } => {
                    if self.take_partial(&mut bytes, STATUS_FILTER_BYTES) {
                        self.status_filter(output);
                    }
                }
                Receiving::Ended => return Ok(()),
            }
        }
        Ok(())
    }

    /// Appends input to the partial message. Returns true once that is `whole` bytes long.
    fn take_partial(&mut self, bytes: &mut &[u8], whole: usize) -> bool {
        let (head, rest) = bytes.split_at((whole - self.partial_bytes).min(bytes.len()));
        self.partial[self.partial_bytes..][..head.len()].copy_from_slice(head);
        self.partial_bytes += head.len();
        *bytes = rest;
        self.partial_bytes == whole
    }

    fn header(&mut self, output: &mut Output) -> Result<(), CloseReason> {
        let header = &self.partial[..self.partial_bytes];
        let request = Request::decode(header, self.dialect()).map_err(CloseReason::RequestMagic)?;
        self.partial_bytes = 0;
        self.run_without_payload = self.run_without_payload.saturating_add(1);
        match validate::validate(&request, &self.terms)? {
            RequestStep::Start(work) => self.admit(work),
            RequestStep::ReceiveFilter => self.receiving = Receiving::StatusFilter { request },
            RequestStep::Done => reply::done(output, self.dialect(), &request),
            RequestStep::Refuse { refusal, discard: 0 } => {
                reply::refused(output, self.dialect(), &request, &refusal);
            }
            RequestStep::Refuse { refusal, discard } => {
                self.receiving = Receiving::Discard {
                    request,
                    refusal,
                    remaining: discard,
                };
            }
            RequestStep::Disconnect => self.receiving = Receiving::Ended,
        }
        Ok(())
    }

    fn status_filter(&mut self, output: &mut Output) {
        let Receiving::StatusFilter { request } = &self.receiving else {
            return;
        };
        let request = *request;
        let filter = &self.partial[..self.partial_bytes];
        let verdict = validate::validate_status_filter(&request, &self.terms, filter);
        self.partial_bytes = 0;
        self.receiving = Receiving::Header;
        match verdict {
            Ok(work) => self.admit(work),
            Err(refusal) => reply::refused(output, self.dialect(), &request, &refusal),
        }
    }

    /// Starts a request or the receipt of its payload, or holds the request back if the in-flight limits are reached.
    fn admit(&mut self, work: InFlight) {
        if !self.in_flight.has_capacity(&self.limits, work.cost()) {
            self.receiving = Receiving::Held(work);
        } else if work.request.command == command::WRITE {
            self.run_without_payload = 0;
            self.receiving = Receiving::Payload {
                write: work,
                head: None,
            };
        } else {
            self.receiving = Receiving::Header;
            self.start(work, Bytes::new());
        }
    }

    fn start(&mut self, work: InFlight, payload: Bytes) -> Tag {
        let op = work.operation(payload);
        let tag = self.in_flight.insert(work);
        self.requests.push((tag, op));
        tag
    }

    /// Ends the payload that is being received at the next multiple of [`CUT_BYTES`] of the export. Its rest follows
    /// as another payload.
    pub(crate) fn cut_payload(&mut self) {
        let Receiving::Payload { write, head } = &mut self.receiving else {
            return;
        };
        let offset: u64 = write.request.offset;
        let arrived: u64 = head.as_ref().map_or(0, |head| head.arrived().len() as u64);
        let bytes: u64 = (offset + arrived + 1).next_multiple_of(CUT_BYTES) - offset;
        if bytes >= write.effect_bytes {
            return;
        }
        self.cuts.cut(write, bytes);
        if let Some(head) = head {
            let mut shorter = AlignedBuffer::new(write.payload_length());
            shorter.fill(head.arrived());
            *head = shorter;
        }
    }

    /// Takes the rest of a write's payload, which is empty if all of it arrived with the header. Fails if no payload of
    /// this length was expected.
    pub(crate) fn received_payload(&mut self, payload: Bytes) -> Result<(), CloseReason> {
        let driver = Err(CloseReason::Driver { what: "a payload" });
        let (write, payload) = match std::mem::replace(&mut self.receiving, Receiving::Header) {
            Receiving::Payload { write, head: None } => (write, payload),
            Receiving::Payload {
                write,
                head: Some(mut head),
            } => {
                let taken = head.fill(&payload);
                if taken < payload.len() || head.missing() > 0 {
                    return driver;
                }
                (write, head.into_bytes())
            }
            _ => return driver,
        };
        if payload.len() != write.payload_length() {
            return driver;
        }
        let tag: Tag = self.start(write, payload);
        if let Some(rest) = self.cuts.started(&write, tag) {
            self.admit(rest);
        }
        Ok(())
    }

    pub(crate) fn take_requests(&mut self, requests: &mut Vec<(Tag, BlockOp)>) {
        requests.append(&mut self.requests);
    }

    /// Replies to a request that the device has completed, and resumes a request that was held back. Fails if the input
    /// buffered behind that request is invalid.
    pub(crate) fn complete(
        &mut self,
        tag: Tag,
        result: Result<BlockReply, BlockError>,
        output: &mut Output,
    ) -> Result<(), CloseReason> {
        let Some(work) = self.in_flight.remove(tag) else {
            tracing::error!(
                tag = tag.0,
                "a completion came for a request that is not in flight; it is ignored"
            );
            return Ok(());
        };
        if let Err(BlockError::Busy { holder }) = &result
            && !std::mem::replace(&mut self.was_busy, true)
        {
            tracing::warn!(
                export = self.export.name,
                holder,
                "a request is refused because the volume is attached to another client: if that is gone, run `cairn volume detach`"
            );
        }
        if let Some((work, result)) = self.cuts.completed(tag, work, result) {
            reply::completed(output, self.dialect(), &work, result);
        }
        match std::mem::replace(&mut self.receiving, Receiving::Header) {
            Receiving::Held(held) if self.in_flight.has_capacity(&self.limits, held.cost()) => {
                self.admit(held);
                let backlog = std::mem::take(&mut self.backlog);
                self.received(&backlog, output)
            }
            other => {
                self.receiving = other;
                Ok(())
            }
        }
    }

    /// The bytes of a partly received request, for handing the connection over to another process. `None` if there is
    /// other state, which those bytes could not restore.
    pub(crate) fn unfinished_request(&self) -> Option<Vec<u8>> {
        match &self.receiving {
            _ if !self.is_idle() => None,
            Receiving::Header => Some(self.partial[..self.partial_bytes].to_vec()),
            Receiving::Payload { write, head } => {
                let mut bytes = BytesMut::new();
                let rest: InFlight = self.cuts.remainder(write, self.dialect() == Dialect::Extended)?;
                rest.request.encode(self.dialect(), &mut bytes);
                bytes.extend_from_slice(head.as_ref().map_or(&[], AlignedBuffer::arrived));
                Some(bytes.into())
            }
            Receiving::Held(_) | Receiving::Discard { .. } | Receiving::StatusFilter { .. } | Receiving::Ended => None,
        }
    }

    /// Whether a request has been received only in part, or is held back.
    pub(crate) const fn is_inside_message(&self) -> bool {
        self.partial_bytes > 0 || !matches!(self.receiving, Receiving::Header | Receiving::Ended)
    }

    /// Whether receiving has ended, as it does after `NBD_CMD_DISC`.
    pub(crate) const fn is_ended(&self) -> bool {
        matches!(self.receiving, Receiving::Ended)
    }

    /// Stops receiving. Requests in flight are still answered.
    pub(crate) fn end(&mut self) {
        self.receiving = Receiving::Ended;
        self.backlog = Vec::new();
    }

    /// Whether nothing is in flight.
    pub(crate) fn is_idle(&self) -> bool {
        self.in_flight.len() == 0
    }
}
