//! Two clusters that share a target, and PVCs that have had two volumes: an ambiguous choice is left to the user.

use std::fs;
use std::path::PathBuf;

use anyhow::{Context, Result, ensure};
use cairn_tests::cluster::{alone, with_fresh};
use cairn_tests::{Cluster, ClusterOptions, MIB, Running, Tool};
use serde_json::{Value, json};

use crate::gate::add_bucket;
use crate::label;
use crate::user::{add_vault, backup, cairn, files, json, listed, noisy, read, share_vault, typed};

const SECTORS: &str = "cairn.storage/sector-size";

/// Labels a volume as that of a claim in the namespace `shop`.
fn claim(cluster: &Cluster, volume: &str, name: &str) -> Result<()> {
    let objects: Value = json!([{"metadata": {"name": name, "namespace": "shop"}}, {}]);
    label::set(cluster, volume, "cairn.storage/objects", &objects.to_string()).map(drop)
}

/// Backs a volume up as a schedule does for the claim `shop/db`, and returns the cluster's id.
fn back_up_claim(cluster: &Cluster, volume: &str, name: &str) -> Result<String> {
    claim(cluster, volume, "db")?;
    let made: Value = json(cluster, &format!("create {volume} --to nas --name {name}"))?;
    made["backups"][0]["cluster"]
        .as_str()
        .map(str::to_owned)
        .context("no cluster is named")
}

#[test]
fn backups_of_another_cluster_or_volume_are_not_taken_silently() -> Result<()> {
    let options = alone();
    with_fresh(&options, |cluster| {
        let data: Vec<u8> = noisy(cluster, "data", MIB)?;
        let add: String = format!(
            "target add nas dir {} --recovery-key-file key",
            cluster.dir().join("nas").display()
        );
        json(cluster, &add)?;
        label::set(cluster, "data", SECTORS, "512")?;
        let own: String = back_up_claim(cluster, "data", "monday")?;
        let mut other: String = String::new();
        with_fresh(&options, |lab| {
            fs::copy(cluster.dir().join("key"), lab.dir().join("key"))?;
            lab.create_volume("data", MIB)?;
            json(lab, &add)?;
            back_up_claim(lab, "data", "tuesday").map(|id| other = id)
        })?;
        let claims: &str = "restore --claims --from nas --namespace shop";
        for words in ["restore nas/data back", "delete nas/data --force", claims] {
            backup(cluster, words).exits_with(4, &[&own, &other, "--cluster"])?;
        }
        ensure!(json(cluster, "list nas")?["backups"][1]["cluster"] == other);
        ensure!(json(cluster, "verify nas/data")?["name"] == "monday");
        json(cluster, &format!("restore nas/data back --cluster {own:.8}"))?;
        ensure!(read(cluster, "back")? == data);
        json(cluster, &format!("delete nas/data --force --cluster {other}"))?;
        ensure!(listed(cluster, "nas")? == ["data@monday"]);

        cluster.create_volume("successor", MIB)?;
        back_up_claim(cluster, "successor", "monday")?;
        backup(cluster, claims).exits_with(4, &["data@monday", "successor@monday", "--volume"])?;
        let objects: Value = json(cluster, &format!("{claims} --volume data"))?;
        let restored: &str = objects["items"][0]["metadata"]["name"].as_str().context("no volume")?;
        ensure!(read(cluster, restored)? == data);
        json(cluster, &format!("create {restored} --to nas --name again"))?;
        let again: Value = json(cluster, &format!("show nas/{restored}"))?;
        ensure!(again["labels"][SECTORS] == "512", "{again}");

        let older: Vec<PathBuf> = files(&cluster.dir().join("nas/backups/data"));
        back_up_claim(cluster, "data", "friday")?;
        let mut newest = files(&cluster.dir().join("nas/backups/data")).into_iter();
        fs::remove_file(newest.find(|file| !older.contains(file)).context("no new manifest")?)?;
        let chosen: Tool = backup(cluster, &format!("{claims} --volume data"));
        chosen.exits_with(4, &["data@friday may be the newest"])?;
        fs::remove_dir_all(cluster.dir().join("nas/backups/data"))?;
        backup(cluster, claims).exits_with(4, &["data@monday", "is missing", "--without data"])?;
        Ok(())
    })
}

