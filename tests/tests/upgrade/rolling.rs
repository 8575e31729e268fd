//! A rolling upgrade that is rolled back half way, and then finished.
//!
//! There are three engines. While one is down, the other two are the quorum of every group: if they are of different releases, no write
//! completes unless they understand each other. A is upgraded first and B last, so in between A is new, B is old, and the third is either.

use anyhow::{Context, Result};
use cairn_tests::Cluster;
use serde_json::Value;

use crate::catalogue;
use crate::fleet::Release::{self, New, Old};
use crate::fleet::{self, with_cluster};
use crate::inventory::Inventory;
use crate::writers::{VOLUMES, Writers};

const A: usize = 0;
const B: usize = 1;

struct Upgrade<'a> {
    cluster: &'a mut Cluster,
    writers: Writers,
    inventories: Vec<Inventory>,
    /// The index of the third engine, which changes with each rebuild.
    third: usize,
}

#[test]
fn engines_are_upgraded_and_rolled_back_under_load_with_failovers_and_rebuilds() -> Result<()> {
    with_cluster(Old, |cluster| {
        let (writers, before): (Writers, Inventory) =
            (Writers::create(cluster)?, Inventory::create(cluster, "before")?);
        let mut upgrade: Upgrade<'_> = Upgrade {
            cluster,
            writers,
            inventories: vec![before],
            third: 2,
        };

        upgrade.install(A, New)?;
        upgrade.change_catalogue("led-by-old", B)?;
        upgrade.verify(A)?;
        upgrade.install(upgrade.third, New)?;
        upgrade.rebuild_third(New)?;
        upgrade.fail_over()?;

        upgrade.change_catalogue("led-by-new", A)?;
        upgrade.verify(B)?;
        upgrade.install(upgrade.third, Old)?;
        upgrade.rebuild_third(Old)?;
        upgrade.fail_over()?;
        upgrade.inventories.remove(1).dismantle(upgrade.cluster)?;
        upgrade.install(A, Old)?;
        upgrade.verify(A)?;

        for engine in [A, upgrade.third, B] {
            upgrade.install(engine, New)?;
        }
        upgrade.cluster.use_binaries(&New.binaries()?);
        upgrade.verify(B)?;
        upgrade.compare_replicas()?;
        upgrade
            .inventories
            .into_iter()
            .try_for_each(|inventory| inventory.dismantle(upgrade.cluster))
    })
}

impl Upgrade<'_> {
    /// The other two engines serve a client each.
    fn install(&mut self, engine: usize, release: Release) -> Result<()> {
        let gateways: [usize; 2] = [A, B].map(|gateway| if gateway == engine { self.third } else { gateway });
        self.writers.during(self.cluster, gateways, |cluster, loads| {
            fleet::install(cluster, engine, release, || loads.go_on())
        })
    }

    /// A leads one volume and B the other, so the new replicas come from both releases. The catalogue comes from the
    /// snapshot that the other release has written.
    fn rebuild_third(&mut self, release: Release) -> Result<()> {
        self.third = self.writers.during(self.cluster, [A, B], |cluster, loads| {
            for (volume, leader) in VOLUMES.into_iter().zip([A, B]) {
                cluster.until_led_by(volume, leader, || loads.go_on())?;
            }
            fleet::replace(cluster, self.third, release)
        })?;
        catalogue::await_restored(&self.cluster.engines[self.third])?;
        self.verify(self.third)
    }

    /// Kills a new leader and then an old one, under the clients of the third engine.
    fn fail_over(&mut self) -> Result<()> {
        for (volume, leader) in VOLUMES.into_iter().zip([A, B]) {
            self.cluster.lead_at(volume, leader)?;
        }
        self.writers.during(self.cluster, [self.third; 2], |cluster, loads| {
            [A, B].into_iter().try_for_each(|leader| {
                eprintln!("engine {} is killed", cluster.engines[leader].config.name);
                cluster.engines[leader].kill()?;
                loads.go_on()?;
                cluster.engines[leader].start_ready(fleet::TIMEOUT)?;
                fleet::await_healthy(cluster)
            })
        })
    }

    /// The release of `leader` and of the third engine writes commands, and a snapshot of them.
    fn change_catalogue(&mut self, name: &'static str, leader: usize) -> Result<()> {
        catalogue::lead_at(self.cluster, &[leader, self.third])?;
        self.inventories.push(Inventory::create(self.cluster, name)?);
        catalogue::compact(self.cluster)
    }

    /// Replicas that either release has written or rebuilt are equal, also while they are written.
    fn compare_replicas(&mut self) -> Result<()> {
        self.writers.during(self.cluster, [A, B], |cluster, _| {
            let listed: Value = fleet::json(cluster, "volume list")?;
            for volume in listed["volumes"].as_array().context("no volumes")? {
                fleet::await_equal(cluster, volume["name"].as_str().context("no name")?)?;
            }
            Ok(())
        })
    }

    /// Verifies this engine's copy of the catalogue, and reads all data through it.
    fn verify(&mut self, engine: usize) -> Result<()> {
        catalogue::lead_at(self.cluster, &[engine])?;
        self.inventories
            .iter()
            .try_for_each(|inventory| inventory.verify(self.cluster, engine))
    }
}
