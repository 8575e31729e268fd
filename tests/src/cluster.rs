//! A cluster of real engines in one directory, on loopback, torn down when it is dropped.

use std::fs;
use std::net::{IpAddr, Ipv4Addr};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU32, Ordering};
use std::sync::{Arc, OnceLock};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, anyhow, bail, ensure};
use serde_json::Value;

use crate::binaries::Binaries;
use crate::command::{Ran, Tool};
use crate::config::{Config, Credentials, Tls};
use crate::engine::Engine;
use crate::nbd::Client;
use crate::net::Fabric;
use crate::{ports, procfs, wait};

/// The bytes of a mebibyte.
pub const MIB: u64 = 1 << 20;
/// How long a cluster may take to come up. Generous: a loaded machine in CI formats and recovers slowly.
const START_LIMIT: Duration = Duration::from_secs(60);
/// How long the meta group may be without a leader.
const META_ELECTION_LIMIT: Duration = Duration::from_secs(180);
/// How long leadership may take to follow a writer before an election is caused.
const FOLLOW_LIMIT: Duration = Duration::from_secs(10);
/// Longer than an election timeout, and too short for a node to count as lost.
const ELECTION_PAUSE: Duration = Duration::from_millis(2500);
/// The folder of a cluster's certificate authority.
const AUTHORITY: &str = "tls/authority";
/// A file in the directory of a cluster whose files are kept, such as that of a failed test.
const KEPT_MARK: &str = "kept";
/// How long other processes leave such a directory alone: longer than a run of all tests.
const KEPT_FOR: Duration = Duration::from_secs(3600);

/// What the cluster looks like.
#[derive(Debug, Clone)]
pub struct ClusterOptions {
    /// How many engines; their names are a, b, c, ...
    pub engines: usize,
    /// The size of each engine's disk file.
    pub disk_bytes: u64,
    /// Whether new disk files are written with zeros, as a user's are. Whoever measures speed or bytes written needs that;
    /// otherwise they are only reserved.
    pub zero_disks: bool,
    /// The I/O buffers of each disk, which the kernel zeroes at every start. `None` is the default of a real engine.
    pub buffers: Option<&'static str>,
    /// Where it lives; a fresh directory below the target directory if not set.
    pub dir: Option<PathBuf>,
    /// Engines, by index, whose gateway leaves leadership where it is.
    pub keep_leadership: Vec<usize>,
    /// Engines serve iSCSI, and tell initiators this host.
    pub iscsi_host: Option<&'static str>,
    /// TLS on every engine's NBD port.
    pub tls: Option<Tls>,
    /// Whether engines have certificates and speak TLS with each other. Whoever asks them from here needs none.
    pub is_certified: bool,
    /// After how many seconds a missing disk is lost, if that is not to be as usual.
    pub lost_after_s: Option<u64>,
    /// How many seconds a write waits on a full disk; `None` for the engines' default, which is too long for tests that fill disks.
    pub full_wait_s: Option<u64>,
    /// After how long disks are balanced, if not as usual.
    pub balance_after_s: Option<u64>,
    /// The zones of the first engines.
    pub zones: Vec<&'static str>,
    /// The pools of their disks.
    pub pools: Vec<&'static str>,
    /// In the environment of each engine.
    pub variables: Vec<(String, String)>,
    /// A network of its own, with an address for every engine; loopback if not set. Whoever talks to the engines then does so
    /// from a thread that has entered it.
    pub fabric: Option<Arc<Fabric>>,
    /// Further top-level lines of each engine's configuration.
    pub settings: &'static str,
}

impl Default for ClusterOptions {
    fn default() -> Self {
        Self {
            engines: 3,
            disk_bytes: 512 << 20,
            zero_disks: false,
            buffers: Some("16MiB"),
            dir: None,
            keep_leadership: Vec::new(),
            iscsi_host: None,
            tls: None,
            is_certified: false,
            lost_after_s: None,
            full_wait_s: Some(2),
            balance_after_s: None,
            zones: Vec::new(),
            pools: Vec::new(),
            variables: Vec::new(),
            fabric: None,
            settings: "",
        }
    }
}

