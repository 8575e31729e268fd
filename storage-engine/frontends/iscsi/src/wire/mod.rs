//! The iSCSI wire format: PDU headers, digests and text keys (RFC 7143, section 11).

mod header;
mod reader;
pub mod text;
mod writer;

pub use header::{FINAL, HEADER_BYTES, Header, NO_TAG, at, opcode};
pub use reader::{Digests, Pdu, Reader};
pub use writer::Writer;
