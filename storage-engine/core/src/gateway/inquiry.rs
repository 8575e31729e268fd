//! Inquiries to a volume's leader, for the control plane or a new connection: asks for the volume's epoch and size, or
//! records a deletion or rewrite.
//!
//! Both may be repeated without harm. An inquiry is no part of an operation, so one that is late makes no write doubtful.

use std::time::Duration;

use cairn_api::ids::DiskId;
use cairn_format::peer::{GatewayOp, GatewayResult};

use super::{Gateway, SentRequest};
use crate::disk::DiskContext;
use crate::event::{CommandError, CommandId, CommandReply, DeviceId, Inquiry};
use crate::time::Timestamp;

/// The party that waits for the answer to an inquiry.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Asker {
    /// A control command, with its deadline.
    Command(CommandId, Timestamp),
    /// A new connection, which waits for as long as it is open.
    Device(DeviceId),
}

struct Pending {
    asker: Asker,
    inquiry: Inquiry,
    sent: Option<SentRequest>,
}

/// A gateway's unanswered inquiries.
#[derive(Default)]
pub(super) struct Inquiries(Vec<Pending>);

impl Inquiries {
    pub(super) const fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(super) fn has_unsent(&self) -> bool {
        self.0.iter().any(|own| own.sent.is_none())
    }

    pub(super) fn sent(&self) -> impl Iterator<Item = SentRequest> {
        self.0.iter().filter_map(|own| own.sent)
    }

    fn push(&mut self, asker: Asker, inquiry: Inquiry) {
        self.0.push(Pending {
            asker,
            inquiry,
            sent: None,
        });
    }

    /// Queues an inquiry for the volume's epoch, which a new connection needs.
    pub(super) fn ask_for(&mut self, device: DeviceId) {
        self.push(Asker::Device(device), Inquiry::Account(None));
    }

    pub(super) fn forget(&mut self, device: DeviceId) {
        self.0.retain(|own| own.asker != Asker::Device(device));
    }

    /// Marks the inquiries in flight to `disk` as unsent, since it will not answer them.
    pub(super) fn recall(&mut self, disk: DiskId) {
        for own in &mut self.0 {
            own.sent.take_if(|sent| sent.disk == disk);
        }
    }
}

impl Gateway {
    /// Sends the control plane's inquiry to the volume's leader.
    pub(crate) fn inquire(&mut self, context: &mut DiskContext, id: CommandId, inquiry: Inquiry, timeout: Duration) {
        self.inquiries
            .push(Asker::Command(id, context.now.after(timeout)), inquiry);
        self.send_inquiries(context);
    }

    #[cold]
    pub(crate) fn send_inquiries(&mut self, context: &mut DiskContext) {
        for place in 0..self.inquiries.0.len() {
            if self.inquiries.0[place].sent.is_none() && !self.is_paused(context) {
                let op: GatewayOp = match self.inquiries.0[place].inquiry {
                    Inquiry::Account(snapshot) => GatewayOp::Consult { snapshot },
                    Inquiry::Record(bounds) => GatewayOp::Record(bounds),
                };
                self.inquiries.0[place].sent = self.send(context, op);
            }
        }
        if self.inquiries.has_unsent() {
            context.tallies.gateway_waits(self.spec.group);
        }
    }

    /// Handles a reply that matches no other request, and so may answer an inquiry.
    #[cold]
    pub(super) fn inquiry_reply(&mut self, context: &mut DiskContext, request: u64, result: GatewayResult) {
        let answered =
            |(place, own): (usize, &mut Pending)| Some((place, own.sent.take_if(|sent| sent.request == request)?));
        let Some((place, sent)) = self.inquiries.0.iter_mut().enumerate().find_map(answered) else {
            return;
        };
        self.note_answer(context, sent, &result);
        let reply: CommandReply = match result {
            GatewayResult::Account(account) => CommandReply::Account(*account),
            GatewayResult::Done => CommandReply::Done,
            GatewayResult::NotLeader { leader } => return self.note_hint(context, sent.to, leader),
            _ => return self.pause(context),
        };
        match (self.inquiries.0.remove(place).asker, reply) {
            (Asker::Command(id, _), reply) => context.end_command(id, Ok(reply)),
            (Asker::Device(device), CommandReply::Account(account)) => self.bind(context, device, account.epoch),
            (Asker::Device(device), _) => self.inquiries.ask_for(device),
        }
    }

    /// Fails the commands whose deadline has passed, and reroutes inquiries that a member has not answered in time.
    #[cold]
    pub(super) fn check_inquiries(&mut self, context: &mut DiskContext) {
        self.inquiries.0.retain(|own| match own.asker {
            Asker::Command(id, deadline) if context.now >= deadline => {
                context.end_command(id, Err(CommandError::Busy("the volume has no leader that answers")));
                false
            }
            _ => true,
        });
        for place in 0..self.inquiries.0.len() {
            if let Some(sent) = self.inquiries.0[place].sent
                && self.abandons(context, sent)
            {
                self.inquiries.0[place].sent = None;
            }
        }
    }
}
