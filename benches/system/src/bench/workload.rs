//! The workloads of the suite `raw`: access pattern, block size, queue depth and limits.

use std::hash::{DefaultHasher, Hash as _, Hasher as _};
use std::ops::Range;

use super::load::{Access, Load, Operation, UNTIMED_SECONDS};

/// One line of the benchmark.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Workload {
    /// As it stands in the table and the JSON.
    pub(super) name: &'static str,
    operation: Operation,
    access: Access,
    block_bytes: u64,
    depth: u32,
    /// The IOPS limit, if there is one.
    rate: Option<u32>,
    /// The most that all rounds move together, whatever the time, so that a fresh disk needs no garbage collection. At
    /// queue depth 1 each block costs two on disk (a header and the payload), at 32 less than 1.3.
    bytes_max: u64,
    aged_round: AgedRound,
    /// What a second client does at the same time. It gets a line of its own.
    beside: Option<&'static Workload>,
}

/// What ends a round on aged disks.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum AgedRound {
    /// The same as on fresh ones.
    Time,
    /// Its bytes, so that all systems collect as much garbage.
    Bytes,
    /// Its time, or the end of its own part of the range. Cairn would defragment what is read again and again.
    Part,
}

pub(super) const READ: Workload = Workload {
    name: "read-1m-qd8",
    operation: Operation::Read,
    access: Access::Sequential,
    block_bytes: 1 << 20,
    depth: 8,
    rate: None,
    bytes_max: 64 << 30,
    aged_round: AgedRound::Part,
    beside: None,
};
pub(super) const WRITE: Workload = Workload {
    name: "write-1m-qd8",
    operation: Operation::Write,
    bytes_max: 2 << 30,
    ..READ
};
/// What random writes have left is no longer in one piece.
pub(super) const READ_OVERWRITTEN: Workload = Workload {
    name: "read-1m-qd8-overwritten",
    ..READ
};
const RANDREAD_QD1: Workload = Workload {
    name: "randread-4k-qd1",
    access: Access::Random,
    block_bytes: 4096,
    depth: 1,
    aged_round: AgedRound::Time,
    ..READ
};
const RANDREAD_QD32: Workload = Workload {
    name: "randread-4k-qd32",
    depth: 32,
    ..RANDREAD_QD1
};
const RANDWRITE_QD1: Workload = Workload {
    name: "randwrite-4k-qd1",
    operation: Operation::Write,
    bytes_max: 300 << 20,
    ..RANDREAD_QD1
};
pub(super) const RANDWRITE_QD32: Workload = Workload {
    name: "randwrite-4k-qd32",
    depth: 32,
    bytes_max: 1536 << 20,
    aged_round: AgedRound::Bytes,
    ..RANDWRITE_QD1
};
const RANDWRITE_LIMITED: Workload = Workload {
    name: "randwrite-4k-qd32-8000",
    depth: 32,
    rate: Some(8000),
    aged_round: AgedRound::Bytes,
    ..RANDWRITE_QD1
};
const DATABASE: Workload = Workload {
    name: "database-write-8k-qd1",
    operation: Operation::Commit,
    block_bytes: 8192,
    beside: Some(&Workload {
        name: "database-read-8k-qd4",
        block_bytes: 8192,
        depth: 4,
        ..RANDREAD_QD1
    }),
    ..RANDWRITE_QD1
};

/// In the order of measuring on fresh disks, and of the tables.
pub(super) const FRESH: [Workload; 9] = [
    WRITE,
    READ,
    RANDWRITE_QD1,
    RANDWRITE_QD32,
    RANDWRITE_LIMITED,
    RANDREAD_QD1,
    RANDREAD_QD32,
    READ_OVERWRITTEN,
    DATABASE,
];

/// In the order of measuring on aged disks. The heaviest come first, before garbage collection can get ahead.
pub(super) const AGED_WRITES: [Workload; 4] = [RANDWRITE_QD32, RANDWRITE_LIMITED, RANDWRITE_QD1, DATABASE];
/// [`WRITE`] and [`READ`] come after these, because they undo the ageing.
pub(super) const AGED_READS: [Workload; 3] = [RANDREAD_QD1, RANDREAD_QD32, READ_OVERWRITTEN];

/// The lines that only aged disks have.
pub(super) mod aged {
    pub(in crate::bench) const BURST: &str = "write-1m-qd8-burst";
    pub(in crate::bench) const GROWTH: &str = "write-1m-qd8-growth";
    pub(in crate::bench) const SNAPSHOTS_WRITE: &str = "write-1m-qd8-snapshots";
    pub(in crate::bench) const SNAPSHOTS_RANDWRITE: &str = "randwrite-4k-qd32-snapshots";
    pub(in crate::bench) const ALONE_WRITE: &str = "write-1m-qd8-one-replica";
    pub(in crate::bench) const ALONE_BURST: &str = "write-1m-qd8-burst-one-replica";
    pub(in crate::bench) const ALONE_RANDWRITE: &str = "randwrite-4k-qd32-one-replica";
    pub(in crate::bench) const CAPPED_WRITE: &str = "write-1m-qd8-3000-iops";
    pub(in crate::bench) const CAPPED_RANDWRITE: &str = "randwrite-4k-qd32-3000-iops";
    pub(in crate::bench) const CAPPED_READ: &str = "read-1m-qd8-overwritten-3000-iops";

