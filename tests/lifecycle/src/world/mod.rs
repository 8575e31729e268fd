//! The two real clusters. All that changes them is also written down as a shell script.

mod absence;
mod procedures;

use std::fs;
use std::io;
use std::path::PathBuf;
use std::process::Child;
use std::thread;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use cairn_tests::command::Ran;
use cairn_tests::nbd::{Address, Client, Command, Dialect};
use cairn_tests::{Binaries, Cluster, ClusterOptions, Engine, Tool, keys, s3, wait};
use serde_json::Value;

use crate::image::{self, BLOCK, Image, SECRET};
use crate::step::{Name, Operation, Site, Step};

/// For what the product is not judged by: starts and listings on a busy machine.
const TIMEOUT: Duration = Duration::from_secs(120);
/// The exit code of `cairn` after which a change may or may not have happened.
const UNAVAILABLE: i32 = 5;
/// That of admitted work that has failed.
const INCOMPLETE: i32 = 7;
/// That of a panic, which is no refusal.
const PANIC: i32 = 101;
const LABELS_MAX: usize = 16;

/// How a step has ended.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Outcome {
    Done,
    /// Nothing may have changed.
    Refused(String),
    /// It was admitted, and has only its first result.
    Failed(String),
    Unknown(String),
}

impl Outcome {
    fn of(ran: Result<Ran>) -> Self {
        match ran {
            Ok(ran) if ran.code == Some(0) => Self::Done,
            Ok(ran) if ran.code == Some(INCOMPLETE) => Self::Failed(ran.stderr),
            Ok(ran) if ran.code.is_some_and(|code| ![UNAVAILABLE, PANIC].contains(&code)) => Self::Refused(ran.stderr),
            Ok(ran) => Self::Unknown(ran.stderr),
            Err(error) => Self::Unknown(error.to_string()),
        }
    }
}

pub(crate) struct World {
    clusters: [Cluster; 2],
    /// How long a command may take.
    pub(crate) timeout: Duration,
    pub(crate) script: Vec<String>,
    has_secrets: bool,
    /// The engine of the east that misses all changes.
    absent: Option<usize>,
}

fn start_cluster(binaries: &Binaries, engines: usize) -> Result<Cluster> {
    let options: ClusterOptions = ClusterOptions {
        engines,
        disk_bytes: 128 << 20,
        iscsi_host: Some("127.0.0.1"),
        ..ClusterOptions::default()
    };
    keys::cluster_of(binaries, &options, |_| Ok(()))
}

impl World {
    /// The east has so many `engines`.
    pub(crate) fn start(binaries: &Binaries, engines: usize, timeout: Duration) -> Result<Self> {
        let world: Self = Self {
            clusters: [start_cluster(binaries, engines)?, start_cluster(binaries, 1)?],
            timeout,
            script: Vec::new(),
            has_secrets: false,
            absent: None,
        };
        fs::create_dir(world.vault())?;
        Site::ALL.into_iter().try_for_each(|site| world.add_target(site))?;
        Ok(world)
    }

    fn vault(&self) -> PathBuf {
        self.at(Site::East).dir().join("vault")
    }

    fn add_target(&self, site: Site) -> Result<()> {
        let add: Tool = self.cairn(site, "backup target add vault dir").arg(self.vault());
        add.args(["--allow-local-sleep", "--recovery-key-file"])
            .arg(self.vault().with_extension("key"))
            .ok()
            .map(drop)
    }

    const fn at(&self, site: Site) -> &Cluster {
        &self.clusters[site as usize]
    }

    fn cairn(&self, site: Site, words: &str) -> Tool {
        s3::as_user(self.at(site).cairn(), self.at(site).dir())
            .args(["--timeout", &format!("{}s", self.timeout.as_secs())])
            .args(words.split_whitespace())
            .timeout(self.timeout + TIMEOUT)
    }

