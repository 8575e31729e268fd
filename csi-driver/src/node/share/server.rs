//! The life of this node's file servers: attach and mount the volume, supervise Ganesha, and detach.
//!
//! A server starts when a client asks for it, and the engines let one node succeed. It stops when it has no clients, when its volume
//! fails or hangs, and with the plugin. Ganesha is always killed, so a planned failover takes the same path as a crash.
//!
//! A server that has lost its engine cannot detach. It tells its clients that it has failed, and its successor fences it by name instead
//! of waiting until its attachment times out.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use std::{fs, io};

use cairn_api::client::FILE_SERVER_PREFIX;
use cairn_api::control::{MountFence, Volume};
use tokio::process::Child;
use tokio::sync::watch;
use tokio::time::{Instant, sleep};
use tonic::Status;

use super::admission::Admissions;
use super::lease::Lease;
use super::network::{Network, on_thread};
use super::peers::{Answer, Peer, Peers, Request};
use super::spec::Spec;
use super::{ganesha, layout, recovery};
use crate::capability::Use;
use crate::engine::Engines;
use crate::node::{NodeService, volume};
use crate::settings::FileServer;
use crate::{attach, identity, keeper};

/// How long a file server keeps running without clients.
const LINGER: Duration = Duration::from_secs(10);
/// The interval of engine checks while a write hangs. After this time another node can attach the volume if this node's
/// engine is down.
const STALL: Duration = Duration::from_secs(5);
/// How long a write may hang before the server stops. It is below Ganesha's lease time, so that clients that only wait
/// for it do not expire.
const STALL_MAX: Duration = Duration::from_secs(40);
const PAUSE: Duration = Duration::from_millis(100);
/// The pause between polls of the volume's keeper.
const WATCH_PAUSE: Duration = Duration::from_millis(250);

/// The state of a file server. Each client connection holds a receiver of it, which also counts the clients.
#[derive(Debug, Clone)]
pub(super) enum State {
    Starting,
    Serving(Arc<Service>),
    Stopped(String),
    /// The server has stopped because of a fault, and its volume is not detached yet.
    GaveUp(String),
}

/// One run of Ganesha.
#[derive(Debug)]
pub(super) struct Service {
    pub(super) network: Network,
    pub(super) lease: Lease,
    pub(super) admissions: Admissions,
}

#[derive(Debug)]
pub(super) struct Servers {
    dir: PathBuf,
    ganesha: PathBuf,
    /// Stages the served volumes, under a client name of its own.
    backing: NodeService,
    peers: Arc<Peers>,
    /// Each file server's state, by volume. An entry stays until its volume is detached.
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

    /// The fault for which the volume's file server has stopped, if it has.
    pub(super) fn fault(&self, volume: &str) -> Option<String> {
        match &*self.running().get(volume)?.borrow() {
            State::GaveUp(reason) => Some(reason.clone()),
            State::Starting | State::Serving(_) | State::Stopped(_) => None,
        }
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
        let expand = async move { volume::expand(&node.devices, &node.engines, &name, &path).await };
        self.backing.locks.run(&id, expand).await
    }

    async fn run(self: Arc<Self>, spec: Spec, refusing: Vec<Peer>, state: watch::Sender<State>) {
        let mut is_closed: watch::Receiver<bool> = self.is_closed.subscribe();
        let (reason, is_fault): (String, bool) = tokio::select! {
            Err(status) = Box::pin(self.serve(&spec, refusing, &state)) => (status.message().to_owned(), true),
            () = unused(&state) => ("it has no clients".to_owned(), false),
            _ = is_closed.wait_for(|is_closed| *is_closed) => ("the node plugin is stopping".to_owned(), false),
        };
        let has_served: bool = matches!(*state.borrow(), State::Serving(_));
        if has_served {
            tracing::info!(volume = spec.volume, reason, "the file server stops");
        }
        state.send_replace(match has_served && is_fault {
            true => State::GaveUp(reason),
            false => State::Stopped(reason),
        });
        if has_served && is_fault {
            self.disconnect(&spec.volume).await;
        }
        self.release(spec.volume).await;
    }

    async fn serve(
        &self,
        spec: &Spec,
        refusing: Vec<Peer>,
        state: &watch::Sender<State>,
    ) -> Result<std::convert::Infallible, Status> {
        for peer in refusing {
            self.fence_if_gone(&peer, &spec.volume).await?;
        }
        let ((), mut clients): ((), (Vec<Peer>, Vec<MountFence>)) =
            tokio::try_join!(self.stage(spec.clone()), self.clients(&spec.volume))?;
        loop {
            let (mut child, service): (Child, Arc<Service>) = self.start(&spec.volume, &clients.0, &clients.1).await?;
            state.send_replace(State::Serving(Arc::clone(&service)));
            tracing::info!(volume = spec.volume, pid = child.id(), "the file server runs");
            tokio::select! {
                () = service.lease.surrendered() => return Err(Status::unavailable("NFS-Ganesha does not answer")),
                failure = self.keep(&spec.volume, &service.lease) => return Err(failure),
                reason = self.disconnected(&spec.volume) => return Err(Status::unavailable(reason)),
                status = child.wait() => tracing::warn!(volume = spec.volume, ?status, "NFS-Ganesha has ended; restarting it"),
            }
            state.send_replace(State::Starting);
            clients = self.clients(&spec.volume).await?;
        }
    }

