//! Makes a cluster slow on purpose, with control groups: each node's pods and the API server get little CPU time, and disks few requests.
//!
//! The limits are written again every second. A node's groups are recreated when it starts, and in version 1 of control groups a disk's
//! limit is not inherited, so each new container needs its own.

use std::fs;
use std::path::{Path, PathBuf};
use std::sync::mpsc::{self, RecvTimeoutError};
use std::thread;
use std::time::Duration;

use anyhow::{Context, Result};
use cairn_tests::cgroup::{group, is_version_2, write};
use clap::Args;

use super::Cluster;
use super::groups;
use super::plan::{Node, group_prefix};

const RENEWAL: Duration = Duration::from_secs(1);
/// The kernel's default period for CPU quotas.
const PERIOD_US: u32 = 100_000;
const SERVER: &str = "kube-apiserver";

/// The limits, as flags.
#[derive(Debug, Clone, Copy, Args)]
pub(crate) struct Throttle {
    /// Limits the pods of each node, and the API server, to this share of one processor.
    #[arg(long, value_name = "PERCENT", value_parser = clap::value_parser!(u32).range(1..=100))]
    throttle_cpu: Option<u32>,
    /// Limits each node's disk to this many reads, and as many writes, per second.
    #[arg(long, value_name = "IOPS", value_parser = clap::value_parser!(u32).range(2..))]
    throttle_disk: Option<u32>,
}

impl Throttle {
    pub(crate) fn is_set(self) -> bool {
        self.throttle_cpu.is_some() || self.throttle_disk.is_some()
    }

    /// Keeps the limits in force during `work`. They stay on the groups that exist at its end.
    pub(crate) fn during<T>(self, cluster: &Cluster, work: impl FnOnce() -> Result<T>) -> Result<T> {
        if !self.is_set() {
            return work();
        }
        self.apply(cluster).context("the cluster cannot be throttled")?;
        let (working, ended) = mpsc::channel::<()>();
        thread::scope(|scope| {
            scope.spawn(move || {
                while ended.recv_timeout(RENEWAL) == Err(RecvTimeoutError::Timeout) {
                    // Groups and processes come and go meanwhile. The next round makes up for it.
                    let _ = self.apply(cluster);
                }
            });
            let _working = working;
            work()
        })
    }

    fn apply(self, cluster: &Cluster) -> Result<()> {
        let running: Vec<String> = cluster.running_nodes();
        for node in cluster.plan.nodes.iter().filter(|node| running.contains(&node.name())) {
            let name: String = groups::name(&cluster.plan, node);
            if let Some(percent) = self.throttle_cpu {
                limit_cpu(&group("cpu", &name), percent)?;
            }
            if let Some(iops) = self.throttle_disk {
                limit_disks(&group("blkio", &name), node, iops)?;
            }
        }
        let Some(percent) = self.throttle_cpu else {
            return Ok(());
        };
        let own: PathBuf = group("cpu", &(group_prefix(&cluster.plan.dir) + SERVER));
        fs::create_dir_all(&own)?;
        limit_cpu(&own, percent)?;
        let server = cluster.control_plane()?.child(SERVER).context("no API server runs")?;
        write(&own, "cgroup.procs", &server.id().to_string())
    }
}

/// A quota that is set already is left alone: each write would refill it.
fn limit_cpu(group: &Path, percent: u32) -> Result<()> {
    let quota_us: String = (PERIOD_US / 100 * percent).to_string();
    let file: &str = if is_version_2() { "cpu.max" } else { "cpu.cfs_quota_us" };
    set(group, file, &quota_us)
}

fn set(group: &Path, file: &str, value: &str) -> Result<()> {
    let found: String = fs::read_to_string(group.join(file)).unwrap_or_default();
    let has_it = |line: &str| value.split(' ').all(|word| line.split(' ').any(|own| own == word));
    if found.lines().any(has_it) {
        return Ok(());
    }
    write(group, file, value)
}

fn limit_disks(group: &Path, node: &Node, iops: u32) -> Result<()> {
    for disk in &node.disks {
        let number: String = fs::read_to_string(Path::new("/sys/block").join(&disk.device).join("dev"))?;
        let number: &str = number.trim();
        if is_version_2() {
            set(group, "io.max", &format!("{number} riops={iops} wiops={iops}"))?;
        } else {
            set_below(group, &format!("{number} {iops}"))?;
        }
    }
    Ok(())
}

fn set_below(group: &Path, limit: &str) -> Result<()> {
    for direction in ["read", "write"] {
        set(group, &format!("blkio.throttle.{direction}_iops_device"), limit)?;
    }
    for entry in fs::read_dir(group)? {
        let below: PathBuf = entry?.path();
        if below.is_dir() {
            set_below(&below, limit)?;
        }
    }
    Ok(())
}
