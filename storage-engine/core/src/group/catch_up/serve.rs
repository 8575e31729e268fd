//! The serving side: reads the state at the mark from the map and the disk, and streams it within the window that a member grants.
//!
//! A stream is forgotten whenever one of its replies may be lost. The receiver repeats its grant, which then starts the stream again at
//! the address that it has reached. A grant for a stream that is known only raises its limit, so nothing is sent twice.

use std::collections::VecDeque;

use bytes::Bytes;
use cairn_api::ids::{DiskId, GroupId, ReplicaId};
use cairn_api::units::{BLOCK_BYTES, Lba};
use cairn_format::peer::{
    CatchUpOutcome, CatchUpReply, CatchUpRequest, KeptSlots, PeerMessage, RepairSource, StreamPart, Urgency,
};
use cairn_format::portion::RowContent;

use super::flow::{REPLY_BYTES_MIN, reply_cost};
use super::plan::{AnswerPlan, Planned, plan, portions_of};
use crate::disk::joint_read::PiecePlace;
use crate::disk::postponed::Postponed;
use crate::disk::repair::loss::Loss;

use crate::disk::{DiskContext, Origin, ReadPurpose, StateRow, blocks_match};

use crate::map::{BlockMap, DiskRun};
use crate::time::Timestamp;

/// The most data in one reply, unless more than 256 snapshots have different blocks at one address.
const ANSWER_BYTES_MAX: u64 = 1 << 20;
/// The most replies that are started in one poll, since each may scan thousands of map leaves.
pub(super) const ANSWERS_AT_ONCE: usize = 4;

/// A reply of a state transfer whose data is being read from the disk.
struct StateAnswer {
    serial: u64,
    at: Lba,
    plan: AnswerPlan,
    missing: usize,
}

impl StateAnswer {
    fn bytes(&self) -> usize {
        usize::try_from(self.plan.blocks * BLOCK_BYTES).unwrap_or(usize::MAX)
    }
}

/// An outgoing state transfer to one member. A request without a window grant is a stream of one reply.
struct Stream {
    to: DiskId,
    replica: ReplicaId,
    /// The member's latest request, with its current window.
    request: CatchUpRequest,
    since: Timestamp,
    /// The address at which the next reply starts; `None` after the last.
    at: Option<Lba>,
    /// The bytes that the replies so far have used of the receiver's grant.
    sent_bytes: u64,
    answers: VecDeque<StateAnswer>,
    /// Whether the stream waits for evicted map leaves to be loaded.
    is_paging: bool,
}

impl Stream {
    fn is_continued_by(&self, request: &CatchUpRequest, context: &DiskContext) -> bool {
        match self.request.stream.zip(request.stream) {
            Some((own, other)) => {
                own.id == other.id && (self.request.mark, self.request.have) == (request.mark, request.have)
            }
            // A single request is also repeated if its reply is only slow, so a repeat does not restart it at once.
            None => {
                self.request == *request
                    && (self.at.is_some()
                        || !self.answers.is_empty()
                        || context.now.since(self.since) < context.config.timing.election_timeout())
            }
        }
    }

    fn granted_bytes(&self) -> u64 {
        self.request.stream.map_or(ANSWER_BYTES_MAX, |grant| {
            grant.limit_bytes.saturating_sub(self.sent_bytes)
        })
    }
}

/// The next reply of a state transfer, which the receiver's window allows.
pub(super) struct DueAnswer {
    place: usize,
    pub(super) to: DiskId,
    pub(super) replica: ReplicaId,
    pub(super) request: CatchUpRequest,
    at: Lba,
}

/// A leader's outgoing state transfers, one stream for each receiver.
#[derive(Default)]
pub(crate) struct Serving {
    streams: Vec<Stream>,
    serial_last: u64,
}

impl Serving {
    pub(super) fn is_rate_limited(&self, replica: ReplicaId) -> bool {
        self.streams.iter().any(|stream| {
            stream.replica == replica
                && stream.at.is_some()
                && stream.request.stream.is_some_and(|grant| grant.is_rate_limited)
        })
    }

