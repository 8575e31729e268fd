//! The login phase (RFC 7143, section 6): the security stage, the operational stage, and the final response.
//!
//! The driver passes each PDU to [`Login::receive`], does what [`Next`] says, and sends the output.

mod chap;
mod discovery;
mod established;

use bytes::Bytes;
use cairn_api::iscsi::{Credential, NAME_BYTES_MAX};

use crate::limits::{SEGMENT_BYTES_MAX, TEXT_BYTES_MAX};
use crate::wire::text::Text;
use crate::wire::{Digests, HEADER_BYTES, Header, Pdu, Writer, at, opcode};
use chap::Chap;
pub(crate) use discovery::Housekeeping;
pub use discovery::{Discovery, ListedTarget};
pub use established::Established;

const TRANSIT: u8 = 0x80;
const CONTINUE: u8 = 0x40;
const SECURITY: u8 = 0;
const OPERATIONAL: u8 = 1;
const FULL_FEATURE: u8 = 3;

/// Status class and detail of a failed login.
#[allow(missing_docs, reason = "named as in RFC 7143, section 11.13.5")]
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Refusal {
    InitiatorError = 0x0200,
    AuthenticationFailure = 0x0201,
    AuthorizationFailure = 0x0202,
    NotFound = 0x0203,
    UnsupportedVersion = 0x0205,
    MissingParameter = 0x0207,
    SessionTypeNotSupported = 0x0209,
    SessionDoesNotExist = 0x020a,
    InvalidDuringLogin = 0x020b,
    ServiceUnavailable = 0x0301,
    OutOfResources = 0x0302,
}

/// How an initiator may log in.
#[derive(Clone, Debug, Default)]
pub struct Access {
    /// The number of the target port to which the initiator has connected.
    pub port: u8,
    /// The CHAP credentials that the initiator may use, each with the target's own credential for mutual CHAP.
    pub credentials: Vec<(Credential, Option<Credential>)>,
    /// Whether the initiator must authenticate with CHAP.
    pub requires_chap: bool,
}

/// What the code that drives a [`Login`] has to do next.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Next {
    /// Receive another PDU.
    Receive,
    /// Look up the names in [`Login::established`], and call [`Login::grant`] or [`Login::refuse`].
    Lookup,
    /// The initiator is authenticated: call [`Login::accept`], [`Login::redirect`] or [`Login::refuse`].
    Admit,
    /// Call [`Login::refuse`].
    Refuse(Refusal, &'static str),
}

/// The login phase of one connection, as a state machine.
#[derive(Debug)]
pub struct Login {
    random: [u8; 17],
    established: Established,
    access: Option<Access>,
    chap: Chap,
    /// The current login stage; `None` before the first request.
    stage: Option<u8>,
    request: Header,
    /// The text received so far of a request that spans several PDUs.
    continued: Vec<u8>,
    offers: Text,
    answers: Text,
    has_declared: bool,
    writer: Writer,
}

impl Login {
    /// `random` becomes the CHAP challenge, so it must be unpredictable.
    pub fn new(random: [u8; 17]) -> Self {
        Self {
            random,
            established: Established::default(),
            access: None,
            chap: Chap::Method,
            stage: None,
            request: Header([0; HEADER_BYTES]),
            continued: Vec::new(),
            offers: Text::default(),
            answers: Text::default(),
            has_declared: false,
            writer: Writer::default(),
        }
    }

    /// The parameters negotiated so far. They are complete at [`Next::Admit`].
    pub const fn established(&self) -> &Established {
        &self.established
    }

    /// Processes one PDU from the initiator.
    pub fn receive(&mut self, Pdu { header, data }: &Pdu) -> Next {
        self.request = *header;
        let (flags, stage): (u8, u8) = (header.flags(), header.flags() >> 2 & 3);
        if self.stage.is_none() {
            (self.established.isid, self.established.cmd_sn) = (header.bytes(8), header.get(at::CMD_SN));
            self.writer = Writer::new(Digests::default(), header.get(at::EXP_STAT_SN), self.established.cmd_sn);
        }
        if header.opcode() != opcode::LOGIN_REQUEST {
            return Next::Refuse(Refusal::InvalidDuringLogin, "the PDU is not a login request");
        }
        if header.0[3] != 0 {
            return Next::Refuse(Refusal::UnsupportedVersion, "only version 0 of iSCSI exists");
        }
        if header.bytes(14) != [0, 0] {
            return Next::Refuse(
                Refusal::SessionDoesNotExist,
                "a session has one connection: use multipath for more",
            );
        }
        let goes_forward: bool =
            flags & CONTINUE == 0 && (flags & 3 == FULL_FEATURE || (stage, flags & 3) == (SECURITY, OPERATIONAL));
        if stage != *self.stage.get_or_insert(stage) || stage > OPERATIONAL || (flags & TRANSIT != 0 && !goes_forward) {
            return Next::Refuse(Refusal::InitiatorError, "the login's stages are out of order");
        }
        self.continued.extend_from_slice(data);
        if self.continued.len() > TEXT_BYTES_MAX as usize {
            return Next::Refuse(Refusal::OutOfResources, "the login's text is longer than 8 KiB");
        }
        if flags & CONTINUE != 0 {
            self.respond(stage << 2, 0, 0);
            return Next::Receive;
        }
        let Some(offers) = Text::parse(&std::mem::take(&mut self.continued)) else {
            return Next::Refuse(
                Refusal::InitiatorError,
                "the login's text is not made of key=value pairs",
            );
        };
        self.offers = offers;
        self.advance()
    }

