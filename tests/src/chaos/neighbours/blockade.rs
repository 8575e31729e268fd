//! Two volumes on the bystander's node are blocked, by their clients or for lack of a quorum, until the bystander has been served.
//!
//! Together their requests ask for more than all buffers of a disk. Each has a deep queue of verified writes, which must be answered
//! once the blockade is over. The clients that stall write behind that region, since nobody learns what became of their writes.

use std::thread;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use cairn_history::rng::Rng;

use super::bystander;
use super::site::{MIB_BLOCKS, STEP_MAX, Site};
use crate::chaos::features::{Event, Feature};
use crate::cluster::{Cluster, MIB};
use crate::ledger::Ledger;
use crate::load::{Failure, Load, Outcome, Plan};
use crate::nbd::{Address, Client, Command, wire};
use crate::verify;

const VOLUMES: [&str; 2] = ["blocked0", "blocked1"];
const VERIFIED_MIB: u64 = 20;
/// The largest request of the protocol. The second half of each volume has this size, and takes the writes of clients that stall.
const REQUEST_BYTES_MAX: u32 = 32 << 20;
const DEEP_QUEUE: Plan = Plan {
    depth: 8,
    blocks_max: MIB_BLOCKS,
    read_percent: 0,
    pause: Duration::from_millis(30),
};
/// A client that cannot send for so long counts as held back.
const HELD_BACK: Duration = Duration::from_millis(100);

/// See the module.
pub(super) struct Blockade {
    /// The engine that has the volumes' only replicas and is killed, if they are to lose their quorum.
    victim: Option<usize>,
    /// For how long it stays down at least.
    outage: Duration,
    seeds: [u64; 2],
}

impl Blockade {
    /// Creates the volumes, which take no space yet.
    pub(super) fn create(site: &Site, cluster: &Cluster, rng: &mut Rng, outage_max: Duration) -> Result<Self> {
        let other: usize = (site.gateway + 1 + rng.pick(2)) % cluster.engines.len();
        let victim: Option<usize> = site.has(Feature::NoQuorum).then_some(other);
        let replicas: String = match victim {
            Some(victim) => format!("1 --near {}", cluster.engines[victim].config.name),
            None => "3".to_owned(),
        };
        for name in VOLUMES {
            cluster.ok(&format!("volume create {name} --size 64MiB --replicas {replicas}"))?;
        }
        Ok(Self {
            victim,
            outage: outage_max * u32::try_from(rng.below(100))? / 100,
            seeds: [rng.draw(), rng.draw()],
        })
    }

    /// Blocks the volumes, lifts the blockade, verifies them and deletes them.
    pub(super) fn run(&self, site: &Site, cluster: &mut Cluster) -> Result<()> {
        let mut loads: Vec<Load> = Vec::new();
        for (name, seed) in VOLUMES.into_iter().zip(self.seeds) {
            let ledger: Ledger = Ledger::new(seed, 0, VERIFIED_MIB * MIB_BLOCKS);
            loads.push(Load::start_on(site.connect(name)?, ledger, DEEP_QUEUE, MIB_BLOCKS)?);
        }
        bystander::is_served(site, "beside deep queues")?;
        let stalled: Vec<Client> = stall(site, cluster)?;
        if !stalled.is_empty() {
            bystander::is_served(site, "beside stalled clients")?;
        }
        if let Some(victim) = self.victim {
            self.take_quorum(site, cluster, victim, &loads)?;
        }
        drop(stalled);
        for (name, load) in VOLUMES.into_iter().zip(loads) {
            conclude(site, name, load).with_context(|| format!("volume {name}, after its blockade"))?;
        }
        Ok(())
    }

    fn take_quorum(&self, site: &Site, cluster: &mut Cluster, victim: usize, loads: &[Load]) -> Result<()> {
        let mut doomed: Vec<Client> = connect(site, cluster)?;
        cluster.engines[victim].kill()?;
        let payload: Vec<u8> = vec![0xA5; 1 << 20];
        let mut held_back: u64 = 0;
        for client in &mut doomed {
            client.stream().set_timeout(HELD_BACK)?;
            let mut send = || client.send(Command::Write, 0, REQUEST_BYTES_MAX.into(), 1 << 20, &payload);
            held_back += u64::from((0..64).any(|_| send().is_err()));
        }
        bystander::is_served(site, "beside volumes without a quorum")?;
        let answered: Vec<u64> = loads.iter().map(Load::answered).collect();
        drop(doomed);
        site.count(Event::KilledWhileHeldBack, held_back);
        thread::sleep(self.outage);
        // On nearly full disks, the cycles may rightly be waiting for space.
        if !site.has(Feature::NearlyFull) {
            site.await_more(
                "a cycle ends beside volumes without a quorum",
                Event::Cycle,
                1,
                STEP_MAX,
            )?;
        }
        bystander::is_served(site, "after clients were killed that were held back")?;
        for (load, before) in loads.iter().zip(answered) {
            site.count(
                Event::NoQuorum,
                u64::from(!load.has_ended() && load.answered() == before),
            );
        }
        cluster.start_ready()
    }
}

/// Four connections to each volume, like the kernel's client: two over TCP, and two over the unix socket.
fn connect(site: &Site, cluster: &Cluster) -> Result<Vec<Client>> {
    let tcp: Address = cluster.engines[site.gateway].nbd_tcp();
    let mut clients: Vec<Client> = Vec::new();
    for name in VOLUMES {
        for address in [&tcp, &site.socket, &tcp, &site.socket] {
            clients.push(Client::connect(address, name)?);
        }
    }
    Ok(clients)
}

/// The clients that stall in this round. They do so until they are dropped.
fn stall(site: &Site, cluster: &Cluster) -> Result<Vec<Client>> {
    let mut stalled: Vec<Client> = Vec::new();
    if site.has(Feature::StoppedInPayload) {
        for mut client in connect(site, cluster)? {
            let largest: u32 = client.block_sizes.map_or(u32::MAX, |(_, _, largest)| largest);
            let length: u32 = largest.min(REQUEST_BYTES_MAX);
            client.send(Command::Write, 0, REQUEST_BYTES_MAX.into(), length, &[0xA5; 4096])?;
            site.count(Event::StoppedInPayload, 1);
            stalled.push(client);
        }
    }
    if site.has(Feature::NotReading) {
        for mut client in connect(site, cluster)? {
            for mib in (0..VERIFIED_MIB).cycle().take(48) {
                client.send(Command::Read, 0, mib * MIB, 1 << 20, &[])?;
            }
            site.count(Event::NotReading, 1);
            stalled.push(client);
        }
    }
    Ok(stalled)
}

/// The deep queue is answered, without an error unless the disks are nearly full, and the volume has what was acknowledged.
fn conclude(site: &Site, name: &str, load: Load) -> Result<()> {
    let progress: Result<()> = load.goes_on(8, STEP_MAX);
    let mut outcome: Outcome = load.stop()?;
    verify::expect_clean(&outcome.mismatches)?;
    if !site.has(Feature::NearlyFull) || outcome.failure != Some(Failure::Refused(wire::ENOSPC)) {
        ensure!(outcome.failure.is_none(), "its client saw {:?}", outcome.failure);
        progress?;
    }
    site.verify(name, &mut outcome.ledger)?;
    site.delete_volume(name)
}
