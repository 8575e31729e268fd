//! Acquires, renews and releases a volume's attachment: the exclusive right to write, enforced by fencing.
//!
//! # Who holds a volume
//! All anonymous clients of a node count as one holder, the node. Their gateway attaches the volume on their first write, and detaches
//! it when the last of them disconnects. It lets one machine of them write at a time ([`super::connection`]).
//!
//! A named client is a separate holder in each of its generations. The control plane hands it the volume with a
//! committed entry ([`AttachmentChange`]), and its gateway only ever *renews* that attachment. Once the volume is handed to the next generation
//! or to another holder, no write that the old one left in any socket can take effect. No generation is handed out twice, so no later
//! request can make it the holder again. The gateway does not detach when a named client disconnects, so that it can reconnect. If it
//! does not, it counts as gone after the holder timeout: the control plane then attaches another client, or detaches it, without
//! force. An anonymous client's write never displaces it, because nobody has decided that.
//!
//! # Forced detach
//! The leader notifies the former holder's gateway at once, so that it fences the clients connected at that moment and no later ones.
//! An anonymous client that reconnects cannot be told from a new one. So from then on, the first anonymous client to write gets the
//! volume for itself and for the connections open at that moment (a client may have several). Later clients cannot write while any of
//! those remains.

use std::time::Duration;

use cairn_api::block::BlockError;
use cairn_api::holder::Holder;
use cairn_api::ids::{DiskId, Epoch, ReplicaId};
use cairn_format::peer::{AttachMode, GatewayOp, GatewayResult};

use super::{Device, Gateway, Part, PartKind, SentRequest};
use crate::disk::DiskContext;
use crate::event::{AttachmentChange, DeviceId, Member, Opened};
use crate::membership::first_epoch;
use crate::mutation::{Seeded, mutated};
use crate::time::Timestamp;

/// How long beyond the holder timeout a first write waits for the previous holder to expire.
pub(super) const BUSY_GRACE: Duration = Duration::from_secs(1);
/// The pause between attempts to take a volume that another node holds.
const BUSY_PAUSE: Duration = Duration::from_millis(500);
/// How long a gateway tries to detach. After that, the next holder has to wait for the holder timeout.
const DETACH_TIMEOUT: Duration = Duration::from_secs(2);
/// The pause between attempts to detach. A local replica refuses at once, so without a pause the two would spin.
const DETACH_PAUSE: Duration = Duration::from_millis(20);

/// An unused attachment that is being released.
#[derive(Clone, Copy, Debug)]
struct Detaching {
    epoch: Epoch,
    since: Timestamp,
    asked: Option<SentRequest>,
    /// The earliest time for the next detach request.
    not_before: Timestamp,
}

/// The gateway's view of the volume's attachment: its exclusive right to write.
#[derive(Debug)]
pub(super) struct Attachment {
    /// The holder that the volume is attached to, or would be attached to on the next write.
    holder: Holder,
    epoch: Option<Epoch>,
    /// Whether the next attach is a renewal: the volume was attached here, and nobody is known to have taken it.
    is_renewal: bool,
    /// The attach request in flight.
    asked: Option<SentRequest>,
    /// When the connection was opened that caused the last attach request, unless that was a renewal.
    asked_for: Option<Opened>,
    detaching: Option<Detaching>,
    /// Since when attaching has failed because another node holds the volume.
    busy_since: Option<Timestamp>,
    not_before: Timestamp,
}

impl Attachment {
    /// An attachment for `holder` that is not granted yet.
    pub(super) fn of(holder: Holder) -> Self {
        Self {
            holder,
            epoch: None,
            // Only the control plane attaches a named client, so its gateway can only renew.
            is_renewal: holder.client().is_some(),
            asked: None,
            asked_for: None,
            detaching: None,
            busy_since: None,
            not_before: Timestamp::default(),
        }
    }

    /// Whether the holder is a named client, which keeps the attachment while it is disconnected.
    pub(super) fn is_named(&self) -> bool {
        self.holder.client().is_some()
    }

    /// The writer's term that the attachment belongs to, if the volume is shared.
    pub(super) fn term(&self) -> Option<u64> {
        self.holder.term()
    }

    pub(super) fn epoch(&self) -> Option<Epoch> {
        self.epoch
    }

    /// Whether this gateway has had the attachment, and as far as it knows has neither lost nor released it since.
    pub(super) const fn was_granted(&self) -> bool {
        self.is_renewal
    }

    /// The attach request in flight.
    pub(super) const fn asked(&self) -> Option<SentRequest> {
        self.asked
    }

    pub(super) fn is_detached(&self) -> bool {
        self.epoch.is_none() && self.detaching.is_none()
    }

    pub(super) fn is_reply(&self, request: u64) -> bool {
        let detaching = self.detaching.and_then(|detaching| detaching.asked);
        [self.asked, detaching]
            .iter()
            .flatten()
            .any(|asked| asked.request == request)
    }

    /// Drops the epoch because a write or an attach request has an unknown outcome. The next write attaches again.
    pub(super) fn doubt(&mut self) {
        self.is_renewal |= self.epoch.take().is_some();
        self.asked = None;
    }

