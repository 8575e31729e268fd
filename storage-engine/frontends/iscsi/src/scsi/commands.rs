//! The table of supported commands. It drives both the dispatch and REPORT SUPPORTED OPERATION CODES.

use super::step::{require, with_length};
use super::{Request, Sense, Step, inquiry, medium, modes, provisioning, reports, reservations};

/// What can keep a command from running (SPC-4, section 5.12.1; SBC-3, section 4.17).
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) enum Class {
    /// Nothing blocks the command.
    Always,
    /// Only a pending unit attention blocks the command.
    Release,
    /// Like `Release`, but another initiator's RESERVE also blocks the command.
    Status,
    /// Like `Status`, but an exclusive access reservation also blocks the command.
    Read,
    /// Like `Read`, but a write exclusive reservation also blocks the command.
    Write,
}

type Handler = fn(&Request<'_>) -> Result<Step, Sense>;

const X: u8 = 0xff;

/// Each command's CDB usage data: its operation code, its service action if it has one, and the bits that are evaluated.
#[rustfmt::skip]
const COMMANDS: &[(&[u8], Class, Handler)] = &[
    (&[0x28, 0x18, X, X, X, X, 0, X, X, 0], Class::Read, medium::read),
    (&[0x2a, 0x18, X, X, X, X, 0, X, X, 0], Class::Write, medium::write),
    (&[0x88, 0x18, X, X, X, X, X, X, X, X, X, X, X, X, 0, 0], Class::Read, medium::read),
    (&[0x8a, 0x18, X, X, X, X, X, X, X, X, X, X, X, X, 0, 0], Class::Write, medium::write),
    (&[0x00, 0, 0, 0, 0, 0], Class::Status, test_unit_ready),
    (&[0x03, 0x01, 0, 0, X, 0], Class::Always, reports::request_sense),
    (&[0x08, 0x1f, X, X, X, 0], Class::Read, medium::read),
    (&[0x0a, 0x1f, X, X, X, 0], Class::Write, medium::write),
    (&[0x12, 0x01, X, X, X, 0], Class::Always, inquiry::inquiry),
    (&[0x15, 0x11, 0, 0, X, 0], Class::Write, modes::select),
    (&[0x16, 0, 0, 0, 0, 0], Class::Status, reserve_or_release),
    (&[0x17, 0, 0, 0, 0, 0], Class::Release, reserve_or_release),
    (&[0x1a, 0x08, X, X, X, 0], Class::Read, modes::sense),
    (&[0x1b, 0x01, 0, 0, 0xf7, 0], Class::Status, start_stop_unit),
    (&[0x25, 0, 0, 0, 0, 0, 0, 0, 0, 0], Class::Status, reports::capacity_10),
    (&[0x2e, 0x16, X, X, X, X, 0, X, X, 0], Class::Write, medium::write),
    (&[0x2f, 0x16, X, X, X, X, 0, X, X, 0], Class::Read, medium::verify),
    (&[0x34, 0x02, X, X, X, X, 0, X, X, 0], Class::Read, medium::cache_hint),
    (&[0x35, 0x02, X, X, X, X, 0, X, X, 0], Class::Write, medium::cache_hint),
    (&[0x37, 0, 0x1f, 0, 0, 0, 0, X, X, 0], Class::Read, reports::defects),
    (&[0x41, 0x08, X, X, X, X, 0, X, X, 0], Class::Write, provisioning::write_same),
    (&[0x42, 0, 0, 0, 0, 0, 0, X, X, 0], Class::Write, provisioning::unmap),
    (&[0x55, 0x11, 0, 0, 0, 0, 0, X, X, 0], Class::Write, modes::select),
    (&[0x56, 0, 0, 0, 0, 0, 0, 0, 0, 0], Class::Status, reserve_or_release),
    (&[0x57, 0, 0, 0, 0, 0, 0, 0, 0, 0], Class::Release, reserve_or_release),
    (&[0x5a, 0x18, X, X, 0, 0, 0, X, X, 0], Class::Read, modes::sense),
    (&[0x5e, 0x00, 0, 0, 0, 0, 0, X, X, 0], Class::Status, reservations::report),
    (&[0x5e, 0x01, 0, 0, 0, 0, 0, X, X, 0], Class::Status, reservations::report),
    (&[0x5e, 0x02, 0, 0, 0, 0, 0, X, X, 0], Class::Status, reservations::report),
    (&[0x5e, 0x03, 0, 0, 0, 0, 0, X, X, 0], Class::Status, reservations::report),
    (&[0x5f, 0x00, X, 0, 0, X, X, X, X, 0], Class::Status, reservations::change),
    (&[0x5f, 0x01, X, 0, 0, X, X, X, X, 0], Class::Status, reservations::change),
    (&[0x5f, 0x02, X, 0, 0, X, X, X, X, 0], Class::Status, reservations::change),
    (&[0x5f, 0x03, X, 0, 0, X, X, X, X, 0], Class::Status, reservations::change),
    (&[0x5f, 0x04, X, 0, 0, X, X, X, X, 0], Class::Status, reservations::change),
    (&[0x5f, 0x05, X, 0, 0, X, X, X, X, 0], Class::Status, reservations::change),
    (&[0x5f, 0x06, X, 0, 0, X, X, X, X, 0], Class::Status, reservations::change),
    (&[0x89, 0x18, X, X, X, X, X, X, X, X, 0, 0, 0, X, 0, 0], Class::Write, medium::compare_and_write),
    (&[0x8b, 0x18, X, X, X, X, X, X, X, X, X, X, X, X, 0, 0], Class::Write, medium::or_write),
    (&[0x8e, 0x16, X, X, X, X, X, X, X, X, X, X, X, X, 0, 0], Class::Write, medium::write),
    (&[0x8f, 0x16, X, X, X, X, X, X, X, X, X, X, X, X, 0, 0], Class::Read, medium::verify),
    (&[0x90, 0x02, X, X, X, X, X, X, X, X, X, X, X, X, 0, 0], Class::Read, medium::cache_hint),
    (&[0x91, 0x02, X, X, X, X, X, X, X, X, X, X, X, X, 0, 0], Class::Write, medium::cache_hint),
    (&[0x93, 0x09, X, X, X, X, X, X, X, X, X, X, X, X, 0, 0], Class::Write, provisioning::write_same),
    (&[0x9c, 0x18, X, X, X, X, X, X, X, X, 0, 0, X, X, 0, 0], Class::Write, medium::write_atomic),
    (&[0x9e, 0x10, 0, 0, 0, 0, 0, 0, 0, 0, X, X, X, X, 0, 0], Class::Status, reports::capacity_16),
    (&[0x9e, 0x12, X, X, X, X, X, X, X, X, X, X, X, X, 0, 0], Class::Read, provisioning::lba_status),
    (&[0xa0, 0, X, 0, 0, 0, X, X, X, X, 0, 0], Class::Always, reports::luns),
    (&[0xa3, 0x0a, 0, 0, 0, 0, X, X, X, X, 0, 0], Class::Release, reports::port_groups),
    (&[0xa3, 0x0c, 0x87, X, X, X, X, X, X, X, 0, 0], Class::Status, supported),
    (&[0xa8, 0x18, X, X, X, X, X, X, X, X, 0, 0], Class::Read, medium::read),
    (&[0xaa, 0x18, X, X, X, X, X, X, X, X, 0, 0], Class::Write, medium::write),
    (&[0xae, 0x16, X, X, X, X, X, X, X, X, 0, 0], Class::Write, medium::write),
    (&[0xaf, 0x16, X, X, X, X, X, X, X, X, 0, 0], Class::Read, medium::verify),
    (&[0xb7, 0x1f, 0, 0, 0, 0, X, X, X, X, 0, 0], Class::Read, reports::defects),
];

const fn has_actions(opcode: u8) -> bool {
    matches!(opcode, 0x5e | 0x5f | 0x9e | 0xa3)
}

fn find(opcode: u8, action: u64) -> Option<&'static (&'static [u8], Class, Handler)> {
    COMMANDS
        .iter()
        .find(|(usage, ..)| usage[0] == opcode && (!has_actions(opcode) || u64::from(usage[1]) == action))
}

