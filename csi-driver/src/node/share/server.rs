//! The life of this node's file servers: attach and mount the volume, supervise Ganesha, and detach.
//!
//! A server starts when a client asks for it, and the engines let one node succeed. It stops when it has no clients, when its volume
//! fails or hangs, and with the plugin. Ganesha is always killed, so a planned failover takes the same path as a crash.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use std::{fs, io};

use cairn_api::client::FILE_SERVER_PREFIX;
use tokio::process::Child;
use tokio::sync::watch;
use tokio::time::{Instant, sleep};
use tonic::Status;

use super::lease::Lease;
use super::network::{Network, on_thread};
use super::peers::{Peer, Peers};
use super::spec::Spec;
use super::{ganesha, layout, recovery};
use crate::capability::Use;
use crate::node::{NodeService, volume};
use crate::settings::FileServer;
use crate::{attach, identity};

/// How long a server stays without clients.
const LINGER: Duration = Duration::from_secs(10);
/// After a write has hung for so long, another node can attach the volume if this node's engine is down.
const STALL: Duration = Duration::from_secs(5);
/// Below Ganesha's lease: it must not expire clients that only wait for it.
const STALL_MAX: Duration = Duration::from_secs(40);
const PAUSE: Duration = Duration::from_millis(100);

/// Each connection of a client holds a receiver of it.
#[derive(Debug, Clone)]
pub(super) enum State {
    Starting,
    Serving(Network, Arc<Lease>),
    Stopped(String),
}

#[derive(Debug)]
pub(super) struct Servers {
    dir: PathBuf,
    ganesha: PathBuf,
    /// Stages the served volumes, under a client name of its own.
    backing: NodeService,
    peers: Arc<Peers>,
    /// A volume stays here until it is detached.
    running: Mutex<BTreeMap<String, watch::Sender<State>>>,
    is_closed: watch::Sender<bool>,
}

impl Servers {
    /// Detaches the volumes that an earlier plugin has served.
    pub(super) fn new(dir: PathBuf, ganesha: PathBuf, backing: NodeService, peers: Arc<Peers>) -> Arc<Self> {
        let servers: Arc<Self> = Arc::new(Self {
            dir,
            ganesha,
            backing,
            peers,
            running: Mutex::default(),
            is_closed: watch::Sender::new(false),
        });
        for volume in servers.backing.devices.volumes() {
            servers.running().insert(
                volume.clone(),
                watch::Sender::new(State::Stopped("the node plugin has restarted".to_owned())),
            );
            tokio::spawn(Arc::clone(&servers).release(volume));
        }
        servers
    }

    fn running(&self) -> MutexGuard<'_, BTreeMap<String, watch::Sender<State>>> {
        self.running.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn staging(&self, volume: &str) -> PathBuf {
        self.dir.join("mounts").join(volume)
    }

    /// Starts the volume's server unless it runs.
    pub(super) fn join(self: &Arc<Self>, spec: Spec, refusing: Vec<Peer>) -> watch::Receiver<State> {
        let mut running = self.running();
        if *self.is_closed.borrow() {
            return watch::channel(State::Stopped("the node plugin is stopping".to_owned())).1;
        }
        let volume: String = spec.volume.clone();
        let start = || {
            let state: watch::Sender<State> = watch::Sender::new(State::Starting);
            tokio::spawn(Arc::clone(self).run(spec, refusing, state.clone()));
            state
        };
        running.entry(volume).or_insert_with(start).subscribe()
    }

    /// Stops all servers, and returns when their volumes are detached.
    pub(super) async fn close(&self) {
        self.is_closed.send_replace(true);
        while !self.running().is_empty() {
            sleep(PAUSE).await;
        }
    }

    pub(super) async fn expand(&self, name: String) -> Result<u64, Status> {
        let (node, path, id): (NodeService, PathBuf, String) =
            (self.backing.clone(), self.staging(&name), name.clone());
        self.backing
            .busy
            .run(&id, async move {
                volume::expand(&node.devices, &node.engines, &name, &path).await
            })
            .await
    }

    async fn run(self: Arc<Self>, spec: Spec, refusing: Vec<Peer>, state: watch::Sender<State>) {
        let mut is_closed: watch::Receiver<bool> = self.is_closed.subscribe();
        let reason: String = tokio::select! {
            Err(status) = Box::pin(self.serve(&spec, refusing, &state)) => status.message().to_owned(),
            () = unused(&state) => "it has no clients".to_owned(),
            _ = is_closed.wait_for(|is_closed| *is_closed) => "the node plugin is stopping".to_owned(),
        };
        if matches!(state.send_replace(State::Stopped(reason.clone())), State::Serving(..)) {
            tracing::info!(volume = spec.volume, reason, "the file server stops");
        }
        self.release(spec.volume).await;
    }

