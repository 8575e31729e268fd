//! Validates a request from its header alone, and decides how to handle it ("Request types", "Command flags", "Error values").

use std::borrow::Cow;

use super::STATUS_FILTER_BYTES;
use super::in_flight::InFlight;
use crate::CloseReason;
use crate::limits::{DISCARD_BYTES_MAX, PAYLOAD_BYTES_MAX};
use crate::wire::{Dialect, ErrorCode, Request, allocation, command, command_flag as flag};

/// The export's properties and the negotiated options, against which requests are validated.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct Terms {
    pub(super) size_bytes: u64,
    pub(super) read_only: bool,
    pub(super) dialect: Dialect,
    /// Whether `base:allocation` was selected.
    pub(super) allocation: bool,
}

/// An error reply.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) struct Refusal {
    pub(super) error: ErrorCode,
    pub(super) text: Cow<'static, str>,
}

impl Refusal {
    pub(super) fn new(error: ErrorCode, text: impl Into<Cow<'static, str>>) -> Self {
        Self {
            error,
            text: text.into(),
        }
    }

    fn invalid(text: impl Into<Cow<'static, str>>) -> Self {
        Self::new(ErrorCode::Invalid, text)
    }
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) enum RequestStep {
    /// The device carries it out, after its payload has arrived if it is a write.
    Start(InFlight),
    /// Receive the payload of a block status request, which holds its length and context.
    ReceiveFilter,
    /// Reply with success at once, since the device has nothing to do.
    Done,
    /// Read and drop `discard` bytes of payload, and then reply with an error.
    Refuse { refusal: Refusal, discard: u64 },
    /// The client has sent `NBD_CMD_DISC`.
    Disconnect,
}

/// Validates a request by its header. An error closes the connection.
pub(super) fn validate(request: &Request, terms: &Terms) -> Result<RequestStep, CloseReason> {
    let payload = request.payload_bytes(terms.dialect);
    // With extended headers, the protocol demands that an oversized payload closes the connection ("Request message").
    let limit = if terms.dialect == Dialect::Extended {
        PAYLOAD_BYTES_MAX.into()
    } else {
        DISCARD_BYTES_MAX
    };
    if payload > limit {
        return Err(CloseReason::PayloadTooLong {
            command: request.command,
            length: payload,
            limit,
        });
    }
    Ok(match request.command {
        command::DISC => RequestStep::Disconnect,
        command::BLOCK_STATUS if payload > 0 => validate_filtered_status(request, terms, payload),
        _ => match check(request, terms) {
            Ok(None) => RequestStep::Done,
            Ok(Some(work)) => RequestStep::Start(work),
            Err(refusal) => RequestStep::Refuse {
                refusal,
                discard: payload,
            },
        },
    })
}

/// The flags that each command may carry; `None` for an unknown command.
const fn allowed_flags(request: &Request, terms: &Terms) -> Option<u16> {
    // The protocol demands that FUA is accepted with every command once it is advertised.
    Some(match (request.command, terms.dialect) {
        (command::READ, Dialect::Simple) => flag::FUA,
        (command::READ, _) => flag::FUA | flag::DF,
        (command::WRITE, Dialect::Extended) => flag::FUA | flag::PAYLOAD_LEN,
        (command::WRITE | command::FLUSH | command::TRIM | command::CACHE, _) => flag::FUA,
        (command::WRITE_ZEROES, _) => flag::FUA | flag::NO_HOLE | flag::FAST_ZERO,
        (command::BLOCK_STATUS, Dialect::Extended) => flag::FUA | flag::REQ_ONE | flag::PAYLOAD_LEN,
        (command::BLOCK_STATUS, _) => flag::FUA | flag::REQ_ONE,
        _ => return None,
    })
}

fn check_flags(request: &Request, terms: &Terms) -> Result<(), Refusal> {
    let Some(allowed) = allowed_flags(request, terms) else {
        return Err(Refusal::invalid(format!("unknown command {}", request.command)));
    };
    let wrong = request.flags & !allowed;
    if wrong != 0 {
        let text = format!("command {} does not take the flags {wrong:#x}", request.command);
        return Err(Refusal::invalid(text));
    }
    Ok(())
}

