//! A volume that goes through cycles: it is written, snapshotted, written again, cloned and reverted, and verified after each step.
//!
//! Every step is repeated until it succeeds, so whatever was admitted must end. A command whose answer was lost may take effect much later,
//! but changes no content: each cycle has its own names, and deletes its snapshots before the volume is written again.

use std::sync::atomic::Ordering;
use std::thread;
use std::time::Duration;

use anyhow::{Result, ensure};
use cairn_history::rng::Rng;

use super::site::{MIB_BLOCKS, STEP_MAX, Site};
use crate::chaos::features::{Event, Feature};
use crate::command::Ran;
use crate::ledger::Ledger;
use crate::load::{Load, Outcome, Plan};
use crate::{Cluster, verify, wait};

pub(super) const VOLUME: &str = "cycles";
const VOLUME_MIB: u64 = 4;
/// The requests between two steps. The first ones write, and the others read.
const REQUESTS: u64 = 40;
/// The exit code of `cairn` for a conflict.
const CONFLICT: i32 = 4;
/// The pause between two cycles, which leaves the CPU to the recorded load.
const PAUSE: Duration = Duration::from_millis(300);

pub(super) fn create(site: &Site, cluster: &Cluster, seed: u64) -> Result<Ledger> {
    let replicas: u64 = if site.has(Feature::Witness) { 2 } else { 3 };
    cluster.ok(&format!(
        "volume create {VOLUME} --size {VOLUME_MIB}MiB --replicas {replicas}"
    ))?;
    Ok(Ledger::new(seed, 0, VOLUME_MIB * MIB_BLOCKS))
}

/// Works until the round winds down, and completes the cycle that it is in.
pub(super) fn run(site: &Site, ledger: Ledger, rng: Rng) -> Result<()> {
    let mut cycles: Cycles<'_> = Cycles { site, ledger, rng };
    let mut number: u64 = 0;
    while !site.is_winding_down.load(Ordering::SeqCst) {
        number += 1;
        cycles.cycle(number)?;
        site.count(Event::Cycle, 1);
        site.count(Event::WitnessCycle, u64::from(site.has(Feature::Witness)));
        thread::sleep(PAUSE);
    }
    site.verify(VOLUME, &mut cycles.ledger)
}

struct Cycles<'a> {
    site: &'a Site,
    /// Of the volume or the clone that is being written. One ledger numbers the writes of both, so none is taken for another.
    ledger: Ledger,
    rng: Rng,
}

impl Cycles<'_> {
    fn cycle(&mut self, number: u64) -> Result<()> {
        let site: &Site = self.site;
        let snapshot: String = format!("{VOLUME}@s{number}");
        self.write(VOLUME)?;
        site.insist(&format!("snapshot create {VOLUME} --name s{number} --keep-existing"))?;
        let mut earlier: Ledger = self.ledger.clone();
        site.verify(&snapshot, &mut earlier)?;
        self.write(VOLUME)?;
        if site.has(Feature::Clones) {
            self.clone_from_snapshot(&snapshot, &earlier, &format!("clone{number}"))?;
        }
        site.verify(&snapshot, &mut earlier)?;
        if site.has(Feature::Reverts) {
            self.revert(&earlier, number)?;
        }
        site.delete_snapshot(&snapshot)?;
        site.delete_snapshot(&format!("{VOLUME}@undo{number}"))
    }

    fn clone_from_snapshot(&mut self, snapshot: &str, earlier: &Ledger, clone: &str) -> Result<()> {
        let site: &Site = self.site;
        let present: Ledger = self.ledger.clone();
        let line: String = format!("volume clone {snapshot} {clone} --keep-existing");
        site.insist(&line)?;
        self.ledger.revert_to(earlier);
        self.write(clone)?;
        site.insist(&format!("{line} --wait"))?;
        site.verify(clone, &mut self.ledger)?;
        site.delete_volume(clone)?;
        self.ledger.revert_to(&present);
        site.verify(VOLUME, &mut self.ledger)?;
        site.count(Event::Clone, 1);
        Ok(())
    }

    fn revert(&mut self, earlier: &Ledger, number: u64) -> Result<()> {
        let site: &Site = self.site;
        let line: String = format!("volume revert {VOLUME} --to s{number} --undo-snapshot undo{number}");
        let undo: String = format!("{VOLUME}@undo{number}");
        // An engine that was killed has not released the volume.
        site.insist(&format!("volume detach {VOLUME} --force"))?;
        site.repeat(&line, &[0], || {
            let ran: Ran = site.cairn(&line)?;
            // A late detach makes the repetition of a completed revert a conflict. Its snapshot then shows that it was made.
            if ran.code == Some(CONFLICT) {
                site.cairn(&format!("snapshot show {undo}"))
            } else {
                Ok(ran)
            }
        })?;
        site.verify(&undo, &mut self.ledger)?;
        self.ledger.revert_to(earlier);
        site.verify(VOLUME, &mut self.ledger)?;
        site.count(Event::Revert, 1);
        Ok(())
    }

    /// Writes until one connection has had no failure, which fences all earlier ones. Reading it all then settles their writes.
    fn write(&mut self, export: &str) -> Result<()> {
        let mut mismatches: Vec<String> = Vec::new();
        wait::until(&format!("{export} is written"), STEP_MAX, || {
            let plan: Plan = Plan {
                depth: 4,
                blocks_max: self.rng.between(1, 64),
                read_percent: 0,
                pause: Duration::from_millis(1),
            };
            let load: Load = Load::start_on(self.site.connect(export)?, self.ledger.clone(), plan, 1)?;
            load.limit_writes(self.rng.between(4, REQUESTS));
            let progress: Result<()> = load.goes_on(REQUESTS, STEP_MAX);
            let outcome: Outcome = load.stop()?;
            self.ledger = outcome.ledger;
            mismatches.extend(outcome.mismatches);
            ensure!(outcome.failure.is_none(), "its client saw {:?}", outcome.failure);
            progress
        })?;
        verify::expect_clean(&mismatches)?;
        self.site.verify(export, &mut self.ledger)
    }
}
