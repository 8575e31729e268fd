//! What is measured on an aged system, and in which order.
//!
//! There are two kinds of rows. Random writes directly follow each other, and so compete with the work that earlier ones have
//! deferred. Reads begin once that is done. Long writes and snapshots are measured from rest to rest, so that the work that they defer is counted.

use std::ops::Range;
use std::time::Instant;

use anyhow::Result;
use cairn_support::progress;

use super::ageing::Aged;
use super::cap::Cap;
use super::device::{Counters, Device};
use super::scale::Scale;
use crate::bench::load::{Load, Operation};
use crate::bench::peers;
use crate::bench::report::Row;
use crate::bench::workload::{
    AGED_READS, AGED_WRITES, RANDWRITE_QD32, READ, READ_OVERWRITTEN, Schedule, WRITE, Workload, aged,
};

/// Each *hour* takes a snapshot, deletes the oldest beyond those that are kept, and overwrites 1/200 of the data at random.
const HOURS: u64 = 5;
const SNAPSHOTS_KEPT: u64 = 3;
const HOURLY_PART: u64 = 200;

pub(super) struct Sequence<'a> {
    pub(super) system: &'a dyn Aged,
    pub(super) replicas: usize,
    pub(super) device: &'a Device,
    pub(super) scale: Scale,
    pub(super) schedule: Schedule,
}

impl Sequence<'_> {
    pub(super) fn three_replicas(&self) -> Result<Vec<Row>> {
        let (scale, data): (Scale, Range<u64>) = (self.scale, 0..self.scale.data_bytes());
        let mut rows: Vec<Row> = Vec::new();
        for workloads in [&AGED_WRITES[..], &AGED_READS] {
            for workload in workloads {
                rows.extend(self.rounds(workload, &data)?);
            }
            self.device.rest()?;
        }
        rows.push(self.long_write(aged::BURST, scale.burst())?);
        rows.push(self.long_write(aged::GROWTH, scale.growth())?);
        self.system.run(&Load {
            operation: Operation::Trim,
            ..Load::in_order(scale.growth())
        })?;
        rows.push(self.long_write(WRITE.name, scale.sustained())?);
        rows.extend(self.rounds(&READ, &scale.sustained())?);
        rows.push(self.rest_to_rest(|| self.hours())?);
        rows.push(self.long_write(aged::SNAPSHOTS_WRITE, scale.under_snapshots())?);
        Ok(rows)
    }

    pub(super) fn one_replica(&self, cap: &Cap) -> Result<Vec<Row>> {
        let (scale, data): (Scale, Range<u64>) = (self.scale, 0..self.scale.data_bytes());
        let servers: Vec<u32> = self.system.processes()?;
        let named = |name: &'static str, workload: Workload| self.rounds(&workload.named(name), &data);
        let mut rows: Vec<Row> = named(aged::ALONE_RANDWRITE, RANDWRITE_QD32)?;
        rows.extend(cap.during(&servers, || named(aged::CAPPED_RANDWRITE, RANDWRITE_QD32))?);
        self.device.rest()?;
        rows.extend(cap.during(&servers, || named(aged::CAPPED_READ, READ_OVERWRITTEN))?);
        rows.push(self.long_write(aged::ALONE_BURST, scale.burst())?);
        rows.push(self.long_write(aged::ALONE_WRITE, scale.sustained())?);
        rows.push(self.rest_to_rest(|| {
            cap.during(&servers, || {
                let row: Row = self.once(aged::CAPPED_WRITE, Load::in_order(scale.second_sustained()))?;
                Ok((row, self.device.rest()?))
            })
        })?);
        Ok(rows)
    }

    /// The median round.
    fn rounds(&self, workload: &Workload, range: &Range<u64>) -> Result<Vec<Row>> {
        let round = |round: u32| {
            let loads: Vec<(&'static str, Load)> =
                workload.aged_loads(range, self.schedule, round, self.scale.round_bytes());
            let before: Counters = self.device.counters()?;
            let mut rows: Vec<Row> = peers::round(self.system, &loads, round)?;
            if let [row] = &mut rows[..] {
                let copies: usize = if loads[0].1.is_write() { self.replicas } else { 1 };
                row.traffic = Some(self.device.counters()?.since(before, row.figures.bytes * copies as u64));
            }
            Ok(rows)
        };
        Ok(Row::median(
            (1..=self.schedule.rounds).map(round).collect::<Result<_>>()?,
        ))
    }

    fn once(&self, name: &'static str, load: Load) -> Result<Row> {
        let title: String = format!("{name} on {}", self.system.system().name());
        Ok(progress::during(&title, |_| peers::measure(self.system, &[(name, load)]))?.remove(0))
    }

    fn long_write(&self, name: &'static str, range: Range<u64>) -> Result<Row> {
        self.rest_to_rest(|| Ok((self.once(name, Load::in_order(range))?, self.device.rest()?)))
    }

    /// `work` returns its row, and when the device came to rest.
    fn rest_to_rest(&self, work: impl FnOnce() -> Result<(Row, Instant)>) -> Result<Row> {
        progress::during("waiting until the disks are aged and idle", |_| {
            self.system.use_up_slack(self.scale)?;
            self.device.rest()
        })?;
        let (before, start): (Counters, Instant) = (self.device.counters()?, Instant::now());
        let (mut row, end): (Row, Instant) = work()?;
        let bytes: u64 = row.figures.bytes;
        row.traffic = Some(self.device.counters()?.since(before, bytes * self.replicas as u64));
        row.settled_mib_per_s = Some(bytes as f64 / f64::from(1 << 20) / (end - start).as_secs_f64());
        Ok(row)
    }

    fn hours(&self) -> Result<(Row, Instant)> {
        let name = |hour: u64| format!("hour-{hour}");
        let mut hours: Vec<Row> = Vec::new();
        for hour in 0..HOURS {
            self.system.snapshot(&name(hour))?;
            if let Some(oldest) = hour.checked_sub(SNAPSHOTS_KEPT) {
                self.system.delete_snapshot(&name(oldest))?;
            }
            let load: Load = Load {
                seed: 200 + hour,
                bytes_max: (self.scale.data_bytes() / HOURLY_PART) >> 12 << 12,
                ..Load::overwrite(self.scale.data_bytes(), 1, 32)
            };
            hours.push(self.once(aged::SNAPSHOTS_RANDWRITE, load)?);
        }
        Ok((Row::together(hours), self.device.rest()?))
    }
}
