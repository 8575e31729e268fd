//! `cargo xtask bench --peers`: compares Cairn with Ceph and Longhorn, each with three replicas on one filesystem of
//! this machine, over loopback.
//!
//! The comparison is from the client's view, and durability differs. Cairn acknowledges a write when it is durable on a
//! quorum, and Ceph when it is on all replicas. Longhorn acknowledges it when its replicas have handed it to their
//! kernels, and never flushes.

mod ceph;
mod longhorn;
mod page;
mod server;
mod socket;

use std::path::Path;
use std::time::Duration;

use anyhow::{Result, bail};
use cairn_support::progress;
use cairn_tests::fio::{Figures, Job, Target};
use cairn_tests::procfs;

use super::REGION_BYTES;
use super::report::{Row, System};
use server::Stopped;

pub(super) use page::write as write_page;

/// Copies of everything.
const REPLICAS: usize = 3;
/// The name of that measurement.
pub(super) const STALL: &str = "randwrite-4k-qd8-replica-stopped";
/// When a replica is stopped, after the load has begun.
const STALL_BEGINS: Duration = Duration::from_secs(3);
/// How long the load goes on: longer than it takes any of them to give a replica up.
const STALL_SECONDS: u32 = 40;

/// What a system is asked for.
#[derive(Debug, Clone)]
pub(super) struct Load {
    pub(super) is_write: bool,
    pub(super) is_random: bool,
    pub(super) block_bytes: u64,
    pub(super) depth: u32,
    /// The most requests a second, if there is a limit.
    pub(super) rate: Option<u32>,
    /// It ends after so long,
    pub(super) seconds: u32,
    /// or when so much was moved.
    pub(super) bytes_max: u64,
}

impl Load {
    /// The same for fio.
    pub(super) fn fio(&self, target: Target) -> Job {
        let rw = match (self.is_random, self.is_write) {
            (false, false) => "read",
            (false, true) => "write",
            (true, false) => "randread",
            (true, true) => "randwrite",
        };
        let job = Job::new(target, rw, &self.block_bytes.to_string(), self.depth)
            .with(&format!("size={REGION_BYTES}"))
            .with(&format!("io_size={}", self.bytes_max))
            .with(&format!("runtime={}", self.seconds))
            .with("norandommap=1");
        match self.rate {
            Some(rate) => job.with(&format!("rate_iops={rate}")),
            None => job,
        }
    }
}

/// A system under test.
pub(super) trait Peer {
    /// Which one it is.
    fn system(&self) -> System;
    /// Puts the load on it.
    fn run(&self, load: &Load) -> Result<Figures>;
    /// All its servers.
    fn processes(&self) -> Result<Vec<u32>>;
    /// A server that keeps a replica, and that clients can do without.
    fn replica(&self) -> Option<u32>;
}

/// Starts the other projects' systems.
pub(super) fn start(dir: &Path) -> Result<Vec<Box<dyn Peer>>> {
    let ceph = progress::during("starting Ceph: a monitor and three OSDs of 4 GiB", |_| {
        ceph::Ceph::start(&dir.join("ceph"))
    })?;
    let longhorn = longhorn::Longhorn::start(&dir.join("longhorn"))?;
    Ok(vec![Box::new(ceph), Box::new(longhorn)])
}

/// Stops a replica of each system under a load, one system after the other.
pub(super) fn stalls(peers: &[Box<dyn Peer>]) -> Result<Vec<Row>> {
    let load = Load {
        is_write: true,
        is_random: true,
        block_bytes: 4096,
        depth: 8,
        rate: None,
        seconds: STALL_SECONDS,
        bytes_max: REGION_BYTES,
    };
    let mut rows = Vec::new();
    for peer in peers {
        let Some(replica) = peer.replica() else { continue };
        let title = format!("{} with a replica stopped, {STALL_SECONDS} s", peer.system().name());
        let row = progress::during(&title, |_| {
            std::thread::scope(|scope| {
                let stopping = scope.spawn(|| {
                    std::thread::sleep(STALL_BEGINS);
                    Stopped::new(replica)
                });
                let row = measure(STALL, peer.as_ref(), &load);
                // It goes on when it is no longer looked at.
                let stopped = stopping
                    .join()
                    .unwrap_or_else(|_| bail!("nobody stopped the replica"))?;
                drop(stopped);
                row
            })
        })?;
        rows.push(row);
    }
    Ok(rows)
}

/// One measurement, with the processor time of all servers.
pub(super) fn measure(workload: &'static str, peer: &dyn Peer, load: &Load) -> Result<Row> {
    let cpu_us = || -> Result<u64> { peer.processes()?.into_iter().map(procfs::cpu_us).sum() };
    let before = cpu_us()?;
    let figures = peer.run(load)?;
    let used = cpu_us()? - before;
    Ok(Row::new(
        workload,
        peer.system(),
        &figures,
        used,
        procfs::load_average()?,
    ))
}
