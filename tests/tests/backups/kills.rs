//! Worker, collector, engines and server are killed before each request that changes the bucket, while the volume is written.

use std::collections::BTreeMap;
use std::process::Child;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use cairn_tests::cluster::{alone, with_fresh};
use cairn_tests::ledger::Ledger;
use cairn_tests::load::{Load, Outcome, Plan};
use cairn_tests::nbd::Client;
use cairn_tests::s3::Server;
use cairn_tests::{Cluster, ClusterOptions, MIB, verify, wait};
use serde_json::Value;

use crate::gate::{Gate, add_bucket, succeeds};
use crate::user::{backup, files, json, listed, noisy, read, restores};

const TIMEOUT: Duration = Duration::from_secs(120);

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Victim {
    Worker,
    Engines,
    Server,
    /// Only the answer to the request.
    Reply,
}

fn changes(request: &str) -> bool {
    request.starts_with("PUT /") || request.starts_with("DELETE /")
}

/// Without receipts and deletion records, at which the simulation kills more cheaply.
fn changes_data(request: &str) -> bool {
    changes(request) && !request.contains("/receipts/") && !request.contains("/deleted/")
}

struct Scene<'a> {
    cluster: &'a mut Cluster,
    server: Server,
    gate: Gate,
    /// What each backup must hold, by `VOLUME@NAME`.
    kept: BTreeMap<String, Vec<u8>>,
    kills: usize,
}

impl<'a> Scene<'a> {
    fn new(cluster: &'a mut Cluster) -> Result<Self> {
        let (server, gate) = add_bucket(cluster, "s3", "bucket/prod")?;
        Ok(Self {
            cluster,
            server,
            gate,
            kept: BTreeMap::new(),
            kills: 0,
        })
    }

    /// Runs a command and kills at a step of it; false if it has no such step. Only the worker's own death may end it early.
    fn kill_at(&mut self, words: &str, victim: Victim, counts: fn(&str) -> bool, step: usize) -> Result<bool> {
        let stopped: Option<Child> = self.gate.stop_at(backup(self.cluster, words), counts, step)?;
        let Some(mut worker) = stopped else { return Ok(false) };
        self.kills += 1;
        match victim {
            Victim::Worker => worker.kill()?,
            Victim::Engines => self.cluster.kill_all()?,
            Victim::Server => self.server.kill(),
            Victim::Reply => {}
        }
        self.gate.release(victim == Victim::Reply);
        match victim {
            Victim::Worker => return Ok(worker.wait().map(|_| true)?),
            Victim::Engines => self.cluster.start_ready()?,
            Victim::Server => self.server.start()?,
            Victim::Reply => {}
        }
        succeeds(worker)
            .map(|()| true)
            .with_context(|| format!("{words}: {victim:?} at step {step}"))
    }

    /// Notes what the snapshot holds that a backup has left, which is the volume's only one.
    fn note(&mut self, volume: &str, name: &str) -> Result<()> {
        let snapshot: String = wait::until("one snapshot is left", TIMEOUT, || {
            let all: Value = self.cluster.json(&["snapshot", "list", volume])?["snapshots"].take();
            all[0]["name"]
                .as_str()
                .filter(|_| all[1].is_null())
                .map(str::to_owned)
                .with_context(|| all.to_string())
        })?;
        self.kept.insert(
            format!("{volume}@{name}"),
            read(self.cluster, &format!("{volume}@{snapshot}"))?,
        );
        Ok(())
    }

    fn back_up_under_load(&mut self, victim: Victim, mut ledger: Ledger) -> Result<Ledger> {
        let volumes: &str = if victim == Victim::Worker { "data wal" } else { "data" };
        let counts: fn(&str) -> bool = if victim == Victim::Worker {
            changes
        } else {
            changes_data
        };
        for step in 0.. {
            let plan = Plan {
                depth: 2,
                blocks_max: 3,
                read_percent: 30,
                pause: Duration::from_millis(10),
            };
            let load = Load::start(&self.cluster.engines[0].nbd_unix(), "data", ledger, plan)?;
            load.goes_on(20, TIMEOUT)?;
            let name: String = format!("{victim:?}-{step}").to_lowercase();
            let create: String = format!("create {volumes} --to s3 --name {name} --keep-existing");
            let has_step: bool = self.kill_at(&create, victim, counts, step)?;
            json(self.cluster, "collect s3")?;
            json(self.cluster, &create)?;
            let outcome: Outcome = load.stop()?;
            ensure!(
                outcome.failure.is_none() || victim == Victim::Engines,
                "the client saw {:?}",
                outcome.failure
            );
            verify::expect_clean(&outcome.mismatches)?;
            ledger = outcome.ledger;
            volumes.split(' ').try_for_each(|volume| self.note(volume, &name))?;
            if !has_step {
                ensure!(step >= 4, "a backup has only {step} steps");
                break;
            }
        }
        Ok(ledger)
    }

