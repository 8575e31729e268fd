//! Runs the tasks' steps. Each is checked against the reservations right before it goes to the volume; [`crate::unit`] says why.

use std::sync::Arc;

use cairn_api::block::{BlockError, BlockOp, BlockReply, Tag};

use super::management::Response;
use super::pipeline::{PENDING_BYTES_MAX, Pipeline, SLOW_TICKS};
use super::{Session, Task, TaskId};
use crate::Unit;
use crate::limits::UNSENT_BYTES_MAX;
use crate::scsi::reservations::{Change, Notice, Table};
use crate::scsi::{Class, Outcome, Sense, Step, Then, bytes_of};
use crate::unit::{Reservations, State};
use crate::wire::Header;

/// The purpose of a block operation in flight, which decides what its completion does.
pub(super) enum Pending {
    Step(TaskId, Then<BlockReply>),
    LoadTable,
    StoreTable(TaskId, Table, Vec<Notice>),
    /// A barrier for a task management request. When it completes, all earlier writes have ended.
    Barrier(Header, Response),
    /// A probe read. Any reply shows that the volume is not stalled.
    Probe,
}

/// An operation that the volume has not answered.
pub(super) struct InFlight {
    pub(super) purpose: Pending,
    /// The size of the operation's payload.
    pub(super) bytes: u64,
    pub(super) may_write: bool,
    /// The tick at which the operation was submitted.
    since: u64,
}

fn is_change(task: &Task, step: &Step) -> bool {
    task.class == Class::Write || matches!(step, Step::Change(_) | Step::Reserve(_))
}

impl Session {
    pub(super) fn submit(&mut self, op: BlockOp, purpose: Pending) {
        self.serial_last += 1;
        let own = InFlight {
            purpose,
            bytes: op.payload_bytes(),
            may_write: op.needs_attachment() && op != BlockOp::Reservations { replace: None },
            since: self.ticks,
        };
        self.pipeline(own.may_write).bytes += own.bytes;
        self.pending.insert(Tag(self.serial_last), own);
        self.requests.push((Tag(self.serial_last), op));
    }

    const fn pipeline(&mut self, may_write: bool) -> &mut Pipeline {
        if may_write { &mut self.writes } else { &mut self.reads }
    }

    /// Adapts the in-flight limit after the volume has answered an operation. A read also counts as slow if earlier
    /// read data has been waiting for the network for more than a tick.
    pub(super) fn leave_pipeline(&mut self, own: &InFlight) {
        let is_sending: bool = !own.may_write && self.writer.unsent_bytes() > 0;
        let is_slow: bool = self.ticks - own.since >= SLOW_TICKS || (is_sending && self.ticks > self.sent_at + 1);
        let pipeline: &mut Pipeline = self.pipeline(own.may_write);
        if is_slow {
            pipeline.narrow();
        } else if !is_sending {
            pipeline.widen(own.bytes);
        }
        pipeline.bytes -= own.bytes;
    }

    pub(super) fn run_queue(&mut self) {
        if self.queue.is_empty() {
            return;
        }
        let unit: Arc<Unit> = Arc::clone(&self.unit);
        let state: &mut State = &mut unit.state();
        if !state.members.contains_key(&self.number) {
            return;
        }
        // A task that ends may release an ordered one that is earlier in the queue.
        let mut before: usize = usize::MAX;
        while (1..before).contains(&self.queue.len()) {
            before = self.queue.len();
            for _ in 0..before {
                if let Some((id, step)) = self.queue.pop_front() {
                    self.run(state, id, step);
                }
            }
        }
        if !self.lease.is_held(state.ticks) && self.needs_ping() {
            self.lease.ask(state.ticks, &mut self.writer);
        }
        if !self.queue.is_empty() && matches!(state.reservations, Reservations::Unknown) {
            state.reservations = Reservations::InTransit(self.number);
            self.submit(BlockOp::Reservations { replace: None }, Pending::LoadTable);
        }
    }

    /// Whether a write is waiting for the lease, and no expected Data-Out PDU could renew it.
    fn needs_ping(&self) -> bool {
        let changes = |(id, step): &(TaskId, Step)| self.tasks.get(&id.tag).is_some_and(|task| is_change(task, step));
        self.queue.iter().any(changes) && !self.tasks.values().any(|task| task.data.is_expected())
    }

    /// Whether the ORDERED attribute of this task or of an earlier one makes it wait.
    fn is_dormant(&self, task: &Task) -> bool {
        let blocks = |other: &Task| other.serial < task.serial && (other.is_ordered() || task.is_ordered());
        self.ordered_tasks > 0 && self.tasks.values().any(blocks)
    }

