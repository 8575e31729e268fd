//! Who may write to a volume. The epoch and its holder are replicated; where the holder is, and whether it lives, only a leader knows.

use bytes::Bytes;
use cairn_api::block::BlockError;
use cairn_api::holder::Holder;
use cairn_api::ids::{DiskId, Epoch, ReplicaId};
use cairn_format::entry::EntryHeader;
use cairn_format::peer::{AttachMode, GatewayResult};
use cairn_format::standing::Standing;
use cairn_format::volume_state::VolumeState;

use super::Group;
use super::apply::Records;
use crate::config::Timing;
use crate::disk::{DiskContext, Origin};
use crate::mutation::mutated;
use crate::time::Timestamp;

pub(super) struct Attachment {
    epoch: Epoch,
    holder: Holder,
    /// The table of persistent reservations, which only frontends interpret.
    reservations: Vec<u8>,
    /// Which connections are out of date ([`super::standing`]).
    standing: Option<Standing>,
    holder_heard: Timestamp,
    /// The gateway through which the holder uses the volume, if it was heard from since this replica leads.
    holder_at: Option<Origin>,
}

impl Attachment {
    pub(super) const fn new(
        epoch: Epoch,
        holder: Holder,
        reservations: Vec<u8>,
        standing: Option<Standing>,
        now: Timestamp,
    ) -> Self {
        Self {
            epoch,
            holder,
            reservations,
            standing,
            holder_heard: now,
            holder_at: None,
        }
    }

    pub(super) const fn epoch(&self) -> Epoch {
        self.epoch
    }

    pub(super) const fn holder(&self) -> Holder {
        self.holder
    }

    pub(super) fn reservations(&self) -> &[u8] {
        &self.reservations
    }

    pub(super) const fn standing(&self) -> Option<Standing> {
        self.standing
    }

    /// The fields that a committed entry may change. Recovery applies entries with the same code, before there is a group.
    pub(super) const fn replicated_mut(&mut self) -> ((&mut Epoch, &mut Holder), Records<'_>) {
        (
            (&mut self.epoch, &mut self.holder),
            (&mut self.reservations, &mut self.standing),
        )
    }

    pub(super) fn install(&mut self, state: &VolumeState) {
        (self.epoch, self.holder, self.standing) = (state.epoch, state.holder, state.standing);
        self.reservations.clone_from(&state.reservations);
    }

    /// A new leader gives the holder a whole timeout to show itself.
    pub(super) const fn begin_leading(&mut self, now: Timestamp) {
        (self.holder_heard, self.holder_at) = (now, None);
    }

    pub(super) const fn hear_holder(&mut self, now: Timestamp) {
        self.holder_heard = now;
    }

    pub(super) fn locate_holder(&mut self, origin: Origin) {
        self.holder_at = Some(origin.unasked());
    }
}

impl Group {
    pub(super) fn keep_alive(&mut self, context: &DiskContext, origin: Origin, epoch: Epoch) {
        if self.is_leader() && epoch == self.attachment.epoch {
            self.attachment.holder_heard = context.now;
            self.attachment.holder_at = Some(origin.unasked());
        }
    }

    pub(super) fn attach(
        &mut self,
        context: &mut DiskContext,
        origin: Origin,
        holder: Holder,
        mode: AttachMode,
        requester: Holder,
    ) {
        if !self.may_propose(context, origin) {
            return;
        }
        if !self.leads_with_all_applied() {
            // Only then is the holder that is known here the one that rules.
            return context.reply(self.spec.group, origin, GatewayResult::Retry);
        }
        let refusal = self.refuse_attachment(context, holder, mode, requester);
        match refusal {
            Some(error) => context.reply(self.spec.group, origin, GatewayResult::Failed(error)),
            None => {
                if mode != AttachMode::Resume && holder.client().is_some() {
                    self.attachment.holder_heard = context.now;
                }
                let header = EntryHeader::Attach {
                    epoch: self.attachment.epoch.next(),
                    holder,
                };
                self.propose(context, origin, &header, Bytes::new());
            }
        }
    }

