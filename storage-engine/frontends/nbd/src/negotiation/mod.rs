//! The handshake phase: greeting, client flags and options, until the client selects an export ("Protocol phases", "Handshake").
//!
//! It requests exactly the bytes of one message at a time, and so never reads beyond the option that starts TLS or transmission. This
//! prevents plaintext injection into a TLS session, and lets the connection be handed over after any message.

mod export;
mod options;

use cairn_api::block::{DeviceInfo, Want};

use crate::CloseReason;
use crate::limits::{DISCARD_PIECE_BYTES, OPTION_DATA_BYTES_MAX, OPTION_SKIP_BYTES_MAX, OPTIONS_MAX};
use crate::output::Output;
use crate::wire::{
    ClientFlags, ContextQueries, Dialect, InfoRequests, OptionHeader, encode_greeting, encode_option_reply,
    option_code, reply_code,
};

/// A query about the exports, which the server's caller must answer before the negotiation can continue.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Question {
    /// List the exports; answered by [`crate::Session::answer_list`].
    List,
    /// Look up the export of this name (empty: the default export); answered by [`crate::Session::answer_lookup`].
    Lookup(String),
}

/// One export in the answer to [`Question::List`].
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ListedExport {
    /// The name by which clients select the export.
    pub name: String,
    /// A human-readable description.
    pub description: String,
}

/// Why the export named in a [`Question::Lookup`] is refused.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum LookupRefusal {
    /// There is no export of this name: `NBD_REP_ERR_UNKNOWN`.
    #[error("there is no export of this name")]
    Unknown,
    /// The export exists, but is unavailable at present or to this client: `NBD_REP_ERR_POLICY` with this text.
    #[error("{0}")]
    Refused(String),
    /// The server is going down: `NBD_REP_ERR_SHUTDOWN`.
    #[error("the server is shutting down")]
    ShuttingDown,
}

/// The state of TLS on a connection.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum TlsState {
    /// The server does not offer TLS.
    Off,
    /// The server offers TLS, and the client has not started it.
    Offered {
        /// Whether the client must start TLS before any other option ("FORCEDTLS mode").
        required: bool,
    },
    /// The client has started TLS.
    Active,
}

/// The result of a negotiation, with which the transmission phase begins.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Entry {
    pub(crate) export: DeviceInfo,
    pub(crate) dialect: Dialect,
    /// Whether `base:allocation` was selected for this export.
    pub(crate) allocation: bool,
}

/// What the connection does after the reply to a negotiation message.
#[derive(Debug)]
pub(crate) enum Step {
    /// The negotiation goes on.
    Continue,
    /// TLS begins after the output that is queued so far.
    StartTls,
    /// The transmission phase begins.
    Enter(Entry),
    /// The connection is to be closed after the output.
    Close(CloseReason),
}

/// The option for which a [`Question`] was asked, with its parameters.
#[derive(Debug)]
enum Purpose {
    List,
    Info { info: InfoRequests },
    Go { info: InfoRequests },
    ExportName,
    ListContexts { queries: ContextQueries },
    SetContexts { queries: ContextQueries },
}

#[derive(Debug)]
enum Stage {
    /// Waiting for the client's answer to the greeting.
    Flags,
    /// Waiting for an option's header.
    Header,
    /// Waiting for an option's data.
    Data(OptionHeader),
    /// Discarding an option's data. The reply is sent afterwards.
    Skip {
        option: u32,
        remaining: u32,
        error: u32,
        message: &'static str,
    },
    /// Waiting for the answer to a [`Question`].
    Asking {
        option: u32,
        question: Question,
        purpose: Purpose,
    },
}

#[derive(Debug)]
pub(crate) struct Negotiation {
    stage: Stage,
    /// The bytes received so far of the current message.
    buffer: Vec<u8>,
    client: ClientFlags,
    tls: TlsState,
    options_seen: u32,
    structured: bool,
    extended: bool,
    /// The export for which `base:allocation` was selected last.
    allocation_for: Option<String>,
}

impl Negotiation {
    pub(crate) fn new(tls: TlsState, output: &mut Output) -> Self {
        output.encode(encode_greeting);
        Self {
            stage: Stage::Flags,
            buffer: Vec::new(),
            client: ClientFlags::default(),
            tls,
            options_seen: 0,
            structured: false,
            extended: false,
            allocation_for: None,
        }
    }

    pub(crate) fn want(&self) -> Want {
        match &self.stage {
            Stage::Skip { remaining, .. } => Want::Bytes((*remaining as usize).min(DISCARD_PIECE_BYTES)),
            Stage::Asking { .. } => Want::Nothing,
            _ => Want::Bytes(self.message_bytes() - self.buffer.len()),
        }
    }

    pub(crate) const fn question(&self) -> Option<&Question> {
        match &self.stage {
            Stage::Asking { question, .. } => Some(question),
            _ => None,
        }
    }

    /// Whether a message has been received only in part, or is still unanswered.
    pub(crate) fn is_inside_message(&self) -> bool {
        !matches!(self.stage, Stage::Flags | Stage::Header) || !self.buffer.is_empty()
    }

