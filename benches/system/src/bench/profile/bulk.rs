//! Bulk writers on one node: how much of the lowest cap they use, and what their leader sends.
//!
//! The clock runs until all replicas have the data. Otherwise a leader could beat the cap by starving a follower.

use std::thread;
use std::time::{Duration, Instant};

use anyhow::Result;

use super::caps::{KIB, MIB, mib};
use super::network::CLIENT;
use super::report::Row;
use super::testbed::Testbed;
use super::writer::{self, Shape, Writer, Written};

const WRITERS_MAX: usize = 16;
/// How many volumes are written, and how.
const CASES: [(usize, Shape); 3] = [
    (1, Shape::sequential(128 * KIB, 128)),
    (2, Shape::sequential(MIB, 32)),
    (WRITERS_MAX, Shape::sequential(512 * KIB, 8)),
];
/// Each export replays its disk's log, so only this many volumes are verified on all replicas. The others are read back.
const EXPORTED: usize = 2;
const VOLUME_BYTES: u64 = 64 * MIB;
const LOAD_TIME: Duration = Duration::from_secs(8);
const CATCH_UP_LIMIT: Duration = Duration::from_secs(30);

pub(super) fn run(bed: &mut Testbed<'_>, rows: &mut Vec<Row>) -> Result<()> {
    let mut writers: Vec<Writer> = bed.start_with_writers(WRITERS_MAX, VOLUME_BYTES)?;
    bed.cap()?;
    for (count, shape) in CASES {
        bed.settle()?;
        let (terms, before): (u64, u64) = (bed.status.terms()?, bed.network.sent_by(CLIENT)?);
        let start: Instant = Instant::now();
        let loads: Vec<Written> = writer::during(&mut writers, &vec![shape; count], || thread::sleep(LOAD_TIME))?.1;
        let acknowledged: Duration = start.elapsed();
        let is_finished: bool = bed
            .status
            .await_applied(&bed.members, Instant::now() + CATCH_UP_LIMIT)?;
        let written_mib: f64 = mib(loads.iter().map(|load| load.bytes).sum());
        let rate: f64 = written_mib / start.elapsed().as_secs_f64();
        rows.push(
            Row::new(format!("{count} x {}", shape.name()), is_finished)
                .with("client_mib_per_s", written_mib / acknowledged.as_secs_f64())
                .with("mib_per_s", rate)
                .with(
                    "unused_percent",
                    bed.setup.profile.unused_percent(rate, bed.setup.replicas - 1),
                )
                .with(
                    "sent_per_written",
                    mib(bed.network.sent_by(CLIENT)? - before) / written_mib,
                )
                .with_elections(terms, bed.status.terms()?),
        );
    }
    bed.uncap_disks()?;
    writers[EXPORTED..].iter_mut().try_for_each(Writer::read_back)?;
    bed.verify(&writers[..EXPORTED])
}
