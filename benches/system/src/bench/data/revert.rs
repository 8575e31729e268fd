//! A revert of scattered blocks beside the client that wrote them, and writes with and without recovery points.

use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use cairn_support::{apt, progress};
use cairn_tests::{Cluster, wait};
use serde_json::{Value, json};

use super::iscsi::{VOLUME_MIB, iops};
use super::{Report, Stage, median};

const TIMEOUT: Duration = Duration::from_secs(90);
/// Few enough that no two are adjacent, so each is an entry of its own.
const SCATTERED: u32 = 20_000;

fn write(cluster: &Cluster, volume: &str, count: u32) -> Result<f64> {
    iops(&cluster.engines[cluster.leader(volume)?].uri(volume), 32, count)
}

/// The time of the whole command, as a multiple of the client's.
fn revert(cluster: &Cluster, round: u32) -> Result<f64> {
    let snapshot: &str = &format!("s{round}");
    cluster.json(&["snapshot", "create", "reverted", "--name", snapshot])?;
    let client_s: f64 = f64::from(SCATTERED) / write(cluster, "reverted", SCATTERED)?;
    wait::until("it is detached", TIMEOUT, || {
        cluster.json(&["volume", "detach", "reverted"])
    })?;
    let begun: Instant = Instant::now();
    let done: Value = cluster.json(&["volume", "revert", "reverted", "--to", snapshot])?;
    ensure!(done["write_bytes"] == SCATTERED * 4096, "{done}");
    Ok(begun.elapsed().as_secs_f64() / client_s)
}

/// Right after a point, when every write moves a block to it.
fn points(cluster: &Cluster, round: u32, count: u32) -> Result<f64> {
    wait::until("there is a new point", TIMEOUT, || {
        let listed: Value = cluster.json(&["volume", "points", "points"])?;
        ensure!(
            listed["points"]
                .as_array()
                .and_then(|all| all.last())
                .is_some_and(|last| last["kept_bytes"] == 0),
            "{listed}"
        );
        Ok(())
    })?;
    let turn: usize = round as usize % 2;
    let mut rates: [f64; 2] = [0.0; 2];
    for index in [turn, 1 - turn] {
        rates[index] = write(cluster, ["plain", "points"][index], count)?;
    }
    Ok(rates[1] / rates[0])
}

pub(super) fn run(stage: &Stage) -> Result<Vec<Report>> {
    apt::ensure(&[apt::QEMU])?;
    let cluster: Cluster = stage.cluster("revert", 5 << 30)?;
    let blocks: u32 = u32::try_from(VOLUME_MIB * 256)?;
    for name in ["plain", "points", "reverted"] {
        cluster.create_volume(name, VOLUME_MIB << 20)?;
        write(&cluster, name, blocks)?;
    }
    cluster.json(&["volume", "protect", "points", "--points", "on"])?;
    let round = |round: u32| -> Result<(f64, f64)> { Ok((points(&cluster, round, blocks)?, revert(&cluster, round)?)) };
    let rounds: (Vec<f64>, Vec<f64>) =
        progress::during("revert: one round a minute", |_| (0..stage.rounds).map(round).collect())?;
    let mut report: Report = Report::new(
        "scattered 4 KiB blocks at queue depth 32",
        &["ratio", "median", "rounds"],
        "Three replicas share one disk.",
    );
    for (name, ratios) in [
        ("IOPS with points / without", rounds.0),
        ("time of a revert / of the client", rounds.1),
    ] {
        report.add(
            vec![
                name.to_owned(),
                format!("{:.2}", median(ratios.iter().copied())),
                format!("{ratios:.2?}"),
            ],
            json!({"ratio": name, "rounds": ratios}),
        );
    }
    Ok(vec![report])
}
