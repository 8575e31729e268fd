//! A volume's table of persistent reservations, as entries, states, checkpoints and messages carry it: a length and opaque bytes.
//!
//! States and checkpoints have it only if it is not empty, so a volume that never had a reservation keeps its earlier encoding.

use bytes::{BufMut, BytesMut};
use cairn_api::block::RESERVATIONS_BYTES_MAX;

use crate::error::FormatError;
use crate::wire::Reader;

pub(crate) const fn encoded_len(table: &[u8]) -> usize {
    2 + table.len()
}

pub(crate) fn put(buffer: &mut BytesMut, table: &[u8]) {
    assert!(table.len() <= RESERVATIONS_BYTES_MAX, "reservations within their bound");
    buffer.put_uint_le(table.len() as u64, 2);
    buffer.put_slice(table);
}

pub(crate) fn take<'a>(reader: &mut Reader<'a>) -> Result<&'a [u8], FormatError> {
    let length: u16 = reader.u16("length of the reservations")?;
    if usize::from(length) > RESERVATIONS_BYTES_MAX {
        return Err(reader.out_of_range("length of the reservations", length.into(), "at most 1,264 bytes"));
    }
    reader.take("reservations", length.into())
}

/// Reads the table from a structure that omits it when it is empty.
pub(crate) fn take_if(is_present: bool, reader: &mut Reader<'_>) -> Result<Vec<u8>, FormatError> {
    match is_present.then(|| take(reader)).transpose()? {
        Some([]) => Err(reader.out_of_range("length of the reservations", 0, "at least 1 with its flag")),
        table => Ok(table.unwrap_or_default().to_vec()),
    }
}