#[test]
fn claims_are_not_restored_from_two_instants_or_past_a_corrupt_manifest() -> Result<()> {
    with_fresh(&alone(), |cluster| {
        let nas: PathBuf = cluster.dir().join("nas");
        json(
            cluster,
            &format!("target add nas dir {} --recovery-key-file key", nas.display()),
        )?;
        for (volume, name) in [("data", "db"), ("log", "wal"), ("successor", "db")] {
            cluster.create_volume(volume, MIB)?;
            claim(cluster, volume, name)?;
        }
        json(cluster, "create data log --to nas --name monday")?;
        let mondays: Vec<PathBuf> = files(&nas.join("backups"));
        json(cluster, "create successor log --to nas --name tuesday")?;
        let claims = |flags: &str| backup(cluster, &format!("restore --claims --from nas --namespace shop{flags}"));
        let words: [&str; 3] = ["data@monday", "log@tuesday", "--name monday"];
        claims(" --volume data").exits_with(4, &words)?;
        let restored: String = claims(" --name monday").ok()?.stderr;
        ensure!(
            restored.contains("data@monday") && restored.contains("log@monday"),
            "{restored}"
        );

        let corrupt = |volume: &str, is_monday: bool| -> Result<()> {
            let mut own = files(&nas.join("backups").join(volume)).into_iter();
            let manifest: Option<PathBuf> = own.find(|file| mondays.contains(file) == is_monday);
            Ok(fs::write(manifest.context("no manifest")?, [7; 500])?)
        };
        corrupt("data", true)?;
        claims("").exits_with(4, &["data@monday", "is corrupt", "--without data"])?;
        claims(" --volume successor").exits_with(4, &["--without data"])?;
        claims(" --without data").ok()?;
        corrupt("log", false)?;
        claims(" --without data").exits_with(4, &["log@tuesday may be the newest"])
    })
}

#[test]
fn a_newer_manual_backup_is_restored_unless_it_splits_a_group() -> Result<()> {
    with_fresh(&alone(), |cluster| {
        json(cluster, "target add nas dir nas --recovery-key-file key")?;
        let volumes: [&str; 3] = ["data", "log", "files"];
        for volume in volumes {
            cluster.create_volume(volume, MIB)?;
            claim(cluster, volume, volume)?;
        }
        let create = |words: &str| json(cluster, &format!("create {words} --to nas"));
        create("data log --name monday")?;
        create("files --name monday")?;
        for volume in volumes {
            label::set(cluster, volume, "cairn.storage/objects", "")?;
        }
        let claims = |flags: &str| backup(cluster, &format!("restore --claims --from nas --namespace shop{flags}"));
        let restores = |flags: &str, backups: &[&str]| -> Result<()> {
            let said: String = claims(flags).ok()?.stderr;
            ensure!(backups.iter().all(|id| said.contains(&format!(": {id} of"))), "{said}");
            Ok(())
        };
        create("files --name tuesday")?;
        restores("", &["data@monday", "log@monday", "files@tuesday"])?;
        restores(" --name tuesday", &["files@tuesday"])?;

        create("data --name wednesday")?;
        claims("").exits_with(4, &["data@wednesday", "log@monday", "--scheduled"])?;
        create("log --name wednesday")?;
        claims("").exits_with(4, &["data@wednesday", "log@wednesday", "--scheduled"])?;
        restores(" --scheduled", &["data@monday", "log@monday", "files@monday"])?;

        create("data log --name thursday")?;
        label::set(cluster, "files", "cairn.storage/claim", "bank/files")?;
        create("files --name thursday")?;
        restores("", &["data@thursday", "log@thursday", "files@tuesday"])
    })
}

#[test]
fn a_claim_with_only_manual_backups_is_not_passed_over() -> Result<()> {
    with_fresh(&alone(), |cluster| {
        json(cluster, "target add nas dir nas --recovery-key-file key")?;
        cluster.create_volume("data", MIB)?;
        back_up_claim(cluster, "data", "monday")?;
        for (volume, owner) in [
            ("files", "shop/uploads"),
            ("successor", "shop/db"),
            ("ledger", "shop2/db"),
        ] {
            cluster.create_volume(volume, MIB)?;
            label::set(cluster, volume, "cairn.storage/claim", owner)?;
            json(cluster, &format!("create {volume} --to nas --name tuesday"))?;
        }
        let claims = |flags: &str| backup(cluster, &format!("restore --claims --from nas --namespace shop{flags}"));
        cluster.create_volume("log", MIB)?;
        claim(cluster, "log", "wal")?;
        json(cluster, "create log --to nas --name tuesday")?;
        let both: [&str; 2] = ["files@tuesday of PVC uploads", "--without files --without successor"];
        claims("").exits_with(4, &both)?;
        claims(" --name tuesday").exits_with(4, &both)?;
        claims(" --without files").exits_with(4, &["successor@tuesday of PVC db"])?;
        let advice: [&str; 2] = [
            "--without data --without files --without successor to restore every PVC but db, uploads",
            "--volume data to restore PVC db from data@monday",
        ];
        claims("").exits_with(4, &advice)?;
        for flags in [" --without files --without successor", " --scheduled"] {
            claims(flags).exits_with(4, &["successor@tuesday", "--without data", "--volume data"])?;
        }
        for (flags, words) in [
            (
                " --without data --without files --without successor",
                "PVC db is not restored",
            ),
            (" --without files --volume data", "db: data@monday"),
            (" --without files --volume data", "although successor@tuesday"),
            (" --scheduled --volume data", "PVC uploads is not restored"),
            (" --name monday", "PVC uploads is not restored"),
        ] {
            let said: String = claims(flags).ok()?.stderr;
            ensure!(said.contains(words), "{said}");
        }

        // The scheduled backup describes the PVC that had the volume before.
        label::set(cluster, "data", "cairn.storage/objects", "")?;
        label::set(cluster, "data", "cairn.storage/claim", "shop/renamed")?;
        json(cluster, "create data --to nas --name wednesday")?;
        claims("").exits_with(4, &["data@wednesday of PVC renamed"])
    })
}

