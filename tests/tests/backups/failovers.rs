//! Failover and failback between two real clusters under load. A side's worker and engines are killed at each request that changes the
//! copy, which then reaches the bucket or not. `CAIRN_EVERY_STEP=1` uses three engines, and also kills at each object of a backup.

use anyhow::{Context as _, Result, ensure};
use cairn_tests::Running;
use cairn_tests::cluster::alone;
use serde_json::Value;

use crate::sites::{Load, Site, with_sites};

fn is_thorough() -> bool {
    std::env::var_os("CAIRN_EVERY_STEP").is_some()
}

fn changes(request: &str) -> bool {
    request.starts_with("PUT /bucket/copies/")
        || (is_thorough() && (request.starts_with("PUT /") || request.starts_with("DELETE /")))
}

/// Kills at a step of a command, and runs it again. Returns the number of kills.
fn interrupt(site: &mut Site<'_>, words: &str, step: usize) -> Result<usize> {
    let counts: fn(&str) -> bool = if words.starts_with("demote") {
        changes
    } else {
        |request| changes(request) || request.starts_with("GET /bucket/packs/")
    };
    let Some(worker) = site.gate.stop_at(site.copy(words), counts, step)? else {
        return Ok(0);
    };
    drop(Running(worker));
    site.gate.release(step.is_multiple_of(2));
    site.cluster.restart_all()?;
    site.ok(words).map(|_| 1).with_context(|| format!("after step {step}"))
}

/// Repeats a failover until it has no more steps. The sites swap each time, so every second one is a failback.
fn at_every_step(what: &str, failover: fn(&mut [Site<'_>; 2], usize) -> Result<usize>) -> Result<()> {
    let options = alone().with_engines(if is_thorough() { 3 } else { 1 });
    with_sites(&options, |mut sites, _| {
        let (mut steps, mut kills): (usize, usize) = (0, 0);
        while let more @ 1.. = failover(&mut sites, steps)? {
            (steps, kills) = (steps + 1, kills + more);
            sites.reverse();
        }
        eprintln!("{} {what} failovers, {kills} kills", steps + 1);
        ensure!(steps >= 6, "a failover has only {steps} steps");
        Ok(())
    })
}

#[test]
fn a_planned_failover_loses_nothing() -> Result<()> {
    at_every_step("planned", |[old, new], step| {
        let load: Load = old.load(20)?;
        let kills: usize = interrupt(old, "demote s3/shop --force", step)? + interrupt(new, "promote s3/shop", step)?;
        let (acknowledged, found): (u64, u64) = (load.stop(), new.last()?);
        ensure!(
            (acknowledged..=acknowledged + 1).contains(&found),
            "{acknowledged} were acknowledged, and {found} are there"
        );
        ensure!(old.last().is_err(), "the former primary is not fenced");
        ensure!(new.ok("status s3")?["diverged"][0].is_null(), "nothing has diverged");
        Ok(kills)
    })
}

#[test]
fn a_forced_failover_has_the_last_round_and_keeps_the_other_history() -> Result<()> {
    at_every_step("forced", |[old, new], step| {
        let load: Load = old.load(20)?;
        let (before, sent, after): (u64, Value, u64) = (load.acknowledged(), old.round()?, load.stop());
        let load: Load = old.load(20)?;
        let mut kills: usize = interrupt(new, "promote s3/shop --force --yes", step)?;
        ensure!(
            (before..=after).contains(&new.last()?),
            "the round was between {before} and {after}"
        );
        new.load(3)?.stop();
        new.round()?;
        kills += interrupt(old, "run s3/shop --once", step)?;
        let (acknowledged, status): (u64, Value) = (load.stop(), old.ok("status s3/shop")?);
        ensure!(
            sent["diverged"][0].is_null() && status["diverged"][1].is_string(),
            "{status}"
        );
        for export in status["diverged"]
            .as_array()
            .into_iter()
            .flatten()
            .filter_map(Value::as_str)
        {
            ensure!(old.last_in(export)? >= acknowledged, "{export} lacks writes");
            let (volume, snapshot): (&str, &str) = export.split_once('@').context("no snapshot")?;
            old.cluster.json(&["snapshot", "delete", volume, snapshot, "--now"])?;
        }
        Ok(kills)
    })
}
