//! Daemons serve, stop and fail while nobody reads their standard output and error.

use std::fs;
use std::io::Read as _;
use std::net::SocketAddr;
use std::os::unix::net::UnixStream;
use std::process::{Command, ExitStatus, Stdio};
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use cairn_tests::cluster::{alone, with_fresh};
use cairn_tests::command::full_socket;
use cairn_tests::{Binaries, MIB, Running, metrics, ports, wait};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

const LIMIT: Duration = Duration::from_secs(120);

/// A process whose output goes to a socket that is full, as that of a journal that has stopped.
struct Unread {
    process: Running,
    reader: UnixStream,
}

impl Unread {
    fn start(mut command: Command) -> Result<Self> {
        let (reader, writer) = full_socket()?;
        command.stdin(Stdio::null()).stdout(writer.try_clone()?);
        let process = Running(command.stderr(writer).spawn()?);
        reader.set_read_timeout(Some(LIMIT))?;
        Ok(Self { process, reader })
    }

    fn exit_status(&mut self) -> Result<ExitStatus> {
        wait::until("it exits", LIMIT, || self.process.0.try_wait()?.context("it runs"))
    }

    fn terminate(&mut self) -> Result<()> {
        kill(Pid::from_raw(self.process.0.id().try_into()?), Signal::SIGTERM)?;
        let status = self.exit_status()?;
        ensure!(status.success(), "{status}");
        Ok(())
    }

    fn read_until(&mut self, words: &str) -> Result<()> {
        let (mut text, mut piece) = (String::new(), [0; 4096]);
        while !text.contains(words) {
            let count = self.reader.read(&mut piece)?;
            ensure!(count > 0, "'{words}' is not in: {}", text.trim());
            text.push_str(&String::from_utf8_lossy(&piece[..count]));
        }
        Ok(())
    }
}

#[test]
fn an_engine_and_its_relay_serve_and_stop() -> Result<()> {
    with_fresh(&alone(), |cluster| {
        cluster.create_volume("data", 4 * MIB)?;
        cluster.engines[0].terminate(LIMIT)?;
        let engine = &cluster.engines[0];
        let start = |flags: &[&str]| {
            let mut command = Command::new(&cluster.binaries().engine);
            command.arg("--config").arg(engine.config_path()).args(flags);
            Unread::start(command)
        };
        let (mut unread, mut relay) = (start(&[])?, start(&["--relay"])?);
        wait::until("a write", LIMIT, || engine.write_once("data", 0, &[7; 4096]))?;
        cluster.create_volume("more", 4 * MIB)?;
        unread.terminate()?;

        let inbox = format!("{}.relay", engine.config.socket.display());
        for _ in 0..3 {
            let mut sender = wait::until("the relay listens", LIMIT, || Ok(UnixStream::connect(&inbox)?))?;
            sender.set_read_timeout(Some(LIMIT))?;
            sender.shutdown(std::net::Shutdown::Write)?;
            ensure!(sender.read(&mut [0])? == 0, "the relay closes an empty transfer");
        }
        relay.read_until("a connection was not taken over")?;
        drop(relay);
        cluster.engines[0].start_ready(LIMIT)
    })
}

#[test]
fn the_csi_controller_and_the_dashboard_serve() -> Result<()> {
    with_fresh(&alone(), |cluster| {
        let engine = cluster.engines[0].control_address();
        let health = SocketAddr::from(([127, 0, 0, 1], ports::free()?));
        let mut command = Command::new(&cluster.binaries().csi);
        command.args(["controller", "--engine", &engine, "--health", &health.to_string()]);
        command.arg("--endpoint").arg(cluster.dir().join("csi.sock"));
        let _controller = Unread::start(command)?;
        wait::until_true("it is ready", LIMIT, || Ok(metrics::get(health, "/readyz")?.0 == 200))?;

        let pages = SocketAddr::from(([127, 0, 0, 1], ports::free()?));
        let mut command = Command::new(&cluster.binaries().cli);
        command.args(["--engine", &engine, "dashboard", "--port", &pages.port().to_string()]);
        let mut dashboard = Unread::start(command)?;
        wait::until("the dashboard answers", LIMIT, || metrics::get(pages, "/"))?;
        dashboard.read_until(&pages.port().to_string())
    })
}

#[test]
fn a_daemon_that_cannot_start_exits() -> Result<()> {
    let (binaries, dir) = (Binaries::for_tests()?, tempfile::tempdir()?);
    let file = dir.path().join("file");
    fs::write(&file, "no configuration, and no directory")?;
    let mut engine = Command::new(&binaries.engine);
    engine.arg("--config").arg(&file);
    let mut controller = Command::new(&binaries.csi);
    controller.args(["controller", "--health", "127.0.0.1:0", "--engine"]);
    controller.arg(format!("unix:{}", file.display()));
    controller.arg("--endpoint").arg(file.join("csi.sock"));
    for (command, code) in [(engine, 2), (controller, 1)] {
        let what = format!("{command:?}");
        let status = Unread::start(command)?.exit_status().context(what.clone())?;
        ensure!(status.code() == Some(code), "{what}: {status}");
    }
    Ok(())
}
