//! What cron and time do to a repository: the same name again, failing runs, lost manifests, headers and keys.

use std::fs::{self, File};
use std::path::PathBuf;
use std::time::SystemTime;

use anyhow::{Context, Result, ensure};
use cairn_tests::MIB;
use cairn_tests::cluster::{alone, with_fresh};
use cairn_tests::nbd::Client;
use serde_json::Value;

use crate::user::{backup, files, json, noisy, restores, snapshots};

#[test]
fn status_0_means_saved_and_failures_leave_one_snapshot() -> Result<()> {
    with_fresh(&alone(), |cluster| {
        noisy(cluster, "data", MIB)?;
        json(cluster, "target add nas dir nas --recovery-key-file key")?;
        let monday: &str = "create data --to nas --name monday";
        json(cluster, monday)?;
        Client::connect(&cluster.engines[0].nbd_unix(), "data")?.write(0, &[7; 4096])?;
        backup(cluster, monday).exits_with(4, &["nothing was saved", "--keep-existing"])?;
        json(cluster, &format!("{monday} --keep-existing"))?;

        let [packs, away]: [PathBuf; 2] = ["nas/packs", "away"].map(|name| cluster.dir().join(name));
        fs::rename(&packs, &away)?;
        for words in [&format!("{monday} --keep-existing"), "restore nas/data new --no-wait"] {
            backup(cluster, words).exits_with(1, &["packs/", "is missing"])?;
        }
        // No pack can be written.
        File::create(&packs)?;
        for night in 0..4 {
            backup(cluster, &format!("create data --to nas --name night-{night}")).exits_with(1, &["packs"])?;
            let left: Vec<String> = snapshots(cluster, "data")?;
            ensure!(left.len() == 2, "not only the base and the last failure are left");
        }
        fs::remove_file(&packs)?;
        fs::rename(away, packs)?;
        for file in files(&cluster.dir().join("nas")) {
            File::open(file)?.set_modified(SystemTime::UNIX_EPOCH)?;
        }
        ensure!(
            json(cluster, "collect nas")?["given_up"][0].is_null(),
            "the files' times were believed"
        );
        json(cluster, "verify nas/data@monday")?;
        ensure!(json(cluster, "show nas/data@monday")?["damaged"] == false);
        json(cluster, "create data --to nas")?;
        ensure!(snapshots(cluster, "data")?.len() == 1);
        json(cluster, "target remove nas")?;
        ensure!(snapshots(cluster, "data")?.is_empty());
        Ok(())
    })
}

#[test]
fn hidden_manifests_and_a_lost_header_or_key_cost_no_backup() -> Result<()> {
    with_fresh(&alone(), |cluster| {
        let data: Vec<u8> = noisy(cluster, "data", MIB)?;
        let add =
            |name: &str, key: &str| json(cluster, &format!("target add {name} dir nas --recovery-key-file {key}"));
        let path = |name: &str| cluster.dir().join(name);
        add("nas", "key")?;
        json(cluster, "create data --to nas --name one")?;
        fs::rename(path("nas/backups"), path("away"))?;
        let report: Value = json(cluster, "collect nas --give-up-after 0")?;
        ensure!(
            report["freed_bytes"] == 0 && report["missing"][0] == "data@one",
            "{report}"
        );
        for words in ["create data --to nas --name one", "restore nas/data@one new"] {
            backup(cluster, words).exits_with(4, &["data@one", "is missing"])?;
        }
        fs::rename(path("away"), path("nas/backups"))?;

        let mut header: Value = serde_json::from_slice(&fs::read(path("nas/cairn.json"))?)?;
        header["id"] = "0".repeat(32).into();
        fs::write(path("nas/cairn.json"), header.to_string())?;
        json(cluster, "list nas")?;
        fs::remove_dir_all(path("nas/keys"))?;
        add("wrong-id", "key")?;

        let lose_headers = || fs::remove_file(path("nas/cairn.json")).and(fs::remove_dir_all(path("nas/keys")));
        lose_headers()?;
        add("by-file", "key")?;
        lose_headers()?;
        let text: String = fs::read_to_string(path("key"))?;
        fs::write(path("bare-key"), text.lines().next().context("no key")?)?;
        ensure!(add("stranger", "bare-key").is_err());
        add("nas", "bare-key")?;
        fs::write(
            path("new-key"),
            backup(cluster, "target add-key nas --recovery-key-file -").ok()?.stdout,
        )?;
        add("by-new-key", "new-key")?;
        restores(cluster, "by-new-key/data", &data)?;

        fs::remove_dir_all(path("nas/backups"))?;
        json(cluster, "collect nas --forget-missing")?;
        ensure!(files(&path("nas/packs")).is_empty());
        Ok(())
    })
}

#[test]
fn a_removed_target_keeps_its_key_and_an_empty_place_is_reported() -> Result<()> {
    with_fresh(&alone(), |cluster| {
        let add = |words: &str| {
            backup(cluster, &format!("target add {words} --recovery-key-file key"))
                .ok()
                .map(|ran| ran.stderr)
        };
        cluster.create_volume("data", MIB)?;
        ensure!(!add("nas dir nas")?.contains("warning"));
        json(cluster, "create data --to nas")?;
        let typo = backup(cluster, "target add typo dir nsa --recovery-key-file key");
        typo.exits_with(6, &["check the mount", "--reuse-key"])?;
        ensure!(!cluster.dir().join("nsa").exists());
        add("second dir nsa --reuse-key")?;
        fs::remove_file(cluster.dir().join("key"))?;
        json(cluster, "target remove nas")?;
        ensure!(add("again dir nas")?.contains("add a recovery key"));
        json(cluster, "verify again/data")?;

        // The repository moves to a store that fails the test.
        let [nas, moved, probes]: [PathBuf; 3] = ["nas", "moved", "moved/.probes"].map(|name| cluster.dir().join(name));
        fs::rename(nas, moved)?;
        fs::create_dir_all(&probes).and_then(|()| fs::remove_dir_all(&probes))?;
        File::create(probes)?;
        let said: String = add("moved dir moved")?;
        ensure!(
            said.contains("add a recovery key") && said.contains("read-only"),
            "{said}"
        );
        Ok(())
    })
}