    /// A command that changes nothing. `cairn status` has an answer whatever its exit code.
    pub(crate) fn ask(&self, site: Site, words: &str) -> Result<Value> {
        wait::until(words, TIMEOUT, || {
            self.cairn(site, words).args(["-o", "json"]).run()?.json()
        })
    }

    pub(crate) fn run(&mut self, site: Site, words: &str) -> Outcome {
        let line: String = format!("at {site} {words}");
        if self.script.last() != Some(&line) {
            self.script.push(line);
        }
        Outcome::of(self.cairn(site, words).run())
    }

    /// Kills the command and all engines of its site, and starts those again.
    pub(crate) fn interrupt(&mut self, site: Site, words: &str, after_ms: u64) -> Result<()> {
        self.script.push(format!("interrupt {site} {after_ms}e-3 {words}"));
        let mut command: Child = self.cairn(site, words).start()?;
        thread::sleep(Duration::from_millis(after_ms));
        command.kill().and_then(|()| command.wait())?;
        self.power_cycle(site)
    }

    pub(crate) fn restart(&mut self, site: Site) -> Result<Outcome> {
        self.script.push(format!("restart {site}"));
        self.power_cycle(site).map(|()| Outcome::Done)
    }

    fn power_cycle(&mut self, site: Site) -> Result<()> {
        let engines: &mut [Engine] = &mut self.clusters[site as usize].engines;
        engines.iter_mut().try_for_each(Engine::kill)?;
        self.start_engines(site)
    }

    fn start_engines(&mut self, site: Site) -> Result<()> {
        let cluster: &mut Cluster = &mut self.clusters[site as usize];
        cluster.start_engines().and_then(|()| cluster.wait_ready())
    }

    /// A write or a trim, by a client that stays no longer than `timeout`.
    pub(crate) fn write(&mut self, step: &Step, is_secret: bool, timeout: Duration) -> Outcome {
        self.has_secrets |= is_secret;
        self.script.push(line_of(step, is_secret));
        write_through(&self.address(step.site), step, is_secret, timeout)
    }

    /// Where clients connect: at the first engine that runs.
    fn address(&self, site: Site) -> Address {
        let is_first_absent: bool = site == Site::East && self.absent == Some(0);
        self.at(site).engines[usize::from(is_first_absent)].nbd_unix()
    }

    /// Adds labels until one is refused.
    pub(crate) fn fill_labels(&mut self, site: Site, volume: Name) -> Outcome {
        let outcome: Outcome = self.run(site, &format!("volume show {volume}"));
        let mut add = |number: usize| self.run(site, &format!("volume set {volume} --label filler{number}=x"));
        (0..=LABELS_MAX).find(|number| add(*number) != Outcome::Done);
        outcome
    }

    /// The nodes that have a volume's replicas, after that of its witness.
    fn nodes_of(&self, site: Site, volume: Name) -> Result<Vec<String>> {
        let listed: Value = self.ask(site, "volume list")?;
        let own = items(&listed["volumes"]).filter(|own| own["name"] == volume);
        let mut replicas: Vec<&Value> = own.flat_map(|own| items(&own["replicas"])).collect();
        replicas.sort_by_key(|own| own["witness"] != true);
        Ok(replicas
            .into_iter()
            .filter_map(|own| Some(own["node"].as_str()?.to_owned()))
            .collect())
    }

    /// The index of an engine that has the data of the step's volume, or else of the first.
    fn engine_of(&self, step: &Step) -> Result<usize> {
        let nodes: Vec<String> = self.nodes_of(step.site, step.volume)?;
        let mut engines = self.at(step.site).engines.iter();
        Ok(engines
            .position(|own| nodes.last() == Some(&own.config.name))
            .unwrap_or(0))
    }

    /// That engine's name.
    pub(crate) fn node_of(&self, step: &Step) -> Result<String> {
        Ok(self.at(step.site).engines[self.engine_of(step)?].config.name.clone())
    }

