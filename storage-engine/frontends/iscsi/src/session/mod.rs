//! A session in its full feature phase, as a disk's thread drives it.
//!
//! A command becomes a [`Task`]. Its data arrives through [`data_out`], its steps wait in a queue until [`execute`] runs them, and
//! [`respond`] sends its data and status.
//!
//! No command inside the window is refused. Memory is bounded by making them wait: writes for their R2T, and reads until earlier data
//! has been sent.
//!
//! A lost attachment is never an I/O error: the session closes, and the initiator repeats its commands after the next login.

mod backlog;
mod data_out;
mod execute;
mod lease;
mod management;
mod pipeline;
mod respond;

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use bytes::Bytes;
use cairn_api::block::{BlockError, BlockOp, BlockReply, FrontendSession, Tag, Want};
use cairn_api::iscsi::Export;

use crate::limits::{COMMANDS_MAX, SEGMENT_BYTES_MAX, UNSENT_BYTES_MAX};
use crate::login::Housekeeping;
use crate::scsi::reservations::Nexus;
use crate::scsi::{self, Class, Outcome, Request, Sense, Step};
use crate::wire::{Header, Pdu, Reader, Writer, opcode};
use crate::{Established, ListedTarget, Unit};
use backlog::Backlog;
use data_out::DataOut;
use execute::InFlight;
use lease::Lease;
use pipeline::Pipeline;

/// The R bit in the flags of a SCSI Command PDU. The W bit and the ORDERED task attribute follow.
const READS: u8 = 0x40;
const WRITES: u8 = 0x20;
const ORDERED: u8 = 2;

/// Names a task. The initiator may reuse the tag of an aborted one, whose operations are still in flight.
#[derive(Clone, Copy, Debug)]
struct TaskId {
    tag: u32,
    /// A serial number that increases in order of arrival.
    serial: u64,
}

/// A command that has not been answered.
struct Task {
    command: Header,
    serial: u64,
    class: Class,
    data: DataOut,
    /// The number of the task's steps that are queued or in flight.
    steps: usize,
    /// The result of the task's first failed step, or else that of its last step.
    outcome: Outcome,
}

impl Task {
    fn wants_data(&self) -> bool {
        self.data.missing() > 0 && matches!(self.outcome, Outcome::Good(_))
    }

    const fn is_ordered(&self) -> bool {
        self.command.flags() & 7 == ORDERED
    }
}

/// One iSCSI session in its full feature phase.
pub struct Session {
    unit: Arc<Unit>,
    /// The session's key among the members of the logical unit.
    number: u64,
    nexus: Nexus,
    login: Established,
    export: Arc<Export>,
    size_bytes: u64,
    reader: Reader,
    writer: Writer,
    housekeeping: Housekeeping,
    /// Unanswered commands, by the initiator's task tag.
    tasks: BTreeMap<u32, Task>,
    /// Tasks that are not yet eligible for R2Ts, the oldest first.
    unsolicited: VecDeque<TaskId>,
    /// The data of the eligible tasks, which counts against [`crate::limits::SOLICITED_BYTES_MAX`].
    solicited_bytes: usize,
    /// The tags of the tasks that wait for their next R2T, by serial number.
    due: BTreeMap<u64, u32>,
    backlog: Backlog,
    ordered_tasks: usize,
    /// The last serial number given to a task or an operation.
    serial_last: u64,
    /// Steps that wait to run, those of the oldest task first, so that tasks finish one after another under a QoS
    /// limit.
    queue: VecDeque<(TaskId, Step)>,
    requests: Vec<(Tag, BlockOp)>,
    pending: BTreeMap<Tag, InFlight>,
    reads: Pipeline,
    writes: Pipeline,
    /// The tick at which the driver last took the session's output.
    sent_at: u64,
    lease: Lease,
    /// The logical unit's version and tick count, as this session last read them.
    version: u64,
    ticks: u64,
    /// Ticks since the last PDU from the initiator, and since the last reply from the volume.
    silent_ticks: u64,
    stalled_ticks: u64,
    /// Whether the volume has replied since the session last updated the unit's `replied_at`.
    has_reply: bool,
    is_closed: bool,
}