    pub(super) const ALL: [&str; 10] = [
        BURST,
        GROWTH,
        SNAPSHOTS_WRITE,
        SNAPSHOTS_RANDWRITE,
        ALONE_WRITE,
        ALONE_BURST,
        ALONE_RANDWRITE,
        CAPPED_WRITE,
        CAPPED_RANDWRITE,
        CAPPED_READ,
    ];
}

/// The names of all lines, in the order of the tables.
pub(super) fn names() -> impl Iterator<Item = &'static str> {
    FRESH
        .iter()
        .flat_map(|workload| std::iter::once(workload).chain(workload.beside))
        .map(|workload| workload.name)
        .chain(aged::ALL)
}

/// How long and how often each workload is measured.
#[derive(Debug, Clone, Copy)]
pub(super) struct Schedule {
    pub(super) seconds: u32,
    pub(super) rounds: u32,
}

impl Workload {
    /// The same requests on another line, and so at other addresses.
    pub(super) const fn named(self, name: &'static str) -> Self {
        Self { name, ..self }
    }

    /// The named load of each client in one round. All run as long as the first.
    pub(super) fn loads(&self, range: &Range<u64>, schedule: Schedule, round: u32) -> Vec<(&'static str, Load)> {
        let first: Load = self.load(range.clone(), schedule, round);
        let seconds: u32 = first.seconds;
        let mut loads: Vec<(&'static str, Load)> = vec![(self.name, first)];
        loads.extend(self.beside.map(|other| {
            (
                other.name,
                Load {
                    seconds,
                    ..other.load(range.clone(), schedule, round)
                },
            )
        }));
        loads
    }

    /// The same on aged disks, where a round of saturating writes has `round_bytes`.
    pub(super) fn aged_loads(
        &self,
        range: &Range<u64>,
        schedule: Schedule,
        round: u32,
        round_bytes: u64,
    ) -> Vec<(&'static str, Load)> {
        let mut loads: Vec<(&'static str, Load)> = self.loads(range, schedule, round);
        let first: &mut Load = &mut loads[0].1;
        match self.aged_round {
            AgedRound::Time => {}
            AgedRound::Bytes => (first.bytes_max, first.seconds) = (round_bytes, UNTIMED_SECONDS),
            AgedRound::Part => {
                let part: u64 = ((range.end - range.start) / u64::from(schedule.rounds)) >> 20 << 20;
                first.range = range.start + part * u64::from(round - 1)..range.start + part * u64::from(round);
                first.bytes_max = part;
            }
        }
        loads
    }

    /// The load of one round. It ends with its time, or when its share of the bytes is done.
    fn load(&self, range: Range<u64>, schedule: Schedule, round: u32) -> Load {
        let mut hasher: DefaultHasher = DefaultHasher::new();
        (self.name, round).hash(&mut hasher);
        Load {
            operation: self.operation,
            access: self.access,
            block_bytes: self.block_bytes,
            depth: self.depth,
            range,
            // fio parses a signed number.
            seed: hasher.finish() >> 33,
            rate: self.rate,
            // Reads give several times as many samples in a second.
            seconds: match self.operation {
                Operation::Read => schedule.seconds.div_ceil(2),
                Operation::Write | Operation::Commit | Operation::Trim => schedule.seconds,
            },
            bytes_max: self.bytes_max / u64::from(schedule.rounds),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn a_database_reads_for_as_long_as_it_writes() {
        let loads: Vec<(&str, Load)> = DATABASE.loads(&(0..1 << 30), Schedule { seconds: 4, rounds: 1 }, 1);
        let clients: Vec<(Operation, u32)> = loads.iter().map(|(_, load)| (load.operation, load.seconds)).collect();
        assert_eq!(clients, [(Operation::Commit, 4), (Operation::Read, 4)]);
    }

    #[test]
    fn aged_disks_get_every_workload() {
        let aged: Vec<Workload> = [&AGED_WRITES[..], &AGED_READS, &[WRITE, READ]].concat();
        assert!(FRESH.iter().all(|workload| aged.contains(workload)));
    }

    #[test]
    fn aged_rounds_of_long_reads_share_no_address() {
        let schedule: Schedule = Schedule { seconds: 1, rounds: 3 };
        let ranges: [Range<u64>; 3] = [1, 2, 3].map(|round| {
            let range: Range<u64> = READ
                .aged_loads(&(1 << 20..11 << 20), schedule, round, 0)
                .remove(0)
                .1
                .range;
            range.start >> 20..range.end >> 20
        });
        assert_eq!(ranges, [1..4, 4..7, 7..10]);
    }

    #[test]
    fn no_round_repeats_the_addresses_of_another() {
        let schedule: Schedule = Schedule { seconds: 1, rounds: 3 };
        let seeds: BTreeSet<u64> = (1..=3)
            .flat_map(|round| FRESH.map(|workload| workload.load(0..1 << 30, schedule, round).seed))
            .collect();
        assert_eq!(seeds.len(), 3 * FRESH.len());
    }
}
