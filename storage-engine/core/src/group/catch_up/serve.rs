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

/// Data of one answer, unless more snapshots than it has blocks have one at one address.
const ANSWER_BYTES_MAX: u64 = 1 << 20;
/// Answers that a stream begins in one turn: each may have to look at thousands of leaves.
pub(super) const ANSWERS_AT_ONCE: usize = 4;

/// An answer whose data is being read.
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

/// What one member has asked for. A request without a grant is a stream of one reply.
struct Stream {
    to: DiskId,
    replica: ReplicaId,
    /// The latest.
    request: CatchUpRequest,
    since: Timestamp,
    /// Where the next answer begins; `None` at the end.
    at: Option<Lba>,
    /// What the answers so far count for against the grant.
    sent_bytes: u64,
    answers: VecDeque<StateAnswer>,
    /// It is postponed until leaves are loaded.
    is_paging: bool,
}

impl Stream {
    fn is_continued_by(&self, request: &CatchUpRequest, context: &DiskContext) -> bool {
        match self.request.stream.zip(request.stream) {
            Some((own, other)) => {
                own.id == other.id && (self.request.mark, self.request.have) == (request.mark, request.have)
            }
            // A request for one reply is repeated whether the reply was lost or is only slow.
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

/// An answer that a stream's grant allows.
pub(super) struct DueAnswer {
    place: usize,
    pub(super) to: DiskId,
    pub(super) replica: ReplicaId,
    pub(super) request: CatchUpRequest,
    at: Lba,
}

/// One stream for each member that pulls.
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

    /// An answer, with the place of its stream.
    fn answer(&mut self, serial: u64) -> Option<(usize, &mut StateAnswer)> {
        self.streams.iter_mut().enumerate().find_map(|(place, stream)| {
            Some((place, stream.answers.iter_mut().find(|answer| answer.serial == serial)?))
        })
    }

    pub(super) const fn count(&self) -> usize {
        self.streams.len()
    }

    /// Raises the limit of the member's stream, or begins another one in its place.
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

    /// The leaves that a member's stream waits for may have been loaded.
    pub(super) fn resume(&mut self, to: ReplicaId) {
        self.streams
            .iter_mut()
            .for_each(|stream| stream.is_paging &= stream.replica != to);
    }

    /// Forgets the stream of one member, or of all.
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

    /// The stream at this place has had its turn at the throttle.
    pub(super) fn end_turn(&mut self, place: usize) {
        self.streams.rotate_left(place + 1);
    }

    /// The next answer of the stream at this place, if its grant allows one.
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

    /// Plans an answer and begins to read it. Returns its bytes and the number of reads, or `None` if it waits for leaves.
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
        // Whatever the rate, a client's request may have to wait behind one answer.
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
        let answer: StateAnswer = StateAnswer {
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

    /// Checks data that was read for a row, and returns it, or else what has to be repaired. `None` if the answer is not awaited.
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

    /// The member that awaits this row.
    pub(super) fn recipient(&mut self, row: StateRow) -> Option<ReplicaId> {
        let (place, _) = self.answer(row.serial)?;
        Some(self.streams[place].replica)
    }

    /// Adds the data of a row. Returns the place of its stream.
    pub(super) fn complete_row(&mut self, row: StateRow, data: Bytes) -> Option<usize> {
        let (place, answer) = self.answer(row.serial)?;
        answer.plan.rows[row.place].data = Some(data);
        answer.missing -= 1;
        Some(place)
    }

    /// The member of the stream at this place, if its first answer is complete.
    pub(super) fn ready_for(&self, place: usize) -> Option<ReplicaId> {
        let stream: &Stream = &self.streams[place];
        (stream.answers.front()?.missing == 0).then_some(stream.replica)
    }

    /// Sends that answer.
    pub(super) fn send_first(&mut self, context: &mut DiskContext, place: usize, urgency: Urgency) {
        let stream: &mut Stream = &mut self.streams[place];
        let Some(answer) = stream.answers.pop_front() else {
            return;
        };
        context.read_ended(Origin::Peer(stream.to, 0), answer.bytes());
        let AnswerPlan { rows, kept, next, .. }: AnswerPlan = answer.plan;
        let outcome: CatchUpOutcome = CatchUpOutcome::Portions {
            next,
            portions: portions_of(rows),
        };
        context.send(stream.to, reply(&stream.request, answer.at, urgency, kept, outcome));
    }
}

/// The reply to a request for a state that is not kept.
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