impl Session {
    /// Starts a session after a login. `None` if the unit has too many sessions, or is retired.
    pub fn new(unit: &Arc<Unit>, login: &Established, size_bytes: u64) -> Option<Self> {
        let nexus = Nexus::new(&login.initiator, login.isid, login.port);
        let number: u64 = unit.join(login, nexus)?;
        let export: Arc<Export> = Arc::clone(&unit.state().export);
        let ticks: u64 = unit.state().ticks;
        let writer: Writer = login.writer();
        let own = ListedTarget {
            name: export.target.clone(),
            portals: export
                .portals
                .iter()
                .map(|portal| (portal.address.clone(), portal.port))
                .collect(),
        };
        Some(Self {
            unit: Arc::clone(unit),
            number,
            nexus,
            login: login.clone(),
            export,
            size_bytes,
            reader: Reader::new(login.digests, SEGMENT_BYTES_MAX),
            lease: Lease::new(ticks, &writer),
            writer,
            housekeeping: Housekeeping::new(login, vec![own]),
            tasks: BTreeMap::new(),
            unsolicited: VecDeque::new(),
            solicited_bytes: 0,
            due: BTreeMap::new(),
            backlog: Backlog::new(ticks),
            ordered_tasks: 0,
            serial_last: 0,
            queue: VecDeque::new(),
            requests: Vec::new(),
            pending: BTreeMap::new(),
            version: 0,
            ticks,
            reads: Pipeline::NEW,
            writes: Pipeline::NEW,
            sent_at: ticks,
            silent_ticks: 0,
            stalled_ticks: 0,
            has_reply: false,
            is_closed: false,
        })
    }

    fn close(&mut self, reason: &str) {
        if !std::mem::replace(&mut self.is_closed, true) {
            tracing::info!(
                initiator = self.login.initiator,
                target = self.export.target,
                reason,
                "an iSCSI session ends"
            );
            let was_writing: bool = self.pending.values().any(|own| own.may_write);
            self.tasks.clear();
            self.due.clear();
            self.queue.clear();
            self.requests.clear();
            self.pending.clear();
            self.unit.leave(self.number, was_writing);
        }
    }

    fn take(&mut self, read: Result<Option<Pdu>, &'static str>) {
        self.silent_ticks = 0;
        self.follow_unit();
        if !self.is_closed
            && let Err(reason) = read.and_then(|pdu| pdu.map_or(Ok(()), |pdu| self.dispatch(pdu)))
        {
            self.close(reason);
        }
    }