    /// Each round deletes a backup that alone needs its objects, and one that shares them.
    fn collect(&mut self, victim: Victim) -> Result<()> {
        for step in 0.. {
            let shared: String = self.kept.keys().nth(step).context("no backup is left")?.clone();
            json(self.cluster, "create spare --to s3 --name once")?;
            for path in ["spare@once", &shared] {
                json(self.cluster, &format!("delete s3/{path} --no-collect --force"))?;
                self.kept.remove(path);
            }
            let has_step: bool = self.kill_at("collect s3", victim, changes_data, step)?;
            json(self.cluster, "collect s3")?;
            if !has_step {
                ensure!(step >= 4, "a collection has only {step} steps");
                break;
            }
        }
        Ok(())
    }

    fn restore_all(&self, cluster: &Cluster) -> Result<()> {
        let mut there: Vec<String> = listed(cluster, "s3")?;
        there.sort();
        ensure!(there.iter().eq(self.kept.keys()), "there are {there:?}");
        self.kept
            .iter()
            .try_for_each(|(path, expected)| restores(cluster, &format!("s3/{path}"), expected))
    }
}

#[test]
fn every_committed_backup_restores_here_and_in_a_new_cluster() -> Result<()> {
    with_fresh(&ClusterOptions::default(), |cluster| {
        cluster.create_volume("data", 4 * MIB)?;
        noisy(cluster, "wal", MIB)?;
        noisy(cluster, "spare", 2 * MIB)?;
        let (mut scene, mut ledger) = (Scene::new(cluster)?, Ledger::new(1, 0, 1024));
        for victim in [Victim::Worker, Victim::Engines, Victim::Server, Victim::Reply] {
            ledger = scene.back_up_under_load(victim, ledger)?;
        }
        scene.restore_all(scene.cluster)?;
        let made: usize = scene.kept.len();
        [Victim::Worker, Victim::Server]
            .into_iter()
            .try_for_each(|victim| scene.collect(victim))?;
        with_fresh(&alone(), |new| {
            std::fs::copy(scene.cluster.dir().join("key"), new.dir().join("key"))?;
            json(
                new,
                &format!(
                    "target add s3 s3 {} --recovery-key-file key",
                    scene.server.url("bucket/prod")
                ),
            )?;
            scene.restore_all(new)?;
            json(scene.cluster, "create data --to s3")?;
            json(new, "restore s3/data last --replicas 1")?;
            verify::intact(&new.engines[0].nbd_unix(), "last", &mut ledger)
        })?;
        println!(
            "{} kills; {made} backups restored, {} of them after collections in a new cluster",
            scene.kills,
            scene.kept.len()
        );
        for volume in ["data", "wal"] {
            json(scene.cluster, &format!("delete s3/{volume} --force"))?;
        }
        json(scene.cluster, "collect s3 --give-up-after 0")?;
        let left = files(&scene.server.file("bucket/prod/packs"));
        ensure!(
            left.is_empty() && scene.gate.rules().unchecked == 0,
            "{left:?} are left, or objects came without checksums"
        );
        Ok(())
    })
}

#[test]
fn long_jobs_go_on_and_half_a_volume_is_not_copied() -> Result<()> {
    with_fresh(&ClusterOptions::default().with_disks(1 << 30), |cluster| {
        let mut data: Vec<u8> = noisy(cluster, "data", 64 * MIB)?;
        let mut scene = Scene::new(cluster)?;
        let create: &str = "create data --to s3 --name long";
        ensure!(scene.kill_at(
            create,
            Victim::Worker,
            |request| changes(request) && request.contains("/packs/") && request.contains("/2 HTTP/"),
            0
        )?);
        let made: Value = json(scene.cluster, create)?;
        ensure!(made["backups"][0]["resumed_bytes"].as_u64() >= Some(30 * MIB), "{made}");

        let (restore, fetches): (&str, fn(&str) -> bool) =
            ("restore s3/data@long new", |request| request.contains("/packs/"));
        ensure!(scene.kill_at(restore, Victim::Worker, fetches, 12)?);
        Client::connect(&scene.cluster.engines[0].nbd_unix(), "new")?.write(63 * MIB, &[7; 8192])?;
        data[63 << 20..][..8192].fill(7);
        for line in ["volume clone new copy", "snapshot create new --name half"] {
            scene.cluster.command(line).exits_with(1, &["being restored"])?;
        }
        ensure!(scene.kill_at(restore, Victim::Engines, fetches, 12)?);
        ensure!(
            read(scene.cluster, "new")? == data,
            "the restored volume holds something else"
        );
        backup(scene.cluster, restore).exits_with(4, &["'new' exists"])?;
        json(scene.cluster, "verify s3/data --restore")?;
        ensure!(json(scene.cluster, "show s3/data")?["verified_unix_s"].is_u64());
        Ok(())
    })
}
