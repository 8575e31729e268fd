//! Who may write to a volume. The epoch and its holder are replicated; where the holder is, and whether it lives, only a leader knows.

use cairn_api::block::BlockError;
use cairn_api::history::Revert;
use cairn_api::holder::Holder;
use cairn_api::ids::{DiskId, Epoch};
use cairn_format::entry::EntryHeader;
use cairn_format::peer::AttachMode;
use cairn_format::standing::Standing;
use cairn_format::volume_state::VolumeState;

use super::apply::Records;
use crate::config::Timing;
use crate::disk::{DiskContext, Origin};
use crate::event::Member;
use crate::membership::Membership;
use crate::mutation::mutated;
use crate::time::Timestamp;

pub(crate) struct Attachment {
    epoch: Epoch,
    holder: Holder,
    /// The table of persistent reservations, which only frontends interpret.
    reservations: Vec<u8>,
    /// The volume's last deletion and rewrite, which make older connections stale ([`super::standing`]).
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

    pub(crate) const fn holder(&self) -> Holder {
        self.holder
    }

    pub(super) fn reservations(&self) -> &[u8] {
        &self.reservations
    }

    pub(super) const fn standing(&self) -> Option<Standing> {
        self.standing
    }

    pub(super) fn revert(&self) -> Option<Revert> {
        self.holder.revert()
    }

    /// The error for a writer whose epoch is stale.
    pub(super) const fn fenced(&self) -> BlockError {
        BlockError::Fenced {
            current: self.epoch.get(),
        }
    }

    /// The log entry that attaches the volume to `holder`, under the next epoch.
    pub(super) fn pass_to(&self, holder: Holder) -> EntryHeader {
        let epoch: Epoch = self.epoch.next();
        EntryHeader::Attach { epoch, holder }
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

    /// Restarts the holder timeout, since a new leader has not heard from the holder yet.
    pub(super) const fn begin_leading(&mut self, now: Timestamp) {
        (self.holder_heard, self.holder_at) = (now, None);
    }

    pub(super) const fn hear_holder(&mut self, now: Timestamp) {
        self.holder_heard = now;
    }

    pub(super) fn locate_holder(&mut self, origin: Origin) {
        self.holder_at = Some(origin.unasked());
    }

    pub(super) fn keep_alive(&mut self, now: Timestamp, origin: Origin, epoch: Epoch) {
        if epoch == self.epoch {
            (self.holder_heard, self.holder_at) = (now, Some(origin.unasked()));
        }
    }

    /// The entry to propose for an attachment, or why that is refused.
    pub(super) fn attach(
        &mut self,
        context: &DiskContext,
        holder: Holder,
        mode: AttachMode,
        requester: Holder,
    ) -> Result<EntryHeader, BlockError> {
        if let Some(error) = self.refuse(context, holder, mode, requester) {
            return Err(error);
        }
        if mode != AttachMode::Resume && holder.client().is_some() {
            self.holder_heard = context.now;
        }
        Ok(self.pass_to(holder))
    }

    /// Why the volume may not be attached to `holder`, if so. A named client is displaced by its own later generation,
    /// alive or not, and never by an earlier one. A repeated request is granted again, since its reply was lost.
    ///
    /// Once a named holder has timed out, an explicit attach or detach displaces it, but an anonymous write never does.
    fn refuse(&self, context: &DiskContext, holder: Holder, mode: AttachMode, requester: Holder) -> Option<BlockError> {
        let is_own = self.holder == requester || (self.holder == holder && !holder.is_nobody());
        let [present, asking] = [self.holder, requester].map(Holder::client);
        let (is_newer_generation, is_outdated) = match (present, asking) {
            (Some(present), Some(asking)) => (present.precedes(asking), asking.precedes(present)),
            _ => (false, false),
        };
        let is_reserved: bool = present.is_some() && asking.is_none() && !holder.is_nobody();
        let fenced: BlockError = self.fenced();
        let busy = || BlockError::Busy {
            holder: self.holder.to_string(),
        };
        match mode {
            AttachMode::Force | AttachMode::Take
                if self.revert().is_some() && !mutated!(context.seeded, AttachesDuringRevert) =>
            {
                Some(busy())
            }
            AttachMode::Resume if self.holder.is_fence() => (!is_own).then_some(fenced),
            _ if self.holder.is_fence() => (!holder.is_fence()).then(busy),
            AttachMode::Force => None,
            _ if is_own || is_newer_generation => None,
            AttachMode::Resume => (!mutated!(context.seeded, ResumesAfterTheft)).then_some(fenced),
            AttachMode::Take if is_outdated => Some(fenced),
            AttachMode::Take if is_reserved || (!self.holder.is_nobody() && self.is_holder_alive(context)) => {
                Some(busy())
            }
            AttachMode::Take => None,
        }
    }

    fn is_holder_alive(&self, context: &DiskContext) -> bool {
        // Only the catalogue ends a shared attachment, which may have no connection for days.
        self.holder.term().is_some() || self.is_holder_heard(context)
    }

    /// Whether the holder's last request or keep-alive is within its timeout.
    pub(super) fn is_holder_heard(&self, context: &DiskContext) -> bool {
        let disk: DiskId = match self.holder_at {
            Some(Origin::Peer(disk, _)) => disk,
            _ => context.config.disk,
        };
        !context.is_overdue(disk, self.holder_heard, context.config.timing.holder_timeout)
    }

    /// Whether this leader has not heard from the holder yet, and a new holder may not have had time to take over.
    pub(super) fn waits_for_holder(&self, context: &DiskContext, leading_since: Timestamp) -> bool {
        let timing: &Timing = &context.config.timing;
        !self.holder.is_nobody()
            && self.holder_at.is_none()
            && context.now.since(leading_since) < timing.holder_timeout + timing.election_timeout()
    }

    /// The log entry that detaches the volume. `None` if the attachment with this epoch has already ended.
    pub(super) fn detach(&self, epoch: Epoch) -> Option<EntryHeader> {
        (epoch == self.epoch && !self.holder.may_rewrite()).then(|| self.pass_to(Holder::NOBODY))
    }

    /// Notes that an attach entry was applied. Returns the gateway of the `former` holder, if that has lost the volume.
    /// The leader notifies it, so that it fences only the clients connected at that moment. If the notice is lost, the
    /// gateway finds out with its next write.
    pub(super) fn attached(&mut self, context: &DiskContext, members: &Membership, former: Holder) -> Option<Origin> {
        // A renewal does not prove the holder alive: one that receives no replies repeats it forever.
        if self.holder == former {
            return None;
        }
        self.holder_heard = context.now;
        // If the holder's gateway is unknown and its node has a replica, the gateway is on that replica's disk.
        let member = || members.all().find(|member| former == member.node.into());
        self.holder_at.take().or_else(|| match member()?.disk {
            disk if disk == context.config.disk => Some(Origin::Local(0)),
            disk => Some(Origin::Peer(disk, 0)),
        })
    }

    /// Whether leadership may move to `to` at the request of `origin`. It follows the writer: a reader elsewhere does not pull it away
    /// from a live holder.
    pub(super) fn may_attract_leader(&self, context: &DiskContext, origin: Origin, to: Option<&Member>) -> bool {
        to.is_some_and(|member| self.holder == member.node.into())
            || self.holder_at == Some(origin.unasked())
            || self.holder.is_nobody()
            || !self.is_holder_alive(context)
    }
}