    fn dispatch(&mut self, pdu: Pdu) -> Result<(), &'static str> {
        self.lease.heard(&pdu.header, &self.writer);
        if pdu.header.opcode() != opcode::DATA_OUT && !pdu.header.is_immediate() {
            self.backlog.heard_request(self.ticks);
        }
        match pdu.header.opcode() {
            opcode::DATA_OUT => self.data_out(pdu),
            ..=opcode::LOGOUT_REQUEST if !self.writer.admit(&pdu.header) => Ok(()),
            opcode::COMMAND => self.command(pdu),
            opcode::TASK_REQUEST => {
                self.manage(&pdu.header);
                Ok(())
            }
            _ => {
                self.writer.open_window(self.tasks.len());
                let stays_open: bool = self.housekeeping.receive(&pdu, &mut self.writer);
                stays_open.then_some(()).ok_or("the initiator logged out")
            }
        }
    }

    fn command(&mut self, Pdu { header, data }: Pdu) -> Result<(), &'static str> {
        if self.tasks.contains_key(&header.tag()) {
            return Err("two commands have the same task tag");
        }
        self.serial_last += 1;
        let id = TaskId {
            tag: header.tag(),
            serial: self.serial_last,
        };
        let mut task = Task {
            command: header,
            serial: id.serial,
            class: Class::Always,
            data: DataOut::new(&header),
            steps: 0,
            outcome: Outcome::Good(Vec::new()),
        };
        if self.tasks.len() >= COMMANDS_MAX as usize {
            task.outcome = Outcome::TaskSetFull;
            self.respond(task);
            return Ok(());
        }
        let (class, first) = scsi::decode(&Request {
            cdb: header.bytes(32),
            is_lun_0: header.is_lun_0(),
            offered: task.data.offered,
            size_bytes: self.size_bytes,
            export: &self.export,
            port: self.login.port,
            active_port: self.unit.active_port,
            initiators: &|| {
                self.unit
                    .state()
                    .members
                    .values()
                    .map(|member| member.initiator.clone())
                    .collect()
            },
        });
        match self.attention(class).map_or(first, Err) {
            Ok(first) => {
                task.class = class;
                if let Some(step) = task.data.begin(first) {
                    task.steps += 1;
                    self.enqueue(id, step);
                }
            }
            Err(sense) => task.outcome = sense.into(),
        }
        if task.data.missing() as usize > data.len() {
            // Remove aborted tasks from the waiting list, so that it stays bounded.
            let tasks: &BTreeMap<u32, Task> = &self.tasks;
            self.unsolicited
                .retain(|own| tasks.get(&own.tag).is_some_and(|task| task.serial == own.serial));
            self.unsolicited.push_back(id);
        }
        self.ordered_tasks += usize::from(task.is_ordered());
        self.tasks.insert(id.tag, task);
        self.absorb(id, header.flags(), data)
    }

    /// The unit attention that a command of this class reports and clears.
    fn attention(&self, class: Class) -> Option<Sense> {
        let mut state = (class > Class::Always).then(|| self.unit.state())?;
        state.members.get_mut(&self.number)?.attentions.pop_front()
    }

    fn enqueue(&mut self, id: TaskId, step: Step) {
        let place: usize = self.queue.partition_point(|(other, _)| other.serial <= id.serial);
        self.queue.insert(place, (id, step));
    }

    fn task(&mut self, id: TaskId) -> Option<&mut Task> {
        self.tasks.get_mut(&id.tag).filter(|task| task.serial == id.serial)
    }

    fn remove(&mut self, tag: u32) -> Option<Task> {
        let task: Task = self.tasks.remove(&tag)?;
        self.due.remove(&task.serial);
        self.solicited_bytes -= task.data.solicited_bytes;
        self.ordered_tasks -= usize::from(task.is_ordered());
        Some(task)
    }
}

impl Drop for Session {
    fn drop(&mut self) {
        self.close("its connection was closed");
    }
}

impl FrontendSession for Session {
    fn want(&self) -> Want {
        if self.is_closed {
            Want::Nothing
        } else {
            self.reader.want()
        }
    }

    fn received(&mut self, bytes: &[u8]) {
        let read = self.reader.received(bytes);
        self.take(read);
    }

    fn received_payload(&mut self, payload: Bytes) {
        let read = self.reader.received_payload(payload);
        self.take(read);
    }

    fn received_end(&mut self) {
        self.close("the initiator disconnected");
    }

    fn has_announced_disconnect(&self) -> bool {
        false
    }

    fn take_requests(&mut self, requests: &mut Vec<(Tag, BlockOp)>) {
        self.follow_unit();
        // Send R2Ts first, since expected data makes a lease ping unnecessary, and again after tasks have ended.
        self.solicit();
        self.run_queue();
        self.solicit();
        requests.append(&mut self.requests);
    }

    fn resized(&mut self, size_bytes: u64) {
        if size_bytes > self.size_bytes
            && let Some(member) = self.unit.state().members.get_mut(&self.number)
        {
            self.size_bytes = size_bytes;
            member.notify(Sense::CAPACITY_CHANGED);
        }
    }

    fn complete(&mut self, tag: Tag, result: Result<BlockReply, BlockError>) {
        (self.stalled_ticks, self.has_reply) = (0, true);
        if let Some(own) = self.pending.remove(&tag) {
            self.leave_pipeline(&own);
            self.completed(own.purpose, result);
        }
    }

    fn take_output(&mut self, output: &mut Vec<Bytes>) {
        // A large output is taken only after the initiator has read the previous one, and nothing is received from it
        // meanwhile. So this counts as a sign of life.
        if self.writer.unsent_bytes() >= SEGMENT_BYTES_MAX as usize {
            self.silent_ticks = 0;
        }
        self.sent_at = self.ticks;
        self.writer.take(output);
    }

    fn output_bytes_max(&self) -> Option<usize> {
        Some(UNSENT_BYTES_MAX)
    }

    fn is_finished(&self) -> bool {
        self.is_closed
    }
}