    async fn serve(
        &self,
        spec: &Spec,
        refusing: Vec<Peer>,
        state: &watch::Sender<State>,
    ) -> Result<std::convert::Infallible, Status> {
        // A keeper outlives a killed plugin, and would hold the volume. This takes it from no other kind of client.
        for peer in refusing {
            if self
                .peers
                .dial(&peer)
                .await
                .is_err_and(|error| error.kind() == io::ErrorKind::ConnectionRefused)
            {
                attach::fence(
                    &self.backing.engines,
                    &spec.volume,
                    &format!("{FILE_SERVER_PREFIX}{}", peer.name),
                )
                .await?;
            }
        }
        let ((), mut nodes): ((), Vec<Peer>) = tokio::try_join!(self.stage(spec.clone()), self.peers.all())?;
        loop {
            let (mut child, network, lease): (Child, Network, Arc<Lease>) = self.start(&spec.volume, &nodes).await?;
            state.send_replace(State::Serving(network, Arc::clone(&lease)));
            tracing::info!(volume = spec.volume, pid = child.id(), "the file server runs");
            tokio::select! {
                () = lease.surrendered() => return Err(Status::unavailable("NFS-Ganesha does not answer")),
                failure = self.keep(&lease) => return Err(failure),
                status = child.wait() => tracing::warn!(volume = spec.volume, ?status, "NFS-Ganesha has ended; restarting it"),
            }
            state.send_replace(State::Starting);
            nodes = self.peers.all().await?;
        }
    }

    async fn stage(&self, spec: Spec) -> Result<(), Status> {
        let wanted: Use = Use {
            access: spec.access()?,
            is_read_only: false,
            is_exclusive: false,
            is_shared: false,
        };
        let (node, path, id): (NodeService, PathBuf, String) =
            (self.backing.clone(), self.staging(&spec.volume), spec.volume.clone());
        let stage = async move {
            volume::stage(
                &node.devices,
                &spec.volume,
                &path,
                &wanted,
                &spec.mkfs_options,
                spec.sector_size,
            )
            .await
        };
        self.backing.busy.run(&id, stage).await
    }

    async fn start(&self, volume: &str, nodes: &[Peer]) -> io::Result<(Child, Network, Arc<Lease>)> {
        let root: PathBuf = self.staging(volume);
        let (records, epoch, lease): (Vec<PathBuf>, u64, fs::File) = on_thread(move || {
            let state: PathBuf = layout::prepare(&root)?;
            Ok((
                recovery::records(&state, tokio::net::TcpSocket::new_v6().is_ok())?,
                layout::next_epoch(&state)?,
                layout::file(&state, "lease")?,
            ))
        })
        .await?;
        for record in recovery::abandoned(&self.peers, nodes, volume, records).await {
            tracing::info!(volume, client = ?record.file_name(), "not waiting for a client that is gone");
            tokio::fs::remove_dir_all(record).await?;
        }
        let network: Network = Network::create().await?;
        let settings: FileServer = FileServer {
            ganesha: self.ganesha.clone(),
            scratch: self.dir.join("root"),
            volume: self.staging(volume),
            epoch,
        };
        Ok((
            ganesha::start(&settings, &network).await?,
            network,
            Arc::new(Lease::new(lease)),
        ))
    }

    /// Renews the lease on demand, until the volume fails or hangs.
    async fn keep(&self, lease: &Lease) -> Status {
        loop {
            lease.wanted().await;
            tokio::select! {
                renewed = lease.renew() => if let Err(error) = renewed {
                    return Status::unavailable(format!("its volume has failed: {error}"));
                },
                reason = self.stalled() => return Status::unavailable(format!("its volume hangs: {reason}")),
            }
        }
    }

    async fn stalled(&self) -> String {
        let start: Instant = Instant::now();
        while start.elapsed() < STALL_MAX {
            sleep(STALL).await;
            if let Err(reason) = identity::ready(&self.backing.engines.with_patience(Duration::ZERO)).await {
                return reason;
            }
        }
        format!("a write has waited for {} s", start.elapsed().as_secs())
    }

    async fn release(self: Arc<Self>, name: String) {
        let start: Instant = Instant::now();
        loop {
            let (node, path, id): (NodeService, PathBuf, String) =
                (self.backing.clone(), self.staging(&name), name.clone());
            match self
                .backing
                .busy
                .run(&name, async move { volume::unstage(&node.devices, &id, &path).await })
                .await
            {
                Ok(()) => break,
                Err(status) => tracing::info!(
                    volume = name,
                    reason = status.message(),
                    "the volume will be detached later"
                ),
            }
            sleep((start.elapsed() / 4).clamp(PAUSE, STALL)).await;
        }
        let _ = fs::remove_dir(self.staging(&name));
        self.running().remove(&name);
    }
}

/// A start is not abandoned: the check of a filesystem may outlast many of the kubelet's attempts.
async fn unused(state: &watch::Sender<State>) {
    let is_idle = || state.is_closed() && matches!(*state.borrow(), State::Serving(..));
    loop {
        state.closed().await;
        let was_idle: bool = is_idle();
        sleep(LINGER).await;
        if was_idle && is_idle() {
            return;
        }
    }
}