/// The options for a cluster of one engine.
pub fn alone() -> ClusterOptions {
    ClusterOptions::default().with_engines(1)
}

impl ClusterOptions {
    /// Sets the number of engines.
    #[must_use]
    pub fn with_engines(self, engines: usize) -> Self {
        Self { engines, ..self }
    }

    /// Sets the size of each disk.
    #[must_use]
    pub fn with_disks(self, disk_bytes: u64) -> Self {
        Self { disk_bytes, ..self }
    }

    /// Sets the further lines of each engine's configuration.
    #[must_use]
    pub fn with_settings(self, settings: &'static str) -> Self {
        Self { settings, ..self }
    }

    /// Gives each engine a certificate.
    #[must_use]
    pub fn certified(mut self) -> Self {
        self.is_certified = true;
        self
    }

    /// The defaults for a measurement of speed or of bytes written.
    pub fn for_measuring() -> Self {
        Self {
            zero_disks: true,
            buffers: None,
            ..Self::default()
        }
    }
}

/// Three engines (or as many as asked for), formatted, started and joined.
#[derive(Debug)]
pub struct Cluster {
    /// The engines, in the order of their names.
    pub engines: Vec<Engine>,
    dir: PathBuf,
    binaries: Binaries,
    zero_disks: bool,
    keep: bool,
}

impl Cluster {
    /// Formats the disks, starts the engines and makes them one cluster.
    pub fn start(binaries: &Binaries, options: &ClusterOptions) -> Result<Self> {
        let mut cluster = Self::prepare(binaries, options)?;
        cluster.found(options.disk_bytes)?;
        Ok(cluster)
    }

    /// Formats the disks of a cluster that was prepared, starts the engines and makes them one cluster.
    pub fn found(&mut self, disk_bytes: u64) -> Result<()> {
        for index in 0..self.engines.len() {
            self.format(index, disk_bytes)?;
        }
        self.found_formatted()
    }

    /// The same, with disks that are formatted already.
    pub fn found_formatted(&mut self) -> Result<()> {
        self.start_engines()?;
        self.init()?;
        self.wait_ready()
    }

    /// The directories and the configuration of a cluster, nothing formatted or running yet.
    pub fn prepare(binaries: &Binaries, options: &ClusterOptions) -> Result<Self> {
        let dir = match &options.dir {
            Some(dir) => dir.clone(),
            None => scratch_dir("cluster")?,
        };
        fs::create_dir_all(&dir).with_context(|| format!("cannot make {}", dir.display()))?;
        let mut engines = Vec::new();
        for index in 0..options.engines {
            engines.push(Engine::new(binaries, &dir, configure(&dir, index, options)?));
        }
        let mut cluster = Self {
            engines,
            dir,
            binaries: binaries.clone(),
            zero_disks: options.zero_disks,
            keep: false,
        };
        if options.is_certified {
            cluster.make_authority(&cluster.dir.join(AUTHORITY), "test")?;
            (0..options.engines).try_for_each(|index| cluster.certify(index))?;
        }
        Ok(cluster)
    }

    /// Gives an engine a certificate of the cluster's authority.
    fn certify(&mut self, index: usize) -> Result<()> {
        let name: &str = &self.engines[index].config.name;
        let folder: PathBuf = self.dir.join("tls").join(name);
        self.issue(&format!("engine/{name}"), &self.dir.join(AUTHORITY), &folder)?;
        self.engines[index].config.credentials = Some(Credentials {
            folder,
            required: false,
        });
        Ok(())
    }

    /// Makes an authority for a cluster of this name.
    pub fn make_authority(&self, folder: &Path, cluster: &str) -> Result<()> {
        let create = Tool::new(&self.binaries.cli).args(["authority", "create"]);
        create.arg(folder).args(["--cluster", cluster]).ok()?;
        Ok(())
    }

    /// Puts a certificate for somebody into the folder `to`.
    pub fn issue(&self, who: &str, authority: &Path, to: &Path) -> Result<()> {
        let issue = Tool::new(&self.binaries.cli).args(["authority", "issue", who, "--authority"]);
        issue.arg(authority).arg("--to").arg(to).ok()?;
        Ok(())
    }

