//! The reader behind every decoder: takes fields one by one and names the one that is missing.

use bytes::{BufMut, BytesMut};
use cairn_api::holder::Holder;
use cairn_api::ids::{ClusterId, DiskId, NodeId};

use crate::error::FormatError;

/// The longest encoded varint, in bytes.
pub(crate) const VARINT_BYTES_MAX: usize = 10;

/// Appends a number in as few bytes as it needs (LEB128).
#[inline]
pub(crate) fn put_varint(buffer: &mut BytesMut, mut value: u64) {
    while value >= 0x80 {
        buffer.put_u8(value.to_le_bytes()[0] | 0x80);
        value >>= 7;
    }
    buffer.put_u8(value.to_le_bytes()[0]);
}

/// Appends each number as 8 bytes.
#[inline]
pub(crate) fn put_fields<const N: usize>(buffer: &mut BytesMut, fields: [u64; N]) {
    for field in fields {
        buffer.put_u64_le(field);
    }
}

/// A cursor over the bytes of one structure.
#[derive(Clone, Debug)]
pub(crate) struct Reader<'a> {
    structure: &'static str,
    bytes: &'a [u8],
    at: usize,
}

impl<'a> Reader<'a> {
    pub(crate) const fn new(structure: &'static str, bytes: &'a [u8]) -> Self {
        Self {
            structure,
            bytes,
            at: 0,
        }
    }

    /// Bytes taken so far.
    pub(crate) const fn position(&self) -> usize {
        self.at
    }

    pub(crate) const fn remaining(&self) -> usize {
        self.bytes.len() - self.at
    }

    #[inline]
    pub(crate) fn take(&mut self, field: &'static str, count: usize) -> Result<&'a [u8], FormatError> {
        let available = self.remaining();
        if count > available {
            return Err(FormatError::Truncated {
                structure: self.structure,
                field,
                needed: count,
                available,
            });
        }
        let taken = &self.bytes[self.at..self.at + count];
        self.at += count;
        Ok(taken)
    }

    #[inline]
    pub(crate) fn array<const N: usize>(&mut self, field: &'static str) -> Result<[u8; N], FormatError> {
        let mut array = [0; N];
        array.copy_from_slice(self.take(field, N)?);
        Ok(array)
    }

    /// Consumes `marker` if it comes next.
    pub(crate) fn skip_if(&mut self, marker: &[u8]) -> bool {
        self.bytes[self.position()..].starts_with(marker) && self.take("marker", marker.len()).is_ok()
    }

    pub(crate) fn u8(&mut self, field: &'static str) -> Result<u8, FormatError> {
        self.array::<1>(field).map(|[byte]| byte)
    }

    pub(crate) fn u16(&mut self, field: &'static str) -> Result<u16, FormatError> {
        self.array(field).map(u16::from_le_bytes)
    }

    pub(crate) fn u32(&mut self, field: &'static str) -> Result<u32, FormatError> {
        self.array(field).map(u32::from_le_bytes)
    }

    pub(crate) fn u64(&mut self, field: &'static str) -> Result<u64, FormatError> {
        self.array(field).map(u64::from_le_bytes)
    }

    /// Reads a 48-bit number.
    pub(crate) fn u48(&mut self, field: &'static str) -> Result<u64, FormatError> {
        let mut bytes = [0; 8];
        bytes[..6].copy_from_slice(self.take(field, 6)?);
        Ok(u64::from_le_bytes(bytes))
    }

    /// Reads a number as [`put_varint`] writes it, and refuses any longer encoding.
    pub(crate) fn varint(&mut self, field: &'static str) -> Result<u64, FormatError> {
        let mut value: u64 = 0;
        for shift in (0..u64::BITS).step_by(7) {
            let byte: u8 = self.u8(field)?;
            let bits: u64 = u64::from(byte & 0x7f);
            if (bits << shift) >> shift != bits || (byte == 0 && shift > 0) {
                break;
            }
            value |= bits << shift;
            if byte < 0x80 {
                return Ok(value);
            }
        }
        Err(self.out_of_range(field, value, "64 bits in their shortest form"))
    }

    pub(crate) fn cluster(&mut self, field: &'static str) -> Result<ClusterId, FormatError> {
        self.array(field).map(ClusterId::from_bytes)
    }

    pub(crate) fn node(&mut self, field: &'static str) -> Result<NodeId, FormatError> {
        self.array(field).map(NodeId::from_bytes)
    }

    pub(crate) fn holder(&mut self, field: &'static str) -> Result<Holder, FormatError> {
        self.array(field).map(Holder::from_bytes)
    }

    pub(crate) fn disk(&mut self, field: &'static str) -> Result<DiskId, FormatError> {
        self.array(field).map(DiskId::from_bytes)
    }

    /// A flag byte: 0 or 1 and nothing else.
    pub(crate) fn bool(&mut self, field: &'static str) -> Result<bool, FormatError> {
        match self.u8(field)? {
            0 => Ok(false),
            1 => Ok(true),
            found => Err(self.out_of_range(field, u64::from(found), "0 or 1")),
        }
    }

    /// Checks the magic number that starts a structure.
    pub(crate) fn magic(&mut self, expected: u64) -> Result<(), FormatError> {
        let found = self.u64("magic")?;
        if found == expected {
            Ok(())
        } else {
            Err(FormatError::Magic {
                structure: self.structure,
                found,
                expected,
            })
        }
    }

    /// Checks the version of a structure.
    pub(crate) fn version(&mut self, supported: u16) -> Result<(), FormatError> {
        let found = self.u16("version")?;
        if found == supported {
            Ok(())
        } else {
            Err(FormatError::Version {
                structure: self.structure,
                found,
                supported,
            })
        }
    }

    /// Reads a 16-bit flags field in which no flag is defined yet, and refuses any that is set.
    pub(crate) fn no_flags(&mut self) -> Result<(), FormatError> {
        match self.u16("flags")? {
            0 => Ok(()),
            found => Err(self.unknown("flags", u64::from(found), "none")),
        }
    }

    /// Reads bytes that are reserved for later fields, and refuses them unless they are zero.
    pub(crate) fn reserved(&mut self, count: usize) -> Result<(), FormatError> {
        let bytes: &[u8] = self.take("reserved", count)?;
        // Padding can be kilobytes long, and a loop without an early exit is vectorised.
        if bytes.iter().fold(0, |any: u8, byte| any | byte) == 0 {
            return Ok(());
        }
        let found: u64 = bytes.iter().find(|byte| **byte != 0).map_or(0, |byte| (*byte).into());
        Err(self.unknown("reserved byte", found, "0"))
    }

    /// Fails if any bytes are left unread.
    pub(crate) fn end(&self) -> Result<(), FormatError> {
        match self.remaining() {
            0 => Ok(()),
            excess => Err(FormatError::Excess {
                structure: self.structure,
                excess,
            }),
        }
    }

    pub(crate) const fn out_of_range(&self, field: &'static str, found: u64, expected: &'static str) -> FormatError {
        FormatError::OutOfRange {
            structure: self.structure,
            field,
            found,
            expected,
        }
    }

    pub(crate) const fn unknown(&self, field: &'static str, found: u64, known: &'static str) -> FormatError {
        FormatError::Unknown {
            structure: self.structure,
            field,
            found,
            known,
        }
    }

    pub(crate) const fn contradiction(
        &self,
        field: &'static str,
        found: u64,
        other: &'static str,
        expected: u64,
    ) -> FormatError {
        FormatError::Contradiction {
            structure: self.structure,
            field,
            found,
            other,
            expected,
        }
    }
}