    fn identify(&mut self) -> Next {
        let name = |key: &str| {
            let name: String = self.offers.get(key)?.to_lowercase();
            (1..=NAME_BYTES_MAX).contains(&name.len()).then_some(name)
        };
        let target: Option<String> = match self.offers.get("SessionType") {
            None | Some("Normal") => name("TargetName"),
            Some("Discovery") => Some(String::new()),
            Some(_) => {
                return Next::Refuse(
                    Refusal::SessionTypeNotSupported,
                    "SessionType is neither Normal nor Discovery",
                );
            }
        };
        let Some(names) = name("InitiatorName").zip(target) else {
            return Next::Refuse(
                Refusal::MissingParameter,
                "InitiatorName or TargetName is missing, or longer than 223 bytes",
            );
        };
        (self.established.initiator, self.established.target) = names;
        Next::Lookup
    }

    /// Answers [`Next::Lookup`].
    pub fn grant(&mut self, access: Access) -> Next {
        if !self.established.target.is_empty() {
            self.established.port = access.port;
            self.answers.push("TargetPortalGroupTag", access.port);
        }
        self.access = Some(access);
        self.advance()
    }

    fn advance(&mut self) -> Next {
        let Some(access) = &self.access else {
            return self.identify();
        };
        let flags: u8 = self.request.flags();
        let is_operational: bool = self.stage == Some(OPERATIONAL);
        if !is_operational {
            match self.chap.step(access, &self.random, &self.offers, &mut self.answers) {
                Ok(chap) => self.chap = chap,
                Err(reason) => return Next::Refuse(Refusal::AuthenticationFailure, reason),
            }
        }
        let is_passed: bool = self.chap.is_passed(access);
        if !is_passed && self.chap == Chap::Method && (is_operational || flags & TRANSIT != 0) {
            return Next::Refuse(Refusal::AuthenticationFailure, "the target requires CHAP");
        }
        self.established.negotiate(&self.offers, &mut self.answers);
        if is_operational && !std::mem::replace(&mut self.has_declared, true) {
            self.answers.push("MaxRecvDataSegmentLength", SEGMENT_BYTES_MAX);
        }
        if self.answers.encode().len() > TEXT_BYTES_MAX as usize {
            return Next::Refuse(
                Refusal::OutOfResources,
                "the answers to the login's keys are longer than 8 KiB",
            );
        }
        match (is_passed && flags & TRANSIT != 0).then_some(flags & 3) {
            Some(FULL_FEATURE) => {
                self.established.stat_sn = self.writer.stat_sn().wrapping_add(1);
                return Next::Admit;
            }
            Some(next) => {
                self.stage = Some(next);
                self.respond(flags, 0, 0);
            }
            None => self.respond(flags & 0x0c, 0, 0),
        }
        Next::Receive
    }

    /// Enters the full feature phase.
    pub fn accept(&mut self) {
        // No connection can join a session, so its handle only has to differ from zero.
        self.respond(self.request.flags(), 0, 1);
    }

    /// Answers "target moved temporarily". The connection is closed afterwards.
    pub fn redirect(&mut self, address: &str) {
        self.answers = Text::default();
        self.answers
            .push("TargetAddress", format!("{address},{}", self.established.port));
        self.respond(self.request.flags() & 0x0c, 0x0101, 0);
    }

    /// Fails the login. The connection is closed afterwards.
    pub fn refuse(&mut self, refusal: Refusal) {
        self.answers = Text::default();
        self.respond(self.request.flags() & 0x0c, refusal as u32, 0);
    }

    fn respond(&mut self, flags: u8, status: u32, session: u16) {
        let header = Header::new(opcode::LOGIN_RESPONSE, flags & 0x8f, self.request.tag())
            .with_bytes(8, &self.established.isid)
            .with_bytes(14, &session.to_be_bytes())
            .with(at::LOGIN_STATUS, status << 16);
        self.writer.respond(header, std::mem::take(&mut self.answers).encode());
    }

    /// Moves the bytes to send into `output`.
    pub fn take_output(&mut self, output: &mut Vec<Bytes>) {
        self.writer.take(output);
    }
}
