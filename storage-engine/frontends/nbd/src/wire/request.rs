//! Requests of the transmission phase.

use bytes::{BufMut, BytesMut};

use super::reader::Reader;
use super::{BadMagic, EXTENDED_REQUEST_MAGIC, REQUEST_MAGIC, command, command_flag};

/// Which headers the two sides agreed on.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum Dialect {
    /// Compact requests, simple replies.
    #[default]
    Simple,
    /// Compact requests, structured replies (`NBD_OPT_STRUCTURED_REPLY`).
    Structured,
    /// Extended requests and replies (`NBD_OPT_EXTENDED_HEADERS`).
    Extended,
}

/// All that a negotiation settles about the transmission, apart from the export and TLS.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Agreement {
    /// The format of request and reply headers.
    pub dialect: Dialect,
    /// Whether `base:allocation` was selected.
    pub allocation: bool,
}

/// Length of the longest request header in bytes.
pub const REQUEST_HEADER_BYTES_MAX: usize = 32;

impl Dialect {
    /// Length of a request header in bytes.
    pub const fn request_header_bytes(self) -> usize {
        match self {
            Self::Simple | Self::Structured => 28,
            Self::Extended => REQUEST_HEADER_BYTES_MAX,
        }
    }
}

/// A request header ("Request message").
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Request {
    /// Command flags.
    pub flags: u16,
    /// The command's code, which may be unknown to this server.
    pub command: u16,
    /// The client's identifier for the request, which the reply echoes.
    pub cookie: u64,
    /// The byte offset in the export.
    pub offset: u64,
    /// The length of the affected range, or of the payload if the request has one.
    pub length: u64,
}

impl Request {
    /// Decodes a request header in this dialect. Fails if it does not begin with the dialect's magic.
    pub fn decode(header: &[u8], dialect: Dialect) -> Result<Self, BadMagic> {
        let mut reader = Reader(header);
        let mut decode = || {
            let magic = reader.u32()?;
            let (flags, command) = (reader.u16()?, reader.u16()?);
            let (cookie, offset) = (reader.u64()?, reader.u64()?);
            let length = if dialect == Dialect::Extended {
                reader.u64()?
            } else {
                u64::from(reader.u32()?)
            };
            Some((
                magic,
                Self {
                    flags,
                    command,
                    cookie,
                    offset,
                    length,
                },
            ))
        };
        let expected = if dialect == Dialect::Extended {
            EXTENDED_REQUEST_MAGIC
        } else {
            REQUEST_MAGIC
        };
        let (found, request) = decode().ok_or(BadMagic {
            expected: expected.into(),
            found: 0,
        })?;
        if found != expected {
            return Err(BadMagic {
                expected: expected.into(),
                found: found.into(),
            });
        }
        Ok(request)
    }

    /// The length of the payload that follows the header.
    pub const fn payload_bytes(&self, dialect: Dialect) -> u64 {
        let has_payload: bool = match dialect {
            Dialect::Extended => self.flags & command_flag::PAYLOAD_LEN != 0,
            Dialect::Simple | Dialect::Structured => self.command == command::WRITE,
        };
        if has_payload { self.length } else { 0 }
    }

    /// Encodes the header as a client does. A compact header holds only the low 32 bits of the length.
    pub fn encode(&self, dialect: Dialect, buffer: &mut BytesMut) {
        let extended = dialect == Dialect::Extended;
        buffer.put_u32(if extended {
            EXTENDED_REQUEST_MAGIC
        } else {
            REQUEST_MAGIC
        });
        buffer.put_u16(self.flags);
        buffer.put_u16(self.command);
        buffer.put_u64(self.cookie);
        buffer.put_u64(self.offset);
        if extended {
            buffer.put_u64(self.length);
        } else {
            buffer.put_uint(self.length & u64::from(u32::MAX), 4);
        }
    }
}
