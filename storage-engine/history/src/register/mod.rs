//! The consistency checker: it models each 512-byte sector as a register, and checks the clients' history against that model.
//!
//! A sector has a base value (the last one acknowledged or observed) and indeterminate values, which may or may not have been written:
//! those of writes in flight, of failed writes, and of writes whose client is gone. A read may return any value that was possible at
//! some moment between its start and its end, and its result narrows down the indeterminate values. Two live clients of one process
//! must never write a sector concurrently, so that acknowledgements order their writes.
//!
//! # Clients that are gone
//! When a client disconnects, the process that it was connected to may still execute its pending writes. (A process is one run of one
//! gateway; after a restart it is a different process.) Those writes stay possible until another process acknowledges a write that
//! began after the client had gone. From then on the attachment's epoch fences them: each has either taken effect already or never
//! will. They are also ruled out in sectors for which the same process acknowledges a write that began after the client had left,
//! because a closed connection must not undo a later write.
//!
//! A client that is a single open device ([`Writer::is_device`]) is fenced even while it is connected: once another process
//! acknowledges a write that began after this client's first acknowledgement. Conversely, a write on a lost connection is never
//! fenced unless the server is known to have had the attachment for that connection ([`History::lost`]).

mod cut;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::ops::Range;

pub use self::cut::Cut;

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct OpId(pub u64);

/// The client that issues a write, and the process that serves it.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Writer {
    pub client: u64,
    /// The gateway process that executes the client's requests.
    pub process: u64,
    /// Whether the client is a single open device, which never writes again once another attachment has replaced its
    /// own.
    pub is_device: bool,
}

impl From<u64> for Writer {
    /// A client that lives and dies with its process.
    fn from(client: u64) -> Self {
        Self {
            client,
            process: client,
            is_device: false,
        }
    }
}

/// The operation id of a possible value whose write was already acknowledged.
const NOBODY: OpId = OpId(0);

#[derive(Clone, Copy, Debug)]
struct Possible {
    op: OpId,
    value: u64,
    /// The time after which the write cannot take effect any more.
    closed_at: Option<u64>,
}

#[derive(Clone, Default)]
struct Sector {
    base: u64,
    /// When `base` got its current value.
    base_at: u64,
    possible: Vec<Possible>,
}

struct Write {
    writer: Writer,
    began: u64,
    sectors: Range<u64>,
    /// The stamp of the first sector, which rises by one per sector; 0 for a write of zeros.
    stamp: u64,
    is_fenced: bool,
    /// Whether the write's client has closed its connection.
    has_left: bool,
}

struct Read {
    began: u64,
    sectors: Range<u64>,
    /// The value that each sector was known to have when the read began.
    base: Vec<u64>,
    /// The other values that a sector may have had during the read, as pairs of sector and value.
    more: Vec<(u64, u64)>,
}

/// One event of the history, kept for failure reports.
struct Event {
    at: u64,
    sectors: Range<u64>,
    what: EventKind,
    client: u64,
    stamp: u64,
    op: OpId,
}

#[derive(Clone, Copy, Debug)]
enum EventKind {
    Begins,
    IsAcknowledged,
    Fails,
    IsLeft,
    Dies,
}

#[derive(Default)]
pub struct History {
    sectors: Vec<Sector>,
    writes: BTreeMap<OpId, Write>,
    /// Writes of clients that are gone, and since when.
    orphans: BTreeMap<OpId, (Write, u64)>,
    reads: BTreeMap<OpId, Read>,
    /// For each device client, the time of its first acknowledged write.
    served: BTreeMap<u64, u64>,
    /// Pending writes that a read has proved never took effect, each with the sector that proves it.
    refuted: BTreeMap<OpId, u64>,
    /// When the state was replaced by a snapshot's.
    resets: Vec<u64>,
    op_last: u64,
    stamp_last: u64,
    log: Vec<Event>,
    pub acknowledged: u64,
    pub checked: u64,
}

fn value_at(stamp: u64, offset: u64) -> u64 {
    if stamp == 0 { 0 } else { stamp + offset }
}