    /// Formats the disk of one engine.
    pub fn format(&self, index: usize, bytes: u64) -> Result<()> {
        self.format_with(index, bytes, &[])
    }

    /// The same with further flags.
    pub fn format_with(&self, index: usize, bytes: u64, flags: &[&str]) -> Result<()> {
        for disk in &self.engines[index].config.disks {
            let args = [
                "disk",
                "format",
                &disk.display().to_string(),
                "--size",
                &bytes.to_string(),
            ];
            Tool::new(&self.binaries.cli)
                .args(args)
                .args(flags)
                .args((!self.zero_disks).then_some("--no-zero"))
                .timeout(Duration::from_secs(300))
                .ok()?;
        }
        Ok(())
    }

    /// Starts all engines that do not run.
    pub fn start_engines(&mut self) -> Result<()> {
        for engine in &mut self.engines {
            if !engine.is_running()? {
                engine.start()?;
            }
        }
        self.engines
            .iter_mut()
            .try_for_each(|engine| engine.wait_healthy(START_LIMIT))
    }

    /// Starts all engines that do not run, and waits until all serve.
    pub fn start_ready(&mut self) -> Result<()> {
        self.start_engines()?;
        self.wait_ready()
    }

    /// Kills all engines.
    pub fn kill_all(&mut self) -> Result<()> {
        self.engines.iter_mut().try_for_each(Engine::kill)
    }

    /// Kills all engines, starts them again, and waits until they serve.
    pub fn restart_all(&mut self) -> Result<()> {
        self.kill_all()?;
        self.start_ready()
    }

    /// Joins the engines into one cluster.
    pub fn init(&self) -> Result<()> {
        let addresses: Vec<String> = self.engines.iter().map(Engine::control_address).collect();
        let args = ["cluster", "init", "--name", "test", "--engine", &addresses.join(",")];
        Tool::new(&self.binaries.cli).args(args).timeout(START_LIMIT).ok()?;
        Ok(())
    }

    /// Adds a new engine with an empty disk to the cluster that runs, and returns its index.
    pub fn add_engine(&mut self, options: &ClusterOptions) -> Result<usize> {
        self.add_engine_called(options, None)
    }

    /// As [`Self::add_engine`], with a name that another one may have had.
    pub fn add_engine_called(&mut self, options: &ClusterOptions, name: Option<&str>) -> Result<usize> {
        let index: usize = self.start_newcomer(options, name)?;
        let members: Vec<usize> = (0..index).collect();
        let address = self.engines[index].control_address();
        let add = self.cairn_to(&members).args(["cluster", "add", &address]);
        add.timeout(START_LIMIT).ok()?;
        self.engines[index].wait_ready(START_LIMIT)?;
        Ok(index)
    }

    /// Starts a new engine with an empty disk, which belongs to no cluster yet, and returns its index.
    pub fn start_newcomer(&mut self, options: &ClusterOptions, name: Option<&str>) -> Result<usize> {
        let index = self.engines.len();
        let mut config = configure(&self.dir, index, options)?;
        if let Some(name) = name {
            name.clone_into(&mut config.name);
        }
        config.master_keys.clone_from(&self.engines[0].config.master_keys);
        self.engines.push(Engine::new(&self.binaries, &self.dir, config));
        if options.is_certified {
            self.certify(index)?;
        }
        self.format(index, options.disk_bytes)?;
        self.engines[index].start()?;
        self.engines[index].wait_healthy(START_LIMIT)?;
        Ok(index)
    }

    /// The id of an engine's only disk that the cluster counts on, as the cluster knows it.
    pub fn disk_id(&self, engine: usize) -> Result<String> {
        let disks = self.json(&["disk", "list"])?;
        let name = &self.engines[engine].config.name;
        let disks = disks["disks"].as_array().context("no disks")?;
        let own = disks
            .iter()
            .find(|disk| disk["node"] == **name && disk["state"] != "removed");
        let id = own.and_then(|disk| disk["disk_id"].as_str());
        id.map(str::to_owned)
            .with_context(|| format!("no disk of {name}: {disks:?}"))
    }

