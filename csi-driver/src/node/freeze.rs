//! Listens for the engine's requests to freeze a filesystem, and hands each connection to a [`crate::freezer`].

use std::fs::{self, Permissions};
use std::io::{self, Write as _};
use std::os::fd::OwnedFd;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::sync::Arc;
use std::time::{Duration, Instant};

use cairn_api::freeze::{ANSWER_TIME_MAX, FREEZE_TIME_MAX};
use cairn_listener::{BURST_MAX, Limits, Slot};
use tokio::io::{AsyncBufReadExt as _, AsyncReadExt as _, BufReader};
use tokio::net::{UnixListener, UnixStream};
use tokio::process::{Child, Command};
use tokio::time::{sleep, timeout};
use tonic::{Code, Status};

use super::NodeService;
use crate::device::Devices;
use crate::mounts;
use crate::{freezer, kubelet, names};

/// The engine connects for each volume of a group snapshot, and names it at once.
const LIMITS: Limits = Limits::handshakes("freeze", BURST_MAX, ANSWER_TIME_MAX).with_proven(1024);
const LINE_BYTES_MAX: u64 = 512;
const PAUSE: Duration = Duration::from_millis(20);
/// How long a request waits for the volume's lock.
const LOCK_TIME_MAX: Duration = Duration::from_secs(2);

/// Starts answering the engine's freeze requests in the background, for the volumes of all `services`.
pub(crate) fn serve(nbd_socket: &Path, services: Vec<NodeService>) {
    if let Err(error) = listen(&cairn_api::freeze::socket(nbd_socket), services.into()) {
        tracing::warn!(%error, "filesystems will not be frozen for snapshots");
    }
}

fn listen(socket: &Path, services: Arc<[NodeService]>) -> io::Result<()> {
    kubelet::prepare_socket_path(socket)?;
    let listener: UnixListener = UnixListener::bind(socket)?;
    fs::set_permissions(socket, Permissions::from_mode(0o600))?;
    tokio::spawn(cairn_listener::serve(listener, LIMITS, move |stream, slot| {
        let answering = answer(stream, slot, Arc::clone(&services));
        async move { drop(answering.await) }
    }));
    Ok(())
}

async fn answer(mut stream: UnixStream, slot: Slot, services: Arc<[NodeService]>) -> io::Result<()> {
    let mut line = String::new();
    BufReader::new((&mut stream).take(LINE_BYTES_MAX))
        .read_line(&mut line)
        .await?;
    let _busy = slot.busy();
    let volume: &str = line.trim_end();
    let mut stream: std::os::unix::net::UnixStream = stream.into_std()?;
    let Some(service) = services
        .iter()
        .find(|service| names::is_valid(volume) && service.devices.is_known(volume))
    else {
        return writeln!(stream, "it is not mounted");
    };
    let began = Instant::now();
    loop {
        let work = supervise(
            Arc::clone(&service.devices),
            volume.to_owned(),
            stream.try_clone()?.into(),
        );
        match service.locks.run_housekeeping(volume, work).await {
            Err(status) if status.code() == Code::Aborted && began.elapsed() < LOCK_TIME_MAX => sleep(PAUSE).await,
            Err(status) => return writeln!(stream, "{}", status.message()),
            Ok(()) => return Ok(()),
        }
    }
}

/// Starts a freezer, and waits for it for a limited time. That releases the volume's lock even if the freezer hangs: it
/// may be waiting for a keeper, whose replacement needs that lock.
async fn supervise(devices: Arc<Devices>, volume: String, connection: OwnedFd) -> Result<(), Status> {
    let device: PathBuf = devices
        .serving(&volume)
        .await
        .ok_or_else(|| Status::unavailable("it is not connected to an engine"))?;
    let mount: PathBuf = mounts::writable(&mounts::all()?, &device)
        .ok_or_else(|| Status::failed_precondition("it has no writable filesystem"))?;
    let dir: PathBuf = devices.folder(&volume);
    let mut child: Child = Command::new("/proc/self/exe")
        .arg0("cairn-csi")
        .arg("freeze")
        .args([&dir, &mount, &device])
        .current_dir("/")
        .stdin(connection)
        .stdout(Stdio::null())
        .stderr(Stdio::null())
        .spawn()?;
    let ended = tokio::spawn(async move {
        let _ = child.wait().await;
        freezer::thaw_abandoned(dir).await
    });
    let _ = timeout(ANSWER_TIME_MAX + FREEZE_TIME_MAX, ended).await;
    Ok(())
}
