//! The handshake that opens a peer link: it names the connecting disk and the target disk. Its size is fixed, so the
//! acceptor reads exactly these bytes, and leaves the rest of the stream to the core that takes over.

use bytes::{BufMut, Bytes, BytesMut};
use cairn_api::ids::{ClusterId, DiskId, NodeId};

use super::WIRE_VERSION;
use crate::checksum::crc32c;
use crate::error::FormatError;
use crate::wire::Reader;

const HELLO: &str = "peer greeting";
const REPLY: &str = "reply to a peer greeting";
const HELLO_MAGIC: u64 = u64::from_le_bytes(*b"CAIRNHLO");
const REPLY_MAGIC: u64 = u64::from_le_bytes(*b"CAIRNRPL");
/// Length of an encoded [`Hello`].
pub const HELLO_BYTES: usize = 96;
/// Length of an encoded [`HelloReply`].
pub const HELLO_REPLY_BYTES: usize = 16;
const RESERVED_BYTES: usize = 13;

/// The first message on a peer link, sent by the connecting side.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Hello {
    /// The sender's wire protocol version. Decoding accepts any value, so that a refusal can be sent back.
    pub wire_version: u16,
    /// The sender's cluster.
    pub cluster: ClusterId,
    /// The sender's node.
    pub from_node: NodeId,
    /// The sender's disk, from which all messages on this link come.
    pub from_disk: DiskId,
    /// The disk that the sender wants to talk to.
    pub to_disk: DiskId,
    /// Whether the sender fell back to plaintext after TLS got no answer. An acceptor that supports TLS then knows that
    /// something interfered, and refuses, so the next attempt uses TLS again.
    pub is_fallback: bool,
}

impl Hello {
    /// A greeting in this build's version.
    pub const fn new(cluster: ClusterId, from_node: NodeId, from_disk: DiskId, to_disk: DiskId) -> Self {
        Self {
            wire_version: WIRE_VERSION,
            cluster,
            from_node,
            from_disk,
            to_disk,
            is_fallback: false,
        }
    }

    /// Encodes the message for the wire.
    pub fn encode(&self) -> Bytes {
        let mut buffer = BytesMut::with_capacity(HELLO_BYTES);
        buffer.put_u64_le(HELLO_MAGIC);
        buffer.put_u16_le(self.wire_version);
        for id in [
            self.cluster.to_bytes(),
            self.from_node.to_bytes(),
            self.from_disk.to_bytes(),
            self.to_disk.to_bytes(),
        ] {
            buffer.put_slice(&id);
        }
        buffer.put_u8(u8::from(self.is_fallback));
        buffer.put_bytes(0, RESERVED_BYTES);
        let crc = crc32c(&buffer);
        buffer.put_u32_le(crc);
        // The fields end at 88 bytes; the rest keeps the greeting at its fixed length.
        buffer.put_bytes(0, HELLO_BYTES - buffer.len());
        buffer.freeze()
    }

    /// Decodes exactly [`HELLO_BYTES`].
    pub fn decode(bytes: &[u8]) -> Result<Self, FormatError> {
        let mut reader = Reader::new(HELLO, bytes);
        reader.magic(HELLO_MAGIC)?;
        let hello = Self {
            wire_version: reader.u16("wire version")?,
            cluster: reader.cluster("cluster")?,
            from_node: reader.node("dialling node")?,
            from_disk: reader.disk("dialling disk")?,
            to_disk: reader.disk("dialled disk")?,
            is_fallback: reader.u8("whether TLS was tried")? != 0,
        };
        // A later version may use the reserved bytes, and must still get a refusal that names the reason, so they are
        // not checked.
        reader.take("reserved", RESERVED_BYTES)?;
        check_crc(HELLO, HELLO_BYTES, &mut reader, bytes)?;
        Ok(hello)
    }
}