    /// A volume or snapshot of so many bytes.
    pub(crate) fn read(&self, site: Site, export: &str, bytes: &Value) -> Result<Image> {
        let bytes: u32 = bytes.as_u64().context("no size")?.try_into()?;
        wait::until(&format!("{export} can be read"), self.timeout, || {
            let mut client: Client = Client::connect(&self.address(site), &format!("{export},access=read"))?;
            let data: Vec<u8> = client.read(0, bytes)?;
            client.disconnect()?;
            Ok(Image::parse(&data))
        })
    }

    /// Whether any disk, or the bucket, has what was written to an encrypted volume.
    pub(crate) fn has_plaintext(&self) -> Result<bool> {
        if !self.has_secrets {
            return Ok(false);
        }
        let dirs = self.clusters.iter().map(Cluster::dir);
        // As text, a disk's zeros would be one line, which grep holds in memory.
        let ran: Ran = Tool::new("grep")
            .args(["-rlF", "-D", "skip", SECRET])
            .args(dirs)
            .run()?;
        // Running engines may delete a file between its listing and its search.
        let mut errors = ran.stderr.lines();
        ensure!(
            errors.all(|line| line.ends_with("No such file or directory")),
            "{}",
            ran.stderr
        );
        Ok(ran.stdout.lines().any(|file| !file.ends_with("/exported")))
    }

    /// Leaves the clusters' files and the commands so far, and says where.
    pub(crate) fn keep_files(&mut self) -> Result<String> {
        fs::write(self.at(Site::East).dir().join("commands"), self.script.join("\n"))?;
        self.clusters.iter_mut().for_each(Cluster::keep_files);
        let [east, west] = Site::ALL.map(|site| self.at(site).dir().display());
        Ok(format!("{east} and {west}"))
    }
}

/// A write or a trim, as the script has it.
fn line_of(step: &Step, is_secret: bool) -> String {
    let Step {
        site, volume, number, ..
    } = *step;
    let first: u32 = image::blocks_of(number).start;
    match step.operation {
        Operation::Write => format!("write {site} {volume} {} {number} {first}", image::kind(is_secret)),
        _ => format!("io {site} {volume} 'discard {} 8192'", first * BLOCK),
    }
}

fn is_timeout(error: &anyhow::Error) -> bool {
    (error.downcast_ref::<io::Error>())
        .is_some_and(|cause| matches!(cause.kind(), io::ErrorKind::TimedOut | io::ErrorKind::WouldBlock))
}

fn write_through(address: &Address, step: &Step, is_secret: bool, timeout: Duration) -> Outcome {
    let first: u32 = image::blocks_of(step.number).start;
    let (command, data): (Command, Vec<u8>) = if step.operation == Operation::Write {
        let blocks = image::blocks_of(step.number).flat_map(|address| image::block(is_secret, step.number, address));
        (Command::Write, blocks.collect())
    } else {
        (Command::Trim, Vec::new())
    };
    let dialect: Dialect = Dialect {
        timeout,
        ..Dialect::default()
    };
    let mut client: Client = match Client::connect_as(address, step.volume, dialect) {
        Ok(client) => client,
        // The engine has not answered, so it may have admitted the connection.
        Err(error) if is_timeout(&error) => return Outcome::Unknown(format!("{error:#}")),
        Err(error) => return Outcome::Refused(format!("{error:#}")),
    };
    let outcome: Outcome = match client.call(command, (first * BLOCK).into(), 2 * BLOCK, &data) {
        Ok(reply) if reply.error == 0 => Outcome::Done,
        Ok(reply) => Outcome::Failed(format!("NBD error {}", reply.error)),
        Err(error) => Outcome::Unknown(format!("{error:#}")),
    };
    // The engine may have closed the connection first.
    let _ = client.disconnect();
    outcome
}

/// Those of a JSON array.
pub(crate) fn items(array: &Value) -> impl Iterator<Item = &Value> {
    array.as_array().into_iter().flatten()
}
