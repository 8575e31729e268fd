//! Two volumes under a verified load: a plain one with requests of up to 256 KiB, and an encrypted one with small requests.

use std::time::Duration;

use anyhow::{Context as _, Result};
use cairn_tests::ledger::Ledger;
use cairn_tests::load::{Load, Outcome, Plan};
use cairn_tests::{Cluster, keys, verify};

use crate::fleet::TIMEOUT;

pub(crate) const VOLUMES: [&str; 2] = ["plain", "encrypted"];
const BLOCKS: u64 = 4096;
const REQUEST_BLOCKS_MAX: [u64; 2] = [64, 2];

/// What each volume must hold.
pub(crate) struct Writers(Vec<Ledger>);

/// The loads while they run.
pub(crate) struct Loads(Vec<Load>);

impl Writers {
    pub(crate) fn create(cluster: &Cluster) -> Result<Self> {
        cluster.create_volume(VOLUMES[0], BLOCKS * 4096)?;
        keys::create_encrypted(cluster, VOLUMES[1], BLOCKS * 4096)?;
        // `Cluster::lead_at` writes block 0.
        Ok(Self((1..=2).map(|seed| Ledger::new(seed, 1, BLOCKS - 1)).collect()))
    }

    /// Does `work` while each volume is used through its gateway. No request may fail, and afterwards every block is read back.
    pub(crate) fn during<T>(
        &mut self,
        cluster: &mut Cluster,
        gateways: [usize; 2],
        work: impl FnOnce(&mut Cluster, &Loads) -> Result<T>,
    ) -> Result<T> {
        let start = |(index, ledger): (usize, Ledger)| {
            let plan: Plan = Plan {
                depth: 4,
                blocks_max: REQUEST_BLOCKS_MAX[index],
                read_percent: 30,
                pause: Duration::from_millis(15),
            };
            Load::start(
                &cluster.engines[gateways[index]].nbd_tcp(),
                VOLUMES[index],
                ledger,
                plan,
            )
        };
        let loads: Loads = Loads(self.0.drain(..).enumerate().map(start).collect::<Result<_>>()?);
        loads.go_on()?;
        let done: T = work(cluster, &loads)?;
        loads.go_on()?;
        for ((load, volume), gateway) in loads.0.into_iter().zip(VOLUMES).zip(gateways) {
            let mut outcome: Outcome = load.stop_clean().context(volume)?;
            verify::intact(&cluster.engines[gateway].nbd_tcp(), volume, &mut outcome.ledger)?;
            crate::fleet::await_detached(cluster, volume)?;
            self.0.push(outcome.ledger);
        }
        Ok(done)
    }
}

impl Loads {
    /// Waits until both have completed more requests than were in flight.
    pub(crate) fn go_on(&self) -> Result<()> {
        self.0.iter().try_for_each(|load| load.goes_on(20, TIMEOUT))
    }
}