    /// Waits until every running engine serves.
    pub fn wait_ready(&mut self) -> Result<()> {
        self.engines
            .iter_mut()
            .try_for_each(|engine| engine.wait_ready(START_LIMIT))
    }

    /// The CPU time that all engines have used so far, in microseconds.
    pub fn cpu_us(&self) -> Result<u64> {
        self.engines.iter().map(|engine| procfs::cpu_us(engine.pid()?)).sum()
    }

    /// Where the cluster keeps its files.
    pub fn dir(&self) -> &Path {
        &self.dir
    }

    /// Leaves the directory in place when the cluster is dropped.
    pub fn keep_files(&mut self) {
        self.keep = true;
    }

    /// The binaries it runs.
    pub fn binaries(&self) -> &Binaries {
        &self.binaries
    }

    /// Uses another release's programs for commands, and for engines that are added. Those that exist keep theirs.
    pub fn use_binaries(&mut self, binaries: &Binaries) {
        self.binaries = binaries.clone();
    }

    /// The `cairn` command, told the addresses of all engines.
    pub fn cairn(&self) -> Tool {
        self.cairn_to(&(0..self.engines.len()).collect::<Vec<_>>())
    }

    /// The `cairn` command, told the addresses of these engines.
    pub fn cairn_to(&self, engines: &[usize]) -> Tool {
        let mut tool = Tool::new(&self.binaries.cli);
        for index in engines {
            tool = tool.args(["--engine", &self.engines[*index].control_address()]);
        }
        tool
    }

    /// Runs `cairn` with `args` and `-o json`.
    pub fn json(&self, args: &[&str]) -> Result<Value> {
        self.cairn().args(args).args(["-o", "json"]).ok()?.json()
    }

    /// Creates a volume with three replicas (one if there is but one engine) and waits until it can be used.
    pub fn create_volume(&self, name: &str, bytes: u64) -> Result<()> {
        let replicas = if self.engines.len() >= 3 { "3" } else { "1" };
        let create: String = format!("volume create {name} --size {bytes} --replicas {replicas}");
        self.ok(&create).with_context(|| format!("creating volume {name}"))?;
        wait::until(&format!("volume {name} is healthy"), START_LIMIT, || {
            let volume = self.volume(name)?;
            match volume["health"].as_str() {
                Some("healthy") => Ok(()),
                other => bail!("its health is {other:?}"),
            }
        })
    }

    /// A volume as `cairn volume show -o json` tells it.
    pub fn volume(&self, name: &str) -> Result<Value> {
        self.json(&["volume", "show", name])
    }

    /// The index of the engine that leads the volume.
    pub fn leader(&self, name: &str) -> Result<usize> {
        wait::until(&format!("volume {name} has a leader"), Duration::from_secs(20), || {
            let volume = self.volume(name)?;
            let leader = volume["leader"].as_str().unwrap_or_default().to_owned();
            self.engines
                .iter()
                .position(|engine| engine.config.name == leader)
                .context("no leader is known")
        })
    }

    /// The index of the running engine that leads the meta group. Waits for an election.
    pub fn meta_leader(&self) -> Result<usize> {
        wait::until("the meta group has a leader", META_ELECTION_LIMIT, || {
            let name: Value = self.json(&["cluster", "status"])?["meta_leader"].take();
            let is_it = |engine: &Engine| engine.pid().is_ok() && name == engine.config.name;
            let found: Option<usize> = self.engines.iter().position(is_it);
            found.with_context(|| format!("it is {name}"))
        })
    }