fn place(sector: u64) -> usize {
    usize::try_from(sector).unwrap()
}

impl History {
    /// A history whose stamps start after `stamp`: several volumes of one run must not share any.
    pub fn with_stamps_after(stamp: u64) -> Self {
        Self {
            stamp_last: stamp,
            ..Self::default()
        }
    }

    fn next_op(&mut self) -> OpId {
        self.op_last += 1;
        OpId(self.op_last)
    }

    /// Allocates one stamp for each of `sectors` sectors, and returns the first.
    pub fn stamps(&mut self, sectors: u64) -> u64 {
        let first = self.stamp_last + 1;
        self.stamp_last += sectors;
        first
    }

    fn note(&mut self, at: u64, what: EventKind, op: OpId, write: &Write) {
        self.log.push(Event {
            at,
            sectors: write.sectors.clone(),
            what,
            client: write.writer.client,
            stamp: write.stamp,
            op,
        });
    }

    fn sectors_of(&mut self, range: &Range<u64>) -> &mut [Sector] {
        let (start, end) = (place(range.start), place(range.end));
        if self.sectors.len() < end {
            self.sectors.resize(end, Sector::default());
        }
        &mut self.sectors[start..end]
    }

    /// Whether a write of a live client is under way in the range.
    pub fn is_being_written(&self, sectors: &Range<u64>) -> bool {
        self.writes
            .values()
            .any(|write| write.sectors.start < sectors.end && sectors.start < write.sectors.end)
    }

    /// Whether a write of a live client of this process is under way in the range.
    pub fn is_being_written_by(&self, process: u64, sectors: &Range<u64>) -> bool {
        self.writes.values().any(|write| {
            write.writer.process == process && write.sectors.start < sectors.end && sectors.start < write.sectors.end
        })
    }

    pub fn begin_write(&mut self, now: u64, writer: impl Into<Writer>, sectors: Range<u64>, stamp: u64) -> OpId {
        let writer = writer.into();
        assert!(!self.is_being_written_by(writer.process, &sectors));
        let op = self.next_op();
        for (offset, sector) in (0..).zip(self.sectors_of(&sectors)) {
            sector.possible.push(Possible {
                op,
                value: value_at(stamp, offset),
                closed_at: None,
            });
        }
        for read in self.reads.values_mut() {
            let common = read.sectors.start.max(sectors.start)..read.sectors.end.min(sectors.end);
            read.more
                .extend(common.map(|place| (place, value_at(stamp, place - sectors.start))));
        }
        let write = Write {
            writer,
            began: now,
            sectors,
            stamp,
            is_fenced: false,
            has_left: false,
        };
        self.note(now, EventKind::Begins, op, &write);
        self.writes.insert(op, write);
        op
    }

    /// Records that the write was acknowledged.
    pub fn acknowledge(&mut self, now: u64, op: OpId) {
        let write = self.writes.remove(&op).expect("a write under way");
        self.note(now, EventKind::IsAcknowledged, op, &write);
        self.acknowledged += 1;
        if let Some(sector) = self.refuted.remove(&op) {
            panic!(
                "the write {op:?} was acknowledged at {now}, though it never landed in sector {sector}:\n{}",
                self.events_of(sector)
            );
        }
        for (offset, sector) in (0..).zip(self.sectors_of(&write.sectors)) {
            sector.landed(now, op, value_at(write.stamp, offset), write.began);
        }
        self.fence(now, &write);
        if write.writer.is_device {
            self.served.entry(write.writer.client).or_insert(now);
        }
    }

