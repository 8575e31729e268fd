//! Limits per connection. Every length that a client chooses is checked against one of them.

use cairn_api::block::REQUEST_BYTES_MAX;

/// The longest string of the protocol in bytes ("Conventions": names, queries and messages).
pub const STRING_BYTES_MAX: usize = 4096;

/// The longest option data that is parsed. An export name and some hundred metadata queries fit; longer data gets
/// `NBD_REP_ERR_TOO_BIG`.
pub const OPTION_DATA_BYTES_MAX: u32 = 64 << 10;

/// The longest option data that is read and thrown away so that negotiation can go on. Beyond it the connection is
/// dropped: nothing legitimate is that long, and reading it would be work for an attacker.
pub const OPTION_SKIP_BYTES_MAX: u32 = 1 << 20;

/// The most options in one negotiation, so that it cannot last for ever. Clients use about ten, or a few hundred if
/// they walk a long list of exports with `NBD_OPT_INFO`.
pub const OPTIONS_MAX: u32 = 4096;

/// The longest payload of a request, advertised as maximum payload: what every client may assume ("Size constraints").
pub const PAYLOAD_BYTES_MAX: u32 = REQUEST_BYTES_MAX;

/// The longest payload of an oversized write that is read and thrown away so that the connection can go on. Beyond it
/// the connection is dropped.
pub const DISCARD_BYTES_MAX: u64 = 256 << 20;

/// Unwanted data is read and discarded in pieces of this size.
pub const DISCARD_PIECE_BYTES: usize = 64 << 10;

/// The size of one socket read under TLS: four full records.
pub const TLS_RECEIVE_BYTES: usize = 64 << 10;

/// The most descriptors in one block status reply. The protocol allows 2^20; this keeps the reply at 256 KiB, and
/// clients ask again from where the reply ended.
pub const STATUS_EXTENTS_MAX: u32 = 16 << 10;

/// The most request headers in one socket read, once a client has been sending only requests without payload.
pub const HEADERS_PER_RECEIVE_MAX: usize = 16;

/// After this many consecutive requests without payload, headers are read in batches. A mix of reads and writes rarely
/// reaches this, so a write's payload is nearly always received directly into its own buffer.
pub const HEADER_BATCH_RUN: u32 = 16;

/// Limits on a connection's requests in flight. At a limit the session stops receiving until a request completes, and
/// TCP flow control holds the client back.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Limits {
    /// The most requests in flight at the device. The Linux client keeps up to 128 in flight by default.
    pub requests_max: u16,
    /// The most payload in flight, of reads and writes together. A value below [`PAYLOAD_BYTES_MAX`] is raised to that,
    /// or the longest request could never start.
    pub bytes_max: u64,
}

impl Default for Limits {
    fn default() -> Self {
        Self {
            requests_max: 128,
            bytes_max: 64 << 20,
        }
    }
}
