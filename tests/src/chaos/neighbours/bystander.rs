//! A volume with three replicas that writes and verifies requests of 1 MiB for a whole round.
//!
//! It is written in full first, and has no snapshots, so it never needs new space. During the blockade no request of it may fail. The faults
//! of the plan excuse three failures only: the end of its engine, ENOSPC where disks fill up, and EIO once a disk is corrupt.

use std::sync::atomic::Ordering;
use std::thread;
use std::time::Duration;

use anyhow::{Context, Result, bail};

use super::site::{MIB_BLOCKS, STEP_MAX, Site};
use crate::chaos::features::Event;
use crate::cluster::{Cluster, MIB};
use crate::ledger::Ledger;
use crate::load::{Failure, Load, Outcome, Plan};
use crate::nbd::{Client, wire};
use crate::{verify, wait};

pub(super) const VOLUME: &str = "bystander";
const VOLUME_MIB: u64 = 16;
/// One request at a time: a load reads no replies while it sends, and so would be a stalled client itself.
const PLAN: Plan = Plan {
    depth: 1,
    blocks_max: MIB_BLOCKS,
    read_percent: 30,
    pause: Duration::from_millis(120),
};
/// So many answers show that it is served. Nothing is sent behind a write that hangs.
const ANSWERS: u64 = 12;
/// How long they may take. Without a hang they take two seconds.
const ANSWERS_MAX: Duration = Duration::from_secs(120);
/// How often its answers are counted.
const POLL: Duration = Duration::from_millis(50);

pub(super) fn create(site: &Site, cluster: &Cluster, seed: u64) -> Result<Ledger> {
    cluster.create_volume(VOLUME, VOLUME_MIB * MIB)?;
    let mut ledger: Ledger = Ledger::new(seed, 0, VOLUME_MIB * MIB_BLOCKS);
    site.fill(VOLUME, &mut ledger)?;
    Ok(ledger)
}

/// Waits for further answers. It must have a quorum.
pub(super) fn is_served(site: &Site, when: &str) -> Result<()> {
    let what: String = format!("the bystander is answered {when}");
    site.await_more(&what, Event::BystanderRequest, ANSWERS, ANSWERS_MAX)
}

/// Works until the round is over.
pub(super) fn run(site: &Site, mut ledger: Ledger) -> Result<()> {
    while !site.is_over.load(Ordering::SeqCst) {
        let (life, client): (u64, Client) = wait::until("it connects", STEP_MAX, || {
            Ok((gateway_life(site), site.connect(VOLUME)?))
        })?;
        let load: Load = Load::start_on(client, ledger, PLAN, MIB_BLOCKS)?;
        let mut counted: u64 = 0;
        while !load.has_ended() && !site.is_over.load(Ordering::SeqCst) {
            thread::sleep(POLL);
            let answered: u64 = load.answered();
            site.count(Event::BystanderRequest, answered - counted);
            counted = answered;
        }
        let outcome: Outcome = load.stop()?;
        verify::expect_clean(&outcome.mismatches)?;
        if let Some(failure) = &outcome.failure {
            excuse(site, failure, life).with_context(|| format!("its client saw {failure:?}"))?;
            site.count(Event::BystanderInterrupted, 1);
        }
        ledger = outcome.ledger;
    }
    site.verify(VOLUME, &mut ledger)?;
    // An excused failure is an answer too, so only this shows that all of it can be written again.
    wait::until("it is written in full", ANSWERS_MAX, || site.fill(VOLUME, &mut ledger))?;
    site.verify(VOLUME, &mut ledger)
}

/// Which process of its engine runs. The blockade never ends the first.
fn gateway_life(site: &Site) -> u64 {
    site.stage.get().map_or(1, |stage| stage.life(site.gateway))
}

/// Succeeds if a fault explains the failure of a connection that was made in this life of its engine.
fn excuse(site: &Site, failure: &Failure, life: u64) -> Result<()> {
    let stage = site.stage.get().context("it had a quorum and space")?;
    match failure {
        Failure::Refused(wire::ENOSPC) if site.is_short_of_space => Ok(()),
        Failure::Refused(wire::EIO) if stage.has_rot.load(Ordering::SeqCst) => Ok(()),
        // After SIGTERM, the connection ends before the process.
        Failure::Connection(_) | Failure::Refused(wire::ESHUTDOWN) => {
            wait::until_true("its engine has ended", ANSWERS_MAX, || Ok(gateway_life(site) != life))
        }
        Failure::Refused(_) => bail!("no fault explains that"),
    }
}
