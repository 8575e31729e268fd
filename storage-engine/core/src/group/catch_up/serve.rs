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

use super::super::Group;
use super::flow::{REPLY_BYTES_MIN, reply_cost};
use super::plan::{AnswerPlan, Planned, plan, portions_of};
use crate::disk::joint_read::{JointPlaces, PiecePlace};
use crate::disk::postponed::Postponed;
use crate::disk::repair::loss::Loss;
use crate::disk::repair::{Consumer, RepairOutcome};
use crate::disk::{DiskContext, Origin, ReadPurpose, StateRow, blocks_match};
use crate::event::DiskFault;
use crate::group::lost::copies_placeholders;
use crate::map::DiskRun;
use crate::time::Timestamp;

/// Data of one answer, unless more snapshots than it has blocks have one at one address.
const ANSWER_BYTES_MAX: u64 = 1 << 20;
/// Answers that a stream begins in one turn: each may have to look at thousands of leaves.
const ANSWERS_AT_ONCE: usize = 4;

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
}

impl Group {
    /// A member asks for portions of the state at the mark.
    pub(crate) fn catch_up_request(&mut self, context: &mut DiskContext, from: DiskId, request: CatchUpRequest) {
        let Some(replica) = self.replica_on(from) else {
            tracing::debug!(group = %self.spec.group, %from, "a stranger asks for the state");
            return;
        };
        if !self.has_state_for(&request) {
            self.end_streams(context, Some(replica));
            context.send(
                from,
                reply(&request, request.at, Urgency::Normal, Vec::new(), CatchUpOutcome::Gone),
            );
            return;
        }
        if !context.links.is_up(from) {
            return;
        }
        self.catch_up.leading.heard(replica, context.now);
        if request.stream.is_none() {
            context.send_grant(from);
        }
        match self
            .catch_up
            .serving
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
                self.end_streams(context, Some(replica));
                self.catch_up.serving.streams.push(Stream {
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
        self.serve_streams(context);
    }

    /// The leaves that a stream waits for may have been loaded.
    pub(crate) fn resume_stream(&mut self, context: &mut DiskContext, to: ReplicaId) {
        self.catch_up
            .serving
            .streams
            .iter_mut()
            .for_each(|stream| stream.is_paging &= stream.replica != to);
        self.serve_streams(context);
    }

    fn has_state_for(&mut self, request: &CatchUpRequest) -> bool {
        self.transfers().marked_state().map(|state| (state.index, state.term))
            == Some((request.mark, request.mark_term))
            && self
                .map
                .mirrored()
                .is_none_or(|mirrored| mirrored.index <= request.have)
    }

    /// Forgets the stream of one member, or of all.
    pub(in crate::group) fn end_streams(&mut self, context: &mut DiskContext, only: Option<ReplicaId>) {
        for stream in self
            .catch_up
            .serving
            .streams
            .extract_if(.., |stream| only.is_none_or(|only| only == stream.replica))
        {
            context.read_ended(
                Origin::Peer(stream.to, 0),
                stream.answers.iter().map(StateAnswer::bytes).sum(),
            );
        }
    }

    /// Begins the answers that grants, links and the throttle allow.
    pub(in crate::group) fn serve_streams(&mut self, context: &mut DiskContext) {
        if !self.catch_up.serving.streams.is_empty() {
            self.begin_answers(context);
        }
    }

    #[inline(never)]
    fn begin_answers(&mut self, context: &mut DiskContext) {
        if self.catch_up.mark.is_none() {
            return self.end_streams(context, None);
        }
        for _ in 0..ANSWERS_AT_ONCE {
            let Some(place) = (0..self.catch_up.serving.streams.len()).find(|place| self.begin_answer(context, *place))
            else {
                return;
            };
            // Streams take turns at the throttle.
            self.catch_up.serving.streams.rotate_left(place + 1);
        }
    }

    fn begin_answer(&mut self, context: &mut DiskContext, place: usize) -> bool {
        let stream: &Stream = &self.catch_up.serving.streams[place];
        let (group, to, replica, granted): (GroupId, DiskId, ReplicaId, u64) =
            (self.spec.group, stream.to, stream.replica, stream.granted_bytes());
        let is_before_end = |at: &Lba| stream.request.stream.is_none_or(|grant| at.0 < grant.end);
        let Some(at) = stream
            .at
            .filter(is_before_end)
            .filter(|_| granted > 0 && !stream.is_paging)
        else {
            return false;
        };
        let request: CatchUpRequest = stream.request.clone();
        if !self.has_state_for(&request) || context.is_link_full(to) || !self.feed().may_feed(context, replica) {
            return false;
        }
        // Whatever the rate, a client's request may have to wait behind one answer.
        let bytes_max: u64 = if context.throttle.has_clients(context.now) {
            REPLY_BYTES_MIN
        } else {
            granted.clamp(REPLY_BYTES_MIN, ANSWER_BYTES_MAX)
        };
        let plan: AnswerPlan = match self
            .map
            .look(|map| plan(map, &request, at, bytes_max / BLOCK_BYTES, context.seeded))
        {
            Ok(plan) => plan,
            Err(missing) => {
                self.catch_up.serving.streams[place].is_paging = true;
                context.postpone(Postponed::Stream(group, replica), group, missing);
                return false;
            }
        };
        let places = plan.rows.iter().enumerate().map(|(piece, planned)| PiecePlace {
            piece,
            run: DiskRun::new(planned.block, planned.row.data_blocks().into()),
        });
        let places: Vec<PiecePlace> = places.filter(|place| place.run.count > 0).collect();
        self.catch_up.serving.serial_last += 1;
        let (serial, bytes): (u64, u64) = (self.catch_up.serving.serial_last, plan.blocks * BLOCK_BYTES);
        let answer: StateAnswer = StateAnswer {
            serial,
            at,
            plan,
            missing: places.len(),
        };
        let reads: u64 = context.read_jointly(places, |rows| ReadPurpose::CatchUp { group, serial, rows });
        context.read_begun(Origin::Peer(to, 0), answer.bytes());
        self.feed().fed(context, replica, bytes, reads);
        // Before the read ends, or a lifted throttle would put a whole window of reads in front of the clients.
        self.catch_up.convergence.delivered(replica, bytes);
        let stream: &mut Stream = &mut self.catch_up.serving.streams[place];
        stream.at = request.stream.and(answer.plan.next);
        stream.sent_bytes = stream.sent_bytes.saturating_add(reply_cost(bytes));
        stream.answers.push_back(answer);
        self.send_answers(context, place);
        true
    }

    /// Data for an answer was read.
    pub(crate) fn catch_up_read(
        &mut self,
        context: &mut DiskContext,
        serial: u64,
        rows: &JointPlaces,
        result: &Result<Bytes, DiskFault>,
    ) {
        for (PiecePlace { piece: place, .. }, data) in rows.split(result) {
            let Some((_, answer)) = self.catch_up.serving.answer(serial) else {
                return;
            };
            let planned: &Planned = &answer.plan.rows[place];
            let RowContent::Data(crcs) = &planned.row.content else {
                return;
            };
            match data {
                Some(data) if blocks_match(&data, crcs) => self.complete_row(context, StateRow { serial, place }, data),
                data => {
                    let loss: Loss = Loss {
                        group: self.spec.group,
                        source: RepairSource::Volume,
                        at: planned.row.lba.0,
                        block: planned.block,
                        crcs: crcs.clone(),
                        data,
                    };
                    self.find_lost(context, &loss, Consumer::CatchUp(StateRow { serial, place }));
                }
            }
        }
    }

    /// The repair of a row has ended. Lost blocks are sent as placeholders. Without a verdict the stream ends, and the peer asks again.
    pub(in crate::group) fn catch_up_repaired(
        &mut self,
        context: &mut DiskContext,
        row: StateRow,
        outcome: RepairOutcome,
    ) {
        let Some((place, _)) = self.catch_up.serving.answer(row.serial) else {
            return;
        };
        let to: ReplicaId = self.catch_up.serving.streams[place].replica;
        match outcome {
            RepairOutcome::Found(blocks) => self.complete_row(context, row, blocks.concat().into()),
            RepairOutcome::Lost { blocks, .. } if copies_placeholders(context, &self.spec) => {
                self.complete_row(context, row, blocks.concat().into());
            }
            RepairOutcome::Lost { .. } | RepairOutcome::Unanswered => self.end_streams(context, Some(to)),
        }
    }

    fn complete_row(&mut self, context: &mut DiskContext, row: StateRow, data: Bytes) {
        if let Some((place, answer)) = self.catch_up.serving.answer(row.serial) {
            answer.plan.rows[row.place].data = Some(data);
            answer.missing -= 1;
            self.send_answers(context, place);
        }
    }

    /// Sends the answers that are complete at the front of a stream.
    fn send_answers(&mut self, context: &mut DiskContext, place: usize) {
        while self.catch_up.serving.streams[place]
            .answers
            .front()
            .is_some_and(|answer| answer.missing == 0)
            && let Some(answer) = self.catch_up.serving.streams[place].answers.pop_front()
        {
            let stream: &Stream = &self.catch_up.serving.streams[place];
            context.read_ended(Origin::Peer(stream.to, 0), answer.bytes());
            let AnswerPlan { rows, kept, next, .. }: AnswerPlan = answer.plan;
            let outcome: CatchUpOutcome = CatchUpOutcome::Portions {
                next,
                portions: portions_of(rows),
            };
            let urgency: Urgency = self.feed().urgency(context, stream.replica);
            context.send(stream.to, reply(&stream.request, answer.at, urgency, kept, outcome));
        }
    }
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
