//! The receiving side of state transfer: takes offers, and begins and ends transfers. [`super::pull`] fetches the state.

use std::time::Duration;

use cairn_api::ids::{DiskId, GroupId, LogIndex};

use cairn_format::peer::{CatchUpOffer, CatchUpRequest, Urgency};
use cairn_format::transfer::{CHECKPOINTED, Transfer};
use cairn_format::volume_state::VolumeState;

use super::batch::Batches;
use super::flow::RoundTrip;
use super::{CatchUp, Transfers};
use crate::map::BlockMap;

use crate::disk::DiskContext;
use crate::event::CatchUpStatus;
use crate::log::Record;
use crate::time::Timestamp;

/// The most memory that one block takes in a block map.
const SLOT_BYTES: u64 = 16;
/// The typical disk space of one reply of a state transfer, in blocks: its data and its headers.
pub(crate) const REPLY_SPACE_BLOCKS: u64 = 256 + 64;
/// After this long without a leader, a transfer releases its reserved space and its turn. Its received data stays.
const SILENCE_MAX: Duration = Duration::from_secs(30);

/// The state transfer request in flight. Its address advances to that of the next expected reply.
pub(super) struct OpenRequest {
    pub(super) request: CatchUpRequest,
    pub(super) sent_at: Timestamp,
}

/// The in-memory state of an incoming state transfer. What must survive a restart is in the block map.
pub(crate) struct Receiver {
    /// The latest offer of the state that is being received. `source` is the disk that sent it.
    pub(super) offer: CatchUpOffer,
    pub(super) source: DiskId,
    /// When the last offer or reply came.
    pub(super) heard: Timestamp,
    /// The sender has dropped this state, so the next offer will be of another one.
    pub(super) is_gone: bool,
    /// Whether the next request asks for all data, because a block that the sender left out is missing here.
    pub(super) in_full: bool,
    pub(super) asked: Option<OpenRequest>,
    /// The id of the last stream that was requested.
    pub(super) stream_last: u64,
    pub(super) round_trip: RoundTrip,
    /// How urgent the transfer is, according to the sender's last reply.
    pub(super) urgency: Urgency,
    pub(super) batches: Batches,
    /// A durable checkpoint has a transfer over the replica's own state.
    pub(super) is_checkpointed: bool,
    /// A durable checkpoint has all blocks of the state.
    pub(super) is_stored: bool,
    /// The bytes of data received so far.
    pub(super) bytes: u64,
}

impl CatchUp {
    /// The progress of the incoming state transfer, for status output.
    pub(in crate::group) fn transfer_status(&self, map: &BlockMap) -> Option<CatchUpStatus> {
        let (receiver, transfer): (&Receiver, &Transfer) = self.receiver.as_ref().zip(map.transfer())?;
        let size_blocks: u64 = receiver.offer.state.size_blocks.max(1);
        Some(CatchUpStatus {
            mark: transfer.staged.mark,
            bytes: receiver.bytes,
            staged_blocks: transfer.staged_blocks,
            blocks: receiver.offer.blocks,
            permille: u16::try_from(transfer.staged.end.min(size_blocks) * 1000 / size_blocks).unwrap_or(1000),
        })
    }
}

impl Transfers<'_> {
    /// Whether a witness's changes can be staged. If so, adds the blocks that the replica has to the offer's count.
    pub(super) fn admit_changes(&mut self, context: &mut DiskContext, offer: &mut CatchUpOffer) -> bool {
        if !self.map.may_stage_changes(&offer.state) {
            self.abandon_transfer(context);
            return false;
        }
        let staged_blocks: u64 = self.map.transfer().map_or(0, |transfer| transfer.staged_blocks);
        offer.blocks += self.map.lasting_blocks().saturating_sub(staged_blocks);
        true
    }

    /// Whether a witness's changes complete a map that is being renewed in place. They replace blocks as they come, so
    /// the transfer keeps its charge.
    pub(super) fn admit_completion(&self, mirrored: LogIndex, offer: &mut CatchUpOffer) -> bool {
        let held_blocks: u64 = self.map.transfer().map_or(0, |transfer| transfer.held_blocks);
        offer.blocks = offer.blocks.max(held_blocks);
        let mut taken = self.catch_up.receiver.iter().map(|receiver| &receiver.offer);
        let is_taken: bool = taken.any(|own| own.mirrored.is_some() && own.state.last() == offer.state.last());
        self.catch_up.floor.is_some() && (is_taken || self.map.may_complete(mirrored, &offer.state))
    }

    /// Continues the transfer of the offered state, or begins it. `have` is the applied index, unless entries wait to change the map.
    /// Returns `false` if the offer is older than the one that is being received.
    pub(super) fn take_offer(
        &mut self,
        context: &mut DiskContext,
        disk: DiskId,
        offer: CatchUpOffer,
        have: Option<LogIndex>,
    ) -> bool {
        let state: &VolumeState = &offer.state;
        match &mut self.catch_up.receiver {
            Some(receiver) if receiver.offer.state.last() == state.last() => {
                if offer.term >= receiver.offer.term {
                    receiver.asked.take_if(|_| receiver.source != disk);
                    receiver.in_full &= offer.mirrored.is_none();
                    (receiver.offer, receiver.source, receiver.is_gone) = (offer, disk, false);
                    receiver.heard = context.now;
                    if !self.catch_up.is_crowded_out {
                        self.admission.lacks_nothing(context, self.spec.group);
                    }
                }
            }
            Some(receiver) if (receiver.offer.term, receiver.offer.state.index) > (offer.term, state.index) => {
                return false;
            }
            _ => self.begin_receiving(context, disk, offer, have),
        }
        true
    }

    /// Stops receiving from a leader that has timed out, and repeats requests that may have been lost.
    pub(super) fn tick(&mut self, context: &mut DiskContext) {
        self.catch_up
            .receiver
            .take_if(|receiver| context.is_overdue(receiver.source, receiver.heard, SILENCE_MAX));
        self.book(context);
        self.ask_next(context);
    }

    /// Starts receiving an offered state. If that is not possible yet, the leader will repeat the offer.
    fn begin_receiving(
        &mut self,
        context: &mut DiskContext,
        source: DiskId,
        offer: CatchUpOffer,
        have: Option<LogIndex>,
    ) {
        let (group, state): (GroupId, &VolumeState) = (self.spec.group, &offer.state);
        let Some(have) = have.filter(|_| !self.map.is_rolling_back()) else {
            return;
        };
        self.drop_mark();
        if !self.map.may_stage(have, state) || state.size_blocks < self.map.size_blocks() {
            tracing::warn!(%group, mark = %state.index, "the offered state does not follow from what the block map has");
            if !self.catch_up.is_irreplaceable() {
                self.abandon_transfer(context);
            }
            return;
        }
        let Some(held_blocks) = self.admit_transfer(context, &offer) else {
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
        let has_blocks: bool = !self.spec.is_external() && !state.is_witness(offer.to);
        if has_blocks && self.map.transfer_target() != Some(state.last()) {
            self.catch_up.is_crowded_out &= self.map.transfer().is_some();
            self.map.begin_transfer(have, state, held_blocks);
            context.log.push(Record::StageBegin {
                group,
                mark: state.index,
                term: CHECKPOINTED,
                have,
            });
        } else if has_blocks {
            // A restart may have found the snapshots of a discarded state.
            self.map.delete_others(have.get() + 1, &state.snapshots);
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
            is_checkpointed: false,
            is_stored: !has_blocks,
            bytes: 0,
        });
        self.book(context);
    }
}
