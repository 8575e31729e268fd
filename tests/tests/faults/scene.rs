//! What the suites have in common: a cluster whose third engine serves the client and leaves leadership where it is.

use std::process::ExitStatus;
use std::thread::sleep;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use cairn_tests::ledger::Ledger;
use cairn_tests::load::{Load, Plan};
use cairn_tests::{Cluster, ClusterOptions, Engine, Stopwatch, verify, wait};
use serde_json::Value;

/// The volume of every test.
pub(crate) const VOLUME: &str = "v";
/// Its blocks.
pub(crate) const BLOCKS: u64 = 16 << 10;
/// The engine that the client talks to.
pub(crate) const GATEWAY: usize = 2;
/// How long a replica may take to catch up, or a volume to find a leader: generous, for a loaded machine.
pub(crate) const TIMEOUT: Duration = Duration::from_secs(60);
/// The longest that an engine may take to end.
const END_MAX: Duration = Duration::from_secs(10);
/// How often the gateway is stopped so that another engine leads.
const DEPOSITIONS_MAX: usize = 5;

/// Three engines with disk space for a load of some 10 seconds.
pub(crate) fn options() -> ClusterOptions {
    ClusterOptions {
        disk_bytes: 1 << 30,
        keep_leadership: vec![GATEWAY],
        ..ClusterOptions::default()
    }
}

/// A load that leaves free space on the disk: deep enough to batch, slow enough not to fill the log.
pub(crate) fn plan() -> Plan {
    Plan {
        depth: 8,
        blocks_max: 4,
        read_percent: 20,
        pause: Duration::from_micros(500),
    }
}

/// Makes the volume, led by another engine than the gateway, and starts a verified load through the gateway.
pub(crate) fn load_through_gateway(cluster: &Cluster) -> Result<Load> {
    load_with(cluster, plan())
}

/// [`load_through_gateway`] with another plan.
pub(crate) fn load_with(cluster: &Cluster, plan: Plan) -> Result<Load> {
    load_on(cluster, BLOCKS, plan)
}

/// [`load_with`] on the first blocks only.
pub(crate) fn load_on(cluster: &Cluster, blocks: u64, plan: Plan) -> Result<Load> {
    cluster.create_volume(VOLUME, BLOCKS * 4096)?;
    cluster.lead_elsewhere(VOLUME, GATEWAY)?;
    run_load(cluster, GATEWAY, VOLUME, blocks, plan)
}

/// Starts the usual load on a volume through this engine, and waits for its first answers.
pub(crate) fn start_load(cluster: &Cluster, engine: usize, volume: &str) -> Result<Load> {
    run_load(cluster, engine, volume, BLOCKS, plan())
}

/// [`start_load`] on the first blocks only, with another plan.
pub(crate) fn run_load(cluster: &Cluster, engine: usize, volume: &str, blocks: u64, plan: Plan) -> Result<Load> {
    let ledger = Ledger::new(1, 0, blocks);
    let load = Load::start(&cluster.engines[engine].nbd_tcp(), volume, ledger, plan)?;
    progresses(&load).map(|()| load)
}

/// The engine that leads the volume under this load, which is not the gateway. A leader whose disk stalls for a second may have handed
/// over to the gateway, which is then stopped until the others have held an election.
pub(crate) fn other_leader(cluster: &Cluster, load: &Load) -> Result<usize> {
    for _ in 0..DEPOSITIONS_MAX {
        let leader: usize = cluster.leader(VOLUME)?;
        if leader != GATEWAY {
            return Ok(leader);
        }
        cluster.engines[GATEWAY].pause()?;
        run_for(4);
        cluster.engines[GATEWAY].resume()?;
        progresses(load)?;
        healthy(cluster)?;
    }
    bail!("the gateway keeps leading the volume")
}

/// Waits until some hundred more requests have been answered.
pub(crate) fn progresses(load: &Load) -> Result<()> {
    load.goes_on(300, TIMEOUT)
}

