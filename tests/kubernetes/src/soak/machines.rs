//! Machines that are updated, shut down, lose their power, are taken away, and break.

use std::thread::sleep;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use cairn_tests::wait;

use super::calendar::{Entry, Machine};
use crate::cluster::Cluster;
use crate::cluster::faults::Fault;
use crate::scenarios::faults::{all_is_well_within, takes_pods};
use crate::scenarios::node_pool::NodePool;
use crate::scenarios::nodes::{drain, forget};
use crate::scenarios::recorders::Recorders;
use crate::scenarios::shutdown::{BOOT, reboot_gracefully};
use crate::scenarios::typing::calmly;
use crate::scenarios::{pool_upgrades, volumes};

/// How long a drain may be held back: replicas of the node that left before are rebuilt first.
const TIMEOUT: Duration = Duration::from_secs(900);

/// Lets it happen, and returns to which node it did, or by which provider.
pub(super) fn happen(
    cluster: &Cluster,
    pool: &mut NodePool<'_>,
    recorders: &Recorders,
    entry: Entry<Machine>,
) -> Result<String> {
    let node: &String = &pool.nodes[entry.draw % pool.nodes.len()].clone();
    match entry.event {
        Machine::PoolUpgraded => {
            all_is_well_within(cluster, TIMEOUT)?;
            return pool_upgrades::run_one(pool, recorders, entry.draw).map(str::to_owned);
        }
        Machine::ShutDown => {
            all_is_well_within(cluster, TIMEOUT)?;
            reboot_gracefully(cluster, node)?;
        }
        Machine::Updated => {
            drain_with_retries(cluster, node)?;
            reboot(cluster, node)?;
            cluster.typed_words(&["uncordon", node])?;
        }
        Machine::Reimaged => {
            drain_with_retries(cluster, node)?;
            for fault in [Fault::PowerOff, Fault::Reinstall, Fault::PowerOn] {
                cluster.inflict(fault, node)?;
            }
            cluster.typed_words(&["uncordon", node])?;
        }
        Machine::Rebooted => {
            all_is_well_within(cluster, TIMEOUT)?;
            reboot(cluster, node)?;
        }
        Machine::Removed => {
            drain_with_retries(cluster, node)?;
            cluster.inflict(Fault::PowerOff, node)?;
            forget(cluster, node)?;
            all_is_well_within(cluster, TIMEOUT)?;
            start_blank(cluster, node, entry.draw)?;
        }
        Machine::Replaced => {
            await_redundancy(cluster)?;
            cluster.inflict(Fault::PowerOff, node)?;
            cluster.typed_words(&["delete", "node", node])?;
            start_blank(cluster, node, entry.draw)?;
        }
    }
    takes_pods(cluster, node)?;
    recorders
        .await_all()
        .with_context(|| format!("after {node} was back"))?;
    Ok(node.clone())
}

/// Waits until the volumes and the meta group have all their replicas. A node may have had one of the meta group only.
fn await_redundancy(cluster: &Cluster) -> Result<()> {
    all_is_well_within(cluster, TIMEOUT)?;
    calmly("the meta group is healthy", TIMEOUT, || {
        let absent: Vec<String> = volumes::absent_meta_members(cluster)?;
        ensure!(absent.is_empty(), "it lacks {absent:?}");
        Ok(())
    })
}

/// Drains a node as upgrades do: again and again, until its volumes can spare it.
fn drain_with_retries(cluster: &Cluster, node: &str) -> Result<()> {
    wait::until(&format!("{node} is drained"), TIMEOUT, || {
        drain(cluster, node, "60s").ok()
    })?;
    Ok(())
}

fn reboot(cluster: &Cluster, node: &str) -> Result<()> {
    cluster.inflict(Fault::PowerOff, node)?;
    sleep(BOOT);
    cluster.inflict(Fault::PowerOn, node)
}

/// A new machine has the old one's name, and every second one another address.
fn start_blank(cluster: &Cluster, node: &str, draw: usize) -> Result<()> {
    cluster.inflict(Fault::Renew, node)?;
    if draw % 2 == 1 {
        cluster.inflict(Fault::Move, node)?;
    }
    cluster.inflict(Fault::PowerOn, node)
}
