//! What `cairn status` knows of backups, copies, restores and quotas, without access to a target.

use std::collections::HashMap;
use std::fs;

use anyhow::{Context as _, Result, ensure};
use cairn_tests::cluster::{alone, with_fresh};
use cairn_tests::{Cluster, ClusterOptions, MIB, Running, wait};
use serde_json::Value;

use crate::label;
use crate::records::fail;
use crate::sites::{TIMEOUT, with_sites};
use crate::user::{add_vault, backup, json, noisy, typed};

const REPORT: &str = "cairn.storage/copy-report";

/// Waits until these are the problems, apart from what a slow machine causes.
fn shows(cluster: &Cluster, expected: &[&str]) -> Result<()> {
    wait::until(&format!("the problems are {expected:?}"), TIMEOUT, || {
        let status: Value = cluster.run(&["status", "-o", "json"])?.json()?;
        let all = status["problems"].as_array().context("no problems")?.iter();
        let ids = all.filter_map(|problem| problem["id"].as_str());
        ensure!(
            Vec::from_iter(ids.filter(|id| *id != "WritesSlow")) == expected,
            "{status}"
        );
        Ok(())
    })
}

/// The key of a volume's label that has this part.
fn key_with(cluster: &Cluster, name: &str, part: &str) -> Result<String> {
    let volume: Value = cluster.volume(name)?;
    let mut keys = volume["labels"].as_object().context("no labels")?.keys();
    keys.find(|key| key.contains(part)).cloned().context(volume.to_string())
}

/// Moves the times in the copy's reports back, as if no worker had run for so long.
fn age(cluster: &Cluster, seconds: u64) -> Result<()> {
    ["data", "wal"].iter().try_for_each(|name| {
        let volume: Value = cluster.volume(name)?;
        let words = volume["labels"][REPORT].as_str().context("no report")?.split(' ');
        let earlier = |word: &str| Some(word.parse::<u64>().ok()?.checked_sub(seconds)?.to_string());
        let words: Vec<String> = words
            .map(|word| earlier(word).unwrap_or_else(|| word.to_owned()))
            .collect();
        label::set(cluster, name, REPORT, &words.join(" "))
    })
}

#[test]
fn a_failed_backup_a_full_quota_and_an_unserved_restore_last_until_their_remedy() -> Result<()> {
    with_fresh(&alone(), |cluster| {
        noisy(cluster, "data", MIB)?;
        add_vault(cluster)?;
        fail(cluster, "vault", "data")?;
        shows(cluster, &["BackupFailed"])?;
        json(cluster, "create data --to vault --name good")?;
        shows(cluster, &[])?;

        json(cluster, "target add usb dir usb --recovery-key-file usb.key")?;
        for remedy in ["create data --to usb", "target remove usb"] {
            fs::rename(cluster.dir().join("usb"), cluster.dir().join("away"))?;
            ensure!(backup(cluster, "create data --to usb").run()?.code != Some(0));
            fs::rename(cluster.dir().join("away"), cluster.dir().join("usb"))?;
            json(cluster, "create data --to vault")?;
            shows(cluster, &["BackupFailed"])?;
            json(cluster, remedy)?;
            shows(cluster, &[])?;
        }

        typed(cluster, "volume set data --tenant shop")?;
        ensure!(json(cluster, "create data --to vault --name good").is_err());
        shows(cluster, &[])?;
        typed(cluster, "tenant set shop --backup-space 0")?;
        ensure!(json(cluster, "create data --to vault --name refused").is_err());
        typed(cluster, "tenant delete shop")?;
        shows(cluster, &["BackupFailed"])?;
        json(cluster, "create data --to vault")?;
        shows(cluster, &[])?;

        json(cluster, "restore vault/data@good restored --no-wait")?;
        typed(cluster, "tenant set shop --volumes 1")?;
        // A restore begins with a deadline, although no worker has seen it.
        label::set(cluster, "restored", &key_with(cluster, "restored", "restore-due")?, "1")?;
        shows(cluster, &["RestoreStalled", "QuotaNearlyUsed"])?;
        let restored: Value = typed(cluster, "volume wake restored")?;
        ensure!(restored["labels"] == serde_json::json!({}), "{restored}");
        let changes: String = typed(cluster, "audit restored --all")?.to_string();
        ensure!(
            changes.matches("restore-due").count() >= 3,
            "no progress was reported: {changes}"
        );
        typed(cluster, "tenant set shop --volumes 2")?;
        shows(cluster, &[])
    })
}

