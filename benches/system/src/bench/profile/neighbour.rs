//! A database's writes, alone and beside bulk writers on other volumes of the same nodes.

use std::thread;
use std::time::{Duration, Instant};

use anyhow::Result;
use cairn_tests::samples::Samples;

use super::caps::{KIB, MIB, mib};
use super::report::Row;
use super::testbed::Testbed;
use super::writer::{self, Shape, Writer, Written};

const DATABASE: Shape = Shape::random(8 * KIB, 1);
/// How many bulk writers there are, and what they send.
const CASES: [(usize, Shape); 2] = [(1, Shape::sequential(128 * KIB, 96)), (2, Shape::sequential(MIB, 32))];
const VOLUME_BYTES: u64 = 64 * MIB;
/// The database begins once the queues are full. Its quick writes before that would outnumber the slow ones.
const WARM_UP: Duration = Duration::from_secs(1);
const LOAD_TIME: Duration = Duration::from_secs(5);

pub(super) fn run(bed: &mut Testbed<'_>, rows: &mut Vec<Row>) -> Result<()> {
    let mut writers: Vec<Writer> = bed.start_with_writers(3, VOLUME_BYTES)?;
    bed.cap()?;
    let (database, bulk): (&mut [Writer], &mut [Writer]) = writers.split_at_mut(1);
    let mut terms: u64 = bed.status.terms()?;
    let alone_ms: f64 = percentile_ms(&sample(database)?, 50);
    for (count, shape) in CASES {
        bed.settle()?;
        let start: Instant = Instant::now();
        let (beside, loads): (Result<Samples>, Vec<Written>) = writer::during(bulk, &vec![shape; count], || {
            thread::sleep(WARM_UP);
            sample(database)
        })?;
        let bulk_rate: f64 = mib(loads.iter().map(|load| load.bytes).sum()) / start.elapsed().as_secs_f64();
        let (beside, terms_now): (Samples, u64) = (beside?, bed.status.terms()?);
        rows.push(
            Row::new(format!("beside {count} x {}", shape.name()), true)
                .with("alone_ms", alone_ms)
                .with("added_ms", percentile_ms(&beside, 50) - alone_ms)
                .with("longest_ms", percentile_ms(&beside, 100))
                .with("bulk_mib_per_s", bulk_rate)
                .with_elections(terms, terms_now),
        );
        terms = terms_now;
    }
    bed.verify(&writers)
}

fn sample(database: &mut [Writer]) -> Result<Samples> {
    let mut loads: Vec<Written> = writer::during(database, &[DATABASE], || thread::sleep(LOAD_TIME))?.1;
    Ok(loads.remove(0).samples)
}

fn percentile_ms(samples: &Samples, percent: usize) -> f64 {
    samples.percentile(percent).as_secs_f64() * 1e3
}
