//! Runs NFS-Ganesha with its own libraries, network and mounts. It sees one volume, so it neither holds nor waits for any other.

use std::os::unix::fs::symlink;
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::time::Duration;
use std::{fs, io};

use nix::sched::{CloneFlags, setns, unshare};
use nix::sys::signal::Signal;
use tokio::io::{AsyncBufReadExt as _, BufReader};
use tokio::net::{TcpSocket, TcpStream};
use tokio::process::{Child, ChildStderr, Command};
use tokio::time::{Instant, sleep};

use super::layout::{DATA, RECOVERY, STATE};
use super::network::{NFS, Network};
use crate::keeper::isolate;
use crate::mounts;
use crate::settings::FileServer;

/// The path of Ganesha's executable, relative to its root directory.
pub(super) const PROGRAM: &str = "usr/bin/ganesha.nfsd";
const START_TIME_MAX: Duration = Duration::from_secs(60);
const PAUSE: Duration = Duration::from_millis(10);

/// Starts Ganesha, and returns once it listens. It is killed when the calling thread exits, which must therefore be one
/// of the runtime's workers.
pub(super) async fn start(settings: &FileServer, network: &Network) -> io::Result<Child> {
    let mut command = Command::new("/proc/self/exe");
    command
        .arg0("cairn-csi")
        .arg("file-server")
        .args([&settings.ganesha, &settings.scratch, &settings.volume]);
    let mut child: Child = command
        .arg(settings.epoch.to_string())
        .stdin(network.file()?)
        .stdout(std::process::Stdio::null())
        .stderr(std::process::Stdio::piped())
        .kill_on_drop(true)
        .spawn()?;
    if let Some((stderr, volume)) = child.stderr.take().zip(settings.volume.file_name()) {
        tokio::spawn(log(volume.display().to_string(), stderr));
    }
    let deadline: Instant = Instant::now() + START_TIME_MAX;
    while let Err(error) = connect(network).await {
        if let Some(status) = child.try_wait()? {
            return Err(io::Error::other(format!(
                "NFS-Ganesha ended with {status}: see the node plugin's log"
            )));
        }
        if Instant::now() > deadline {
            return Err(io::Error::other(format!("NFS-Ganesha does not listen: {error}")));
        }
        sleep(PAUSE).await;
    }
    Ok(child)
}

/// Logs Ganesha's messages, except those about its own log levels.
async fn log(volume: String, stderr: ChildStderr) {
    let mut lines = BufReader::new(stderr).split(b'\n');
    while let Ok(Some(line)) = lines.next_segment().await {
        let line: &str = &String::from_utf8_lossy(&line);
        if !line.contains(":LOG :NULL :") {
            tracing::info!(volume, "{}", line.split_once("] ").map_or(line, |(_, message)| message));
        }
    }
}

pub(super) async fn connect(network: &Network) -> io::Result<TcpStream> {
    let stream: TcpStream = network.run(TcpSocket::new_v4).await?.connect(NFS).await?;
    stream.set_nodelay(true).map(|()| stream)
}

/// Turns this process into Ganesha. Its standard input is its network namespace.
pub(crate) fn exec(settings: &FileServer) -> io::Result<()> {
    nix::sys::prctl::set_pdeathsig(Signal::SIGKILL)?;
    setns(io::stdin(), CloneFlags::CLONE_NEWNET)?;
    // Depending on its version, Ganesha stores recovery records under `node0` or under its hostname, so both must
    // match.
    unshare(CloneFlags::CLONE_NEWUTS)?;
    nix::unistd::sethostname("node0")?;
    // Ganesha needs `/dev` to read the filesystem's UUID. Otherwise file handles of XFS would contain the device's
    // number.
    let root: isolate::Root = isolate::new_root(&settings.scratch, &["/dev", "/proc", "/sys"].map(Path::new))?;
    mounts::bind(&settings.ganesha.join("usr"), &root.folder("usr")?, false)?;
    mounts::bind(&settings.volume, &root.folder("volume")?, false)?;
    // Ganesha tests in `/tmp` whether the kernel supports its locks.
    root.folder("tmp")?;
    let etc: PathBuf = root.folder("etc")?;
    fs::copy(settings.ganesha.join("etc/netconfig"), etc.join("netconfig"))?;
    let configuration: String = include_str!("ganesha.conf")
        .replace("@DATA@", &format!("/volume/{STATE}/{DATA}"))
        .replace("@RECOVERY@", &format!("/volume/{STATE}/{RECOVERY}"));
    fs::write(etc.join("ganesha.conf"), configuration)?;
    root.enter()?;
    for (target, link) in [
        ("usr/lib", "/lib"),
        ("usr/lib64", "/lib64"),
        ("/proc/self/mounts", "/etc/mtab"),
    ] {
        symlink(target, link)?;
    }
    let mut command: std::process::Command = std::process::Command::new(Path::new("/").join(PROGRAM));
    command.args([
        "-F",
        "-x",
        "-f",
        "/etc/ganesha.conf",
        "-p",
        "/ganesha.pid",
        "-L",
        "STDERR",
    ]);
    Err(command
        .args(["-N", "NIV_WARN", "-E", &settings.epoch.to_string()])
        .env_clear()
        .exec())
}