    pub(super) fn link_lost(&mut self, lost: DiskId) {
        if self.asked.is_some_and(|asked| asked.disk == lost) {
            self.asked = None;
        }
        if let Some(detaching) = &mut self.detaching {
            detaching.asked.take_if(|asked| asked.disk == lost);
        }
    }

    /// When to retry a pending detach.
    pub(super) fn next_deadline(&self) -> Option<Timestamp> {
        let waits = self.detaching.filter(|detaching| detaching.asked.is_none());
        waits.map(|detaching| detaching.not_before)
    }
}

impl Part {
    pub(super) fn is_write(&self) -> bool {
        matches!(&self.piece, PartKind::Blocks(piece) if piece.is_write())
    }

    /// Whether this part of a request may be sent only while the volume is attached here.
    pub(super) fn needs_attachment(&self, seeded: Seeded) -> bool {
        let is_edge = self.is_edge && !mutated!(seeded, EdgesBeforeAttachment);
        is_edge || self.is_write()
    }
}

impl Gateway {
    /// Sends an attach request, unless one is in flight or a retry is not due yet.
    pub(super) fn attach(&mut self, context: &mut DiskContext) {
        if self.attachment.asked.is_some() || context.now < self.attachment.not_before {
            return;
        }
        let holder = self.attachment.holder;
        let mode = if self.attachment.is_renewal {
            AttachMode::Resume
        } else {
            AttachMode::Take
        };
        let op = GatewayOp::Attach {
            holder,
            mode,
            requester: holder,
        };
        let first: Option<&Part> = self.parts.values().find(|part| part.needs_attachment(context.seeded));
        let opened: Option<Opened> = first
            .filter(|_| mode == AttachMode::Take)
            .and_then(|part| self.opened_of(part));
        let to: Option<Member> = self.target(context);
        self.attachment.asked_for = opened;
        self.attachment.asked = to.and_then(|to| self.send_to(context, to, opened, op, 0));
    }

    pub(super) fn attachment_reply(&mut self, context: &mut DiskContext, request: u64, result: GatewayResult) {
        if let Some(detaching) = &mut self.attachment.detaching
            && let Some(asked) = detaching.asked.take_if(|asked| asked.request == request)
        {
            return self.detach_reply(context, asked.to, &result);
        }
        let Some(asked) = self.attachment.asked.take() else {
            return;
        };
        self.note_answer(context, asked, &result);
        match result {
            GatewayResult::Attached { epoch } => {
                self.attachment.epoch = Some(epoch);
                self.attachment.is_renewal = true;
                self.attachment.busy_since = None;
            }
            GatewayResult::NotLeader { leader } => self.note_hint(context, asked.to, leader),
            GatewayResult::Failed(BlockError::Busy { holder }) => self.busy(context, &holder),
            GatewayResult::Failed(BlockError::Fenced { current }) => self.fence(context, Epoch(current)),
            GatewayResult::Failed(BlockError::Superseded) => self.supersede_writers(context, self.attachment.asked_for),
            GatewayResult::Failed(error) => self.fail_writes(context, &error),
            GatewayResult::Retry
            | GatewayResult::Done
            | GatewayResult::Read(_)
            | GatewayResult::Status(_)
            | GatewayResult::Reservations(_)
            | GatewayResult::Account(_)
            | GatewayResult::Members { .. } => self.pause(context),
        }
    }

    /// Another holder is alive: retries attaching until that could have timed out, then fails the writes.
    fn busy(&mut self, context: &mut DiskContext, holder: &str) {
        let since = *self.attachment.busy_since.get_or_insert(context.now);
        if context.now.since(since) < context.config.timing.holder_timeout + BUSY_GRACE {
            self.attachment.not_before = context.now.after(BUSY_PAUSE);
            return;
        }
        self.attachment.busy_since = None;
        self.withdraw_claims(context);
        self.fail_writes(
            context,
            &BlockError::Busy {
                holder: holder.to_owned(),
            },
        );
    }

    /// The volume was attached elsewhere: permanently fences the former holder's devices here, and fails their writes.
    fn fence(&mut self, context: &mut DiskContext, current: Epoch) {
        tracing::warn!(group = %self.spec.group, epoch = %current, "fenced: the volume was attached elsewhere");
        let holder = self.attachment.holder;
        self.attachment = Attachment::of(context.config.node.into());
        self.is_guarded = true;
        for device in self.devices.values_mut().filter(|device| device.holder == holder) {
            device.fenced = Some(current);
        }
        self.fail_writes(context, &BlockError::Fenced { current: current.get() });
    }

    /// Notes the volume's salvage generation. A holder from before a salvage is fenced at once, so that a client that
    /// connects later is not fenced with it.
    pub(super) fn note_generation(&mut self, context: &mut DiskContext, generation: u8) {
        if self
            .attachment
            .epoch
            .is_some_and(|epoch| epoch < first_epoch(generation))
        {
            self.fence(context, first_epoch(generation));
        }
    }

