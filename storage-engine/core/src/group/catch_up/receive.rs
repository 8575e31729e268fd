//! The receiving side of state transfer: takes offers, and begins and ends transfers. [`super::pull`] fetches the state.

use std::time::Duration;

use cairn_api::ids::{DiskId, GroupId, LogIndex};
use cairn_format::entry::EntryId;
use cairn_format::peer::{CatchUpOffer, CatchUpRequest, Urgency};
use cairn_format::transfer::{CHECKPOINTED, Transfer};
use cairn_format::volume_state::VolumeState;

use super::super::Group;
use super::batch::Batches;
use super::flow::RoundTrip;
use super::install::snapshot_message;
use super::renew::may_renew;
use crate::disk::DiskContext;
use crate::event::CatchUpStatus;
use crate::log::Record;
use crate::time::Timestamp;

/// What a block takes at most in a map.
const SLOT_BYTES: u64 = 16;
/// What an answer takes on the disk as a rule: its data, and headers.
pub(crate) const REPLY_ROOM_BLOCKS: u64 = 256 + 64;
/// A transfer without a leader for so long gives its reservation and its turn to others. What it has staged stays.
const SILENCE_MAX: Duration = Duration::from_secs(30);

/// A request whose replies are awaited. Its address is that of the next one.
pub(super) struct OpenRequest {
    pub(super) request: CatchUpRequest,
    pub(super) sent_at: Timestamp,
}

/// The part of a transfer that does not outlive the process. The rest is in the map.
pub(crate) struct Receiver {
    /// The last offer of this state, and the disk that it came from.
    pub(super) offer: CatchUpOffer,
    pub(super) source: DiskId,
    /// When the last offer or reply came.
    pub(super) heard: Timestamp,
    /// The sender has it no more: the next offer will be of another one.
    pub(super) is_gone: bool,
    /// Ask for all data next: something that the sender took for known is not here.
    pub(super) in_full: bool,
    pub(super) asked: Option<OpenRequest>,
    /// The number of the last stream.
    pub(super) stream_last: u64,
    pub(super) round_trip: RoundTrip,
    /// As the last reply said.
    pub(super) urgency: Urgency,
    pub(super) batches: Batches,
    /// A durable checkpoint has all blocks of the state.
    pub(super) is_stored: bool,
    /// Bytes of data that came.
    pub(super) bytes: u64,
}

impl Group {
    /// How far the transfer is, for people.
    pub(in crate::group) fn transfer_status(&self) -> Option<CatchUpStatus> {
        let (receiver, transfer): (&Receiver, &Transfer) = self.catch_up.receiver.as_ref().zip(self.map.transfer())?;
        let size_blocks: u64 = receiver.offer.state.size_blocks.max(1);
        Some(CatchUpStatus {
            mark: transfer.staged.mark,
            bytes: receiver.bytes,
            staged_blocks: transfer.staged_blocks,
            blocks: receiver.offer.blocks,
            permille: u16::try_from(transfer.staged.end.min(size_blocks) * 1000 / size_blocks).unwrap_or(1000),
        })
    }

    /// A leader offers a state to this replica.
    pub(crate) fn offered(&mut self, context: &mut DiskContext, disk: DiskId, mut offer: CatchUpOffer) {
        let is_cut: bool = offer.state.size_blocks == 0;
        let is_own = offer.to == self.replica && is_cut == self.is_external() && self.hears(offer.from, disk);
        if !is_own || offer.term.get() < self.term() || self.is_leader() || self.is_installing() {
            return;
        }
        let state = &offer.state;
        let joins_behind_cut: bool = is_cut && self.replica > state.replica_last;
        if !state.has_member(self.replica) && !joins_behind_cut {
            tracing::debug!(group = %self.spec.group, mark = %state.index, "a state of before this replica was a member");
            return;
        }
        if self.needs_no(state.last()) {
            // raft-rs tells the leader how far the log goes: it restores nothing.
            return self.step_raft(snapshot_message(&offer));
        }
        if !self.prepare_for_changes(context, &mut offer) {
            return;
        }
        let state: &VolumeState = &offer.state;
        if !self.is_staging()
            && self.transfers().is_to_renew(context, &offer)
            && may_renew(&mut self.witnessing, context, &offer)
        {
            self.catch_up.renewal = Some(offer);
            return;
        }
        match &mut self.catch_up.receiver {
            Some(receiver) if receiver.offer.state.last() == state.last() => {
                if offer.term >= receiver.offer.term {
                    receiver.asked.take_if(|_| receiver.source != disk);
                    receiver.in_full &= offer.mirrored.is_none();
                    (receiver.offer, receiver.source, receiver.is_gone) = (offer, disk, false);
                    receiver.heard = context.now;
                    self.admission.lacks_nothing(context, self.spec.group);
                }
            }
            Some(receiver) if (receiver.offer.term, receiver.offer.state.index) > (offer.term, state.index) => return,
            _ => self.begin_receiving(context, disk, offer),
        }
        self.catch_up.renewal = self
            .transfers()
            .renewal_in_place(context)
            .filter(|offer| may_renew(&mut self.witnessing, context, offer));
        self.transfers().ask_next(context);
    }

