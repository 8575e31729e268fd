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

/// How long a first write waits for a holder that may be gone, beyond the time after which it counts as gone.
pub(super) const BUSY_GRACE: Duration = Duration::from_secs(1);
/// The pause between attempts to take a volume that another node holds.
const BUSY_PAUSE: Duration = Duration::from_millis(500);
/// How long giving back is tried: then the others wait until this holder counts as gone.
const DETACH_TIMEOUT: Duration = Duration::from_secs(2);
/// The pause between attempts to give back. A member may refuse in the same turn, if it is of this core: without a pause the two
/// would go on for ever.
const DETACH_PAUSE: Duration = Duration::from_millis(20);

/// An attachment that nobody needs any more.
#[derive(Clone, Copy, Debug)]
struct GivingBack {
    epoch: Epoch,
    since: Timestamp,
    asked: Option<SentRequest>,
    /// Nobody is asked before.
    not_before: Timestamp,
}

/// The gateway's hold on the volume.
#[derive(Debug)]
pub(super) struct Attachment {
    /// For whom the volume is held, or would be.
    holder: Holder,
    epoch: Option<Epoch>,
    /// It was held and nobody is known to have taken it: taking it again is a renewal.
    is_renewal: bool,
    /// The request for it that is under way.
    asked: Option<SentRequest>,
    /// The connection on whose behalf it was last asked for, unless that was a renewal.
    asked_for: Option<Opened>,
    giving_back: Option<GivingBack>,
    /// Since when another node's hold has been in the way.
    busy_since: Option<Timestamp>,
    not_before: Timestamp,
}

impl Attachment {
    /// For `holder`, who does not have the volume yet.
    pub(super) fn of(holder: Holder) -> Self {
        Self {
            holder,
            epoch: None,
            // What was handed to a client can only be renewed.
            is_renewal: holder.client().is_some(),
            asked: None,
            asked_for: None,
            giving_back: None,
            busy_since: None,
            not_before: Timestamp::default(),
        }
    }

    /// Whether it was handed to a client, which may come back for it.
    pub(super) fn is_named(&self) -> bool {
        self.holder.client().is_some()
    }

    /// The term that it is held for, if the volume is shared.
    pub(super) fn term(&self) -> Option<u64> {
        self.holder.term()
    }

    pub(super) fn epoch(&self) -> Option<Epoch> {
        self.epoch
    }

    /// Whether this gateway has had the volume, and has neither lost it nor given it back since: as far as it knows.
    pub(super) const fn was_granted(&self) -> bool {
        self.is_renewal
    }

    /// The request for it that is under way.
    pub(super) const fn asked(&self) -> Option<SentRequest> {
        self.asked
    }

    pub(super) fn is_detached(&self) -> bool {
        self.epoch.is_none() && self.giving_back.is_none()
    }

    pub(super) fn is_reply(&self, request: u64) -> bool {
        let giving_back = self.giving_back.and_then(|giving_back| giving_back.asked);
        [self.asked, giving_back]
            .iter()
            .flatten()
            .any(|asked| asked.request == request)
    }

    /// A write under the present epoch is in doubt, or a request for the attachment is: take it anew.
    pub(super) fn doubt(&mut self) {
        self.is_renewal |= self.epoch.take().is_some();
        self.asked = None;
    }

    pub(super) fn link_lost(&mut self, lost: DiskId) {
        if self.asked.is_some_and(|asked| asked.disk == lost) {
            self.asked = None;
        }
        if let Some(giving_back) = &mut self.giving_back {
            giving_back.asked.take_if(|asked| asked.disk == lost);
        }
    }

    /// When to go on with giving it back.
    pub(super) fn next_deadline(&self) -> Option<Timestamp> {
        let waits = self.giving_back.filter(|giving_back| giving_back.asked.is_none());
        waits.map(|giving_back| giving_back.not_before)
    }
}

impl Part {
    pub(super) fn is_write(&self) -> bool {
        matches!(&self.piece, PartKind::Blocks(piece) if piece.is_write())
    }

    /// Whether it may be sent only while this node holds the volume.
    pub(super) fn needs_attachment(&self, seeded: Seeded) -> bool {
        let is_edge = self.is_edge && !mutated!(seeded, EdgesBeforeAttachment);
        is_edge || self.is_write()
    }
}

