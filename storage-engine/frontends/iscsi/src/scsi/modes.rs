//! MODE SENSE and MODE SELECT (SPC-4, section 7.5). No parameter can be changed.

use bytes::BufMut;

use super::step::{number, require, with_length};
use super::{Request, SECTOR_BYTES, Sense, Step};

const ALL_PAGES: u8 = 0x3f;
const PAGES: [&[u8]; 4] = [
    // Read-write error recovery page: corrupt sectors are repaired automatically.
    &[0x01, 10, 0xc0, 0, 0, 0, 0, 0, 0, 0, 0, 0],
    // Caching: no write cache.
    &[0x08, 18, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0],
    // Control: a task set for each session, unrestricted reordering, and a status for tasks that others abort.
    &[0x0a, 10, 0x22, 0x10, 0, 0x40, 0, 0, 0xff, 0xff, 0, 0],
    // Informational exceptions: disabled.
    &[0x1c, 10, 0x08, 0, 0, 0, 0, 0, 0, 0, 0, 0],
];

pub(super) fn sense(request: &Request<'_>) -> Result<Step, Sense> {
    const DPO_FUA: u8 = 0x10;
    let (control, code): (u8, u8) = (request.cdb[2] >> 6, request.cdb[2] & 0x3f);
    let mut pages: Vec<u8> = Vec::new();
    for page in PAGES.into_iter().filter(|page| code == ALL_PAGES || code == page[0]) {
        match control {
            1 => pages.extend(with_length(&page[..1], 1, &vec![0; page.len() - 2])),
            3 => return Err(Sense::CANNOT_SAVE),
            _ => pages.extend(page),
        }
    }
    require(!pages.is_empty() && matches!(request.cdb[3], 0 | 0xff))?;
    let mut descriptor: Vec<u8> = Vec::new();
    if request.cdb[1] & 0x08 == 0 {
        descriptor.put_u32(u32::try_from(request.size_bytes / SECTOR_BYTES).unwrap_or(u32::MAX));
        descriptor.put_uint(SECTOR_BYTES, 4);
    }
    let (width, allocation): (usize, u64) = match request.cdb[0] {
        0x1a => (1, request.field(4..5)),
        _ => (2, request.field(7..9)),
    };
    let head: Vec<u8> = with_length(&[0, DPO_FUA, 0, 0][..2 * width], width, &descriptor);
    Ok(Step::data(with_length(&[], width, &[head, pages].concat()), allocation))
}

/// MODE SELECT. No parameter can be changed, so only the current values are accepted.
pub(super) fn select(request: &Request<'_>) -> Result<Step, Sense> {
    require(request.cdb[1] & 1 == 0)?;
    let (length, descriptors) = if request.cdb[0] == 0x15 {
        (4..5, 3..4)
    } else {
        (7..9, 6..8)
    };
    request.parameters(length, move |list| {
        if list.is_empty() {
            return Ok(Step::GOOD);
        }
        let skipped: Option<usize> = list
            .get(descriptors.clone())
            .and_then(|bytes| number(bytes).try_into().ok());
        let mut rest: &[u8] = skipped
            .and_then(|skipped| list.get(descriptors.end + skipped..))
            .ok_or(Sense::PARAMETER_LENGTH)?;
        while !rest.is_empty() {
            rest = PAGES
                .into_iter()
                .find_map(|page| rest.strip_prefix(page))
                .ok_or(Sense::INVALID_PARAMETER)?;
        }
        Ok(Step::GOOD)
    })
}
