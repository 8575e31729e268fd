//! The NFS server that this node's kernel sees: it carries each connection to the volume's current file server.
//!
//! When that connection breaks, the kernel's is closed, too. The kernel reconnects and resends, and waits while the next server is found.

use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use tokio::io::AsyncWriteExt as _;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{Notify, watch};
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use super::client::Plan;
use super::network::{NFS, Network, on_thread};
use super::route::Route;
use super::rpc::Record;
use super::tunnel;

/// Linux renews its NFS lease of 60 s only when 20 s are left, which a restart of this program could exceed.
const RENEWAL: Duration = Duration::from_secs(15);
/// Longer than an NFS client stays silent while it exists.
const SILENCE_MAX: Duration = Duration::from_secs(120);
const WATCH_PAUSE: Duration = Duration::from_secs(2);
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);

#[derive(Debug)]
pub(super) struct Forwarder {
    pub(super) route: Route,
    pub(super) network: Network,
    pub(super) hostname: String,
    is_aborted: watch::Sender<bool>,
    disconnected: Notify,
}

impl Forwarder {
    /// For a mount that need not exist yet. It is aborted when `abort_file` appears.
    pub(super) async fn start(
        network: Network,
        route: Route,
        plan: &Plan,
        abort_file: PathBuf,
    ) -> io::Result<Arc<Self>> {
        let listener: std::net::TcpListener = network.run(|| std::net::TcpListener::bind(NFS)).await?;
        listener.set_nonblocking(true)?;
        let forwarder: Arc<Self> = Arc::new(Self {
            route,
            network,
            hostname: plan.hostname.clone(),
            is_aborted: watch::Sender::new(abort_file.exists()),
            disconnected: Notify::new(),
        });
        tokio::spawn(Arc::clone(&forwarder).listen(TcpListener::from_std(listener)?));
        tokio::spawn(Arc::clone(&forwarder).renew(plan.staging.clone()));
        tokio::spawn(Arc::clone(&forwarder).watch(abort_file));
        Ok(forwarder)
    }

    /// Fails all requests from now on. That ends a hard mount on any kernel.
    pub(super) fn abort(&self) {
        self.is_aborted.send_replace(true);
    }

    pub(super) fn is_aborted(&self) -> bool {
        *self.is_aborted.borrow()
    }

    async fn watch(self: Arc<Self>, abort_file: PathBuf) {
        while !self.is_aborted() && !abort_file.exists() {
            sleep(WATCH_PAUSE).await;
        }
        self.abort();
    }

    async fn aborted(&self) {
        let _ = self.is_aborted.subscribe().wait_for(|is_aborted| *is_aborted).await;
    }

    async fn listen(self: Arc<Self>, listener: TcpListener) {
        let mut connections: JoinSet<io::Result<()>> = JoinSet::new();
        loop {
            tokio::select! {
                accepted = listener.accept() => match accepted {
                    Ok((kernel, _)) => _ = connections.spawn(Arc::clone(&self).carry(kernel)),
                    Err(_) => sleep(ACCEPT_PAUSE).await,
                },
                Some(_) = connections.join_next() => self.disconnected.notify_one(),
                () = async { self.aborted().await; sleep(SILENCE_MAX).await }, if connections.is_empty() => {
                    // Until it is unstaged, the list of mounts refers to it.
                    if Arc::strong_count(&self) == 1 {
                        return;
                    }
                }
            }
        }
    }

    async fn carry(self: Arc<Self>, kernel: TcpStream) -> io::Result<()> {
        kernel.set_nodelay(true)?;
        let (_, server) = tokio::select! {
            biased;
            () = self.aborted() => return fail_all(kernel).await,
            connected = self.route.connect() => connected,
        };
        tokio::select! {
            () = self.aborted() => Ok(()),
            ended = tunnel::client(kernel, server) => ended,
        }
    }

    /// Makes an idle kernel send a request. After a failover all clients wait until the last one has noticed it.
    async fn renew(self: Arc<Self>, staging: PathBuf) {
        while !self.is_aborted() {
            let path: PathBuf = staging.clone();
            let _ = on_thread(move || Ok(nix::sys::statvfs::statvfs(&path)?)).await;
            let _ = timeout(RENEWAL, self.disconnected.notified()).await;
        }
    }
}

async fn fail_all(mut kernel: TcpStream) -> io::Result<()> {
    let mut call: Record = Record::default();
    loop {
        call.read(&mut kernel).await?;
        kernel.write_all(&call.failure()).await?;
    }
}
