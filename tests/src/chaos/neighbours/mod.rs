//! The volumes beside the recorded load. Each has a ledger of what was acknowledged, and is compared with it.
//!
//! The [`bystander`] writes from the round's beginning to its end, and the volume of [`cycles`] goes through snapshots, clones and
//! reverts. Both meet every fault of the plan. A hang that ends with its fault would pass unnoticed there, so before those faults comes
//! the [`blockade`], which does not end until the bystander has been served.

mod blockade;
mod bystander;
mod cycles;
mod site;

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::thread::{self, JoinHandle};
use std::time::Duration;

use anyhow::{Context, Result, anyhow};
use cairn_history::rng::Rng;

use self::blockade::Blockade;
use self::site::{MIB_BLOCKS, STEP_MAX, Site};
use super::features::{Event, Feature};
use super::figures::Figures;
use super::filler;
use super::plan::Plan;
use super::stage::Stage;
use crate::cluster::{Cluster, MIB};
use crate::ledger::Ledger;
use crate::wait;

/// The volume that makes the disks nearly full.
const BALLAST: &str = "ballast";
/// Disks report their free space once a second.
const REPORT_PAUSE: Duration = Duration::from_secs(2);

/// The neighbours at work.
pub(super) struct Neighbours {
    site: Arc<Site>,
    threads: Vec<JoinHandle<()>>,
    ballast: Option<Ledger>,
}

impl Neighbours {
    /// Starts them, and returns once the blockade is over and all engines run again.
    pub(super) fn start(cluster: &mut Cluster, plan: &Plan, seed: u64, outage_max: Duration) -> Result<Self> {
        let mut rng: Rng = Rng::new(seed ^ 0x4E45_4947);
        let mut own: Self = Self {
            site: Arc::new(Site::new(cluster, plan)),
            threads: Vec::new(),
            ballast: None,
        };
        let written: Ledger = bystander::create(&own.site, cluster, rng.draw())?;
        own.spawn(bystander::VOLUME, move |site| bystander::run(site, written))?;
        let changing: Ledger = cycles::create(&own.site, cluster, rng.draw())?;
        let blockade: Blockade = Blockade::create(&own.site, cluster, &mut rng, outage_max)?;
        if own.site.has(Feature::NearlyFull) {
            own.ballast = Some(fill_disks(&own.site, cluster, &mut rng)?);
        }
        let cycles_rng: Rng = Rng::new(rng.draw());
        own.spawn(cycles::VOLUME, move |site| cycles::run(site, changing, cycles_rng))?;
        blockade.run(&own.site, cluster)?;
        Ok(own)
    }

    /// The thread is in the network of its caller.
    fn spawn(&mut self, volume: &'static str, work: impl FnOnce(&Site) -> Result<()> + Send + 'static) -> Result<()> {
        let site: Arc<Site> = Arc::clone(&self.site);
        let thread: JoinHandle<()> = thread::Builder::new().name(volume.to_owned()).spawn(move || {
            if let Err(error) = work(&site) {
                site.violation.get_or_init(|| format!("volume {volume}: {error:#}"));
            }
        })?;
        self.threads.push(thread);
        Ok(())
    }

    /// The faults of the plan begin. Until now nothing has excused a failure of the bystander.
    pub(super) fn expect_faults(&self, stage: &Arc<Stage>) {
        self.site.stage.get_or_init(|| Arc::clone(stage));
    }

    /// Fails with the first thing that was found to be wrong.
    pub(super) fn check(&self) -> Result<()> {
        self.site.check()
    }

    /// Begins no further cycle, and frees the disks. The faults must be healed.
    pub(super) fn wind_down(&mut self) -> Result<()> {
        self.site.is_winding_down.store(true, Ordering::SeqCst);
        if let Some(mut ledger) = self.ballast.take() {
            self.site.verify(BALLAST, &mut ledger)?;
            self.site.delete_volume(BALLAST)?;
        }
        Ok(())
    }

    /// With no fault and with free space on every disk, the bystander is served and all that was begun ends.
    pub(super) fn finish(self, figures: &mut Figures) -> Result<()> {
        self.site.delete_volume(filler::VOLUME)?;
        bystander::is_served(&self.site, "after all faults")?;
        self.site.is_over.store(true, Ordering::SeqCst);
        for thread in self.threads {
            thread.join().map_err(|_| anyhow!("a neighbour's thread panicked"))?;
        }
        for (event, _) in Event::ALL {
            *figures.events.entry(event).or_default() += self.site.counted(event);
        }
        self.site.check()
    }
}

/// Leaves about as much free space as the other volumes are going to want: a little less or a little more.
fn fill_disks(site: &Site, cluster: &Cluster, rng: &mut Rng) -> Result<Ledger> {
    thread::sleep(REPORT_PAUSE);
    let left_mib: u64 = rng.between(8, 24);
    let ballast_mib: u64 = least_free_mib(cluster)?.saturating_sub(left_mib);
    cluster.create_volume(BALLAST, ballast_mib * MIB)?;
    let mut ledger: Ledger = Ledger::new(rng.draw(), 0, ballast_mib * MIB_BLOCKS);
    site.fill(BALLAST, &mut ledger)?;
    wait::until_true("a disk is nearly full", STEP_MAX, || {
        Ok(least_free_mib(cluster)? <= left_mib + 4)
    })?;
    site.count(Event::NearlyFull, 1);
    Ok(ledger)
}

fn least_free_mib(cluster: &Cluster) -> Result<u64> {
    let listed: serde_json::Value = cluster.ok("disk list -o json")?.json()?;
    let disks = listed["disks"].as_array().into_iter().flatten();
    let least: Option<u64> = disks.filter_map(|disk| disk["free_bytes"].as_u64()).min();
    Ok(least.context("no disk reports its free space")? / MIB)
}