fn check_range(request: &Request, length: u64, terms: &Terms) -> Result<(), Refusal> {
    let end: Option<u64> = request.offset.checked_add(length);
    if end.is_some_and(|end| end <= terms.size_bytes) {
        return Ok(());
    }
    let error = match request.command {
        command::WRITE | command::WRITE_ZEROES => ErrorCode::NoSpace,
        _ => ErrorCode::Invalid,
    };
    let text = format!(
        "the range {}+{length} reaches beyond the export of {} bytes",
        request.offset, terms.size_bytes
    );
    Err(Refusal::new(error, text))
}

/// Checks a request's flags and range. Returns `None` for a valid request that needs no work from the device.
fn check(request: &Request, terms: &Terms) -> Result<Option<InFlight>, Refusal> {
    check_flags(request, terms)?;
    let length = request.length;
    let work = Some(InFlight {
        request: *request,
        effect_bytes: length,
    });
    match request.command {
        command::FLUSH if request.offset != 0 || length != 0 => {
            return Err(Refusal::invalid("a flush has neither offset nor length"));
        }
        command::FLUSH => return Ok(work),
        command::WRITE if terms.dialect == Dialect::Extended && request.flags & flag::PAYLOAD_LEN == 0 => {
            return Err(Refusal::invalid("with extended headers a write announces its payload"));
        }
        command::WRITE | command::TRIM | command::WRITE_ZEROES if terms.read_only => {
            return Err(Refusal::new(ErrorCode::NotPermitted, "the export is read-only"));
        }
        command::BLOCK_STATUS if !terms.allocation => {
            return Err(Refusal::invalid("no metadata context was selected for this export"));
        }
        _ => {}
    }
    check_range(request, length, terms)?;
    match request.command {
        command::WRITE if length > PAYLOAD_BYTES_MAX.into() => Err(Refusal::invalid(too_long(length))),
        command::READ if length > PAYLOAD_BYTES_MAX.into() => Err(Refusal::new(ErrorCode::Overflow, too_long(length))),
        command::BLOCK_STATUS if length == 0 => Err(Refusal::invalid("the status of no bytes was asked for")),
        command::CACHE => Ok(None),
        // A request of length zero succeeds without reaching the device.
        _ if length == 0 => Ok(None),
        _ => Ok(work),
    }
}

fn too_long(length: u64) -> String {
    format!("{length} bytes were asked for; the maximum payload is {PAYLOAD_BYTES_MAX}")
}

/// A block status request with a payload, which only extended headers allow.
fn validate_filtered_status(request: &Request, terms: &Terms, payload: u64) -> RequestStep {
    let refuse = |refusal| RequestStep::Refuse {
        refusal,
        discard: payload,
    };
    if let Err(refusal) = check_flags(request, terms) {
        return refuse(refusal);
    }
    if !terms.allocation {
        return refuse(Refusal::invalid("no metadata context was selected for this export"));
    }
    if payload != STATUS_FILTER_BYTES as u64 {
        let text = "the payload must be a length and the id of the one context that was selected";
        return refuse(Refusal::invalid(text));
    }
    RequestStep::ReceiveFilter
}

/// Validates a block status request by its payload, which is [`STATUS_FILTER_BYTES`] long.
pub(super) fn validate_status_filter(request: &Request, terms: &Terms, filter: &[u8]) -> Result<InFlight, Refusal> {
    let (length, id) = match filter.split_first_chunk::<8>() {
        Some((length, id)) => (u64::from_be_bytes(*length), id),
        None => (0, filter),
    };
    if id != allocation::ID.to_be_bytes() {
        return Err(Refusal::invalid(
            "the payload names a metadata context that was not selected",
        ));
    }
    if length == 0 {
        return Err(Refusal::invalid("the status of no bytes was asked for"));
    }
    check_range(request, length, terms)?;
    Ok(InFlight {
        request: *request,
        effect_bytes: length,
    })
}
