//! The labels in which a volume records its last backup and its failed ones.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::path::PathBuf;

use anyhow::{Result, ensure};
use cairn_tests::cluster::{alone, with_fresh};
use cairn_tests::nbd::Client;
use cairn_tests::{Cluster, MIB};
use serde_json::Value;

use crate::label;
use crate::user::{backup, json, noisy};

const LAST: &str = "cairn.storage/last-backup";
const FAILED: &str = "cairn.storage/failed-";

/// The values of those labels of the volume `data` whose keys begin with `prefix`.
fn labels(cluster: &Cluster, prefix: &str) -> Result<Vec<String>> {
    let volume: Value = cluster.typed("volume show data")?;
    let all: Option<BTreeMap<String, String>> = serde_json::from_value(volume["labels"].clone())?;
    let chosen = all.into_iter().flatten().filter(|(key, _)| key.starts_with(prefix));
    Ok(chosen.map(|(_, value)| value).collect())
}

/// Runs a backup while its target can store no pack.
pub(crate) fn fail(cluster: &Cluster, target: &str, words: &str) -> Result<()> {
    let [packs, away]: [PathBuf; 2] = [&format!("{target}/packs"), "away"].map(|name| cluster.dir().join(name));
    fs::rename(&packs, &away)?;
    File::create(&packs)?;
    backup(cluster, &format!("create {words} --to {target}")).exits_with(1, &["packs"])?;
    fs::remove_file(&packs)?;
    Ok(fs::rename(away, packs)?)
}

#[test]
fn the_last_free_label_goes_to_a_failure() -> Result<()> {
    with_fresh(&alone(), |cluster| {
        noisy(cluster, "data", MIB)?;
        (0..15).try_for_each(|number| label::set(cluster, "data", &format!("other-{number}"), "x"))?;
        json(cluster, "target add nas dir nas --recovery-key-file key")?;
        json(cluster, "target add usb dir usb --recovery-key-file usb.key")?;
        json(cluster, "create data --to nas")?;
        ensure!(labels(cluster, LAST)?.len() == 1);
        for night in 0..3 {
            fail(cluster, "usb", &format!("data --name night-{night}"))?;
            let all: Value = cluster.typed("snapshot list data")?;
            ensure!(all["snapshots"].as_array().map(Vec::len) == Some(2), "{all}");
            ensure!(labels(cluster, FAILED)?.len() == 1);
        }
        json(cluster, "create data --to usb --name good")?;
        ensure!(labels(cluster, FAILED)?.is_empty() && labels(cluster, LAST)?.concat().contains(" good "));
        Ok(())
    })
}

#[test]
fn a_failure_is_recorded_for_as_long_as_its_cause() -> Result<()> {
    with_fresh(&alone(), |cluster| {
        noisy(cluster, "data", MIB)?;
        json(cluster, "target add nas dir nas --recovery-key-file key")?;
        json(cluster, "target add usb dir usb --recovery-key-file usb.key")?;
        let delete_its_snapshot = || -> Result<()> {
            let name: String = labels(cluster, FAILED)?.concat();
            cluster.json(&["snapshot", "delete", &format!("data@{name}")]).map(drop)
        };
        fail(cluster, "usb", "data --name monday")?;
        json(cluster, "create data --to nas --name tuesday")?;
        ensure!(labels(cluster, FAILED)?.len() == 1, "another target made up for it");
        delete_its_snapshot()?;
        json(cluster, "create data --to nas --name wednesday")?;
        ensure!(labels(cluster, FAILED)?.is_empty(), "it outlived its snapshot");

        fail(cluster, "usb", "data --name thursday")?;
        delete_its_snapshot()?;
        json(cluster, "target remove usb")?;
        ensure!(labels(cluster, FAILED)?.is_empty(), "it outlived its target");
        ensure!(labels(cluster, LAST)?.concat().contains(" wednesday "));

        Client::connect(&cluster.engines[0].nbd_unix(), "data")?.write(0, &[7; 4096])?;
        fail(cluster, "nas", "data --name friday")?;
        json(cluster, "create data --to nas --name wednesday --keep-existing")?;
        ensure!(labels(cluster, FAILED)?.len() == 1, "an earlier backup made up for it");
        Ok(())
    })
}
