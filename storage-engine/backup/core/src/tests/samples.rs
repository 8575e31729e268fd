//! How often a copy downloads samples.

use super::copies::Run;
use crate::format::{BLOCK_BYTES, Manifest};

/// Changes a block and sends a round, as a new worker. Returns whether it has compared any data.
fn samples(run: &Run, site: &'static str, hour: u16) -> bool {
    let mut clusters = run.clusters();
    clusters.counter = u64::from(hour) * 3600;
    let disk = clusters.disks.get_mut(&(site, "data".to_owned())).unwrap();
    disk.head.write(0..1, 2000 + hour);
    drop(clusters);
    let manifest: Manifest = run
        .at(site, 0, |copy| {
            copy.step(true)?;
            copy.journal
                .repository
                .manifest(&copy.journal.rounds()?[site].members["data"].id()?)
        })
        .unwrap();
    assert_eq!(manifest.figures.changed_bytes, BLOCK_BYTES);
    manifest.figures.sampled_bytes > 0
}

#[test]
fn four_rounds_a_day_and_the_first_after_a_failover_download_a_sample() {
    let run = Run::new(1);
    // Holes are compared in every round, and would count.
    for disk in run.clusters().disks.values_mut() {
        disk.head.write(0..disk.head.values.len(), 7);
    }
    run.sync();
    let sampled: Vec<u16> = (1..=24).filter(|hour| samples(&run, "east", *hour)).collect();
    assert_eq!(sampled, [6, 12, 18, 24]);
    run.at("east", 0, |copy| copy.demote(false).and_then(|()| copy.step(true)))
        .unwrap();
    run.promote("west", false);
    assert_eq!([25, 26].map(|hour| samples(&run, "west", hour)), [true, false]);
}
