//! Compaction of the catalogue's log: an engine that needs truncated entries still gets the complete catalogue.

use std::fs;
use std::ops::RangeInclusive;

use anyhow::{Result, ensure};
use cairn_tests::cluster::with_fresh;
use cairn_tests::{Cluster, ClusterOptions, stalls, wait};
use serde_json::Value;

use crate::scene::{TIMEOUT, VOLUME};

/// A small catalogue's log is cut beyond 256 entries: no more than this are left of one or two rounds of 270.
const ENTRIES_MAX: f64 = 64.0;
/// What an engine says when it has taken the state.
const RESTORED: &str = "the catalogue is restored from the state in its log";

/// One command for each number; then the log of each of these engines is short.
fn change(cluster: &Cluster, numbers: RangeInclusive<u32>, engines: &[usize]) -> Result<()> {
    for quota in numbers {
        let args: [&str; 5] = ["tenant", "set", "shop", "--volumes", &quota.to_string()];
        wait::until("the quota is set", TIMEOUT, || {
            cluster.cairn_to(engines).args(args).ok()
        })?;
    }
    for engine in engines.iter().map(|engine| &cluster.engines[*engine]) {
        wait::until("the log is cut", TIMEOUT, || {
            let entries: f64 = engine.metric("cairn_meta_log_entries")?;
            let applied: f64 = engine.metric("cairn_meta_applied_index")?;
            ensure!(entries <= ENTRIES_MAX, "{entries} of {applied} entries");
            Ok(())
        })?;
    }
    Ok(())
}

#[test]
fn the_log_is_cut_and_members_that_are_behind_wiped_or_new_get_the_state() -> Result<()> {
    let options = ClusterOptions::default();
    with_fresh(&options, |cluster| {
        cluster.create_volume(VOLUME, 8 << 20)?;
        cluster.json(&["volume", "limit", VOLUME, "--iops", "1000"])?;
        change(cluster, 1001..=1270, &[0, 1, 2])?;
        cluster.engines[2].kill()?;
        change(cluster, 1271..=1540, &[0, 1])?;
        cluster.engines[2].start()?;
        cluster.engines[2].await_log(RESTORED, TIMEOUT)?;

        cluster.engines[1].kill()?;
        fs::remove_dir_all(&cluster.engines[1].config.data_dir)?;
        cluster.engines[1].start()?;
        cluster.engines[1].await_log(RESTORED, TIMEOUT)?;
        cluster.wait_ready()?;

        let new: usize = cluster.add_engine(&options)?;
        cluster.json(&["disk", "replace", &cluster.disk_id(0)?, &cluster.disk_id(new)?])?;
        cluster.engines[new].await_log(RESTORED, TIMEOUT)?;
        // Nobody is left who has applied the first commands.
        cluster.engines[0].kill()?;
        let volume = wait::until("the others answer", TIMEOUT, || {
            cluster
                .command_to(&[1, 2, new], &format!("volume show {VOLUME} -o json"))
                .ok()?
                .json()
        })?;
        ensure!(volume["limits"]["iops"] == 1000, "{volume}");
        let listed: Value = stalls::ok(|| cluster.command_to(&[1, 2, new], "tenant list -o json"))?.json()?;
        ensure!(listed["tenants"][0]["limits"]["volumes"] == 1540, "{listed}");
        Ok(())
    })
}