#[test]
fn a_copy_without_a_worker_a_promotion_or_a_volume_is_a_problem() -> Result<()> {
    with_sites(&alone(), |[east, west], _| {
        east.ok("set s3/shop --interval 1h")?;
        [&east, &west, &east]
            .iter()
            .try_for_each(|site| site.round().map(drop))?;
        for (site, role) in [(&east, "Primary"), (&west, "Standby")] {
            shows(site.cluster, &[])?;
            let shown: String = site.cluster.run(&["volume", "show", "data"])?.stdout;
            ensure!(shown.contains(&format!("{role} in copy shop")), "{shown}");
            age(site.cluster, 3661)?;
            shows(site.cluster, &["CopyOverdue"])?;
            let _worker = Running(site.copy("run s3/shop").start()?);
            shows(site.cluster, &[])?;
        }
        east.ok("demote s3/shop")?;
        age(east.cluster, 301)?;
        shows(east.cluster, &["FailoverUnfinished"])?;
        east.ok("promote s3/shop")?;
        shows(east.cluster, &[])?;

        typed(east.cluster, "volume delete wal --force --snapshots")?;
        shows(east.cluster, &["CopyIncomplete"])?;
        east.ok("set s3/shop --remove wal")?;
        shows(east.cluster, &[])?;
        typed(east.cluster, "volume delete data")?;
        ensure!(east.round().is_err());
        shows(east.cluster, &["CopyIncomplete"])?;
        typed(east.cluster, "volume undelete data")?;
        shows(east.cluster, &[])?;
        east.ok("delete s3/shop")?;
        shows(east.cluster, &[])?;
        let volume: Value = east.cluster.volume("data")?;
        ensure!(
            volume["replication"].is_null() && volume["labels"][REPORT].is_null(),
            "{volume}"
        );
        Ok(())
    })
}

#[test]
fn a_damaged_backup_is_a_problem_if_it_is_a_volumes_last_or_its_only_data() -> Result<()> {
    with_fresh(&alone(), |cluster| {
        noisy(cluster, "data", MIB)?;
        add_vault(cluster)?;
        let [packs, away] = ["vault/packs", "away"].map(|name| cluster.dir().join(name));
        let fails_without_packs = |words: &str| -> Result<()> {
            fs::rename(&packs, &away)?;
            ensure!(json(cluster, words).is_err());
            Ok(fs::rename(&away, &packs)?)
        };
        json(cluster, "create data --to vault")?;
        fails_without_packs("verify vault/data")?;
        shows(cluster, &["BackupFailed"])?;
        json(cluster, "create data --to vault")?;
        shows(cluster, &[])?;
        noisy(cluster, "cold", MIB)?;
        wait::until("it sleeps", TIMEOUT, || typed(cluster, "volume sleep cold --to vault"))?;
        json(cluster, "target add alias dir vault --recovery-key-file key")?;
        for words in ["collect vault", "collect alias", "verify vault/cold"] {
            fails_without_packs(words)?;
            shows(cluster, &["NeededBackupDamaged"])?;
            json(cluster, "verify vault/cold")?;
            shows(cluster, &[])?;
        }
        Ok(())
    })
}

#[test]
fn a_killed_backup_misses_its_deadline_and_loses_its_snapshot_to_the_next() -> Result<()> {
    with_sites(&alone(), |[east, _], _| {
        east.ok("delete s3/shop")?;
        east.load(10)?.stop();
        let uploads: fn(&str) -> bool = |request| request.starts_with("PUT /bucket/packs/");
        let halfway = east
            .gate
            .stop_at(backup(east.cluster, "create data --to s3"), uploads, 0)?;
        drop(Running(halfway.context("it has uploaded nothing")?));
        east.gate.release(false);
        let due: &str = &key_with(east.cluster, "data", "backup-due")?;
        label::set(east.cluster, "data", due, "1")?;
        label::set(
            east.cluster,
            "data",
            &key_with(east.cluster, "data", "backup-lease")?,
            "1",
        )?;
        shows(east.cluster, &["BackupFailed"])?;
        json(east.cluster, "create data --to s3")?;
        ensure!(east.cluster.volume("data")?["labels"][due].is_null());
        let left: Value = typed(east.cluster, "snapshot list data")?;
        ensure!(
            left["snapshots"][1].is_null() && key_with(east.cluster, "data", "backup-lease").is_err(),
            "{left}"
        );
        shows(east.cluster, &[])
    })
}

