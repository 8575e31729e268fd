//! The policies for idle volumes do not undo at once what a person has just done.

use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use cairn_tests::cluster::with_fresh;
use cairn_tests::{ClusterOptions, Running};

use crate::user::{add_vault, await_volume, cairn, typed};

/// The policies wait for 8 s, and samples are rounded to seconds. A slow machine only waits longer.
const WAIT_MIN: Duration = Duration::from_secs(6);

#[test]
fn idle_time_begins_again_after_a_move_and_after_the_bin() -> Result<()> {
    let options: ClusterOptions = ClusterOptions {
        engines: 2,
        pools: vec!["default", "cold"],
        settings: "usage_interval_s = 1\n",
        ..ClusterOptions::default()
    };
    with_fresh(&options, |cluster| {
        add_vault(cluster)?;
        for words in [
            "volume create binned --size 1MiB --replicas 1 --sleep-target vault --sleep-after 8s",
            "volume delete binned",
            "volume create moved --size 1MiB --replicas 1 --cold-pool cold --cold-after 8s",
        ] {
            typed(cluster, words)?;
        }
        await_volume(cluster, "moved", |volume| volume["warm_pool"] == "default")?;
        let _worker = Running(cairn(cluster, "backup serve").start()?);
        let begun: Instant = Instant::now();
        typed(cluster, "volume undelete binned")?;
        typed(cluster, "volume move moved --pool default")?;
        await_volume(cluster, "moved", |volume| {
            volume["warm_pool"] == "default" || cluster.volume("binned").is_ok_and(|other| other["asleep"] == true)
        })?;
        ensure!(
            begun.elapsed() >= WAIT_MIN,
            "a policy acted after {:?}",
            begun.elapsed()
        );
        await_volume(cluster, "binned", |volume| volume["asleep"] == true)?;
        await_volume(cluster, "moved", |volume| volume["warm_pool"] == "default")
    })
}
