//! Shared filesystems (ReadWriteMany): NFS 4.1 from one node plugin to the others. `docs/internals/shared-filesystems.md` has the argument.
//!
//! ```text
//! kernel's NFS client -> forwarder == mutual TLS ==> listener -> NFS-Ganesha -> ext4 or XFS -> volume
//! ```
//!
//! It all runs on a runtime of its own, because the plugin's other threads may wait for these mounts.

mod admission;
mod client;
mod forwarder;
pub(crate) mod ganesha;
pub(super) mod layout;
mod lease;
mod listener;
mod network;
mod peers;
mod record;
mod recovery;
mod route;
mod rpc;
mod server;
mod spec;
pub(crate) mod stand_in;
mod tunnel;

use std::collections::HashMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, ensure};
use tokio::runtime::{Builder, Handle, Runtime};
use tokio::signal::unix::{SignalKind, signal};
use tokio::time::timeout;
use tonic::Status;

use super::NodeService;
use crate::capability::Use;
use crate::settings::Sharing;
pub(crate) use client::flush;
use client::{Clients, TIMEOUT};
use forwarder::Forwarder;
use peers::Peers;
use record::Recorder;
use server::Servers;
use spec::Spec;

/// The subdirectory of the plugin's directory with the state of shared filesystems.
pub(crate) const DIR: &str = "shares";
const CLIENTS: &str = "clients";
/// How long shutdown waits for the file servers to stop. Kubernetes gives a pod 30 s to end.
const CLOSE_TIME_MAX: Duration = Duration::from_secs(20);

/// Implements `cairn-csi abort`: fails all I/O on this node's mount of a shared filesystem.
pub(crate) fn abort(plugin_dir: &Path, volume: &str) -> anyhow::Result<()> {
    Ok(client::abort(&plugin_dir.join(DIR).join(CLIENTS), volume)?)
}

/// This node's shared filesystems: its NFS mounts, and the file servers that it runs.
#[derive(Debug)]
pub(crate) struct Shares {
    node: String,
    runtime: Handle,
    peers: Arc<Peers>,
    recorder: Recorder,
    clients: Clients,
    servers: Arc<Servers>,
}

impl Shares {
    /// Starts the NFS clients and servers, with their state in `dir`. `backing` stages the volumes that this node
    /// serves.
    pub(crate) async fn start(dir: PathBuf, settings: Sharing, backing: NodeService) -> anyhow::Result<Arc<Self>> {
        let program: PathBuf = settings.ganesha.join(ganesha::PROGRAM);
        ensure!(
            program.exists(),
            "there is no {}: shared filesystems need the image whose tag ends in -nfs",
            program.display()
        );
        // Memory reclaim may wait for these threads to write, so they must not wait for it.
        let protect = || _ = rustix::process::configure_io_flusher_behavior(true);
        let runtime: &Runtime = Box::leak(Box::new(
            Builder::new_multi_thread()
                .on_thread_start(protect)
                .enable_all()
                .build()?,
        ));
        let start = async move {
            let listener = crate::health::listen(settings.share_listen)
                .with_context(|| format!("cannot listen on {}", settings.share_listen))?;
            let peers: Arc<Peers> = Peers::new(&backing.name, backing.engines.clone(), &settings);
            stand_in::replace(&dir)
                .await
                .context("cannot start the stand-in for shared filesystems")?;
            let shares: Arc<Self> = Arc::new(Self {
                node: backing.name.clone(),
                runtime: Handle::current(),
                recorder: Recorder {
                    node: backing.name.clone(),
                    engines: backing.engines.clone(),
                },
                clients: Clients::resume(dir.join(CLIENTS), Arc::clone(&peers)).await?,
                servers: Servers::new(dir, settings.ganesha, backing, Arc::clone(&peers)),
                peers,
            });
            // File servers stop on SIGTERM at once: the kubelet's pending requests may delay the exit, but must not
            // delay failovers.
            let (mut terminate, servers) = (signal(SignalKind::terminate())?, Arc::clone(&shares.servers));
            tokio::spawn(async move {
                terminate.recv().await;
                servers.close().await;
            });
            tokio::spawn(listener::listen(Arc::clone(&shares), listener));
            let own: Arc<Self> = Arc::clone(&shares);
            tokio::spawn(async move { own.recorder.record_earlier_writers(&own.clients).await });
            Ok(shares)
        };
        runtime.spawn(start).await?
    }

    /// Stops this node's file servers, so that other nodes can take their volumes over.
    pub(crate) async fn close(&self) {
        let _ = timeout(CLOSE_TIME_MAX, self.servers.close()).await;
    }

    /// Whether this node mounts the volume.
    pub(super) fn has(&self, volume: &str) -> bool {
        self.clients.find(volume).is_some()
    }

    /// The volume's forwarder. Fails if the mount is aborted or has no file server, because I/O on it would fail or
    /// hang.
    fn connected(&self, volume: &str) -> Result<Arc<Forwarder>, Status> {
        match self.clients.find(volume) {
            Some(forwarder) if forwarder.is_aborted() => Err(Status::failed_precondition(format!(
                "the mount of volume {volume} was aborted or fenced: remove all its pods from this node"
            ))),
            Some(forwarder) if forwarder.route.is_searching() => Err(forwarder.route.unavailable()),
            Some(forwarder) => Ok(forwarder),
            None => Err(Status::failed_precondition(format!("volume {volume} is not staged"))),
        }
    }

    /// Whether the volume's mount is dead and unused, and must be replaced for a new pod. The kubelet does not stage a
    /// volume again while a pod waits for it.
    pub(super) async fn needs_remount(&self, volume: &str, staging: &Path) -> std::io::Result<bool> {
        self.clients.abort_if_obsolete(&self.node, volume).await;
        self.clients.needs_remount(volume, staging)
    }

    pub(super) fn check_connected(&self, volume: &str) -> Result<(), Status> {
        self.connected(volume).map(drop)
    }

    pub(super) async fn stage(
        self: Arc<Self>,
        volume: String,
        staging: PathBuf,
        wanted: Use,
        context: HashMap<String, String>,
    ) -> Result<(), Status> {
        let (spec, mut flags): (Spec, Vec<String>) = Spec::new(&volume, &wanted.access, &context)?;
        flags.extend(wanted.is_read_only.then(|| "ro".to_owned()));
        let runtime: Handle = self.runtime.clone();
        let staging = runtime.spawn(async move { self.clients.stage(&self.node, spec, staging, flags).await });
        staging.await.map_err(std::io::Error::from)?
    }

    pub(super) async fn unstage(self: Arc<Self>, volume: String, staging: PathBuf) -> Result<(), Status> {
        self.clients.unstage(&self.node, &volume, &staging).await?;
        self.recorder.record_unmount(&volume).await;
        Ok(())
    }

    pub(super) async fn publish(
        self: Arc<Self>,
        volume: String,
        staging: PathBuf,
        target: PathBuf,
        is_read_only: bool,
    ) -> Result<(), Status> {
        let forwarder: Arc<Forwarder> = self.connected(&volume)?;
        if !is_read_only {
            self.recorder.record_writer(&volume, &forwarder).await?;
        }
        let publishing = network::on_thread(move || client::publish(&staging, &target, is_read_only));
        Ok(timeout(TIMEOUT, publishing)
            .await
            .map_err(|_| forwarder.route.unavailable())??)
    }

    /// Has the file server expand the filesystem, and returns the volume's size in bytes.
    pub(super) async fn expand(&self, volume: &str) -> Result<u64, Status> {
        self.connected(volume)?.route.expand().await
    }
}