#[test]
fn earlier_claims_of_a_volume_are_named() -> Result<()> {
    with_fresh(&alone(), |cluster| {
        json(cluster, "target add nas dir nas --recovery-key-file key")?;
        cluster.create_volume("data", MIB)?;
        for (day, name) in ["third", "first", "second", "third", "third"].into_iter().enumerate() {
            claim(cluster, "data", name)?;
            json(cluster, &format!("create data --to nas --name day{day}"))?;
        }
        let claims = |flags: &str| backup(cluster, &format!("restore --claims --from nas --namespace shop{flags}"));
        let said: String = claims("").ok()?.stderr;
        for words in [
            "PVC first is not restored: its newest backup is data@day1",
            "PVC second is not restored: its newest backup is data@day2",
            "PVC third: data@day4",
        ] {
            ensure!(said.contains(words), "{said}");
        }
        claims(" --before 2020-01-01").exits_with(3, &["PVC third is not restored"])
    })
}

#[test]
fn the_choice_of_a_namespaces_backups_reads_each_manifest_once() -> Result<()> {
    with_fresh(&alone(), |cluster| {
        let (_server, gate) = add_bucket(cluster, "nas", "bucket")?;
        for volume in ["data", "other"] {
            cluster.create_volume(volume, MIB)?;
        }
        back_up_claim(cluster, "data", "monday")?;
        json(cluster, "create other --to nas")?;
        let claims: Tool = backup(cluster, "restore --claims --from nas --namespace shop");
        let reads_other: fn(&str) -> bool = |request| request.starts_with("GET /bucket/backups/other/");
        let second: Option<Running> = gate.stop_at(claims, reads_other, 1)?.map(Running);
        ensure!(second.is_none(), "a manifest is read twice");
        Ok(())
    })
}

#[test]
fn no_claim_is_left_out_unasked_or_unnamed() -> Result<()> {
    with_fresh(&alone(), |cluster| {
        json(cluster, "target add nas dir nas --recovery-key-file key")?;
        for (volume, name) in [("a", "db-0"), ("b", "db-1"), ("c", "uploads")] {
            cluster.create_volume(volume, MIB)?;
            claim(cluster, volume, name)?;
        }
        for words in ["a b --name monday", "c --name weekly", "a --name tuesday"] {
            json(cluster, &format!("create {words} --to nas"))?;
        }
        let claims = |flags: &str| backup(cluster, &format!("restore --claims --from nas --namespace shop{flags}"));
        let says = |flags: &str, words: [&str; 2]| -> Result<()> {
            let said: String = claims(flags).ok()?.stderr;
            ensure!(words.iter().all(|words| said.contains(words)), "{said}");
            Ok(())
        };
        // The group was scaled down.
        claims("").exits_with(4, &["--without b", "--name monday"])?;
        claims(" --without b --without uploads").exits_with(3, &["volume 'uploads'"])?;
        says(" --without b", ["db-0: a@tuesday", "uploads: c@weekly"])?;
        says(" --name monday", ["db-1: b@monday", "PVC uploads is not restored"])?;

        json(cluster, "delete nas/a@monday --force")?;
        claims("").exits_with(4, &["PVC db-1", "--without b"])?;
        json(cluster, "delete nas/a --force")?;
        claims("").exits_with(4, &["PVC db-1", "--without a"])?;
        says(" --without a", ["db-1: b@monday", "uploads: c@weekly"])
    })
}

#[test]
fn a_missing_pool_is_refused_before_any_claim_or_standby_gets_a_volume() -> Result<()> {
    let with_pool = |pool: &'static str| ClusterOptions {
        engines: 2,
        pools: vec!["default", pool],
        ..ClusterOptions::default()
    };
    with_fresh(&with_pool("fast"), |home| {
        add_vault(home)?;
        for (volume, pool) in [("data", "default"), ("wal", "fast")] {
            typed(
                home,
                &format!("volume create {volume} --size 1Mi --replicas 1 --pool {pool}"),
            )?;
            claim(home, volume, volume)?;
        }
        json(home, "create data wal --to vault")?;
        typed(home, "copy create vault/shop data wal")?;
        typed(home, "copy run vault/shop --once")?;
        with_fresh(&with_pool("slow"), |away| {
            share_vault(home, away)?;
            let claims: &str = "backup restore --claims --from vault --namespace shop";
            for words in [claims, "copy run vault/shop --once"] {
                let ran = cairn(away, words).run()?;
                ran.refused_with("pool 'fast'")?;
                let left: Value = typed(away, "volume list")?;
                ensure!(left["volumes"] == json!([]), "{left}");
            }
            let with = |flags: &str| cairn(away, &format!("{claims} {flags}"));
            with("--pool slow").ok()?;
            with("--pool slow").ok()?;
            with("--pool default").exits_with(4, &["PVC data", "pool 'default'"])?;
            with("--pool default --keep-existing").ok().map(drop)
        })
    })
}
