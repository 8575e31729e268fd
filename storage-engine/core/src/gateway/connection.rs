//! Checks on a client's connection ([`Admission`](crate::event::Admission)): whether it is stale, and whether its
//! machine may write.
//!
//! # History
//! Each request tells the leader when its connection was opened, and the leader refuses it if the volume was deleted or rewritten since
//! (`group::standing`). Unless the control plane has asked already, the gateway asks for the epoch as soon as the connection is open, and
//! holds its requests until it has the answer. So a client has seen nothing of an earlier history than the one that it is bound to. A
//! connection that was refused once stays so. It keeps no attachment, and gets none: it would lock the next client out.
//!
//! The sessions of an iSCSI export rely on one order for all their requests: a reservation must not overtake another session's write.
//! So while any request is held, those of clients that share the volume queue behind it.
//!
//! # Machines
//! A node's unnamed clients share one attachment, so the leader cannot tell them apart. The gateway does: the first machine that writes
//! has the volume until its writable connections have ended. Another machine's write waits for that as long as it would wait for another
//! node, and then fails. All writes of a gateway pass the same range locks, so none of the first machine lands after one of the second.

use cairn_api::block::BlockError;
use cairn_api::ids::Epoch;
use cairn_format::standing::Opened;

use super::attachment::BUSY_GRACE;
use super::qos::Held;
use super::{Client, Device, Gateway, Part, reply_now};
use crate::disk::DiskContext;
use crate::event::{DeviceId, Machine, Since};

impl Device {
    /// When the device's connection was opened, as its requests tell the leader.
    pub(super) const fn opened(&self) -> Option<Opened> {
        match self.admission.since {
            Since::Opened(opened) => Some(opened),
            Since::Unchecked | Since::Found(_) => None,
        }
    }

    /// Whether the device's requests must wait for the volume's epoch, or fail because its connection is stale.
    pub(super) const fn lacks_history(&self) -> bool {
        self.is_superseded || matches!(self.admission.since, Since::Found(_))
    }
}

impl Gateway {
    /// Binds a new connection to the epoch that the leader has reported, and resumes its requests.
    pub(super) fn bind(&mut self, context: &mut DiskContext, device: DeviceId, epoch: Epoch) {
        if let Some(device) = self.devices.get_mut(&device)
            && let Since::Found(revision) = device.admission.since
        {
            device.admission.since = Since::Opened(Opened { revision, epoch });
        }
        self.resume_deferred(context);
    }

    /// Fails a stale connection's request. Queues one that awaits the volume's epoch, or must follow one that does.
    #[cold]
    pub(super) fn defer_or_refuse(&mut self, context: &mut DiskContext, request: Held) {
        if self.devices.get(&request.device).is_some_and(|own| own.is_superseded) {
            let client = Client::Device(request.device, request.tag);
            return reply_now(context, client, Err(BlockError::Superseded));
        }
        self.deferred.push(request);
    }

    /// When the connection of a part was opened, if the leader checks that.
    pub(super) fn opened_of(&self, part: &Part) -> Option<Opened> {
        self.operations.get(part.operation)?.opened
    }

    /// The leader has refused a connection as stale. Marks it, and all that are at least as old, as superseded.
    #[cold]
    pub(super) fn supersede(&mut self, refused: Option<Opened>) {
        for device in self.devices.values_mut() {
            if is_as_old(device.opened(), refused) && !std::mem::replace(&mut device.is_superseded, true) {
                tracing::warn!(
                    export = device.info.name,
                    "a connection is older than the volume's present content, and is refused"
                );
            }
        }
    }

    /// The leader has refused to attach for a stale connection. Supersedes it, and fails its unsent writes.
    pub(super) fn supersede_writers(&mut self, context: &mut DiskContext, refused: Option<Opened>) {
        self.supersede(refused);
        self.fail_writes_of(context, &BlockError::Superseded, |operation| {
            is_as_old(operation.opened, refused)
        });
    }

    /// Returns an anonymous client's write unless another machine is writing. Then it is queued, or fails.
    #[cold]
    pub(super) fn claim_for_machine(&mut self, context: &mut DiskContext, request: Held) -> Option<Held> {
        let own: Machine = self.devices.get(&request.device)?.admission.machine;
        let is_unnamed_writer = |device: &Device| {
            device.holder == context.config.node.into() && device.may_write() && !device.info.read_only
        };
        let mut rivals = self.devices.values().filter(|device| is_unnamed_writer(device));
        let Some(rival) = rivals.find(|device| !device.needs_claim && device.admission.machine != own) else {
            for device in self.devices.values_mut() {
                device.needs_claim &= !(is_unnamed_writer(device) && device.admission.machine == own);
            }
            return Some(request);
        };
        if context.now.since(request.since) < context.config.timing.holder_timeout + BUSY_GRACE {
            self.deferred.push(request);
        } else {
            let holder: String = rival.admission.machine.to_string();
            let client = Client::Device(request.device, request.tag);
            reply_now(context, client, Err(BlockError::Busy { holder }));
        }
        None
    }

    /// Another node holds the volume, so no machine that is connected here excludes the others any more.
    pub(super) fn withdraw_claims(&mut self, context: &DiskContext) {
        for device in self.devices.values_mut() {
            device.needs_claim = device.holder == context.config.node.into();
        }
    }

    /// Starts the deferred requests again, in their order. Those that still have to wait are deferred again.
    pub(super) fn resume_deferred(&mut self, context: &mut DiskContext) {
        for request in std::mem::take(&mut self.deferred) {
            self.start(context, None, request);
        }
    }
}

fn is_as_old(own: Option<Opened>, other: Option<Opened>) -> bool {
    own.zip(other)
        .is_some_and(|(own, other)| own.revision <= other.revision && own.epoch <= other.epoch)
}
