//! Volumes sleep in a backup and wake. `CAIRN_SLEEPS=50` asks for more rounds with kills, on three engines.

use std::fs;
use std::path::PathBuf;
use std::process::{Command, Output};
use std::time::{Duration, Instant, SystemTime};

use anyhow::{Context as _, Result, ensure};
use cairn_tests::cluster::{alone, with_fresh};
use cairn_tests::nbd::Client;
use cairn_tests::s3::Server;
use cairn_tests::{Cluster, ClusterOptions, MIB, Running, keys, wait};
use serde_json::Value;

use crate::gate::Gate;
use crate::sites::TIMEOUT;
use crate::user::{add_vault, await_volume, cairn, files, json, listed, noisy, read, restores, typed, write};

const SLEEP: &str = "volume sleep v --to s3";
const COLLECT: &str = "backup collect s3 --keep-woken 0";

struct Trial<'a> {
    cluster: &'a mut Cluster,
    server: Server,
    gate: Gate,
    data: Vec<u8>,
    kills: usize,
}

fn with_trial(options: &ClusterOptions, work: impl FnOnce(&mut Trial<'_>) -> Result<()>) -> Result<()> {
    with_fresh(options, |cluster| {
        let server: Server = Server::new(cluster.dir())?;
        server.create_bucket("bucket", false)?;
        let gate: Gate = Gate::before(server.port)?;
        json(
            cluster,
            &format!(
                "target add s3 s3 {}/bucket --recovery-key-file {}/s3-key",
                gate.url,
                cluster.dir().display()
            ),
        )?;
        work(&mut Trial {
            data: noisy(cluster, "v", 2 * MIB)?,
            cluster,
            server,
            gate,
            kills: 0,
        })
    })
}

/// Once the sleep is pinned, only its verification reads the bucket.
fn pins(request: &str) -> bool {
    request.starts_with("PUT /bucket/holds/")
}

impl Trial<'_> {
    fn insist(&self, words: &str) -> Result<()> {
        wait::until(words, TIMEOUT, || typed(self.cluster, words).map(drop))
    }

    fn change(&mut self, round: usize) -> Result<()> {
        let block: &mut [u8] = &mut self.data[round % 512 * 4096..][..4096];
        block.fill(round.to_le_bytes()[0] | 1);
        wait::until("it takes a write", TIMEOUT, || {
            write(self.cluster, 0, "v", round as u64 % 512, block)
        })?;
        await_volume(self.cluster, "v", |volume| volume["attached_to"].is_null())
    }

    fn crash(&mut self, worker: Running, passes: bool) -> Result<()> {
        self.cluster.kill_all()?;
        drop(worker);
        self.gate.release(passes);
        self.server.kill();
        self.kills += 1;
        self.server.start()?;
        self.cluster.start_ready()
    }

    /// Kills everything at a request to the store. `step` then names the next one, or the first if there was no such request.
    fn interrupt(&mut self, words: &str, step: &mut usize) -> Result<()> {
        let counts: fn(&str) -> bool =
            |request| !request.starts_with("GET") || request.starts_with("GET /bucket/packs/");
        let Some(worker) = self.gate.stop_at(cairn(self.cluster, words), counts, *step)? else {
            eprintln!("`{words}` has {} steps", std::mem::take(step));
            return Ok(());
        };
        *step += 1;
        self.crash(Running(worker), step.is_multiple_of(2))
    }

    /// Kills everything as soon as the meta leader has logged this.
    fn interrupt_engines(&mut self, words: &str) -> Result<()> {
        let count = || {
            self.cluster
                .engines
                .iter()
                .map(|engine| engine.log().matches(words).count())
                .sum::<usize>()
        };
        let (before, mut worker): (usize, Running) = (count(), Running(cairn(self.cluster, SLEEP).start()?));
        while count() == before && worker.0.try_wait()?.is_none() {
            std::thread::sleep(Duration::from_micros(200));
        }
        self.crash(worker, false)
    }

    fn check(&self) -> Result<()> {
        self.insist("volume wake v")?;
        ensure!(
            wait::until("it is read", TIMEOUT, || read(self.cluster, "v,access=read"))? == self.data,
            "it has other content"
        );
        Ok(())
    }
}

