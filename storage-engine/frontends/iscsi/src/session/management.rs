//! Task management (RFC 7143, section 11.5), and a session's reaction to resets by other sessions and to timer ticks.
//!
//! An aborted task is forgotten at once, but its writes in flight cannot be recalled. So the response waits for a read of the
//! reservations, which the gateway orders behind all earlier writes. After the response, no aborted write changes the volume.

use std::sync::Arc;

use bytes::Bytes;
use cairn_api::block::BlockOp;

use super::Session;
use super::execute::Pending;
use crate::limits::{COMMANDS_MAX, PING_TICKS, PROBE_TICKS, SILENCE_TICKS_MAX};
use crate::scsi::{Outcome, Sense};
use crate::wire::{FINAL, Header, at, opcode};

const ABORT_TASK: u8 = 1;
const ABORT_TASK_SET: u8 = 2;
const CLEAR_TASK_SET: u8 = 4;
const LOGICAL_UNIT_RESET: u8 = 5;
const TARGET_WARM_RESET: u8 = 6;
const TARGET_COLD_RESET: u8 = 7;
const TASK_REASSIGN: u8 = 8;

#[derive(Clone, Copy)]
pub(super) enum Response {
    Complete = 0,
    NoSuchTask = 1,
    NoSuchLun = 2,
    NoReassignment = 4,
    NotSupported = 5,
    Rejected = 255,
}

impl Session {
    pub(super) fn manage(&mut self, request: &Header) {
        let barriers = self
            .pending
            .values()
            .filter(|own| matches!(own.purpose, Pending::Barrier(..)));
        if barriers.count() >= COMMANDS_MAX as usize {
            return self.answer(request, Response::Rejected);
        }
        let mut response = Response::Complete;
        match request.flags() & 0x7f {
            ABORT_TASK..=LOGICAL_UNIT_RESET if !request.is_lun_0() => {
                return self.answer(request, Response::NoSuchLun);
            }
            ABORT_TASK => {
                if self.remove(request.get(at::REFERENCED_TAG)).is_none() {
                    // An earlier abort of the same task may still be waiting.
                    response = Response::NoSuchTask;
                }
            }
            ABORT_TASK_SET | CLEAR_TASK_SET => self.forget_tasks(),
            LOGICAL_UNIT_RESET | TARGET_WARM_RESET | TARGET_COLD_RESET => {
                self.forget_tasks();
                self.unit.change(|state| {
                    for (number, member) in &mut state.members {
                        (member.is_aborted, member.is_reserving) = (*number != self.number, false);
                        member.notify(Sense::RESET);
                    }
                });
            }
            TASK_REASSIGN => return self.answer(request, Response::NoReassignment),
            _ => return self.answer(request, Response::NotSupported),
        }
        self.submit(
            BlockOp::Reservations { replace: None },
            Pending::Barrier(*request, response),
        );
    }

    fn forget_tasks(&mut self) {
        self.tasks.clear();
        self.due.clear();
        (self.solicited_bytes, self.ordered_tasks) = (0, 0);
    }

    /// Answers a task management request, once all earlier writes have ended.
    pub(super) fn managed(&mut self, request: &Header, response: Response) {
        self.answer(request, response);
        if request.flags() & 0x7f == TARGET_COLD_RESET {
            self.unit.change(|state| state.expel(|_| true));
        }
    }

    fn answer(&mut self, request: &Header, response: Response) {
        let header = Header::new(opcode::TASK_RESPONSE, FINAL, request.tag());
        self.writer.open_window(self.tasks.len());
        self.writer
            .respond(header.with_bytes(2, &[response as u8]), Bytes::new());
    }

    pub(super) fn follow_unit(&mut self) {
        let version: u64 = self.unit.version();
        if std::mem::replace(&mut self.version, version) == version {
            return;
        }
        let mut state = self.unit.state();
        self.export = Arc::clone(&state.export);
        // Several ticks count as one: while this thread did not run, it could not have heard from the initiator either.
        let has_ticked: bool = std::mem::replace(&mut self.ticks, state.ticks) != state.ticks;
        if std::mem::take(&mut self.has_reply) {
            state.replied_at = state.ticks;
        }
        let is_aborted: Option<bool> = state.members.get_mut(&self.number).map(|member| {
            member.stalled_ticks = self.stalled_ticks;
            std::mem::take(&mut member.is_aborted)
        });
        drop(state);
        match is_aborted {
            None => {
                return self
                    .close("it was replaced or reset, lost its access, or another engine serves the volume now");
            }
            Some(true) => self.abort_unfinished(),
            Some(false) => {}
        }
        if has_ticked {
            self.tick();
        }
    }

    /// Marks all tasks as aborted. Each ends with TASK ABORTED once its data transfer and its operations have finished.
    fn abort_unfinished(&mut self) {
        self.tasks.values_mut().for_each(|task| task.outcome = Outcome::Aborted);
    }

    fn tick(&mut self) {
        self.lease.tick(self.ticks, &self.writer);
        // While operations are in flight, backpressure may keep the initiator from being heard.
        if !self.pending.is_empty() {
            self.stalled_ticks += 1;
            // A write may wait for space for a minute. Closing all sessions would not end that, and would interrupt the other hosts.
            let is_probing: bool = self.pending.values().any(|own| matches!(own.purpose, Pending::Probe));
            if self.stalled_ticks >= PROBE_TICKS && !is_probing {
                self.submit(BlockOp::Read { offset: 0, length: 512 }, Pending::Probe);
            }
            return;
        }
        self.silent_ticks += 1;
        if self.silent_ticks >= SILENCE_TICKS_MAX {
            self.close("the initiator does not answer pings");
        } else if self.silent_ticks == PING_TICKS {
            self.lease.ping(self.ticks, &mut self.writer);
        }
    }
}
