//! Takeover of a shared volume: holds a client's first write until the control plane has made that client the writer.
//!
//! The catalogue names one [`Writer`] for each term, and the volume's holder during that term is [`HolderKind::Shared`]. The leader lets
//! a holder be succeeded by its own later generations only. So the ordinary renewal of the attachment takes the volume from every
//! earlier term, waits for nobody, and is refused if it comes after a later term has begun. A gateway that has missed a change can
//! therefore do no harm. `docs/internals/shared-volumes.md` has the whole argument.
//!
//! A held write has no lock and has read nothing. Writes that were started under an earlier term fail, and are never resent.

use std::collections::BTreeSet;
use std::time::Duration;

use cairn_api::block::BlockError;
use cairn_api::client::ClientId;
use cairn_api::holder::{Holder, HolderKind};

use super::attachment::BUSY_GRACE;
use super::qos::Held;
use super::{Client, Device, Gateway, reply_now};
use crate::disk::DiskContext;
use crate::event::{DeviceId, Report, Writer};
use crate::time::Timestamp;

/// The interval at which the control plane is asked again for a takeover.
const ASK_PAUSE: Duration = Duration::from_millis(500);

/// The current writer of a shared volume, and the writes of other clients that wait to take it over.
#[derive(Default)]
pub(super) struct Takeover {
    writer: Writer,
    held: Vec<Held>,
    asked_at: Timestamp,
}

impl Takeover {
    pub(super) fn forget(&mut self, device: DeviceId) {
        self.held.retain(|held| held.device != device);
    }

    /// When the oldest held write arrived.
    pub(super) fn oldest(&self) -> Option<Timestamp> {
        self.held.first().map(|held| held.since)
    }

    /// The attachment holder that a client of a shared volume writes as; nobody unless it is the current writer.
    pub(super) fn holder_for(&self, client: ClientId) -> Holder {
        match self.writer.client == Some(client) {
            true => HolderKind::Shared(self.writer.term).into(),
            false => Holder::NOBODY,
        }
    }
}

impl Device {
    pub(super) fn needs_takeover(&self) -> bool {
        self.sharer.is_some() && (self.holder.is_nobody() || self.fenced.is_some())
    }
}

impl Gateway {
    /// Queues a write until its client becomes the shared volume's writer, or the takeover is refused.
    pub(super) fn hold(&mut self, context: &mut DiskContext, request: Held) {
        self.takeover.held.push(request);
        if self.takeover.held.len() == 1 {
            self.ask_for_takeover(context);
        }
    }

    pub(super) fn check_takeover(&mut self, context: &mut DiskContext) {
        if !self.takeover.held.is_empty() && context.now.since(self.takeover.asked_at) >= ASK_PAUSE {
            self.ask_for_takeover(context);
        }
    }

    fn ask_for_takeover(&mut self, context: &mut DiskContext) {
        self.takeover.asked_at = context.now;
        let waiting: BTreeSet<DeviceId> = self.takeover.held.iter().map(|held| held.device).collect();
        for client in waiting.iter().filter_map(|device| self.devices.get(device)?.sharer) {
            context.report(Report::WantsTakeover(self.spec.group, client));
        }
    }

    pub(super) fn set_writer(&mut self, context: &mut DiskContext, writer: Writer) {
        if writer.term <= self.takeover.writer.term {
            return;
        }
        self.takeover.writer = writer;
        for device in self.devices.values_mut() {
            if let Some(client) = device.sharer {
                (device.holder, device.fenced) = (self.takeover.holder_for(client), None);
            }
        }
        if self.attachment.term().is_some_and(|held| held < writer.term) {
            self.hold_for(context, context.config.node.into());
        }
        let holder: Holder = HolderKind::Shared(writer.term).into();
        if self.devices.values().any(|device| device.holder == holder) {
            self.admit_named_client(context, holder);
        }
        for held in std::mem::take(&mut self.takeover.held) {
            self.start(context, None, held);
        }
    }

    /// Fails a client's queued writes. Unless it is fenced, they wait first, because the writer may be detaching.
    pub(crate) fn refuse_takeover(&mut self, context: &mut DiskContext, client: ClientId, error: &BlockError) {
        let timeout: Duration = match error {
            BlockError::Fenced { .. } => Duration::ZERO,
            _ => context.config.timing.holder_timeout + BUSY_GRACE,
        };
        self.takeover.held.retain(|held| {
            let sharer: Option<ClientId> = self.devices.get(&held.device).and_then(|device| device.sharer);
            let fails: bool = sharer == Some(client) && context.now.since(held.since) >= timeout;
            if fails {
                reply_now(context, Client::Device(held.device, held.tag), Err(error.clone()));
            }
            !fails
        });
    }
}