#[test]
fn backups_that_nobody_reads_are_reported_and_the_next_backup_reads_them() -> Result<()> {
    with_fresh(&alone(), |cluster| {
        let data: Vec<u8> = noisy(cluster, "data", 2 * MIB)?;
        add_vault(cluster)?;
        json(cluster, "create data --to vault")?;
        let scrubbed: &str = &key_with(cluster, "data", "scrubbed")?;
        for remedy in ["verify vault/data", "create data --to vault"] {
            label::set(cluster, "data", scrubbed, "1")?;
            json(cluster, "create data --to vault --no-scrub")?;
            shows(cluster, &["VerificationOverdue"])?;
            json(cluster, remedy)?;
            shows(cluster, &[])?;
        }

        let packs = crate::user::files(&cluster.dir().join("vault/packs"));
        let mut bytes: Vec<u8> = fs::read(&packs[0])?;
        bytes[100] ^= 1;
        fs::write(&packs[0], bytes)?;
        label::set(cluster, "data", scrubbed, "1")?;
        let said: String = backup(cluster, "create data --to vault").ok()?.stderr;
        ensure!(said.contains("earlier backups of data that need it"), "{said}");
        crate::user::restores(cluster, "vault/data", &data)?;
        json(cluster, "delete vault/data --force")?;
        ensure!(key_with(cluster, "data", "scrubbed").is_err());

        noisy(cluster, "cold", MIB)?;
        wait::until("it sleeps", TIMEOUT, || typed(cluster, "volume sleep cold --to vault"))?;
        shows(cluster, &[])?;
        label::set(cluster, "cold", &key_with(cluster, "cold", "confirmed")?, "1")?;
        shows(cluster, &["SleepUnwatched"])?;
        json(cluster, "collect vault")?;
        shows(cluster, &[])?;
        typed(cluster, "volume wake cold")?;
        wait::until("no backup is left to read", TIMEOUT, || {
            json(cluster, "collect vault --keep-woken 0")?;
            ensure!(key_with(cluster, "cold", "scrubbed").is_err());
            Ok(())
        })
    })
}

#[test]
fn a_worker_that_starts_late_reads_the_shares_of_the_days_before() -> Result<()> {
    with_fresh(&alone(), |cluster| {
        noisy(cluster, "data", MIB)?;
        add_vault(cluster)?;
        json(cluster, "create data --to vault")?;
        fs::write(&crate::user::files(&cluster.dir().join("vault/packs"))[0], "x")?;
        label::set(cluster, "data", &key_with(cluster, "data", "scrubbed")?, "1")?;
        let _worker = Running(backup(cluster, "serve").start()?);
        wait::until_true("the corruption is found", TIMEOUT, || {
            Ok(json(cluster, "list vault")?["backups"][0]["damaged"] == true)
        })
    })
}

#[derive(Clone, PartialEq, prost::Message)]
struct ReportProblemsRequest {
    #[prost(string, tag = "1")]
    source: String,
    #[prost(map = "string, string", tag = "2")]
    problems: HashMap<String, String>,
    #[prost(uint32, tag = "3")]
    valid_s: u32,
}

#[test]
fn a_reported_problem_outlasts_the_meta_leader() -> Result<()> {
    with_fresh(&ClusterOptions::default(), |cluster| {
        let report: ReportProblemsRequest = ReportProblemsRequest {
            source: "operator".to_owned(),
            problems: [("BackupOverdue".to_owned(), "A backup is overdue".to_owned())].into(),
            valid_s: u32::MAX,
        };
        // A member that is slow to answer misses a report, so this repeats it as the operator does.
        for _ in 0..3 {
            label::call(cluster, "ReportProblems", report.clone())?;
        }
        let leader: usize = cluster.meta_leader()?;
        cluster.engines[leader].kill()?;
        cluster.meta_leader()?;
        cluster.engines[leader].start()?;
        shows(cluster, &["BackupOverdue"])
    })
}