/// Whether the acceptor takes the link, or why not.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum HelloCode {
    /// The link is established, and frames may follow.
    Accepted,
    /// The acceptor speaks another version of the wire.
    WrongVersion,
    /// The acceptor belongs to another cluster.
    WrongCluster,
    /// The acceptor has no such disk.
    UnknownDisk,
    /// The disk is there, but its core does not run: it is still recovering, or it has failed.
    DiskNotReady,
    /// The dialling disk is the dialled one, or one that the acceptor holds itself.
    SameDisk,
    /// The acceptor has as many links as it is allowed.
    TooManyLinks,
    /// The acceptor is stopping.
    ShuttingDown,
    /// The acceptor supports TLS, so the sender must retry with it. Only senders that have tried TLS get this code,
    /// because others would not know it.
    WantsTls,
    /// The dialling disk belongs to another node than the one that the dialler's certificate names.
    NotItsDisk,
}

const CODES: [(u16, HelloCode); 10] = [
    (0, HelloCode::Accepted),
    (1, HelloCode::WrongVersion),
    (2, HelloCode::WrongCluster),
    (3, HelloCode::UnknownDisk),
    (4, HelloCode::DiskNotReady),
    (5, HelloCode::SameDisk),
    (6, HelloCode::TooManyLinks),
    (7, HelloCode::ShuttingDown),
    (8, HelloCode::WantsTls),
    (9, HelloCode::NotItsDisk),
];

impl HelloCode {
    /// The reason in words.
    pub const fn reason(self) -> &'static str {
        match self {
            Self::Accepted => "accepted",
            Self::WrongVersion => "it speaks another version of the peer wire: bring both engines to one version",
            Self::WrongCluster => "it belongs to another cluster",
            Self::UnknownDisk => "it has no such disk",
            Self::DiskNotReady => "the disk is recovering or has failed",
            Self::SameDisk => "a disk may not dial itself",
            Self::TooManyLinks => "it has as many links as it is allowed",
            Self::ShuttingDown => "it is shutting down",
            Self::WantsTls => "it speaks TLS, which did not reach it before",
            Self::NotItsDisk => "the disk belongs to another node than the certificate names",
        }
    }
}

/// The acceptor's reply to a [`Hello`].
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct HelloReply {
    /// The version of the wire the acceptor speaks.
    pub wire_version: u16,
    /// Whether the link is accepted, or why not.
    pub code: HelloCode,
}

impl HelloReply {
    /// An answer in this build's version.
    pub const fn new(code: HelloCode) -> Self {
        Self {
            wire_version: WIRE_VERSION,
            code,
        }
    }

    /// Encodes the message for the wire.
    pub fn encode(&self) -> Bytes {
        let code = CODES
            .iter()
            .find(|(_, code)| *code == self.code)
            .map_or(u16::MAX, |(number, _)| *number);
        let mut buffer = BytesMut::with_capacity(HELLO_REPLY_BYTES);
        buffer.put_u64_le(REPLY_MAGIC);
        buffer.put_u16_le(self.wire_version);
        buffer.put_u16_le(code);
        let crc = crc32c(&buffer);
        buffer.put_u32_le(crc);
        buffer.freeze()
    }

    /// Decodes exactly [`HELLO_REPLY_BYTES`].
    pub fn decode(bytes: &[u8]) -> Result<Self, FormatError> {
        let mut reader = Reader::new(REPLY, bytes);
        reader.magic(REPLY_MAGIC)?;
        let wire_version = reader.u16("wire version")?;
        let number = reader.u16("code")?;
        check_crc(REPLY, HELLO_REPLY_BYTES, &mut reader, bytes)?;
        let code = CODES
            .iter()
            .find(|(known, _)| *known == number)
            .map(|(_, code)| *code)
            .ok_or_else(|| reader.unknown("code", u64::from(number), "0 to 9"))?;
        Ok(Self { wire_version, code })
    }
}

/// Checks the checksum of everything read so far, and that only zeros follow it, up to `length` bytes.
fn check_crc(structure: &'static str, length: usize, reader: &mut Reader<'_>, bytes: &[u8]) -> Result<(), FormatError> {
    let computed = crc32c(&bytes[..reader.position()]);
    let found = reader.u32("checksum")?;
    FormatError::compare_crc(structure, "its fields", found, computed)?;
    reader.reserved(length - reader.position())?;
    reader.end()
}