    pub(super) fn is_reading_for(&self, replica: ReplicaId) -> bool {
        self.streams
            .iter()
            .any(|stream| stream.replica == replica && !stream.answers.is_empty())
    }

    /// Finds a pending reply by its serial number, with the index of its stream.
    fn answer(&mut self, serial: u64) -> Option<(usize, &mut StateAnswer)> {
        self.streams.iter_mut().enumerate().find_map(|(place, stream)| {
            Some((place, stream.answers.iter_mut().find(|answer| answer.serial == serial)?))
        })
    }

    pub(super) const fn count(&self) -> usize {
        self.streams.len()
    }

    /// Handles a member's request: widens the window of its stream, or replaces that by a new one.
    pub(super) fn take_request(
        &mut self,
        context: &mut DiskContext,
        from: DiskId,
        replica: ReplicaId,
        request: CatchUpRequest,
    ) {
        match self
            .streams
            .iter_mut()
            .find(|stream| stream.replica == replica && stream.is_continued_by(&request, context))
        {
            Some(stream) => {
                let limit = |request: &CatchUpRequest| request.stream.map(|grant| grant.limit_bytes);
                if limit(&request) > limit(&stream.request) {
                    stream.request = request;
                }
            }
            None => {
                self.end(context, Some(replica));
                self.streams.push(Stream {
                    to: from,
                    replica,
                    since: context.now,
                    at: Some(request.at),
                    sent_bytes: request.stream.map_or(0, |grant| grant.received_bytes),
                    answers: VecDeque::new(),
                    is_paging: false,
                    request,
                });
            }
        }
    }

    /// Lets the stream to `to` retry, because the map leaves that it waits for may have been loaded.
    pub(super) fn resume(&mut self, to: ReplicaId) {
        self.streams
            .iter_mut()
            .for_each(|stream| stream.is_paging &= stream.replica != to);
    }

    /// Ends the stream to one member, or to all with `None`.
    pub(super) fn end(&mut self, context: &mut DiskContext, only: Option<ReplicaId>) {
        for stream in self
            .streams
            .extract_if(.., |stream| only.is_none_or(|only| only == stream.replica))
        {
            context.read_ended(
                Origin::Peer(stream.to, 0),
                stream.answers.iter().map(StateAnswer::bytes).sum(),
            );
        }
    }

    /// Moves the stream at this index, and those before it, to the back of the round robin.
    pub(super) fn end_turn(&mut self, place: usize) {
        self.streams.rotate_left(place + 1);
    }

    /// The next reply of the stream at this index, if the receiver's window allows one.
    pub(super) fn due(&self, place: usize) -> Option<DueAnswer> {
        let stream: &Stream = &self.streams[place];
        let is_before_end = |at: &Lba| stream.request.stream.is_none_or(|grant| at.0 < grant.end);
        let at: Lba = stream
            .at
            .filter(is_before_end)
            .filter(|_| stream.granted_bytes() > 0 && !stream.is_paging)?;
        Some(DueAnswer {
            place,
            to: stream.to,
            replica: stream.replica,
            request: stream.request.clone(),
            at,
        })
    }