/// Waits until all replicas answer and have caught up. The health must also say whether blocks are lost.
pub(crate) fn healthy(cluster: &Cluster) -> Result<()> {
    wait::until("the volume is healthy", TIMEOUT, || {
        let volume = cluster.volume(VOLUME)?;
        let expected = if volume["lost"].is_null() { "healthy" } else { "corrupt" };
        ensure!(volume["health"] == expected, "its health is {}", volume["health"]);
        let replicas = volume["replicas"].as_array().context("no replicas")?;
        let behind = replicas
            .iter()
            .filter(|replica| replica["lag"].as_u64().is_none_or(|lag| lag > 1000))
            .count();
        ensure!(behind == 0, "{behind} replicas are behind: {volume}");
        Ok(())
    })
}

/// Whether every replica of a volume has applied all writes.
pub(crate) fn has_no_lag(volume: &Value) -> bool {
    let mut replicas = volume["replicas"].as_array().into_iter().flatten();
    replicas.all(|replica| replica["lag"] == 0)
}

/// Waits until each of these engines has all that any of them knows now in its own copy of the catalogue. An answer does not show that:
/// it comes from the meta leader's copy.
pub(crate) fn in_step(cluster: &Cluster, engines: &[usize]) -> Result<()> {
    let revision = |engine: usize| cluster.engines[engine].metric("cairn_meta_applied_index");
    let mut latest: f64 = 0.0;
    for engine in engines {
        latest = latest.max(revision(*engine)?);
    }
    wait::until("the engines have the same catalogue", TIMEOUT, || {
        for engine in engines {
            let own: f64 = revision(*engine)?;
            ensure!(own >= latest, "engine {engine} has revision {own} of {latest}");
        }
        Ok(())
    })
}

/// Waits until no group changes its members, and these engines know that.
pub(crate) fn settled(cluster: &Cluster, engines: &[usize]) -> Result<()> {
    cluster.await_json("node list", TIMEOUT, |health| {
        health["no_leader"].is_null() && health["moves"] == 0
    })?;
    in_step(cluster, engines)
}

/// Waits until every disk takes replicas. A disk that was declared lost while its engine was down
/// does so only after the planner's next pass.
pub(crate) fn in_service(cluster: &Cluster) -> Result<()> {
    wait::until("every disk is in service", TIMEOUT, || {
        let listed: Value = cluster.typed("disk list")?;
        for disk in listed["disks"].as_array().context("no disks")? {
            let is_ok: bool = disk["state"].as_str().is_some_and(|state| state.starts_with("ok"));
            ensure!(is_ok && disk["given_up"].is_null(), "{disk}");
        }
        Ok(())
    })
}

/// Reads everything back through `engine`.
pub(crate) fn read_back(cluster: &Cluster, engine: usize, ledger: &mut Ledger) -> Result<()> {
    let verified = verify::region(&cluster.engines[engine].nbd_tcp(), VOLUME, ledger)
        .with_context(|| format!("through engine {}", cluster.engines[engine].config.name))?;
    verify::expect_clean(&verified.mismatches)?;
    ensure!(verified.blocks > 0, "nothing was written");
    Ok(())
}

/// Sends SIGTERM to an engine, which must end within [`END_MAX`]. Returns how it ended, and how long that took.
pub(crate) fn terminate(engine: &mut Engine, stopwatch: &Stopwatch) -> Result<(ExitStatus, Duration)> {
    let at: Instant = Instant::now();
    let status: ExitStatus = engine.terminate(TIMEOUT)?.0;
    let took: Duration = stopwatch.since(at);
    ensure!(took <= END_MAX, "the engine took {took:?} to end");
    Ok((status, took))
}

/// Lets the load run.
pub(crate) fn run_for(seconds: u64) {
    sleep(Duration::from_secs(seconds));
}
