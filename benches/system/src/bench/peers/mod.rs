//! `cargo xtask bench --peers`: compares Cairn with Ceph and Longhorn, each with three replicas on one filesystem of
//! this machine, over loopback.
//!
//! The comparison is from the client's view, and durability differs. Cairn acknowledges a write when it is durable on a
//! quorum, and Ceph when it is on all replicas. Longhorn acknowledges it when its replicas have handed it to their
//! kernels, and never flushes.

mod ceph;
mod hosts;
mod longhorn;
mod page;
mod server;
mod socket;

use std::thread::{self, ScopedJoinHandle};
use std::time::Duration;

use anyhow::{Result, bail};
use cairn_support::apt::{self, CEPH_CLIENT, CEPH_MON, CEPH_OSD};
use cairn_support::progress;
use cairn_tests::fio::Figures;
use cairn_tests::procfs;

use super::REGION_BYTES;
use super::load::Load;
use super::report::{Row, System};
use server::Stopped;

pub(super) use ceph::{Ceph, OsdImage};
pub(super) use hosts::Hosts;
pub(super) use longhorn::Longhorn;
pub(super) use page::write as write_page;

/// Copies of everything, unless a [`Shape`] says otherwise.
pub(super) const REPLICAS: usize = 3;
/// The name of the measurement with a stopped replica.
pub(super) const STALL: &str = "randwrite-4k-qd8-replica-stopped";
/// When a replica is stopped, after the load has begun.
const STALL_BEGINS: Duration = Duration::from_secs(2);
/// How long new writes are sent. The replica stays stopped until the last is answered, so a longer stall is measured whole.
const STALL_SECONDS: u32 = 12;

/// A system's volume, and the disks below it.
#[derive(Debug, Clone, Copy)]
pub(super) struct Shape {
    pub(super) replicas: usize,
    pub(super) volume_bytes: u64,
    /// Of each replica. Longhorn has files instead.
    pub(super) disk_bytes: u64,
}

impl Shape {
    /// The volume of fresh disks and of profiles.
    pub(super) const fn usual(disk_bytes: u64) -> Self {
        Self {
            replicas: REPLICAS,
            volume_bytes: REGION_BYTES,
            disk_bytes,
        }
    }
}

/// A system under test.
pub(super) trait Peer: Sync {
    /// Which one it is.
    fn system(&self) -> System;
    /// Puts the load on it.
    fn run(&self, load: &Load) -> Result<Figures>;
    /// All its servers.
    fn processes(&self) -> Result<Vec<u32>>;
    /// A server that keeps a replica, and that clients can do without.
    fn replica(&self) -> Option<u32>;
}

/// A system whose volume can have snapshots.
pub(super) trait Snapshotting: Peer {
    fn snapshot(&self, name: &str) -> Result<()>;
    /// Its space may be freed later.
    fn delete_snapshot(&self, name: &str) -> Result<()>;
}

/// The node whose replica [`Recovering::kill`] ends.
pub(super) const VICTIM: usize = REPLICAS - 1;

/// A system on [`Hosts::Fabric`], which can lose a replica and get it back.
pub(super) trait Recovering: Peer {
    /// Kills the server on [`VICTIM`], and tells the system that it is down.
    fn kill(&mut self) -> Result<()>;
    /// Starts the server on `node`, which is the victim or the spare, and waits until it has all data.
    fn recover(&mut self, node: usize, limit: Duration) -> Result<()>;
}

/// Installs Ceph and builds Longhorn, if they are missing.
pub(super) fn install() -> Result<()> {
    apt::ensure(&[CEPH_MON, CEPH_OSD, CEPH_CLIENT])?;
    longhorn::program().map(drop)
}

/// Stops a replica of each system under a load, one system after the other.
pub(super) fn stalls(peers: &[Box<dyn Peer>]) -> Result<Vec<Row>> {
    let load: Load = Load {
        seconds: STALL_SECONDS,
        ..Load::overwrite(REGION_BYTES, 100, 8)
    };
    let mut rows = Vec::new();
    for peer in peers {
        let Some(replica) = peer.replica() else { continue };
        let title = format!("{} with a replica stopped", peer.system().name());
        let row = progress::during(&title, |_| {
            thread::scope(|scope| {
                let stopping = scope.spawn(|| {
                    thread::sleep(STALL_BEGINS);
                    Stopped::new(replica)
                });
                let row = measure(peer.as_ref(), &[(STALL, load.clone())]);
                // The replica resumes only after the measurement has ended.
                let stopped = stopping
                    .join()
                    .unwrap_or_else(|_| bail!("nobody stopped the replica"))?;
                drop(stopped);
                row
            })
        })?;
        rows.extend(row);
    }
    Ok(rows)
}

/// Writes the whole volume once. A read of a hole would not reach the disk.
pub(super) fn filled<P: Peer>(peer: P) -> Result<P> {
    progress::during(&format!("filling the volume of {}", peer.system().name()), |_| {
        peer.run(&Load::fill(REGION_BYTES))
    })?;
    Ok(peer)
}

/// One round of a workload: a row for each of its clients.
pub(super) fn round(peer: &dyn Peer, loads: &[(&'static str, Load)], round: u32) -> Result<Vec<Row>> {
    let title: String = format!("{} on {}, round {round}", loads[0].0, peer.system().name());
    progress::during(&title, |_| measure(peer, loads))
}

/// Runs the named loads at the same time. The CPU time of all servers is divided evenly among all requests.
pub(super) fn measure(peer: &dyn Peer, loads: &[(&'static str, Load)]) -> Result<Vec<Row>> {
    let cpu_us = || -> Result<u64> { peer.processes()?.into_iter().map(procfs::cpu_us).sum() };
    let before: u64 = cpu_us()?;
    let all: Vec<Figures> = thread::scope(|scope| {
        let clients: Vec<ScopedJoinHandle<'_, Result<Figures>>> =
            loads.iter().map(|(_, load)| scope.spawn(|| peer.run(load))).collect();
        clients
            .into_iter()
            .map(|client| client.join().unwrap_or_else(|_| bail!("a client panicked")))
            .collect::<Result<_>>()
    })?;
    let (used, load_average): (u64, f64) = (cpu_us()? - before, procfs::load_average()?);
    let requests: u64 = all.iter().map(|figures| figures.requests).sum();
    let row = |((name, _), figures): (&(&'static str, Load), &Figures)| {
        Row::new(
            name,
            peer.system(),
            figures,
            used * figures.requests / requests.max(1),
            load_average,
        )
    };
    Ok(loads.iter().zip(&all).map(row).collect())
}