    /// Fences a peer's file server if it has failed or its plugin is down, since its keeper would go on holding the
    /// volume. No other kind of client is fenced.
    async fn fence_if_gone(&self, peer: &Peer, volume: &str) -> Result<(), Status> {
        let request: Request = Request::HasGivenUp {
            volume: volume.to_owned(),
        };
        let is_gone: bool = match self.peers.ask(peer, &request).await {
            Ok((answer, _)) => matches!(answer, Answer::GaveUp(_)),
            Err(error) => error.kind() == io::ErrorKind::ConnectionRefused,
        };
        if is_gone {
            let client: String = format!("{FILE_SERVER_PREFIX}{}", peer.name);
            attach::fence(&self.backing.engines, volume, &client).await?;
        }
        Ok(())
    }

    /// The nodes that may have mounted the volume, and their fences.
    async fn clients(&self, volume: &str) -> Result<(Vec<Peer>, Vec<MountFence>), Status> {
        let (nodes, found): (Vec<Peer>, Volume) =
            tokio::try_join!(self.peers.all(), self.peers.engines.volume(volume))?;
        Ok((nodes, found.mount_fences))
    }

    async fn stage(&self, spec: Spec) -> Result<(), Status> {
        let wanted = Use {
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
                spec.sector_size(),
            )
            .await
        };
        self.backing.locks.run(&id, stage).await
    }

    async fn start(&self, volume: &str, nodes: &[Peer], fences: &[MountFence]) -> io::Result<(Child, Arc<Service>)> {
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
        for record in recovery::abandoned(&self.peers, nodes, fences, volume, records).await {
            tracing::info!(volume, client = ?record.file_name(), "not waiting for a client that is gone");
            tokio::fs::remove_dir_all(record).await?;
        }
        let network: Network = Network::create().await?;
        let settings = FileServer {
            ganesha: self.ganesha.clone(),
            scratch: self.dir.join("root"),
            volume: self.staging(volume),
            epoch,
        };
        let child: Child = ganesha::start(&settings, &network).await?;
        let service = Service {
            network,
            lease: Lease::new(lease),
            admissions: Admissions::default(),
        };
        Ok((child, Arc::new(service)))
    }

    /// Waits until the keeper has lost the volume or its engine, and returns why. An engine's upgrade keeps the
    /// keeper's connection.
    async fn disconnected(&self, volume: &str) -> String {
        loop {
            sleep(WATCH_PAUSE).await;
            match self.backing.devices.state(volume).await {
                Some(keeper::State::Fenced) => return "its volume was detached".to_owned(),
                Some(keeper::State::Connecting) => {
                    if let Err(reason) = identity::ready(&self.backing.engines.without_retries()).await {
                        return format!("it has lost its engine: {reason}");
                    }
                }
                Some(keeper::State::Serving) | None => {}
            }
        }
    }

    /// Renews the lease on demand, until the volume fails or hangs.
    async fn keep(&self, volume: &str, lease: &Lease) -> Status {
        loop {
            lease.wanted().await;
            tokio::select! {
                renewed = lease.renew() => if let Err(error) = renewed {
                    return Status::unavailable(format!("its volume has failed: {error}"));
                },
                reason = self.stalled(volume) => return Status::unavailable(format!("its volume hangs: {reason}")),
            }
        }
    }

    async fn stalled(&self, volume: &str) -> String {
        let (start, engines): (Instant, Engines) = (Instant::now(), self.backing.engines.without_retries());
        while start.elapsed() < STALL_MAX {
            sleep(STALL).await;
            if let Err(reason) = identity::ready(&engines).await {
                return reason;
            }
            if !engines.volume(volume).await.is_ok_and(|found| !found.leader.is_empty()) {
                return "its engine reaches no leader of the volume".to_owned();
            }
        }
        format!("a write has waited for {} s", start.elapsed().as_secs())
    }

    /// Fails the volume's pending I/O, as a crash would. A thread that waited for it would keep this process and its ports from ending.
    async fn disconnect(&self, volume: &str) {
        let (node, id): (NodeService, String) = (self.backing.clone(), volume.to_owned());
        let close = async move { node.devices.close(&id).await };
        // Without an engine only the detachment fails, and that is repeated.
        let _ = self.backing.locks.run(volume, close).await;
    }

    async fn release(self: Arc<Self>, name: String) {
        let start = Instant::now();
        loop {
            let (node, path, id): (NodeService, PathBuf, String) =
                (self.backing.clone(), self.staging(&name), name.clone());
            let unstage = async move { volume::unstage(&node.devices, &id, &path).await };
            match self.backing.locks.run(&name, unstage).await {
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

/// Returns once a running file server has had no clients for [`LINGER`]. A starting one is never stopped, because the
/// check of a filesystem may outlast many of the kubelet's attempts.
async fn unused(state: &watch::Sender<State>) {
    let is_idle = || state.is_closed() && matches!(*state.borrow(), State::Serving(_));
    loop {
        state.closed().await;
        let was_idle: bool = is_idle();
        sleep(LINGER).await;
        if was_idle && is_idle() {
            return;
        }
    }
}