    /// Sees to it that `gateway` does not lead the volume: while it is used through another engine, leadership moves there.
    pub fn lead_elsewhere(&self, name: &str, gateway: usize) -> Result<()> {
        if self.leader(name)? != gateway {
            return Ok(());
        }
        let volume: Value = self.volume(name)?;
        let replicas: &Vec<Value> = volume["replicas"].as_array().context("no replicas")?;
        let has_replica = |index: &usize| {
            replicas
                .iter()
                .any(|own| own["node"] == self.engines[*index].config.name)
        };
        let other: Option<usize> = (0..self.engines.len())
            .filter(has_replica)
            .find(|index| *index != gateway);
        self.lead_at(name, other.with_context(|| format!("{name} has no other replica"))?)
    }

    /// Waits until this engine leads a volume that is in use through it. `write` is called before each look.
    ///
    /// Leadership rightly stays away from a disk that was measured as slow, as any may be on a busy machine, and stays with a replica
    /// that leads for another node's sake. So if it does not follow the writer, the leader is paused to cause an election.
    pub fn until_led_by(&self, name: &str, engine: usize, mut write: impl FnMut() -> Result<()>) -> Result<()> {
        let start: Instant = Instant::now();
        let mut next_election: Instant = start + FOLLOW_LIMIT;
        loop {
            write()?;
            let leader: usize = self.leader(name)?;
            if leader == engine {
                return Ok(());
            }
            ensure!(
                start.elapsed() < FOLLOW_LIMIT * 30,
                "{name} is in use through engine {engine}, but engine {leader} goes on leading"
            );
            if Instant::now() >= next_election {
                self.engines[leader].pause()?;
                thread::sleep(ELECTION_PAUSE);
                self.engines[leader].resume()?;
                next_election = Instant::now() + FOLLOW_LIMIT;
            }
            thread::sleep(Duration::from_millis(100));
        }
    }

    /// Sees to it that this engine leads the volume, by using the volume through it.
    pub fn lead_at(&self, name: &str, engine: usize) -> Result<()> {
        let mut client = Client::connect(&self.engines[engine].nbd_tcp(), name)?;
        self.until_led_by(name, engine, || client.write(0, &[0; 4096]))?;
        client.disconnect()?;
        wait::until(&format!("{name} is given back"), START_LIMIT, || {
            let volume = self.volume(name)?;
            ensure!(volume["attached_to"].is_null(), "{} holds it", volume["attached_to"]);
            Ok(())
        })
    }

    /// Runs `cairn` with `args`, whatever its exit code.
    pub fn run(&self, args: &[&str]) -> Result<Ran> {
        self.cairn().args(args).run()
    }

    /// Where everything is and how the logs end, for a failure's message.
    pub fn story(&self) -> String {
        format!(
            "the cluster's files are in {}\n{}",
            self.dir.display(),
            self.log_tails(25)
        )
    }

    /// The ends of all logs, for a failure's message.
    pub fn log_tails(&self, lines: usize) -> String {
        let tail = |engine: &Engine| format!("--- {}\n{}\n", engine.log_path().display(), engine.log_tail(lines));
        self.engines.iter().map(tail).collect()
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        let failed = thread::panicking();
        if failed {
            eprintln!("{}", self.story());
        }
        self.engines.clear();
        if !self.keep && !failed {
            // A file that cannot be removed is only untidy.
            let _ = fs::remove_dir_all(&self.dir);
        } else {
            // Without the mark the files only go sooner.
            let _ = fs::write(self.dir.join(KEPT_MARK), "");
        }
    }
}

/// Runs a test on a cluster of its own. If it fails, its files stay, and the error says where and how the logs end.
pub fn with_fresh(options: &ClusterOptions, work: impl FnOnce(&mut Cluster) -> Result<()>) -> Result<()> {
    with(Cluster::start(&Binaries::for_tests()?, options)?, work)
}

/// The same on a cluster that was started in another way.
pub fn with(mut cluster: Cluster, work: impl FnOnce(&mut Cluster) -> Result<()>) -> Result<()> {
    let result = work(&mut cluster);
    if result.is_err() {
        cluster.keep_files();
    }
    result.with_context(|| cluster.story())
}