    fn run(&mut self, state: &mut State, id: TaskId, step: Step) {
        let Some(task) = self.tasks.get(&id.tag).filter(|task| task.serial == id.serial) else {
            return;
        };
        let waits: bool = self.is_dormant(task)
            || self.reads.bytes + self.writes.bytes >= PENDING_BYTES_MAX
            || match is_change(task, &step) {
                true => self.writes.is_full() || !self.lease.is_held(state.ticks),
                false => self.reads.is_full() || self.writer.unsent_bytes() >= UNSENT_BYTES_MAX,
            };
        let Some(is_admitted) = state.admits(self.nexus, task.class).filter(|_| !waits) else {
            return self.queue.push_back((id, step));
        };
        let outcome: Outcome = match step {
            _ if !matches!(task.outcome, Outcome::Good(_)) => task.outcome.clone(),
            _ if !is_admitted => Outcome::ReservationConflict,
            Step::Io(op, then) => return self.submit(op, Pending::Step(id, then)),
            Step::Change(change) => match self.store(state, id, change) {
                Ok(()) => return,
                Err(outcome) => outcome,
            },
            Step::Reserve(is_reserving) => state.reserve(self.number, is_reserving),
            Step::Done(outcome) => outcome,
            Step::Receive(..) | Step::Stream { .. } => Sense::INTERNAL_FAILURE.into(),
        };
        self.end_step(id, outcome);
    }

    fn store(&mut self, state: &mut State, id: TaskId, change: Change) -> Result<(), Outcome> {
        let is_reserved: bool = state.members.values().any(|member| member.is_reserving);
        let (Reservations::Known(before), false) = (&state.reservations, is_reserved) else {
            return Err(Outcome::ReservationConflict);
        };
        let (table, notices) = change.apply(before, self.nexus)?;
        state.reservations = Reservations::InTransit(self.number);
        let replace: Option<Vec<u8>> = Some(table.encode(self.export.id));
        self.submit(
            BlockOp::Reservations { replace },
            Pending::StoreTable(id, table, notices),
        );
        Ok(())
    }

    fn end_step(&mut self, id: TaskId, outcome: Outcome) {
        let Some(task) = self.task(id) else { return };
        task.steps -= 1;
        if matches!(task.outcome, Outcome::Good(_)) {
            task.outcome = outcome;
        }
        self.advance(id.tag);
    }

    pub(super) fn completed(&mut self, pending: Pending, result: Result<BlockReply, BlockError>) {
        match (pending, result) {
            (
                _,
                Err(
                    error @ (BlockError::Fenced { .. }
                    | BlockError::Busy { .. }
                    | BlockError::ShuttingDown
                    | BlockError::Superseded),
                ),
            ) => {
                self.unit.retire();
                self.close(&error.to_string());
            }
            (Pending::Step(id, then), Ok(reply)) => match then(reply) {
                Ok(Step::Done(outcome)) => self.end_step(id, outcome),
                Ok(step) => self.enqueue(id, step),
                Err(sense) => self.end_step(id, sense.into()),
            },
            (Pending::Step(id, _), Err(error)) => {
                let sense: Sense = match (error, self.task(id).map(|task| task.class)) {
                    (BlockError::NoSpace, _) => Sense::NO_SPACE,
                    (BlockError::Io(_), Some(Class::Write)) => Sense::WRITE_ERROR,
                    (BlockError::Io(_), _) => Sense::READ_ERROR,
                    _ => Sense::INTERNAL_FAILURE,
                };
                self.end_step(id, sense.into());
            }
            (Pending::LoadTable, Ok(reply)) => match Table::decode(&bytes_of(&reply), self.export.id) {
                Some(table) => self.publish(table, &[]),
                None => self.close("the volume's reservations were stored by a later release: upgrade this engine"),
            },
            (Pending::StoreTable(id, table, notices), Ok(_)) => {
                self.publish(table, &notices);
                self.end_step(id, Outcome::Good(Vec::new()));
            }
            (Pending::Barrier(request, response), Ok(_)) => self.managed(&request, response),
            (Pending::Probe, _) => {}
            (_, Err(error)) => self.close(&error.to_string()),
        }
    }

    fn publish(&self, table: Table, notices: &[Notice]) {
        self.unit.change(|state| {
            state.reservations = Reservations::Known(table);
            for member in state.members.values_mut() {
                if let Some(notice) = notices.iter().find(|notice| notice.nexus == member.nexus) {
                    member.notify(notice.sense);
                    member.is_aborted |= notice.aborts;
                }
            }
        });
    }
}
