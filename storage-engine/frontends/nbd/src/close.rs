//! Why a connection ended.

use crate::wire::BadMagic;

/// Why a session wants its connection closed. It is logged once, at a level that [`Self::is_fault`] decides.
#[derive(Debug, thiserror::Error)]
pub enum CloseReason {
    /// The client sent `NBD_CMD_DISC`.
    #[error("the client disconnected")]
    Disconnected,
    /// The client sent `NBD_OPT_ABORT`.
    #[error("the client ended the negotiation")]
    Aborted,
    /// The client closed the connection between two messages.
    #[error("the client closed the connection")]
    PeerClosed,
    /// The client closed the connection inside a message.
    #[error("the client closed the connection in the middle of a message")]
    PeerClosedInsideMessage,
    /// The driver asked the session to end.
    #[error("the server closes the connection")]
    Drained,
    /// The client's answer to the greeting has flags that were not offered.
    #[error("the client set flags that were not offered: {word:#x}")]
    ClientFlags {
        /// The flags that the client sent.
        word: u32,
    },
    /// An option did not begin with its magic.
    #[error("an option begins wrong: {0}")]
    OptionMagic(BadMagic),
    /// A request did not begin with its magic.
    #[error("a request begins wrong: {0}")]
    RequestMagic(BadMagic),
    /// The client sent too many options without selecting an export.
    #[error("the client sent more than {limit} options")]
    TooManyOptions {
        /// The most options in one negotiation.
        limit: u32,
    },
    /// An option's data is too long even to be read and discarded.
    #[error("option {option} has {length} bytes of data; more than {limit} are not read")]
    OptionTooLong {
        /// The option's number.
        option: u32,
        /// The length that the client announced.
        length: u32,
        /// The most option data that the server discards.
        limit: u32,
    },
    /// A request's payload is too long even to be read and discarded.
    #[error("command {command} has {length} bytes of payload; more than {limit} are not read")]
    PayloadTooLong {
        /// The command's number.
        command: u16,
        /// The length that the client announced.
        length: u64,
        /// The most payload that the server discards.
        limit: u64,
    },
    /// `NBD_OPT_EXPORT_NAME` was refused. That option has no error reply, so the connection is closed.
    #[error("the client asked for an export in the old way, which cannot be refused otherwise: {why}")]
    ExportName {
        /// Why the export was refused.
        why: String,
    },
    /// TLS is required, and the client cannot or did not start it.
    #[error("TLS is required, and the client did not start it")]
    TlsRequired,
    /// The TLS handshake or a record failed.
    #[error("TLS failed: {0}")]
    Tls(#[source] rustls::Error),
    /// The code that drives the session passed it input that it had not asked for, which is a bug.
    #[error("the session's driver handed over {what} that was not wanted")]
    Driver {
        /// The kind of the unexpected input.
        what: &'static str,
    },
}

impl CloseReason {
    /// Whether the client (or the driver) did something wrong, rather than leave in one of the usual ways.
    pub const fn is_fault(&self) -> bool {
        !matches!(
            self,
            Self::Disconnected | Self::Aborted | Self::PeerClosed | Self::Drained
        )
    }
}
