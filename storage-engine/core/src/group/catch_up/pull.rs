//! The receiver's window in a state transfer: grants replies as far as its buffers, its free space and its limits allow, and takes them
//! in address order.
//!
//! The window covers what is in flight and what waits to be staged. A reply that is out of order, or cannot be stored, ends the stream,
//! and the next grant starts another one. Until the leader has announced streams on the present link, it is asked for one reply
//! at a time.

use std::time::Duration;

use cairn_api::ids::{DiskId, LogIndex};
use cairn_api::units::{BLOCK_BYTES, Lba};
use cairn_format::peer::{
    CatchUpOutcome, CatchUpReply, CatchUpRequest, KeptSlots, PeerMessage, SlotMask, StreamGrant, Urgency,
};
use cairn_format::portion::{Portion, Row};
use cairn_format::transfer::{END, Prefix, Transfer};
use cairn_format::volume_state::VolumeState;

use super::Transfers;
use super::batch::Extent;
use super::flow::{REPLY_BYTES_MIN, reply_cost};
use super::receive::{OpenRequest, REPLY_SPACE_BLOCKS, Receiver};
use crate::disk::DiskContext;
use crate::event::Report;
use crate::map::{LEAF_SLOTS, StagedRow};
use crate::mutation::mutated;

/// Under the administrator's rate limit, or the adaptive throttle, the window covers this much time at that rate. A
/// larger one would cause bursts.
const LIMITED_SPAN: Duration = Duration::from_millis(20);
const THROTTLED_SPAN: Duration = Duration::from_millis(5);

impl Receiver {
    /// Whether the transfer yields to local clients. A voter's does not, since writes may be waiting for it.
    fn is_throttled(&self) -> bool {
        self.urgency == Urgency::Normal
            && self
                .offer
                .state
                .learners
                .iter()
                .any(|learner| learner.replica == self.offer.to)
    }

    /// The administrator's limit on this transfer in bytes per second; 0 for none.
    fn rate_limit(&self, context: &DiskContext) -> u64 {
        if self.urgency == Urgency::Needed {
            0
        } else {
            context.config.limits.catch_up_rate
        }
    }

    /// The request for the next range of the state, with an empty window; `None` if nothing is to be asked.
    fn request(&mut self, context: &DiskContext, transfer: &Transfer) -> Option<CatchUpRequest> {
        let at: u64 = Some(self.batches.end().unwrap_or(transfer.staged.end)).filter(|at| *at != END)?;
        let known: Prefix = transfer
            .earlier
            .into_iter()
            .find(|earlier| at < earlier.end && !self.in_full)
            .unwrap_or(Prefix {
                end: (at / LEAF_SLOTS + 1) * LEAF_SLOTS,
                ..Prefix::default()
            });
        // Only a stream stops where the map's age changes, and nothing would show that changes were left out after that.
        if self.offer.mirrored.is_some() && known.end != END && !context.links.serves_streams(self.source) {
            return None;
        }
        self.stream_last += 1;
        Some(CatchUpRequest {
            group: self.offer.group,
            mark: transfer.staged.mark,
            mark_term: transfer.term,
            have: LogIndex(known.mark.get() + u64::from(mutated!(context.seeded, KeepsWhatItHasNot)) * 64),
            filled_blocks: known.filled_blocks,
            at: Lba(at),
            stream: context.links.serves_streams(self.source).then_some(StreamGrant {
                id: self.stream_last,
                received_bytes: 0,
                limit_bytes: 0,
                end: known.end,
                is_incremental: known.mark == transfer.have,
                is_rate_limited: false,
            }),
        })
    }

    /// The bytes that the sender may have in flight now. If a rate limit makes that 0, the group is resumed later.
    fn open_bytes(&self, context: &mut DiskContext) -> u64 {
        let limit: u64 = self.rate_limit(context);
        if limit != 0 && !context.catch_up.admits(self.offer.group, context.now) {
            return 0;
        }
        if context.log.free_blocks() < REPLY_SPACE_BLOCKS
            || (self.is_throttled() && !context.throttle.admits(self.offer.group, context.now))
        {
            return 0;
        }
        let has_clients: bool = self.is_throttled() && context.throttle.has_clients(context.now);
        let bounds: [Option<u64>; 5] = [
            Some(context.window_bytes_max().min(context.config.limits.receive_bytes_max) as u64),
            Some(context.log.free_blocks() * BLOCK_BYTES),
            Some(context.catch_up_capacity(self.offer.group, false) * BLOCK_BYTES),
            (limit != 0).then(|| self.round_trip.window_bytes(limit, LIMITED_SPAN)),
            has_clients.then(|| self.round_trip.window_bytes(context.throttle.rate(), THROTTLED_SPAN)),
        ];
        let window: u64 = bounds.into_iter().flatten().min().unwrap_or(0) / context.catch_up.receivers();
        window.max(REPLY_BYTES_MIN).saturating_sub(self.batches.waiting_bytes())
    }

    const fn extent(&self) -> Extent {
        match (self.offer.mirrored, self.in_full) {
            (Some(_), _) => Extent::Changes,
            (None, true) => Extent::Full,
            (None, false) => Extent::Slots,
        }
    }

    /// Advances the transfer past an accepted reply that ends at the address `end`.
    fn advance(&mut self, end: Lba, bytes: u64) {
        self.bytes += bytes;
        if let Some(OpenRequest { request, .. }) = &mut self.asked
            && let Some(grant) = request.stream.as_mut().filter(|grant| end.0 < grant.end)
        {
            self.round_trip.before_reply(grant, self.heard);
            grant.received_bytes += reply_cost(bytes);
            request.at = end;
        } else {
            (self.asked, self.in_full) = (None, false);
        }
    }
}

