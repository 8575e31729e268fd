//! Volumes that a release left deleted, asleep, replicated and under a quota are each taken out of that state.
//!
//! The archive has two clusters of one engine, `a` and `b`, as SIGKILL left them, and the bucket that they share. Their catalogues
//! name its path, so the archive is mounted where it was made. A volume's time in the bin ends, so the clock is set back to then.

use std::fs::{self, File};
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::thread;
use std::time::{Duration, UNIX_EPOCH};

use anyhow::{Context, Result, anyhow, ensure};
use cairn_tests::cluster::scratch_dir;
use cairn_tests::command::system;
use cairn_tests::nbd::{Address, Client};
use cairn_tests::{Binaries, Running, Tool, stalls, wait};
use nix::sched::{CloneFlags, unshare};
use serde_json::Value;

const MADE_IN: &str = "/tmp/cairn-states";
/// How much later the archive is opened.
const AGE_S: i64 = 3600;
const VOLUME_BYTES: u32 = 1 << 20;
const TIMEOUT: Duration = Duration::from_secs(120);

#[test]
fn volumes_leave_the_states_that_they_were_stored_in() -> Result<()> {
    let archives = super::releases()?
        .into_iter()
        .map(|release| release.join("states.tar.xz"));
    let archives: Vec<PathBuf> = archives.filter(|archive| archive.exists()).collect();
    ensure!(!archives.is_empty(), "no release has states");
    for archive in archives {
        let (binaries, dir): (Binaries, PathBuf) = (Binaries::for_tests()?, scratch_dir("states")?);
        Tool::new("tar").arg("-xJf").arg(&archive).dir(&dir).ok()?;
        // A thread does not leave its namespaces again.
        thread::scope(|scope| scope.spawn(|| open(&binaries, &dir)).join())
            .map_err(|_| anyhow!("the test panicked"))?
            .with_context(|| format!("{}, with logs in {}", archive.display(), dir.display()))?;
        fs::remove_dir_all(dir)?;
    }
    Ok(())
}

fn open(binaries: &Binaries, dir: &Path) -> Result<()> {
    unshare(CloneFlags::CLONE_NEWNS | CloneFlags::CLONE_NEWNET)?;
    Tool::new(system("ip")).args(["link", "set", "lo", "up"]).ok()?;
    Tool::new("mount").args(["--make-rprivate", "/"]).ok()?;
    Tool::new("mount")
        .args(["--bind", "--mkdir"])
        .arg(dir)
        .arg(MADE_IN)
        .ok()?;
    // libfaketime leaves a semaphore for each killed process, which breaks a later process with the same id.
    Tool::new("mount").args(["-t", "tmpfs", "tmpfs", "/dev/shm"]).ok()?;
    let (a, b): (Site, Site) = (Site::start(binaries, "a", 27_600)?, Site::start(binaries, "b", 27_610)?);

    wait::until("the first cluster serves", TIMEOUT, || a.holds("owned", "mistake"))?;
    let owned: Value = a.cairn("volume show owned -o json").ok()?.json()?;
    ensure!(
        owned["limits"]["iops"] == 777 && owned["labels"].to_string().contains("checkout"),
        "{owned}"
    );
    stalls::refused("quota", || {
        a.cairn("volume create second --size 1MiB --replicas 1 --tenant shop")
    })?;
    for (line, volume) in [
        ("volume revert owned --to before", "owned"),
        ("volume undelete deleted", "deleted"),
        ("volume wake sleeper", "sleeper"),
    ] {
        wait::until(line, TIMEOUT, || a.run(line))?;
        a.holds(volume, volume)?;
    }

    ensure!(
        b.connect("copied")
            .and_then(|mut client| client.write(0, &[1; 4096]))
            .is_err(),
        "the standby took a write"
    );
    a.run("copy run vault/shop --once")?;
    b.run("copy run vault/shop --once")?;
    a.run("copy demote vault/shop")?;
    b.run("copy promote vault/shop")?;
    b.holds("copied", "unsent")
}

/// A cluster's only engine, which ends with this value.
struct Site {
    _engine: Running,
    cli: PathBuf,
    control_port: u16,
    /// As `NAME=VALUE`, for engine and command.
    environment: Vec<String>,
}

impl Site {
    fn start(binaries: &Binaries, name: &str, control_port: u16) -> Result<Self> {
        let (dir, environment): (PathBuf, Vec<String>) = (Path::new(MADE_IN).join(name), environment()?);
        let mut command: Command = Command::new("env");
        command
            .args(&environment)
            .arg(&binaries.engine)
            .arg("--config")
            .arg(dir.join("engine.toml"));
        let log: File = File::create(dir.with_extension("log"))?;
        let site: Self = Self {
            _engine: Running(command.stdout(log.try_clone()?).stderr(log).spawn()?),
            cli: binaries.cli.clone(),
            control_port,
            environment,
        };
        wait::until("the engine answers", TIMEOUT, || site.run("volume list")).map(|()| site)
    }

    fn cairn(&self, line: &str) -> Tool {
        let tool: Tool = Tool::new("env").args(&self.environment).arg(&self.cli);
        tool.args([
            "--engine",
            &format!("127.0.0.1:{}", self.control_port),
            "--timeout",
            "90s",
        ])
        .args(line.split(' '))
    }

    fn run(&self, line: &str) -> Result<()> {
        stalls::ok(|| self.cairn(line)).map(drop)
    }

    fn connect(&self, volume: &str) -> Result<Client> {
        Client::connect(&Address::Tcp(([127, 0, 0, 1], self.control_port + 3).into()), volume)
    }

    /// Volumes were filled with numbered lines of one word.
    fn holds(&self, volume: &str, word: &str) -> Result<()> {
        let lines: String = (1..=150_000).map(|number: u32| format!("{word} {number}\n")).collect();
        let mut client: Client = self.connect(volume)?;
        ensure!(
            lines.as_bytes().starts_with(&client.read(0, VOLUME_BYTES)?),
            "{volume} does not hold '{word}'"
        );
        client.disconnect()
    }
}

/// The program `faketime` would stay as a parent process, so its library is loaded directly.
fn environment() -> Result<Vec<String>> {
    let library: String = Tool::new("faketime")
        .args(["-m", "-f", "+0", "printenv", "LD_PRELOAD"])
        .ok()?
        .stdout;
    let made: i64 = fs::metadata(Path::new(MADE_IN).join("keys"))?.mtime();
    let offset: i64 = made + AGE_S - i64::try_from(UNIX_EPOCH.elapsed()?.as_secs())?;
    Ok(vec![
        format!("LD_PRELOAD={}", library.trim()),
        format!("FAKETIME={offset:+}"),
        "FAKETIME_DONT_FAKE_MONOTONIC=1".to_owned(),
        format!("CAIRN_CONFIG={MADE_IN}/config/config.toml"),
    ])
}