/// Decodes a CDB into the command's reservation class and its first step.
pub(crate) fn decode(request: &Request<'_>) -> (Class, Result<Step, Sense>) {
    const NACA: u8 = 0x04;
    let opcode: u8 = request.cdb[0];
    match find(opcode, request.field(1..2) & 0x1f) {
        Some((usage, class, handler)) if request.is_lun_0 || *class == Class::Always => (
            *class,
            require(request.cdb[usage.len() - 1] & NACA == 0).and_then(|()| handler(request)),
        ),
        _ if !request.is_lun_0 => (Class::Always, Err(Sense::NO_SUCH_LUN)),
        _ if has_actions(opcode) => (Class::Always, Err(Sense::INVALID_FIELD)),
        _ => (Class::Always, Err(Sense::INVALID_OPCODE)),
    }
}

const fn test_unit_ready(_: &Request<'_>) -> Result<Step, Sense> {
    Ok(Step::GOOD)
}

/// The disk keeps running for other initiators, and has no medium to eject.
fn start_stop_unit(request: &Request<'_>) -> Result<Step, Sense> {
    require(request.cdb[4] & 0xf2 != 0x02).map(|()| Step::GOOD)
}

/// The legacy RESERVE and RELEASE commands. Extent and third-party reservations are not supported.
fn reserve_or_release(request: &Request<'_>) -> Result<Step, Sense> {
    require(request.cdb[1] & 0x1f == 0).map(|()| Step::Reserve(request.cdb[0] & 1 == 0))
}

fn supported(request: &Request<'_>) -> Result<Step, Sense> {
    let (has_timeouts, opcode): (u8, u8) = (request.cdb[2] >> 7, request.cdb[3]);
    // Zeros mean that no timeout is recommended.
    let timeouts: Vec<u8> = with_length(&[], 2, &[0; 10]).repeat(has_timeouts.into());
    let data: Vec<u8> = match (request.cdb[2] & 7, has_actions(opcode)) {
        (0, _) => {
            let describe = |(usage, ..): &(&[u8], Class, Handler)| {
                let has_action: u8 = has_actions(usage[0]).into();
                let head: [u8; 6] = [usage[0], 0, 0, usage[1] * has_action, 0, has_timeouts << 1 | has_action];
                [&with_length(&head, 2, usage)[..8], &timeouts].concat()
            };
            with_length(&[], 4, &COMMANDS.iter().flat_map(describe).collect::<Vec<u8>>())
        }
        (1, false) | (2, true) | (3, _) => match find(opcode, request.field(4..6)) {
            Some((usage, ..)) => [with_length(&[0, has_timeouts << 7 | 3], 2, usage), timeouts].concat(),
            None => vec![0, 1, 0, 0],
        },
        _ => return Err(Sense::invalid_field_at(2)),
    };
    Ok(Step::data(data, request.field(6..10)))
}
