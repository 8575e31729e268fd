//! A node is lost, and its replica is rebuilt on the spare: of an idle volume, and under saturating writes.

use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use cairn_tests::wait;

use super::caps::{KIB, MIB, mib};
use super::network::SPARE;
use super::report::Row;
use super::testbed::{SETUP_LIMIT, Testbed};
use super::writer::{self, Shape, Writer, Written};
use crate::bench::REGION_BYTES;

const DATA_BYTES: u64 = REGION_BYTES;
const SATURATING: Shape = Shape::random(64 * KIB, 32);
pub(super) const REBUILD_LIMIT: Duration = Duration::from_secs(120);

/// A full volume and a spare node, under the caps.
fn prepare(bed: &mut Testbed<'_>) -> Result<Vec<Writer>> {
    let mut writers: Vec<Writer> = bed.start_with_writers(1, DATA_BYTES)?;
    writers[0].write(Shape::FILL, DATA_BYTES)?;
    bed.add_spare()?;
    bed.cap()?;
    Ok(writers)
}

pub(super) fn idle(bed: &mut Testbed<'_>, rows: &mut Vec<Row>) -> Result<()> {
    let writers: Vec<Writer> = prepare(bed)?;
    let (terms, before): (u64, u64) = (bed.status.terms()?, bed.network.sent_to(SPARE)?);
    let lost: Instant = Instant::now();
    bed.lose(bed.follower()?)?;
    // The rate leaves out detection and planning, which do not grow with the data.
    let early_bytes: u64 = wait::timed("the rebuild begins", SETUP_LIMIT, || {
        let sent: u64 = bed.network.sent_to(SPARE)? - before;
        ensure!(sent >= MIB, "the spare has received {sent} bytes");
        Ok(sent)
    })?;
    let begun: Instant = Instant::now();
    let is_stored: bool = bed.status.await_applied(&[SPARE], lost + REBUILD_LIMIT)?;
    let moved_bytes: u64 = DATA_BYTES
        .min(bed.network.sent_to(SPARE)? - before)
        .saturating_sub(early_bytes);
    let rate: f64 = mib(moved_bytes) / begun.elapsed().as_secs_f64();
    let is_finished: bool = is_stored && bed.status.await_healthy(&bed.members, lost + REBUILD_LIMIT)?;
    rows.push(
        Row::new("idle", is_finished)
            .with("healthy_s", lost.elapsed().as_secs_f64())
            .with(
                "sent_per_data",
                mib(bed.network.sent_to_when_quiet(SPARE)? - before) / mib(DATA_BYTES),
            )
            .with("mib_per_s", rate)
            .with("unused_percent", bed.setup.profile.unused_percent(rate, 1))
            .with_elections(terms, bed.status.terms()?),
    );
    bed.verify(&writers)
}

pub(super) fn busy(bed: &mut Testbed<'_>, rows: &mut Vec<Row>) -> Result<()> {
    let mut writers: Vec<Writer> = prepare(bed)?;
    let (terms, before): (u64, u64) = (bed.status.terms()?, bed.network.sent_to(SPARE)?);
    let lost: Instant = Instant::now();
    let (row, loads): (Result<Row>, Vec<Written>) = writer::during(&mut writers, &[SATURATING], || {
        bed.lose(bed.follower()?)?;
        let is_finished: bool = bed.status.await_healthy(&bed.members, lost + REBUILD_LIMIT)?;
        Ok(Row::new(SATURATING.name(), is_finished)
            .with("healthy_s", lost.elapsed().as_secs_f64())
            .with(
                "sent_per_data",
                mib(bed.network.sent_to(SPARE)? - before) / mib(DATA_BYTES),
            ))
    })?;
    rows.push(
        row?.with("client_mib_per_s", mib(loads[0].bytes) / lost.elapsed().as_secs_f64())
            .with("longest_ms", loads[0].samples.percentile(100).as_secs_f64() * 1e3)
            .with_elections(terms, bed.status.terms()?),
    );
    bed.verify(&writers)
}