#[test]
fn whatever_is_killed_a_volume_wakes_with_its_content() -> Result<()> {
    let asked: Option<usize> = std::env::var("CAIRN_SLEEPS")
        .ok()
        .map(|count| count.parse())
        .transpose()?;
    with_trial(&asked.map_or_else(alone, |_| ClusterOptions::default()), |trial| {
        let (rounds, mut steps, mut stayed): (usize, [usize; 3], usize) =
            (asked.unwrap_or(4), [asked.map_or(4, |_| 0), 0, 0], 0);
        for round in 0..rounds {
            trial.change(round)?;
            match round % 4 {
                1 => trial.interrupt_engines("a volume begins to fall asleep")?,
                3 => trial.interrupt_engines("a volume is fenced for its sleep")?,
                _ => trial.interrupt(SLEEP, &mut steps[0])?,
            }
            trial.insist(COLLECT)?;
            if trial.cluster.volume("v")?["asleep"] != true {
                stayed += round % 2;
                // What the interrupted attempt has stored is then outdated.
                (round % 3 == 0).then(|| trial.change(round + 256)).transpose()?;
            }
            trial.insist(SLEEP)?;
            trial.interrupt(COLLECT, &mut steps[1])?;
            trial.interrupt("volume wake v", &mut steps[2])?;
            // The rest of the restore must not overwrite this.
            (round % 2 == 1).then(|| trial.change(round + 128)).transpose()?;
            trial.insist(COLLECT)?;
            trial.check().with_context(|| format!("round {round}"))?;
        }
        eprintln!(
            "{rounds} sleeps and wakes, {} kills of worker, engines and store; {stayed} within the engines' steps",
            trial.kills
        );
        wait::until("no backup is left", TIMEOUT, || {
            typed(trial.cluster, COLLECT)?;
            ensure!(listed(trial.cluster, "s3")?.is_empty(), "some are");
            Ok(())
        })
    })
}

#[test]
fn a_write_or_a_damaged_backup_keeps_a_volume_awake() -> Result<()> {
    with_trial(&alone(), |trial| {
        for is_written in [true, false] {
            trial.change(1)?;
            let mut worker = Running(
                trial
                    .gate
                    .stop_at(cairn(trial.cluster, SLEEP), pins, 0)?
                    .context("no hold")?,
            );
            if is_written {
                cairn(trial.cluster, "backup delete s3/v --force --asleep").exits_with(6, &["only copy"])?;
                trial.change(2)?;
            } else {
                files(&trial.server.file("bucket/packs"))
                    .iter()
                    .try_for_each(fs::remove_file)?;
            }
            trial.gate.release(true);
            ensure!(
                !worker.0.wait()?.success() && trial.cluster.volume("v")?["asleep"] == false,
                "it sleeps"
            );
            trial.check()?;
        }
        // The damaged backup does not block the next attempt.
        trial.insist(SLEEP).and_then(|()| trial.check())
    })
}

#[test]
fn an_unused_volume_sleeps_by_its_policy_survives_the_bin_and_wakes_for_a_client() -> Result<()> {
    let cluster: &Cluster = &keys::cluster(
        &ClusterOptions::default().with_settings("usage_interval_s = 1\n"),
        |_| Ok(()),
    )?;
    add_vault(cluster)?;
    keys::create_encrypted(cluster, "v", MIB)?;
    write(cluster, 0, "v", 3, &[7; 4096])?;
    let reader: Client = Client::connect(&cluster.engines[1].nbd_unix(), "v,access=read")?;
    await_volume(cluster, "v", |volume| volume["attached_to"].is_null())?;
    cairn(cluster, "volume sleep v --to vault").exits_with(1, &["it is attached"])?;
    drop(reader);
    typed(cluster, "volume set v --sleep-target vault --sleep-after 2s")?;
    let _worker = Running(cairn(cluster, "backup serve").start()?);
    await_volume(cluster, "v", |volume| {
        volume["asleep"] == true && volume["allocated_bytes"] == 0
    })?;
    cairn(cluster, "backup delete vault/v --force --asleep").exits_with(6, &["only copy"])?;
    cairn(cluster, "backup target remove vault").exits_with(6, &["sleeps"])?;
    cairn(cluster, "snapshot create v --name a").exits_with(1, &["asleep"])?;
    for words in [
        "volume set v --sleep-after 0",
        "volume resize v --size 2MiB",
        "volume protect v --bin 1d",
        "volume delete v",
        "backup collect vault --keep-woken 0",
        "volume undelete v --as w",
    ] {
        typed(cluster, words)?;
    }
    let (begun, data): (Instant, Vec<u8>) = (Instant::now(), read(cluster, "w")?);
    eprintln!("a sleeping volume was read in {:.1?}", begun.elapsed());
    ensure!(
        data == [vec![0; 3 * 4096], vec![7; 4096], vec![0; 508 * 4096]].concat(),
        "it has other content"
    );
    ensure!(
        !cluster.volume("w")?["encryption"].is_null(),
        "it is no longer encrypted"
    );
    Ok(())
}