    /// Plans a reply and starts its disk reads. Returns its bytes and reads, or `None` if it waits for map leaves.
    pub(super) fn begin_answer(
        &mut self,
        context: &mut DiskContext,
        group: GroupId,
        map: &BlockMap,
        due: DueAnswer,
    ) -> Option<(u64, u64)> {
        let DueAnswer {
            place,
            to,
            replica,
            request,
            at,
        } = due;
        let granted: u64 = self.streams[place].granted_bytes();
        // Keep replies small on a disk with clients: whatever the rate, their requests may queue behind one.
        let bytes_max: u64 = if context.throttle.has_clients(context.now) {
            REPLY_BYTES_MIN
        } else {
            granted.clamp(REPLY_BYTES_MIN, ANSWER_BYTES_MAX)
        };
        let plan: AnswerPlan = match map.look(|map| plan(map, &request, at, bytes_max / BLOCK_BYTES, context.seeded)) {
            Ok(plan) => plan,
            Err(missing) => {
                self.streams[place].is_paging = true;
                context.postpone(Postponed::Stream(group, replica), group, missing);
                return None;
            }
        };
        let places = plan.rows.iter().enumerate().map(|(piece, planned)| PiecePlace {
            piece,
            run: DiskRun::new(planned.block, planned.row.data_blocks().into()),
        });
        let places: Vec<PiecePlace> = places.filter(|place| place.run.count > 0).collect();
        self.serial_last += 1;
        let (serial, bytes): (u64, u64) = (self.serial_last, plan.blocks * BLOCK_BYTES);
        let answer = StateAnswer {
            serial,
            at,
            plan,
            missing: places.len(),
        };
        let reads: u64 = context.read_jointly(places, |rows| ReadPurpose::CatchUp { group, serial, rows });
        context.read_begun(Origin::Peer(to, 0), answer.bytes());
        let stream: &mut Stream = &mut self.streams[place];
        stream.at = request.stream.and(answer.plan.next);
        stream.sent_bytes = stream.sent_bytes.saturating_add(reply_cost(bytes));
        stream.answers.push_back(answer);
        Some((bytes, reads))
    }

    /// Verifies a row's data from the disk. The error is what to repair. `None` if its reply was cancelled.
    pub(super) fn verify(&mut self, group: GroupId, row: StateRow, data: Option<Bytes>) -> Option<Result<Bytes, Loss>> {
        let planned: &Planned = &self.answer(row.serial)?.1.plan.rows[row.place];
        let RowContent::Data(crcs) = &planned.row.content else {
            return None;
        };
        Some(match data {
            Some(data) if blocks_match(&data, crcs) => Ok(data),
            data => Err(Loss {
                group,
                source: RepairSource::Volume,
                at: planned.row.lba.0,
                block: planned.block,
                crcs: crcs.clone(),
                data,
            }),
        })
    }

    /// The member that the reply with this row is for.
    pub(super) fn recipient(&mut self, row: StateRow) -> Option<ReplicaId> {
        let (place, _) = self.answer(row.serial)?;
        Some(self.streams[place].replica)
    }

    /// Stores the data of a row in its pending reply. Returns the index of its stream.
    pub(super) fn complete_row(&mut self, row: StateRow, data: Bytes) -> Option<usize> {
        let (place, answer) = self.answer(row.serial)?;
        answer.plan.rows[row.place].data = Some(data);
        answer.missing -= 1;
        Some(place)
    }

    /// The receiver of the stream at this index, if the first pending reply has all its data.
    pub(super) fn ready_for(&self, place: usize) -> Option<ReplicaId> {
        let stream: &Stream = &self.streams[place];
        (stream.answers.front()?.missing == 0).then_some(stream.replica)
    }

    /// Sends the first pending reply of the stream at this index.
    pub(super) fn send_first(&mut self, context: &mut DiskContext, place: usize, urgency: Urgency) {
        let stream: &mut Stream = &mut self.streams[place];
        let Some(answer) = stream.answers.pop_front() else {
            return;
        };
        context.read_ended(Origin::Peer(stream.to, 0), answer.bytes());
        let AnswerPlan { rows, kept, next, .. }: AnswerPlan = answer.plan;
        let outcome = CatchUpOutcome::Portions {
            next,
            portions: portions_of(rows),
        };
        context.send(stream.to, reply(&stream.request, answer.at, urgency, kept, outcome));
    }
}

/// The reply to a request for a state that this replica no longer keeps.
pub(super) fn gone(request: &CatchUpRequest) -> PeerMessage {
    reply(request, request.at, Urgency::Normal, Vec::new(), CatchUpOutcome::Gone)
}

fn reply(
    request: &CatchUpRequest,
    at: Lba,
    urgency: Urgency,
    kept: Vec<KeptSlots>,
    outcome: CatchUpOutcome,
) -> PeerMessage {
    PeerMessage::CatchUpReply(CatchUpReply {
        group: request.group,
        mark: request.mark,
        have: request.have,
        at,
        stream: request.stream.map(|grant| StreamPart {
            id: grant.id,
            urgency,
            kept,
        }),
        outcome,
    })
}