    /// A witness offers only the changes since its mirrored entry, so the replica must have applied that, and nothing of another state.
    /// Returns whether the offer can be taken, and completes its count of blocks.
    fn prepare_for_changes(&mut self, context: &mut DiskContext, offer: &mut CatchUpOffer) -> bool {
        let Some(mirrored) = offer.mirrored else { return true };
        if self.applied.index() < mirrored.index.get() && self.needs_no(mirrored) {
            self.node.raft.raft_log.commit_to(mirrored.index.get());
            self.drive(context);
        }
        if self.applied.index() < mirrored.index.get() {
            return false;
        }
        if !self.map.may_stage_changes(&offer.state) {
            self.transfers().abandon_transfer(context);
            return false;
        }
        let staged_blocks: u64 = self.map.transfer().map_or(0, |transfer| transfer.staged_blocks);
        offer.blocks += self.map.lasting_blocks().saturating_sub(staged_blocks);
        true
    }

    /// Whether the log leads to the state that ends with this entry.
    fn needs_no(&self, EntryId { index, term }: EntryId) -> bool {
        let log = &self.node.raft.raft_log;
        index.get() <= log.committed || log.match_term(index.get(), term.get())
    }

    /// Whether no committed entry waits to change the map.
    pub(super) fn is_map_at_rest(&self) -> bool {
        self.is_external() || self.node.raft.raft_log.committed == self.applied.index()
    }

    /// If it cannot begin now, the leader repeats the offer.
    fn begin_receiving(&mut self, context: &mut DiskContext, source: DiskId, offer: CatchUpOffer) {
        let (group, have, state): (GroupId, LogIndex, &VolumeState) =
            (self.spec.group, LogIndex(self.applied.index()), &offer.state);
        if self.map.is_rolling_back() || !self.is_map_at_rest() {
            return;
        }
        self.transfers().drop_mark();
        if !self.map.may_stage(have, state) || state.size_blocks < self.map.size_blocks() {
            tracing::warn!(%group, mark = %state.index, "the offered state does not follow from what the block map has");
            return self.transfers().abandon_transfer(context);
        }
        let Some(held_blocks) = self.transfers().admit_transfer(context, &offer) else {
            return;
        };
        // A returning replica has most of the map already, and must not wait for hours behind a rebuild.
        let own_blocks: u64 = self.map.lasting_blocks() * u64::from(have.get() > super::super::BASE);
        if !context.catch_up.may_begin(
            group,
            offer.blocks.saturating_sub(own_blocks).saturating_mul(SLOT_BYTES),
            context.config.limits.map_bytes_max,
        ) {
            return;
        }
        tracing::info!(%group, mark = %state.index, %have, from = %offer.from, "the log is too far behind: receiving the leader's state");
        let has_blocks: bool = !self.is_external() && !state.is_witness(self.replica);
        if has_blocks && self.map.transfer_target() != Some(state.last()) {
            self.catch_up.is_crowded_out &= self.map.transfer().is_some();
            self.map.begin_transfer(have, state, held_blocks);
            context.log.push(Record::StageBegin {
                group,
                mark: state.index,
                term: CHECKPOINTED,
                have,
            });
        }
        context
            .checkpoint_needs
            .request_if(self.map.transfer().and_then(Transfer::completed).is_some());
        self.admission.lacks_nothing(context, self.spec.group);
        self.catch_up.receiver = Some(Receiver {
            offer,
            source,
            heard: context.now,
            is_gone: false,
            in_full: false,
            asked: None,
            stream_last: context.now.as_nanos(),
            round_trip: RoundTrip::default(),
            urgency: Urgency::Normal,
            batches: Batches::default(),
            is_stored: !has_blocks,
            bytes: 0,
        });
        self.catch_up.book_transfer(context, self.spec.group, &self.map);
    }

    /// Time passes: what was asked for and did not come is asked for again.
    pub(in crate::group) fn tick_receiver(&mut self, context: &mut DiskContext) {
        if !self.is_staging() {
            return;
        }
        if self.map.transfer_target().is_some_and(|target| self.needs_no(target)) {
            self.transfers().abandon_transfer(context);
        }
        self.catch_up
            .receiver
            .take_if(|receiver| context.is_overdue(receiver.source, receiver.heard, SILENCE_MAX));
        self.catch_up.book_transfer(context, self.spec.group, &self.map);
        self.transfers().ask_next(context);
    }

    /// Whether it pulls a state from a leader.
    pub(crate) const fn is_receiving(&self) -> bool {
        self.catch_up.receiver.is_some()
    }
}