    /// Fences the writes that cannot take effect after the acknowledgement of `by`, and rules out their values in the
    /// sectors that `by` wrote.
    fn fence(&mut self, now: u64, by: &Write) {
        let served = &self.served;
        let is_older = |write: &Write, gone: Option<u64>| {
            let served = served.get(&write.writer.client).filter(|_| write.writer.is_device);
            let is_device_older = served.is_some_and(|served| *served < by.began);
            let is_gone_longer = gone.is_some_and(|gone| gone < by.began);
            write.writer.process != by.writer.process && !write.is_fenced && (is_device_older || is_gone_longer)
        };
        let mut fenced: Vec<(OpId, Range<u64>)> = Vec::new();
        for (op, write) in &mut self.writes {
            if is_older(write, None) {
                write.is_fenced = true;
                fenced.push((*op, write.sectors.clone()));
            }
        }
        let mut replaced: Vec<OpId> = Vec::new();
        self.orphans.retain(|op, (write, gone)| {
            if write.has_left && write.writer.process == by.writer.process && *gone < by.began {
                replaced.push(*op);
            }
            let is_kept = !is_older(write, Some(*gone));
            if !is_kept {
                fenced.push((*op, write.sectors.clone()));
            }
            is_kept
        });
        for sector in self.sectors_of(&by.sectors) {
            sector.possible.retain(|possible| !replaced.contains(&possible.op));
        }
        for (op, sectors) in fenced {
            for (place, sector) in sectors.clone().zip(self.sectors_of(&sectors)) {
                if by.sectors.contains(&place) {
                    sector.possible.retain(|possible| possible.op != op);
                } else {
                    sector.close(op, now);
                }
            }
        }
    }

    /// Records that the write failed: it may have taken effect already, but cannot later.
    pub fn fail(&mut self, now: u64, op: OpId) {
        let write = self.writes.remove(&op).expect("a write under way");
        self.note(now, EventKind::Fails, op, &write);
        for sector in self.sectors_of(&write.sectors) {
            sector.close(op, now);
        }
    }

    /// Records that a client has disconnected while its process lives on. Its pending writes may still take effect.
    pub fn left(&mut self, now: u64, client: u64) {
        self.orphan(now, EventKind::IsLeft, |writer| writer.client == client);
    }

    /// Records that a process has died with all its clients. Its pending writes may still take effect.
    pub fn died(&mut self, now: u64, process: u64) {
        self.orphan(now, EventKind::Dies, |writer| writer.process == process);
    }

    fn orphan(&mut self, now: u64, what: EventKind, is_gone: impl Fn(Writer) -> bool) {
        let gone: Vec<(OpId, Write)> = self.writes.extract_if(.., |_, write| is_gone(write.writer)).collect();
        for (op, mut write) in gone {
            write.has_left = matches!(what, EventKind::IsLeft);
            self.note(now, what, op, &write);
            self.orphans.insert(op, (write, now));
        }
    }

    /// Records that a write's connection broke without a reply, while the client's other connections continue. The
    /// write may still take effect. If `is_held`, the server is known to have had the attachment for this very
    /// connection, and the write is fenced like that of a dead client. Otherwise the server may attach later for this
    /// write, so nothing fences it, and it stays possible forever.
    pub fn lost(&mut self, now: u64, op: OpId, is_held: bool) {
        let write = self.writes.remove(&op).expect("a write under way");
        self.note(now, EventKind::Dies, op, &write);
        if is_held {
            self.orphans.insert(op, (write, now));
        }
    }

    pub fn begin_read(&mut self, now: u64, sectors: Range<u64>) -> OpId {
        let op = self.next_op();
        let (mut base, mut more) = (Vec::with_capacity(place(sectors.end - sectors.start)), Vec::new());
        for (place, sector) in sectors.clone().zip(self.sectors_of(&sectors)) {
            base.push(sector.base);
            more.extend(sector.possible.iter().map(|possible| (place, possible.value)));
        }
        let read = Read {
            began: now,
            sectors,
            base,
            more,
        };
        self.reads.insert(op, read);
        op
    }

    /// Drops a read that has failed, or whose client is gone.
    pub fn forget_read(&mut self, op: OpId) {
        self.reads.remove(&op);
    }

    /// Checks the values that a read returned, one per sector.
    pub fn end_read(&mut self, now: u64, op: OpId, reader: u64, values: &[u64]) {
        let read = self.reads.remove(&op).expect("a read under way");
        assert_eq!(values.len(), read.base.len(), "a read of another length");
        for ((place, value), base) in read.sectors.clone().zip(values).zip(&read.base) {
            self.checked += 1;
            if base != value && !read.more.contains(&(place, *value)) {
                self.report(now, place, *value, &read, reader);
            }
            self.observe(place, *value, read.began);
        }
    }

