//! Discovery sessions, and the requests that normal sessions have in common with them: SendTargets, pings and logout.

use bytes::Bytes;

use super::{CONTINUE, Established};
use crate::limits::TEXT_BYTES_MAX;
use crate::wire::text::Text;
use crate::wire::{FINAL, Header, NO_TAG, Pdu, Writer, at, opcode};

/// A target in the answer to SendTargets.
#[derive(Clone, Debug)]
pub struct ListedTarget {
    /// Its iSCSI name.
    pub name: String,
    /// Addresses with their portal group tags. Without any, the initiator uses the address of the discovery session.
    pub portals: Vec<(String, u8)>,
}

/// Answers the requests that involve no disk.
#[derive(Debug)]
pub(crate) struct Housekeeping {
    targets: Vec<ListedTarget>,
    segment_bytes: usize,
    /// The unsent rest of a text response that needs several PDUs.
    unsent: Bytes,
}

impl Housekeeping {
    pub(crate) const fn new(established: &Established, targets: Vec<ListedTarget>) -> Self {
        Self {
            targets,
            segment_bytes: established.segment_bytes as usize,
            unsent: Bytes::new(),
        }
    }

    /// Answers a ping, text or logout request. Returns false after a logout.
    pub(crate) fn receive(&mut self, Pdu { header, data }: &Pdu, writer: &mut Writer) -> bool {
        match header.opcode() {
            opcode::NOP_OUT if header.tag() == NO_TAG => {}
            opcode::NOP_OUT => {
                let reply = Header::new(opcode::NOP_IN, FINAL, header.tag()).with(at::TRANSFER_TAG, NO_TAG);
                writer.respond(reply, data.slice(..data.len().min(self.segment_bytes)));
            }
            opcode::TEXT_REQUEST => self.text(header, data, writer),
            opcode::LOGOUT_REQUEST => {
                // Reason 2 asks for connection recovery, and response 2 says that there is none.
                let response: u8 = if header.flags() & 0x7f == 2 { 2 } else { 0 };
                let reply = Header::new(opcode::LOGOUT_RESPONSE, FINAL, header.tag());
                writer.respond(reply.with_bytes(2, &[response]), Bytes::new());
                return response != 0;
            }
            _ => writer.reject(header),
        }
        true
    }

    fn text(&mut self, header: &Header, data: &[u8], writer: &mut Writer) {
        if header.get(at::TRANSFER_TAG) == NO_TAG {
            let is_whole: bool = header.flags() & CONTINUE == 0 && data.len() <= TEXT_BYTES_MAX as usize;
            let Some(asked) = is_whole.then(|| Text::parse(data)).flatten() else {
                return writer.reject(header);
            };
            self.unsent = self.answer(&asked).encode();
        }
        let part: Bytes = self.unsent.split_to(self.unsent.len().min(self.segment_bytes));
        let flags: u8 = if self.unsent.is_empty() {
            header.flags() & FINAL
        } else {
            CONTINUE
        };
        let reply = Header::new(opcode::TEXT_RESPONSE, flags, header.tag());
        writer.respond(
            reply.with(at::TRANSFER_TAG, if flags == FINAL { NO_TAG } else { 1 }),
            part,
        );
    }

    fn answer(&self, asked: &Text) -> Text {
        let mut answers = Text::default();
        let is_selected = |target: &&ListedTarget| {
            let which: Option<&str> = asked.get("SendTargets");
            which.is_some_and(|which| ["All", ""].contains(&which) || which.eq_ignore_ascii_case(&target.name))
        };
        for target in self.targets.iter().filter(is_selected) {
            answers.push("TargetName", &target.name);
            for (address, tag) in &target.portals {
                answers.push("TargetAddress", format!("{address},{tag}"));
            }
        }
        for (key, _) in asked.0.iter().filter(|(key, _)| key != "SendTargets") {
            answers.push(key, "NotUnderstood");
        }
        answers
    }
}

/// A discovery session after its login.
#[derive(Debug)]
pub struct Discovery {
    housekeeping: Housekeeping,
    writer: Writer,
}

impl Discovery {
    /// Starts a session that lists `targets`, which are those that the initiator may see.
    pub fn new(established: &Established, targets: Vec<ListedTarget>) -> Self {
        Self {
            housekeeping: Housekeeping::new(established, targets),
            writer: established.writer(),
        }
    }

    /// Appends the answer to a PDU to `output`. Returns false after a logout.
    pub fn receive(&mut self, pdu: &Pdu, output: &mut Vec<Bytes>) -> bool {
        let is_admitted: bool = self.writer.admit(&pdu.header);
        self.writer.open_window(0);
        let stays_open: bool = !is_admitted || self.housekeeping.receive(pdu, &mut self.writer);
        self.writer.take(output);
        stays_open
    }
}