    /// Handles the leader's unsolicited notice that this gateway has lost the attachment.
    pub(super) fn take_fencing_notice(&mut self, context: &mut DiskContext, result: &GatewayResult) {
        if let GatewayResult::Failed(BlockError::Fenced { current }) = result
            && self.attachment.epoch.is_some_and(|epoch| epoch.get() < *current)
        {
            self.fence(context, Epoch(*current));
        }
    }

    /// Adopts the control plane's change of the attachment. The leader notifies a former holder elsewhere.
    pub(super) fn attachment_changed(&mut self, context: &mut DiskContext, change: AttachmentChange, epoch: Epoch) {
        if change
            .holder
            .term()
            .is_some_and(|granted| Some(granted) < self.attachment.term())
        {
            return;
        }
        let is_taken_away = change.holder != self.attachment.holder;
        if is_taken_away && self.attachment.epoch.is_some_and(|former| former < epoch) {
            self.fence(context, epoch);
        }
        if change.holder.client().is_some() {
            self.hold_for(context, change.holder);
            self.attachment.epoch = Some(epoch);
        }
    }

    /// Switches the attachment to `holder`, and fails the pending writes of the previous one.
    pub(super) fn hold_for(&mut self, context: &mut DiskContext, holder: Holder) {
        if self.attachment.holder != holder {
            let left = BlockError::Busy {
                holder: holder.to_string(),
            };
            self.fail_writes(context, &left);
            self.attachment = Attachment::of(holder);
        }
    }

    /// A named client has connected, to which the control plane had attached the volume. If the volume has since passed
    /// to another client that is connected here, that one keeps it.
    pub(super) fn admit_named_client(&mut self, context: &mut DiskContext, holder: Holder) {
        if self.attachment.holder == holder || !self.keeps_out(holder) {
            self.hold_for(context, holder);
            self.pump(context);
        }
    }

    /// Whether the current holder is connected, and so excludes `other`. Anonymous clients do not exclude the writer of
    /// a shared volume.
    fn keeps_out(&self, other: Holder) -> bool {
        let holder = self.attachment.holder;
        (self.attachment.is_named() || other.term().is_none())
            && self
                .devices
                .values()
                .any(|device| device.may_write() && device.holder == holder)
    }

    /// Whether a device may write, as far as this gateway can tell.
    pub(super) fn admit_writer(&mut self, context: &mut DiskContext, writer: DeviceId) -> Result<(), BlockError> {
        let Some(device) = self.devices.get(&writer) else {
            return Ok(());
        };
        if let Some(current) = device.fenced {
            return Err(BlockError::Fenced { current: current.get() });
        }
        let (holder, is_admitted_writer, machine) =
            (device.holder, device.is_admitted_writer, device.admission.machine);
        if holder != self.attachment.holder {
            if self.keeps_out(holder) {
                let holder = self.attachment.holder.to_string();
                return Err(BlockError::Busy { holder });
            }
            self.hold_for(context, holder);
        }
        if !self.is_guarded || is_admitted_writer || self.attachment.is_named() {
            return Ok(());
        }
        let peers = self.devices.values_mut();
        let peers: Vec<&mut Device> = peers
            .filter(|device| device.may_write() && device.holder == holder)
            .collect();
        if peers.iter().any(|device| device.is_admitted_writer) {
            let holder = holder.to_string();
            return Err(BlockError::Busy { holder });
        }
        for device in peers {
            device.is_admitted_writer = device.admission.machine == machine;
        }
        Ok(())
    }

    /// Handles the reply to a detach. A refusal by a non-leader or a busy leader is retried, or the next holder would
    /// have to wait for the holder timeout.
    fn detach_reply(&mut self, context: &mut DiskContext, asked: ReplicaId, result: &GatewayResult) {
        match result {
            GatewayResult::NotLeader { leader } => self.note_hint(context, asked, *leader),
            GatewayResult::Retry => {}
            _ => self.attachment.detaching = None,
        }
    }

    /// Releases the attachment once no frontend uses the volume. A client that connects meanwhile attaches again.
    pub(super) fn detach_if_unused(&mut self, context: &mut DiskContext) {
        let is_needed = !self.operations.is_empty() || self.serves_volume();
        if !is_needed && self.attachment.is_named() {
            self.attachment = Attachment::of(context.config.node.into());
        }
        if !is_needed && let Some(epoch) = self.attachment.epoch.take() {
            self.attachment.is_renewal = false;
            self.attachment.detaching = Some(Detaching {
                epoch,
                since: context.now,
                asked: None,
                not_before: context.now,
            });
        }
        let Some(mut detaching) = self.attachment.detaching.take() else {
            return;
        };
        let is_waiting = detaching.asked.is_none();
        if context.now.since(detaching.since) > DETACH_TIMEOUT || (is_waiting && is_needed) {
            return;
        }
        if is_waiting && context.now >= detaching.not_before {
            let epoch = detaching.epoch;
            detaching.asked = self.send(context, GatewayOp::Detach { epoch });
            detaching.not_before = context.now.after(DETACH_PAUSE);
        }
        self.attachment.detaching = Some(detaching);
        context.tallies.gateway_waits(self.spec.group);
    }
}