/// Runs a test on the cluster that all tests of this process share. It ends with the process.
pub fn with_shared(work: impl FnOnce(&Cluster) -> Result<()>) -> Result<()> {
    static SHARED: OnceLock<Result<Cluster, String>> = OnceLock::new();
    let start = || Cluster::start(&Binaries::for_tests()?, &ClusterOptions::default().with_disks(1 << 30));
    let shared = SHARED.get_or_init(|| start().map_err(|error| format!("{error:#}")));
    let cluster = shared
        .as_ref()
        .map_err(|error| anyhow!("the shared cluster did not start: {error}"))?;
    work(cluster).with_context(|| cluster.story())
}

/// A fresh directory on the disk that holds the build, which is a real filesystem where `/tmp` may be memory.
pub fn scratch_dir(purpose: &str) -> Result<PathBuf> {
    static NEXT: AtomicU32 = AtomicU32::new(0);
    let exe = std::env::current_exe()?;
    let target = exe
        .ancestors()
        .find(|dir| dir.ends_with("target"))
        .map_or_else(std::env::temp_dir, Path::to_path_buf);
    sweep(&target.join("cairn"));
    let number = NEXT.fetch_add(1, Ordering::Relaxed);
    // Short: a unix socket's path, which lies below, may have 107 bytes.
    let dir = target
        .join("cairn")
        .join(format!("{purpose}-{}-{number}", std::process::id()));
    // An earlier process with the same id may have left one.
    let _ = fs::remove_dir_all(&dir);
    fs::create_dir_all(&dir).with_context(|| format!("cannot make {}", dir.display()))?;
    Ok(dir)
}

/// Removes what processes that are gone have left below `dir`: each directory's name holds its process's id.
fn sweep(dir: &Path) {
    let Ok(entries) = fs::read_dir(dir) else { return };
    for path in entries.filter_map(|entry| Some(entry.ok()?.path())) {
        let name = path.file_name().unwrap_or_default().to_string_lossy().into_owned();
        let Some(pid) = name.rsplit('-').nth(1).and_then(|pid| pid.parse::<u32>().ok()) else {
            continue;
        };
        if !Path::new(&format!("/proc/{pid}")).exists() && !is_kept(&path) {
            // Another test may be sweeping too; what is gone is gone.
            let _ = fs::remove_dir_all(&path);
        }
    }
}

fn is_kept(dir: &Path) -> bool {
    fs::metadata(dir.join(KEPT_MARK))
        .and_then(|mark| mark.modified())
        .is_ok_and(|marked| marked.elapsed().unwrap_or_default() < KEPT_FOR)
}

fn configure(dir: &Path, index: usize, options: &ClusterOptions) -> Result<Config> {
    let name: String = ('a'..='z').nth(index).map_or_else(|| format!("n{index}"), String::from);
    let fabric = options.fabric.as_ref();
    let full_wait: Option<String> = options.full_wait_s.map(|seconds| format!("full_wait_s = {seconds}\n"));
    Ok(Config {
        address: fabric.map_or(IpAddr::V4(Ipv4Addr::LOCALHOST), |fabric| fabric.address(index)),
        namespace: fabric.map(|fabric| fabric.namespace(index)),
        data_dir: dir.join(format!("{name}.d")),
        control: ports::free()?,
        data: ports::free()?,
        data_address: None,
        data_advertised: None,
        settings: full_wait.unwrap_or_default() + options.settings,
        master_keys: None,
        vault: None,
        flatten_rate: None,
        buffers: options.buffers,
        map_memory: None,
        scrub_rate: None,
        lost_after_s: options.lost_after_s,
        balance_after_s: options.balance_after_s,
        zone: options.zones.get(index).copied(),
        pool: options.pools.get(index).copied(),
        nbd: ports::free()?,
        iscsi: options
            .iscsi_host
            .map(|host| ports::free().map(|port| (port, host)))
            .transpose()?,
        socket: dir.join(format!("{name}.sock")),
        metrics: ports::free()?,
        disks: vec![dir.join(format!("{name}.disk"))],
        seeds: Vec::new(),
        move_leadership: !options.keep_leadership.contains(&index),
        credentials: None,
        tls: options.tls.clone(),
        log_level: "info",
        variables: options.variables.clone(),
        name,
    })
}