#[test]
fn a_sleeping_volume_wakes_only_for_use_and_also_without_its_node() -> Result<()> {
    with_fresh(&ClusterOptions::default(), |cluster| {
        add_vault(cluster)?;
        typed(cluster, "volume create v --size 1MiB --replicas 1")?;
        write(cluster, 0, "v", 0, &[7; 4096])?;
        let sleep =
            |cluster: &Cluster| wait::until("it sleeps", TIMEOUT, || typed(cluster, "volume sleep v --to vault"));
        sleep(cluster)?;
        let listed: Output = Command::new("nbdinfo")
            .args(["--list", "--no-content", &cluster.engines[0].uri("")])
            .output()?;
        ensure!(
            listed.status.success() && cluster.volume("v")?["asleep"] == true,
            "{listed:?}"
        );
        cairn(cluster, "copy create vault/c v").exits_with(4, &["asleep"])?;
        typed(cluster, "backup restore vault/v v --replicas 1")?;
        ensure!(cluster.volume("v")?["asleep"] == false, "it sleeps after a restore");
        sleep(cluster)?;
        let lost: usize = cluster.leader("v")?;
        cluster.engines[lost].kill()?;
        wait::until("it wakes", TIMEOUT, || typed(cluster, "volume wake v"))?;
        let mut client: Client = Client::connect(&cluster.engines[(lost + 1) % 3].nbd_unix(), "v")?;
        ensure!(client.read(0, 4096)? == [7; 4096], "it has other content");
        Ok(())
    })
}

#[test]
fn a_lost_node_takes_no_sleeping_volume_along_and_keeps_a_clones_source_awake() -> Result<()> {
    with_fresh(&ClusterOptions::default(), |cluster| {
        add_vault(cluster)?;
        cluster.create_volume("source", MIB)?;
        typed(cluster, "volume create v --size 1MiB --replicas 1")?;
        write(cluster, 0, "v", 0, &[7; 4096])?;
        wait::until("it sleeps", TIMEOUT, || typed(cluster, "volume sleep v --to vault"))?;
        cairn(cluster, "backup create v --to vault").exits_with(1, &["asleep"])?;
        ensure!(!cluster.volume("v")?["labels"].to_string().contains("failed-"));
        let lost: usize = cluster.leader("v")?;
        cluster.engines[lost].kill()?;
        // The clone's replica on the lost node is never flattened.
        wait::until("the clone keeps its source awake", TIMEOUT, || {
            typed(cluster, "volume clone source twin --no-wait")?;
            cairn(cluster, "volume sleep source --to vault").exits_with(1, &["clones still read"])
        })?;
        let remove: String = format!("cluster remove {}", cluster.engines[lost].config.name);
        for words in [&remove, "volume wake v"] {
            wait::until(words, TIMEOUT, || typed(cluster, words))?;
        }
        let mut client: Client = Client::connect(&cluster.engines[(lost + 1) % 3].nbd_unix(), "v")?;
        ensure!(client.read(0, 4096)? == [7; 4096], "it has other content");
        Ok(())
    })
}

#[test]
fn nothing_is_collected_while_the_only_copy_is_missing() -> Result<()> {
    with_trial(&alone(), |trial| {
        trial.insist(SLEEP)?;
        for folder in ["bucket/backups", "bucket/packs"] {
            let (own, hidden): (PathBuf, PathBuf) = (trial.server.file(folder), trial.cluster.dir().join("hidden"));
            fs::rename(&own, &hidden)?;
            cairn(trial.cluster, COLLECT).exits_with(4, &["is missing", "needs it", "put it back"])?;
            fs::rename(hidden, own)?;
        }
        trial.check()
    })
}

#[test]
fn backups_before_and_after_sleeps_are_of_one_volume() -> Result<()> {
    with_trial(&alone(), |trial| {
        typed(trial.cluster, "backup create v --to s3 --name before")?;
        // These leave no label for the progress of a restore.
        (0..15).try_for_each(|number| typed(trial.cluster, &format!("volume set v --label k{number}=x")).map(drop))?;
        for round in 0..2 {
            trial.change(round)?;
            trial.insist(SLEEP).and_then(|()| trial.check())?;
        }
        trial.change(2)?;
        for _ in 0..2 {
            typed(trial.cluster, "backup create v --to s3 --name after --keep-existing")?;
        }
        restores(trial.cluster, "s3/v", &trial.data)?;
        typed(trial.cluster, "backup collect s3")?;
        let kept: Vec<String> = listed(trial.cluster, "s3")?;
        ensure!(kept.len() == 4, "those of the sleeps have no grace period: {kept:?}");
        Ok(())
    })
}

