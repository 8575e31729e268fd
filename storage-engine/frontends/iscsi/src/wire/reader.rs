//! Splits received bytes into PDUs and verifies their digests. A data segment is asked for as one payload, so it is never copied.

use bytes::Bytes;
use cairn_api::block::Want;
use crc32c::{crc32c, crc32c_append};

use super::{HEADER_BYTES, Header};

/// Which CRC32C digests a connection has negotiated.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Digests {
    /// Whether a digest follows each header.
    pub header: bool,
    /// Whether a digest follows each data segment.
    pub data: bool,
}

/// A whole PDU. Additional header segments are dropped, because no supported command has any.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Pdu {
    /// The basic header segment.
    pub header: Header,
    /// The data segment, without padding.
    pub data: Bytes,
}

#[derive(Debug)]
enum Expecting {
    Header,
    Data(Header),
    /// Padding and the data digest.
    Trailer(Pdu),
}

/// Splits a connection's bytes into PDUs. After an error the connection must be closed.
#[derive(Debug)]
pub struct Reader {
    digests: Digests,
    segment_bytes_max: u32,
    expecting: Expecting,
    /// What has arrived of a header or a trailer.
    partial: Vec<u8>,
}

impl Reader {
    /// Creates a reader that rejects data segments longer than `segment_bytes_max`.
    pub const fn new(digests: Digests, segment_bytes_max: u32) -> Self {
        Self {
            digests,
            segment_bytes_max,
            expecting: Expecting::Header,
            partial: Vec::new(),
        }
    }

    /// What to receive next.
    pub fn want(&self) -> Want {
        let whole: usize = match &self.expecting {
            Expecting::Data(header) => {
                let length: usize = header.data_bytes() as usize;
                return Want::Payload { length, then: 0 };
            }
            Expecting::Header => {
                let additional: u8 = self.partial.get(4).copied().unwrap_or(0);
                HEADER_BYTES + 4 * (usize::from(additional) + usize::from(self.digests.header))
            }
            Expecting::Trailer(pdu) => pdu.data.len().wrapping_neg() % 4 + 4 * usize::from(self.digests.data),
        };
        Want::Bytes(whole.saturating_sub(self.partial.len()))
    }

    /// Consumes at most as many bytes as [`Self::want`] asked for. Returns a PDU once it is complete.
    pub fn received(&mut self, bytes: &[u8]) -> Result<Option<Pdu>, &'static str> {
        self.partial.extend_from_slice(bytes);
        if self.want() != Want::Bytes(0) {
            return Ok(None);
        }
        let result = match std::mem::replace(&mut self.expecting, Expecting::Header) {
            Expecting::Trailer(pdu) if self.digests.data && !self.has_digest(crc32c(&pdu.data)) => {
                Err("a data digest is wrong")
            }
            Expecting::Trailer(pdu) => Ok(Some(pdu)),
            Expecting::Header | Expecting::Data(_) => self.take_header(),
        };
        self.partial.clear();
        result
    }

    /// Consumes the data segment that [`Self::want`] asked for. Returns the PDU unless padding or a digest follows.
    pub fn received_payload(&mut self, data: Bytes) -> Result<Option<Pdu>, &'static str> {
        let Expecting::Data(header) = self.expecting else {
            return Err("a payload came that was not asked for");
        };
        self.expecting = Expecting::Trailer(Pdu { header, data });
        self.received(&[])
    }

    fn take_header(&mut self) -> Result<Option<Pdu>, &'static str> {
        if self.digests.header && !self.has_digest(0) {
            return Err("a header digest is wrong");
        }
        let header = Header(*self.partial.first_chunk().ok_or("a header is incomplete")?);
        match header.data_bytes() {
            0 => Ok(Some(Pdu {
                header,
                data: Bytes::new(),
            })),
            length if length > self.segment_bytes_max => Err("a data segment is longer than MaxRecvDataSegmentLength"),
            _ => {
                self.expecting = Expecting::Data(header);
                Ok(None)
            }
        }
    }

    /// Whether the buffered bytes end with a correct CRC32C. `before` is the CRC of the data that precedes them.
    fn has_digest(&self, before: u32) -> bool {
        let parts: Option<(&[u8], &[u8; 4])> = self.partial.split_last_chunk();
        parts.is_some_and(|(covered, digest)| crc32c_append(before, covered) == u32::from_le_bytes(*digest))
    }
}