impl Transfers<'_> {
    /// Requests more of a state transfer as far as the window allows, and repeats a request that may have been lost.
    pub(super) fn ask_next(&mut self, context: &mut DiskContext) {
        if self.yield_space(context, true) {
            return;
        }
        let Some((receiver, transfer)) = self
            .catch_up
            .receiver
            .as_mut()
            .filter(|receiver| !receiver.is_gone)
            .zip(self.map.transfer())
        else {
            return;
        };
        let is_old =
            |asked: &OpenRequest| context.now.since(asked.sent_at) >= context.config.timing.election_timeout() / 4;
        let is_repeat_due: bool = receiver.asked.as_ref().is_some_and(is_old);
        // A stream ends when its link breaks. The reply to a single request then announces streams again.
        receiver.asked.take_if(|asked| {
            asked
                .request
                .stream
                .map_or(is_repeat_due, |_| !context.links.serves_streams(receiver.source))
        });
        let open: Option<CatchUpRequest> = receiver.asked.as_ref().map(|asked| asked.request.clone());
        let Some(mut request) = open.or_else(|| receiver.request(context, transfer)) else {
            return;
        };
        let open_bytes: u64 = receiver.open_bytes(context);
        let is_due: bool = match &mut request.stream {
            None => receiver.asked.is_none() && open_bytes > 0,
            Some(grant) if open_bytes > grant.limit_bytes.saturating_sub(grant.received_bytes) => {
                receiver.round_trip.before_grant(grant, context.now);
                grant.limit_bytes = grant.received_bytes + open_bytes;
                grant.is_rate_limited = context.catch_up.is_binding(context.now);
                true
            }
            Some(grant) => is_repeat_due && grant.limit_bytes > grant.received_bytes,
        };
        if is_due {
            context.send(receiver.source, PeerMessage::CatchUpRequest(request.clone()));
            receiver.asked = Some(OpenRequest {
                request,
                sent_at: context.now,
            });
        }
    }

    /// Handles a reply of a state transfer: a part of the state, or the notice that the sender has dropped it.
    pub(crate) fn take_reply(&mut self, context: &mut DiskContext, from: DiskId, reply: CatchUpReply) {
        let Some(receiver) = self
            .catch_up
            .receiver
            .as_mut()
            .filter(|receiver| receiver.source == from)
        else {
            return;
        };
        let Some(OpenRequest { request, .. }) = &receiver.asked else {
            return;
        };
        let stream: Option<u64> = reply.stream.as_ref().map(|part| part.id);
        if (reply.mark, reply.have, stream) != (request.mark, request.have, request.stream.map(|grant| grant.id)) {
            return;
        }
        let CatchUpOutcome::Portions { next, portions } = reply.outcome else {
            tracing::info!(group = %self.spec.group, mark = %reply.mark, "the leader has given its mark up");
            (receiver.is_gone, receiver.asked) = (true, None);
            return;
        };
        if reply.at != request.at {
            receiver.asked.take_if(|_| stream.is_some());
            return;
        }
        let end: Lba = next.unwrap_or(Lba(END));
        let (urgency, kept): (Urgency, Vec<KeptSlots>) =
            reply.stream.map(|part| (part.urgency, part.kept)).unwrap_or_default();
        let fits: bool = end > reply.at
            && portions
                .iter()
                .all(|(portion, _)| is_sound(portion, &receiver.offer.state, reply.at..end))
            && kept.iter().all(|kept| is_within(kept, reply.at, end));
        if !fits {
            tracing::error!(group = %self.spec.group, %from, "a portion that does not fit the state it belongs to");
            receiver.asked = None;
            return;
        }
        (receiver.urgency, receiver.heard) = (urgency, context.now);
        let reach: (u64, Extent) = (end.0, receiver.extent());
        let Some(bytes) = receiver.batches.push(context, self.spec.group, portions, kept, reach) else {
            receiver.asked = None;
            return;
        };
        receiver.advance(end, bytes);
        let paid: u64 = if receiver.is_throttled() { bytes } else { 0 };
        context.throttle.moved(context.now, paid);
        context.catch_up.came(
            context.now,
            bytes,
            receiver.rate_limit(context),
            receiver.round_trip.mean,
        );
        context.report(Report::CaughtUp { bytes });
        self.ask_next(context);
    }
}

/// Whether a mask of kept slots lies within the range of its reply. Staging checks the slots of a partial leaf.
fn is_within(KeptSlots { leaves, slots }: &KeptSlots, at: Lba, end: Lba) -> bool {
    let slack: u64 = if *slots == SlotMask::ALL { 0 } else { LEAF_SLOTS - 1 };
    leaves.start * LEAF_SLOTS + slack >= at.0 && leaves.end * LEAF_SLOTS - slack <= end.0
}

/// Whether a received portion is consistent with the offered state, and lies within the requested range.
fn is_sound(portion: &Portion, state: &VolumeState, range: std::ops::Range<Lba>) -> bool {
    let size = match portion.owner {
        LogIndex(0) => Some(state.size_blocks),
        at => state
            .snapshots
            .iter()
            .find(|snapshot| snapshot.at == at)
            .map(|snapshot| snapshot.size_blocks),
    };
    let fits = |row: &Row| {
        let end = row.lba.0 + u64::from(row.slots);
        row.lba >= range.start && end <= range.end.0 && size.is_some_and(|size| end <= size) && row.birth <= state.index
    };
    portion.is_sound()
        && portion
            .rows
            .iter()
            .all(|row| fits(row) && StagedRow::is_in_one_leaf(row))
}