    fn observe(&mut self, number: u64, value: u64, began: u64) {
        let sector = &mut self.sectors[place(number)];
        if began < sector.base_at {
            // The read began before the sector's last known change, so its value may be outdated.
            return;
        }
        let mut matching = sector.possible.iter().filter(|possible| possible.value == value);
        let decided = matching.next().copied();
        let is_unique = matching.next().is_none() && value != 0;
        match decided {
            Some(landed) if is_unique => {
                sector.base = value;
                sector.possible.retain(|possible| possible.op != landed.op);
            }
            // Zeros carry no stamp, so they may predate the pending write of zeros. The read decides nothing.
            Some(_) => return,
            None if sector.base != value => return,
            None => {}
        }
        let base_at = sector.base_at;
        let is_over = |possible: &mut Possible| possible.closed_at.is_some_and(|closed| closed < began);
        let over: Vec<OpId> = sector.possible.extract_if(.., is_over).map(|over| over.op).collect();
        if decided.is_some() {
            // The other writes may have taken effect before the one that was read.
            return;
        }
        for op in over {
            // The sector is unchanged since before this write began, and the write is fenced, so it never took effect.
            if self.writes.get(&op).is_some_and(|write| write.began > base_at) {
                self.refuted.insert(op, number);
            }
        }
    }

    /// The last value that the sector is known to have had.
    pub fn value_of(&self, sector: u64) -> u64 {
        self.sectors.get(place(sector)).map_or(0, |sector| sector.base)
    }

    /// Whether the sector may hold the value now.
    pub fn may_hold(&self, sector: u64, value: u64) -> bool {
        let Some(sector) = self.sectors.get(place(sector)) else {
            return value == 0;
        };
        sector.base == value || sector.possible.iter().any(|possible| possible.value == value)
    }

    /// The history of a sector as text, one event per line.
    pub fn events_of(&self, sector: u64) -> String {
        let mut text = String::new();
        for line in self.log.iter().filter(|line| line.sectors.contains(&sector)) {
            let Event {
                at,
                sectors,
                what,
                client,
                stamp,
                op,
            } = line;
            text.push_str(&format!(
                "  {at:>14} client {client}, {op:?} of {stamp} to {sectors:?} {what:?}\n"
            ));
        }
        text
    }

    fn report(&self, now: u64, sector: u64, value: u64, read: &Read, reader: u64) -> ! {
        let base = read.base[place(sector - read.sectors.start)];
        let more = read
            .more
            .iter()
            .filter(|(at, _)| *at == sector)
            .map(|(_, value)| *value);
        let possible: Vec<u64> = std::iter::once(base).chain(more).collect();
        panic!(
            "sector {sector} read as {value} by client {reader} from {} to {now}; possible were {possible:?}\n{}",
            read.began,
            self.events_of(sector)
        );
    }
}

impl Sector {
    /// A write that began at `began` was acknowledged.
    fn landed(&mut self, now: u64, op: OpId, value: u64, began: u64) {
        let Some(own) = self.possible.iter().position(|possible| possible.op == op) else {
            // A read has already observed the write, or the write that fenced it has overwritten it.
            return;
        };
        self.possible.swap_remove(own);
        // Writes that were fenced before this one began took effect before it, if at all.
        self.possible
            .retain(|possible| possible.closed_at.is_none_or(|closed| closed >= began));
        if self.base_at > began {
            // The base value changed while this write was in flight, so either may be the later one.
            self.possible.push(Possible {
                op: NOBODY,
                value: self.base,
                closed_at: Some(now),
            });
        }
        (self.base, self.base_at) = (value, now);
    }

    fn close(&mut self, op: OpId, now: u64) {
        for possible in self.possible.iter_mut().filter(|possible| possible.op == op) {
            possible.closed_at = Some(now);
        }
    }
}