/// A duplicate of the cluster may be offline for any time, and still have the volume asleep.
#[test]
fn only_a_person_starts_a_timer_on_the_backup_of_a_sleep() -> Result<()> {
    with_trial(&alone(), |trial| {
        let cluster: &Cluster = trial.cluster;
        add_vault(cluster)?;
        trial.insist("volume sleep v --to vault").and_then(|()| trial.check())?;
        let weekly: &str = "backup collect vault --keep-woken 7d";
        let sightings = || files(&cluster.dir().join("vault/sightings"));
        wait::until("the timer runs", TIMEOUT, || {
            typed(cluster, weekly)?;
            ensure!(sightings().len() >= 2, "it does not");
            Ok(())
        })?;
        for (years, path) in (1..).zip(sightings()) {
            fs::File::open(path)?.set_modified(SystemTime::now() - Duration::from_secs(years * 365 * 86_400))?;
        }
        for (words, left) in [("backup collect vault", 1), (weekly, 0)] {
            let said: Value = typed(cluster, words)?;
            let kept: Vec<String> = listed(cluster, "vault")?;
            ensure!(
                kept.len() == left && said["woken_backups"] == left,
                "`{words}` left {kept:?}: {said}"
            );
        }
        Ok(())
    })
}

#[test]
fn a_sleep_waits_for_a_backup_to_any_target() -> Result<()> {
    with_trial(&alone(), |trial| {
        add_vault(trial.cluster)?;
        trial.change(0)?;
        let uploads: fn(&str) -> bool = |request| request.starts_with("PUT /bucket/packs/");
        let mut worker = Running(
            trial
                .gate
                .stop_at(cairn(trial.cluster, "backup create v --to s3"), uploads, 0)?
                .context("no upload")?,
        );
        // The same repository, without the gate.
        let direct: String = format!(
            "target add same s3 {} --recovery-key-file s3-key",
            trial.server.url("bucket")
        );
        json(trial.cluster, &direct)?;
        for words in ["volume sleep v --to vault", "volume sleep v --to same"] {
            cairn(trial.cluster, words).exits_with(6, &["is being backed up"])?;
        }
        trial.gate.release(true);
        ensure!(worker.0.wait()?.success(), "the backup has failed");
        trial.insist("volume sleep v --to vault").and_then(|()| trial.check())
    })
}

#[test]
fn a_killed_sleep_leaves_no_snapshot_once_the_volume_was_used_again() -> Result<()> {
    with_trial(&alone(), |trial| {
        add_vault(trial.cluster)?;
        trial.change(0)?;
        let uploads: fn(&str) -> bool = |request| request.starts_with("PUT /bucket/packs/");
        let sleeping = trial.gate.stop_at(cairn(trial.cluster, SLEEP), uploads, 0)?;
        drop(Running(sleeping.context("no upload")?));
        trial.gate.release(false);
        trial.change(1)?;
        trial.insist(COLLECT)?;
        trial.insist("volume sleep v --to vault").and_then(|()| trial.check())
    })
}

/// A repository that grows adds steps, so each step gets a new one.
#[test]
#[ignore = "takes minutes: run it with --include-ignored"]
fn each_step_of_falling_asleep_survives_a_kill() -> Result<()> {
    let mut step: usize = 0;
    loop {
        with_trial(&alone(), |trial| {
            trial.change(0)?;
            trial.interrupt(SLEEP, &mut step)?;
            [COLLECT, SLEEP, COLLECT]
                .into_iter()
                .try_for_each(|words| trial.insist(words))?;
            trial.check()
        })
        .with_context(|| format!("step {step}"))?;
        if step == 0 {
            break Ok(());
        }
    }
}

#[test]
fn a_point_whose_blocks_a_backup_keeps_holds_a_volume_awake() -> Result<()> {
    with_trial(&alone().with_settings("usage_interval_s = 1\n"), |trial| {
        typed(trial.cluster, "volume protect v --points on")?;
        wait::until_true("it has a point", TIMEOUT, || {
            Ok(typed(trial.cluster, "volume points v")?["points"][0].is_object())
        })?;
        json(trial.cluster, "create v --to s3")?;
        trial.change(1)?;
        let ran = cairn(trial.cluster, SLEEP).run()?;
        ran.refused_with("recovery points")?;
        typed(trial.cluster, "volume set v --sleep-target s3 --sleep-after 30d")?;
        let told: Value = typed(trial.cluster, "volume explain v")?;
        ensure!(
            told["sleep"]
                .as_str()
                .is_some_and(|why| why.contains("recovery points")),
            "{told}"
        );
        typed(trial.cluster, "volume protect v --points off")?;
        trial.insist(SLEEP)
    })
}
