//! A follower is killed, misses writes and restarts: what is sent to it, and how long it takes to catch up.

use std::time::{Duration, Instant};

use anyhow::Result;

use super::caps::{KIB, MIB, mib};
use super::report::Row;
use super::testbed::Testbed;
use super::writer::{Shape, Writer};
use crate::bench::REGION_BYTES;

const WRITE_SIZES: [u64; 6] = [64 * KIB, 128 * KIB, 256 * KIB, 512 * KIB, MIB, 4 * MIB];
pub(super) const MISSED_BYTES: u64 = 64 * MIB;
/// The volume is full and larger than what is missed, so that sending all of it would show.
const VOLUME_BYTES: u64 = REGION_BYTES;
const CATCH_UP_LIMIT: Duration = Duration::from_secs(30);

pub(super) fn run(bed: &mut Testbed<'_>, rows: &mut Vec<Row>) -> Result<()> {
    let mut writers: Vec<Writer> = bed.start_with_writers(1, VOLUME_BYTES)?;
    writers[0].write(Shape::FILL, VOLUME_BYTES)?;
    bed.cap()?;
    for bytes in WRITE_SIZES {
        bed.settle()?;
        let shape: Shape = Shape::sequential(bytes, 4);
        let (follower, terms): (usize, u64) = (bed.follower()?, bed.status.terms()?);
        bed.cluster.engines[follower].kill()?;
        writers[0].write(shape, MISSED_BYTES)?;
        let (before, start): (u64, Instant) = (bed.network.sent_to(follower)?, Instant::now());
        bed.cluster.engines[follower].start()?;
        let is_finished: bool = bed.status.await_healthy(&[follower], start + CATCH_UP_LIMIT)?;
        let took: Duration = start.elapsed();
        let sent: u64 = bed.network.sent_to_when_quiet(follower)? - before;
        rows.push(
            Row::new(shape.name(), is_finished)
                .with("healthy_s", took.as_secs_f64())
                .with("sent_per_missed", mib(sent) / mib(MISSED_BYTES))
                .with_elections(terms, bed.status.terms()?),
        );
    }
    bed.verify(&writers)
}