impl Gateway {
    /// Asks for the attachment unless that is under way.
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
        if let Some(giving_back) = &mut self.attachment.giving_back
            && let Some(asked) = giving_back.asked.take_if(|asked| asked.request == request)
        {
            return self.given_back(context, asked.to, &result);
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

    /// Another node holds the volume and is alive: wait as long as it could be gone, then give up.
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

    /// The volume has passed to somebody else: those who had it here may not write any more, now or later.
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

    /// The volume is in this generation by now. Who had it before a salvage is fenced at once, so that a client that connects later is
    /// not fenced with them.
    pub(super) fn note_generation(&mut self, context: &mut DiskContext, generation: u8) {
        if self
            .attachment
            .epoch
            .is_some_and(|epoch| epoch < first_epoch(generation))
        {
            self.fence(context, first_epoch(generation));
        }
    }

    /// What the leader says without having been asked: the volume was taken away from here.
    pub(super) fn told(&mut self, context: &mut DiskContext, result: &GatewayResult) {
        if let GatewayResult::Failed(BlockError::Fenced { current }) = result
            && self.attachment.epoch.is_some_and(|epoch| epoch.get() < *current)
        {
            self.fence(context, Epoch(*current));
        }
    }

    /// The control plane has handed the volume over, through this gateway. Whoever had it elsewhere is told by the leader.
    pub(super) fn handed(&mut self, context: &mut DiskContext, change: AttachmentChange, epoch: Epoch) {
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

    /// The volume is held for `holder` from here on, and what others have under way is given up.
    pub(super) fn hold_for(&mut self, context: &mut DiskContext, holder: Holder) {
        if self.attachment.holder != holder {
            let left = BlockError::Busy {
                holder: holder.to_string(),
            };
            self.fail_writes(context, &left);
            self.attachment = Attachment::of(holder);
        }
    }

    /// A client that named itself is connected. It was let in because the volume is its own; should somebody else have been given it
    /// since, and be here already, then that one keeps it.
    pub(super) fn welcome(&mut self, context: &mut DiskContext, holder: Holder) {
        if self.attachment.holder == holder || !self.keeps_out(holder) {
            self.hold_for(context, holder);
            self.pump(context);
        }
    }

    /// Whether somebody is connected for whom the volume is held. Anonymous clients do not keep out the writer of a shared volume.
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
        let (holder, is_seated, machine) = (device.holder, device.is_seated, device.admission.machine);
        if holder != self.attachment.holder {
            if self.keeps_out(holder) {
                let holder = self.attachment.holder.to_string();
                return Err(BlockError::Busy { holder });
            }
            self.hold_for(context, holder);
        }
        if !self.is_guarded || is_seated || self.attachment.is_named() {
            return Ok(());
        }
        let peers = self.devices.values_mut();
        let peers: Vec<&mut Device> = peers
            .filter(|device| device.may_write() && device.holder == holder)
            .collect();
        if peers.iter().any(|device| device.is_seated) {
            let holder = holder.to_string();
            return Err(BlockError::Busy { holder });
        }
        for device in peers {
            device.is_seated = device.admission.machine == machine;
        }
        Ok(())
    }

    /// Whether the attachment was given back: what a member refuses that leads no more, or not yet, is offered again, or the
    /// next holder would wait until this one counts as dead.
    fn given_back(&mut self, context: &mut DiskContext, asked: ReplicaId, result: &GatewayResult) {
        match result {
            GatewayResult::NotLeader { leader } => self.note_hint(context, asked, *leader),
            GatewayResult::Retry => {}
            _ => self.attachment.giving_back = None,
        }
    }

    /// Gives the attachment back once no frontend is left. Whoever comes meanwhile takes it anew.
    pub(super) fn detach_if_unused(&mut self, context: &mut DiskContext) {
        let is_needed = !self.operations.is_empty() || self.serves_volume();
        if !is_needed && self.attachment.is_named() {
            self.attachment = Attachment::of(context.config.node.into());
        }
        if !is_needed && let Some(epoch) = self.attachment.epoch.take() {
            self.attachment.is_renewal = false;
            self.attachment.giving_back = Some(GivingBack {
                epoch,
                since: context.now,
                asked: None,
                not_before: context.now,
            });
        }
        let Some(mut giving_back) = self.attachment.giving_back.take() else {
            return;
        };
        let is_waiting = giving_back.asked.is_none();
        if context.now.since(giving_back.since) > DETACH_TIMEOUT || (is_waiting && is_needed) {
            return;
        }
        if is_waiting && context.now >= giving_back.not_before {
            let epoch = giving_back.epoch;
            giving_back.asked = self.send(context, GatewayOp::Detach { epoch });
            giving_back.not_before = context.now.after(DETACH_PAUSE);
        }
        self.attachment.giving_back = Some(giving_back);
        context.tallies.gateway_waits(self.spec.group);
    }
}
