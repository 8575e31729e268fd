//! The stand-in: a process that runs this node's forwarders from the end of one node plugin to the start of the next.
//!
//! A mount without a forwarder hangs, keeps a new file server in its grace period, and loses its locks after a minute. A new plugin may
//! need longer than that to pull its image, or never start.
//!
//! Each plugin starts its own stand-in, which leaves the container like a [keeper](crate::keeper), and inherits a listening socket. The
//! first connection to that socket is the plugin's, and ends with it however it ends. The second is its successor's, which waits for the
//! stand-in's end before it resumes the mounts.

use std::fs::{self, File};
use std::io::{self, Read as _};
use std::os::fd::OwnedFd;
use std::os::unix::net::{UnixListener, UnixStream};
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::Context as _;
use nix::mount::{MsFlags, mount};
use tokio::process::{Child, Command};
use tokio::time::sleep;

use super::client::Clients;
use super::peers::Peers;
use super::{CLIENTS, DIR};
use crate::engine::Engines;
use crate::keeper::{self, isolate};
use crate::{kubelet, settings};

/// The subdirectory with the stand-in's socket and log, and the name of its subcommand.
const STAND_IN: &str = "stand-in";
const END_TIME_MAX: Duration = Duration::from_secs(10);
const PAUSE: Duration = Duration::from_secs(1);

/// Ends an earlier plugin's stand-in, and keeps one ready for this plugin.
pub(super) async fn replace(shares: &Path) -> io::Result<()> {
    let dir: PathBuf = shares.join(STAND_IN);
    fs::create_dir_all(&dir)?;
    if let Ok(earlier) = keeper::connect(&dir) {
        earlier.set_read_timeout(Some(END_TIME_MAX))?;
        tokio::task::spawn_blocking(move || wait_for_end(&earlier)).await?;
    }
    let mut running: io::Result<(Child, UnixStream)> = Ok(spawn(&dir)?);
    tokio::spawn(async move {
        loop {
            let ended = async { running.as_mut().map_err(|error| error.kind())?.0.wait().await }.await;
            tracing::warn!(?ended, "the stand-in has ended; starting another one");
            sleep(PAUSE).await;
            running = spawn(&dir);
        }
    });
    Ok(())
}

/// Blocks until the peer closes the connection, over which nothing is ever sent.
fn wait_for_end(mut connection: &UnixStream) {
    let _ = connection.read_to_end(&mut Vec::new());
}

/// Starts this executable as a stand-in, with the plugin's arguments. Also returns the connection whose end activates
/// it.
fn spawn(dir: &Path) -> io::Result<(Child, UnixStream)> {
    let (listener, log): (UnixListener, File) = (keeper::listen(dir)?, crate::log_file::open(&dir.join("log"))?);
    let connection: UnixStream = keeper::connect(dir)?;
    let mut command = Command::new("/proc/self/exe");
    command
        .arg0("cairn-csi")
        .arg(STAND_IN)
        .args(std::env::args_os().skip(2));
    let child: Child = command
        .stdin(OwnedFd::from(listener))
        .stdout(log.try_clone()?)
        .stderr(log)
        .spawn()?;
    tracing::info!(pid = child.id(), "the stand-in is ready");
    Ok((child, connection))
}

/// Implements `cairn-csi stand-in`. Must be called before there are threads.
pub(crate) fn run(settings: &settings::Node) -> anyhow::Result<()> {
    isolate::leave_container();
    let listener: UnixListener = keeper::inherited().context("only the node plugin starts a stand-in")?;
    wait_for_end(&listener.accept()?.0);
    let plugin_dir: PathBuf = kubelet::plugin_dir(&settings.kubelet_dir);
    let clients: PathBuf = plugin_dir.join(DIR).join(CLIENTS);
    if fs::read_dir(&clients)?.next().is_none() {
        return Ok(());
    }
    isolate::survive_memory_pressure();
    if let Err(error) = leave_image(settings, &plugin_dir.join(DIR).join(STAND_IN).join("root")) {
        tracing::warn!(%error, "the stand-in still depends on its container's files");
    }
    std::thread::spawn(move || {
        let _successor = listener.accept();
        std::process::exit(0)
    });
    tokio::runtime::Builder::new_multi_thread()
        .enable_all()
        .build()?
        .block_on(async {
            let engines = Engines::new(&settings.engines, crate::TIMEOUT);
            let clients: Clients =
                Clients::resume(clients, Peers::new(&settings.name, engines, &settings.sharing)).await?;
            tracing::info!("the node plugin has ended; forwarding until the next one runs");
            // A new plugin without shared filesystems never connects to the stand-in, so its CSI socket is polled too.
            while !clients.is_empty() && UnixStream::connect(plugin_dir.join("csi.sock")).is_err() {
                sleep(PAUSE).await;
            }
            // Exits without shutting the runtime down, whose threads may be blocked on a mount.
            std::process::exit(0)
        })
}

/// Switches to a private root, because the container's is about to be deleted. Mounts below the kubelet's directory are
/// bound recursively without accessing them, which would hang.
fn leave_image(settings: &settings::Node, scratch: &Path) -> io::Result<()> {
    let sockets = settings
        .engines
        .iter()
        .filter_map(|address| address.strip_prefix("unix:"));
    let mut kept: Vec<&Path> = vec![Path::new("/proc"), &settings.sharing.certificates];
    kept.extend(sockets.filter_map(|path| Path::new(path).parent()));
    let root: isolate::Root = isolate::new_root(scratch, &kept)?;
    let kubelet: &Path = &settings.kubelet_dir;
    let place: PathBuf = root.folder(kubelet.strip_prefix("/").unwrap_or(kubelet))?;
    mount(
        Some(kubelet),
        &place,
        None::<&str>,
        MsFlags::MS_BIND | MsFlags::MS_REC,
        None::<&str>,
    )?;
    root.enter()
}