    /// Takes bytes from the front of `bytes`, at most to the end of one message.
    pub(crate) fn received(&mut self, bytes: &mut &[u8], output: &mut Output) -> Step {
        if let Stage::Skip {
            option,
            remaining,
            error,
            message,
        } = &mut self.stage
        {
            let count = bytes.len().min(*remaining as usize);
            *bytes = &bytes[count..];
            // The count is at most `remaining`, so it fits 32 bits.
            *remaining -= u32::try_from(count).unwrap_or(u32::MAX);
            if *remaining == 0 {
                let (option, error, message) = (*option, *error, *message);
                self.stage = Stage::Header;
                return self.reply(output, option, error, message);
            }
            return Step::Continue;
        }
        let missing = self.message_bytes() - self.buffer.len();
        let (head, rest) = bytes.split_at(missing.min(bytes.len()));
        self.buffer.extend_from_slice(head);
        *bytes = rest;
        if head.len() < missing {
            return Step::Continue;
        }
        let message = std::mem::take(&mut self.buffer);
        let step = self.message(&message, output);
        self.buffer = message;
        self.buffer.clear();
        step
    }

    /// The length of the message that is expected next.
    const fn message_bytes(&self) -> usize {
        match &self.stage {
            Stage::Flags => ClientFlags::BYTES,
            Stage::Header => OptionHeader::BYTES,
            Stage::Data(header) => header.length as usize,
            Stage::Skip { .. } | Stage::Asking { .. } => 0,
        }
    }

    /// Handles a completely received message.
    fn message(&mut self, message: &[u8], output: &mut Output) -> Step {
        match self.stage {
            Stage::Flags => self.client_flags(message),
            Stage::Header => self.header(message, output),
            Stage::Data(header) => {
                self.stage = Stage::Header;
                self.option(header.option, message, output)
            }
            Stage::Skip { .. } | Stage::Asking { .. } => Step::Close(CloseReason::Driver { what: "protocol bytes" }),
        }
    }

    fn client_flags(&mut self, message: &[u8]) -> Step {
        let Some(bytes) = message.first_chunk() else {
            return Step::Close(CloseReason::PeerClosedInsideMessage);
        };
        match ClientFlags::decode(*bytes) {
            Ok(client) => self.client = client,
            Err(word) => return Step::Close(CloseReason::ClientFlags { word }),
        }
        // The protocol allows TLS only with fixed newstyle, so a client without it can never satisfy a server that
        // requires TLS.
        if self.tls == (TlsState::Offered { required: true }) && !self.client.fixed_newstyle {
            return Step::Close(CloseReason::TlsRequired);
        }
        self.stage = Stage::Header;
        Step::Continue
    }

    fn header(&mut self, message: &[u8], output: &mut Output) -> Step {
        let Some(bytes) = message.first_chunk() else {
            return Step::Close(CloseReason::PeerClosedInsideMessage);
        };
        let header = match OptionHeader::decode(bytes) {
            Ok(header) => header,
            Err(error) => return Step::Close(CloseReason::OptionMagic(error)),
        };
        let OptionHeader { option, length } = header;
        self.options_seen += 1;
        if self.options_seen > OPTIONS_MAX {
            return Step::Close(CloseReason::TooManyOptions { limit: OPTIONS_MAX });
        }
        if length > OPTION_SKIP_BYTES_MAX {
            return Step::Close(CloseReason::OptionTooLong {
                option,
                length,
                limit: OPTION_SKIP_BYTES_MAX,
            });
        }
        if let Some((error, text)) = self.reply_by_header(header) {
            if option == option_code::SET_META_CONTEXT {
                // Even a failed request to change the contexts leaves none selected.
                self.allocation_for = None;
            }
            if option == option_code::EXPORT_NAME {
                return self.close_export_name(text);
            }
            if length == 0 {
                return self.reply(output, option, error, text);
            }
            self.stage = Stage::Skip {
                option,
                remaining: length,
                error,
                message: text,
            };
            return Step::Continue;
        }
        if length == 0 {
            return self.option(option, &[], output);
        }
        self.stage = Stage::Data(header);
        Step::Continue
    }

    /// Returns the reply to an option whose header alone decides it, so that the data need not be buffered.
    fn reply_by_header(&self, header: OptionHeader) -> Option<(u32, &'static str)> {
        let OptionHeader { option, length } = header;
        if let TlsState::Offered { required: true } = self.tls
            && !matches!(option, option_code::STARTTLS | option_code::ABORT)
        {
            return Some((reply_code::ERR_TLS_REQD, "this server requires TLS: start it first"));
        }
        if !options::is_known(option) {
            return Some((reply_code::ERR_UNSUP, "this server does not know the option"));
        }
        if option == option_code::ABORT {
            // The protocol says that a server should ignore the data of `NBD_OPT_ABORT`: discard it, and acknowledge.
            return (length > 0).then_some((reply_code::ACK, ""));
        }
        (length > OPTION_DATA_BYTES_MAX).then_some((reply_code::ERR_TOO_BIG, "the option's data is longer than 64 KiB"))
    }

    fn close_export_name(&self, why: &str) -> Step {
        if let TlsState::Offered { required: true } = self.tls {
            return Step::Close(CloseReason::TlsRequired);
        }
        Step::Close(CloseReason::ExportName { why: why.to_owned() })
    }

    /// Sends a final reply, and ends the negotiation if it was the one to `NBD_OPT_ABORT`.
    fn reply(&self, output: &mut Output, option: u32, kind: u32, text: &str) -> Step {
        output.encode(|buffer| encode_option_reply(buffer, option, kind, text.as_bytes()));
        if option == option_code::ABORT {
            return Step::Close(CloseReason::Aborted);
        }
        Step::Continue
    }

    fn ask(&mut self, option: u32, question: Question, purpose: Purpose) -> Step {
        self.stage = Stage::Asking {
            option,
            question,
            purpose,
        };
        Step::Continue
    }

    /// The header format for the transmission phase, as negotiated so far.
    const fn dialect(&self) -> Dialect {
        match (self.extended, self.structured) {
            (true, _) => Dialect::Extended,
            (false, true) => Dialect::Structured,
            (false, false) => Dialect::Simple,
        }
    }
}
