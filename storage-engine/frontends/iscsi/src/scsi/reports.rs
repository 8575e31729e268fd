//! Commands that only describe the disk: its capacity, its LUN, its ports and its defects.

use bytes::BufMut;

use super::step::{require, with_length};
use super::{Request, SECTOR_BYTES, Sense, Step};

fn last_sector(request: &Request<'_>) -> u64 {
    (request.size_bytes / SECTOR_BYTES).saturating_sub(1)
}

pub(super) fn capacity_10(request: &Request<'_>) -> Result<Step, Sense> {
    let data: u64 = last_sector(request).min(u32::MAX.into()) << 32 | SECTOR_BYTES;
    Ok(Step::data(data.to_be_bytes().into(), 8))
}

pub(super) fn capacity_16(request: &Request<'_>) -> Result<Step, Sense> {
    let mut data: Vec<u8> = last_sector(request).to_be_bytes().into();
    data.put_uint(SECTOR_BYTES, 4);
    // A physical sector has 2^3 logical ones. The disk is thin, and unmapped sectors read as zeros.
    data.put_slice(&[0, 3, 0xc0]);
    data.resize(32, 0);
    Ok(Step::data(data, request.field(10..14)))
}

/// Sense data is always delivered with its status (autosense), so REQUEST SENSE never finds any pending.
pub(super) fn request_sense(request: &Request<'_>) -> Result<Step, Sense> {
    require(request.cdb[1] & 1 == 0)?;
    let sense: Sense = if request.is_lun_0 {
        Sense::NONE
    } else {
        Sense::NO_SUCH_LUN
    };
    Ok(Step::data(sense.encode().into(), request.field(4..5)))
}

pub(super) fn luns(request: &Request<'_>) -> Result<Step, Sense> {
    const WELL_KNOWN_ONLY: u8 = 1;
    require(request.cdb[2] <= 2)?;
    let list_bytes: u8 = if request.cdb[2] == WELL_KNOWN_ONLY { 0 } else { 8 };
    let mut data: Vec<u8> = vec![0; 8 + usize::from(list_bytes)];
    data[3] = list_bytes;
    Ok(Step::data(data, request.field(6..10)))
}

/// ALUA: each port is a group. The serving engine's is active/optimized, and the others are active/non-optimized.
pub(super) fn port_groups(request: &Request<'_>) -> Result<Step, Sense> {
    let format: u8 = request.cdb[1] >> 5;
    require(format <= 1 && !request.export.portals.is_empty())?;
    let mut body: Vec<u8> = [0x10, 0, 0, 0].repeat(format.into());
    for port in request.export.portals.iter().map(|portal| portal.port) {
        // The group's descriptor, then that of its only port.
        body.extend([u8::from(port != request.active_port), 0x03, 0, port, 0, 0, 0, 1]);
        body.extend([0, 0, 0, port]);
    }
    Ok(Step::data(with_length(&[], 4, &body), request.field(6..10)))
}

/// Both defect lists are empty, in any format.
pub(super) fn defects(request: &Request<'_>) -> Result<Step, Sense> {
    Ok(match request.cdb[0] {
        0x37 => Step::data(vec![0, request.cdb[2] & 0x1f, 0, 0], request.field(7..9)),
        _ => Step::data(vec![0, request.cdb[1] & 0x1f, 0, 0, 0, 0, 0, 0], request.field(6..10)),
    })
}