    /// Why the volume may not pass to `holder`, if so. A client that named itself and holds the volume gives way to itself in a later
    /// generation, alive or not, and never to an earlier one. What was granted already is granted again: its reply was lost.
    ///
    /// Once it is silent, an attach or a detach displaces it, but never the write of a client without a name.
    fn refuse_attachment(
        &self,
        context: &DiskContext,
        holder: Holder,
        mode: AttachMode,
        requester: Holder,
    ) -> Option<BlockError> {
        let is_own = self.attachment.holder == requester || (self.attachment.holder == holder && !holder.is_nobody());
        let [present, asking] = [self.attachment.holder, requester].map(Holder::client);
        let (gives_way, is_outdated) = match (present, asking) {
            (Some(present), Some(asking)) => (present.precedes(asking), asking.precedes(present)),
            _ => (false, false),
        };
        let is_reserved: bool = present.is_some() && asking.is_none() && !holder.is_nobody();
        let fenced = BlockError::Fenced {
            current: self.attachment.epoch.get(),
        };
        match mode {
            AttachMode::Force | AttachMode::Take
                if self.revert().is_some() && !mutated!(context.seeded, AttachesDuringRevert) =>
            {
                Some(BlockError::Busy {
                    holder: self.attachment.holder.to_string(),
                })
            }
            AttachMode::Resume if self.attachment.holder.is_fence() => (!is_own).then_some(fenced),
            _ if self.attachment.holder.is_fence() => (!holder.is_fence()).then(|| BlockError::Busy {
                holder: self.attachment.holder.to_string(),
            }),
            AttachMode::Force => None,
            _ if is_own || gives_way => None,
            AttachMode::Resume => (!mutated!(context.seeded, ResumesAfterTheft)).then_some(fenced),
            AttachMode::Take if is_outdated => Some(fenced),
            AttachMode::Take
                if is_reserved || (!self.attachment.holder.is_nobody() && self.is_holder_alive(context)) =>
            {
                Some(BlockError::Busy {
                    holder: self.attachment.holder.to_string(),
                })
            }
            AttachMode::Take => None,
        }
    }

    fn is_holder_alive(&self, context: &DiskContext) -> bool {
        // Only the catalogue ends a shared attachment, which may have no connection for days.
        self.attachment.holder.term().is_some() || self.is_holder_heard(context)
    }

    /// Whether the holder's last request or keep-alive is within its timeout.
    pub(super) fn is_holder_heard(&self, context: &DiskContext) -> bool {
        let disk: DiskId = match self.attachment.holder_at {
            Some(Origin::Peer(disk, _)) => disk,
            _ => context.config.disk,
        };
        !context.is_overdue(disk, self.attachment.holder_heard, context.config.timing.holder_timeout)
    }

    /// Whether the holder has been silent since this replica leads, and a successor may not have had its chance yet.
    pub(super) fn waits_for_holder(&self, context: &DiskContext) -> bool {
        let timing: &Timing = &context.config.timing;
        !self.attachment.holder.is_nobody()
            && self.attachment.holder_at.is_none()
            && context.now.since(self.catch_up.leading_since()) < timing.holder_timeout + timing.election_timeout()
    }

    pub(super) fn detach(&mut self, context: &mut DiskContext, origin: Origin, epoch: Epoch) {
        if !self.may_propose(context, origin) {
            return;
        }
        if epoch != self.attachment.epoch || self.attachment.holder.may_rewrite() {
            // Another attachment rules by now: there is nothing to give back.
            return context.reply(self.spec.group, origin, GatewayResult::Done);
        }
        let header = EntryHeader::Attach {
            epoch: epoch.next(),
            holder: Holder::NOBODY,
        };
        self.propose(context, origin, &header, Bytes::new());
    }

    /// Tells the gateway through which the volume was used that it was taken away, so that it can tell who was connected then from who
    /// comes later. If the word is lost, it finds out with its next write.
    fn tell_former_holder(&mut self, context: &mut DiskContext, former: Holder, epoch: Epoch) {
        // A leader that has not heard of the holder yet knows where a node with a replica serves its clients.
        let member = || self.members.applied().all().find(|member| former == member.node.into());
        let at_member = || {
            member().map(|member| match member.disk {
                disk if disk == context.config.disk => Origin::Local(0),
                disk => Origin::Peer(disk, 0),
            })
        };
        let gateway = self.attachment.holder_at.or_else(at_member);
        self.attachment.holder_at = None;
        if let Some(gateway) = gateway
            && self.is_leader()
        {
            let fenced = BlockError::Fenced { current: epoch.get() };
            context.reply(self.spec.group, gateway, GatewayResult::Failed(fenced));
        }
    }

    /// An attachment is applied.
    pub(super) fn attached(&mut self, context: &mut DiskContext, holder_before: Holder, epoch: Epoch) {
        tracing::info!(group = %self.spec.group, %epoch, holder = %self.attachment.holder, "attached");
        // A renewal is no sign of life: a holder that hears no reply repeats it for ever.
        if self.attachment.holder != holder_before {
            self.attachment.holder_heard = context.now;
            self.tell_former_holder(context, holder_before, epoch);
        }
    }

    /// Whether leadership may move to `to` at the request of `origin`. It follows the writer: a reader elsewhere does not pull it away
    /// from a live holder.
    pub(super) fn may_attract_leader(&self, context: &DiskContext, origin: Origin, to: ReplicaId) -> bool {
        self.member(to)
            .is_some_and(|member| self.attachment.holder == member.node.into())
            || self.attachment.holder_at == Some(origin.unasked())
            || self.attachment.holder.is_nobody()
            || !self.is_holder_alive(context)
    }
}
