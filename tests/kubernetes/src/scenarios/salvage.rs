//! Two of three machines are destroyed while a pod writes, and the manual's commands bring its volume back.

use anyhow::{Context, Result, ensure};

use super::faults::node_of;
use super::plugin::shell;
use super::recorders::{Recorders, uptime_ms};
use super::typing::{get, kubectl};
use crate::cluster::Cluster;
use crate::cluster::faults::Fault;

/// As many as a volume has replicas.
pub(crate) const NODES: u8 = 3;
const POD: &str = "recorder-0";
const PAGE: &str = include_str!("../../../../docs/operations/disaster-recovery.md");

/// The commands that the manual prints, for these claims and lost nodes.
fn printed(claims: &[&str], lost: &[String]) -> Result<Vec<String>> {
    let mut sections = PAGE.split("\n## ");
    let section: &str = sections
        .find(|section| section.starts_with("Salvage after"))
        .context("no such section")?;
    let lines = section.lines().filter(|line| line.starts_with("    ")).map(str::trim);
    let adapted = |line: &str| match line.split(' ').collect::<Vec<&str>>()[..] {
        [.., "data", _] => Vec::from_iter(
            claims
                .iter()
                .map(|claim| line.replace("data", &format!("default/{claim}"))),
        ),
        [.., "a"] => vec![line.replace(" a", &format!(" {}", lost[0]))],
        [.., "b"] => vec![line.replace(" b", &format!(" {}", lost[1]))],
        _ => vec![line.to_owned()],
    };
    Ok(lines
        .filter(|line| line.starts_with("cairn "))
        .flat_map(adapted)
        .collect())
}

pub(crate) fn prove(cluster: &Cluster) -> Result<()> {
    let recorders: Recorders = Recorders::start(cluster)?;
    let survivor: String = node_of(cluster, POD)?;
    let lost: Vec<String> = cluster.nodes().into_iter().filter(|node| *node != survivor).collect();
    cluster.inflict(Fault::PowerOff, &lost[0])?;
    // From here on the survivor is part of each quorum. Records that are heard now may have been written before.
    (0..3).try_for_each(|_| recorders.await_progress([POD]))?;
    cluster.inflict(Fault::PowerOff, &lost[1])?;
    let claims: String = get(cluster, "pvc", "{.items[*].metadata.name}")?;
    for command in printed(&claims.split(' ').collect::<Vec<&str>>(), &lost)? {
        shell(cluster, &format!("kubectl {command}")).ok()?;
    }
    let (written, since_ms): (u64, u64) = (recorders.written(POD), uptime_ms()?);
    kubectl(cluster, &["delete", "pod", POD, "--wait=false"])?;
    recorders.await_start(POD, since_ms)?;
    let phase: String = get(cluster, &format!("pvc/data-{POD}"), "{.status.phase}")?;
    println!(
        "    {} of {written} records were lost, and the claim is {phase}",
        recorders.lost(POD)
    );
    ensure!(recorders.lost(POD) == 0 && phase == "Bound");
    Ok(())
}
