//! The NFS server that this node's kernel sees: it carries each connection to the volume's current file server.
//!
//! When that connection breaks, the kernel's is closed, too. The kernel reconnects and resends, and waits while the next server is found.
//! If that server says that the mount is fenced, all requests fail from then on, so that the kernel drops its dirty pages.

use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::Duration;

use cairn_listener::Limits;
use tokio::io::AsyncWriteExt as _;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{Notify, watch};
use tokio::time::{Instant, sleep, timeout};

use super::client::Plan;
use super::network::{NFS, Network, on_thread};
use super::route::{Fenced, Route};
use super::rpc::Record;
use super::tunnel;

/// How often the NFS lease of 60 s is renewed. Linux alone would wait until 20 s are left, which a restart of the
/// plugin could exceed.
const RENEWAL: Duration = Duration::from_secs(15);
/// How long an aborted forwarder waits for new connections. A kernel client that still exists reconnects sooner.
const SILENCE_MAX: Duration = Duration::from_secs(120);
const WATCH_PAUSE: Duration = Duration::from_secs(2);
/// Only the kernel's NFS client is in the mount's network namespace. With `nconnect` it has up to 16 connections, and those that it has
/// replaced may still be waiting for a file server.
const LIMITS: Limits = Limits::handshakes("forwarder", 16, SILENCE_MAX).with_proven(64);
const BIND_PAUSE: Duration = Duration::from_millis(100);
/// How long binding is retried: the port is freed only a moment after the previous process has exited.
const BIND_TIME_MAX: Duration = Duration::from_secs(2);

#[derive(Debug)]
pub(super) struct Forwarder {
    pub(super) route: Route,
    pub(super) network: Network,
    pub(super) hostname: String,
    /// Whether the engines are known to have a record that pods can write to this mount.
    pub(super) is_recorded: AtomicBool,
    is_aborted: watch::Sender<bool>,
    probed: Notify,
}

async fn bind(network: &Network) -> io::Result<TcpListener> {
    let start = Instant::now();
    let listener: std::net::TcpListener = loop {
        match network.run(|| std::net::TcpListener::bind(NFS)).await {
            Err(error) if error.kind() == io::ErrorKind::AddrInUse && start.elapsed() < BIND_TIME_MAX => {
                sleep(BIND_PAUSE).await;
            }
            bound => break bound?,
        }
    };
    listener.set_nonblocking(true)?;
    TcpListener::from_std(listener)
}

impl Forwarder {
    /// Starts the forwarder of a mount, which need not exist yet. The mount is aborted when `abort_file` appears.
    pub(super) async fn start(
        network: Network,
        route: Route,
        plan: &Plan,
        abort_file: PathBuf,
    ) -> io::Result<Arc<Self>> {
        let listener: TcpListener = bind(&network).await?;
        let forwarder: Arc<Self> = Arc::new(Self {
            route,
            network,
            hostname: plan.hostname.clone(),
            is_recorded: AtomicBool::new(false),
            is_aborted: watch::Sender::new(abort_file.exists()),
            probed: Notify::new(),
        });
        tokio::spawn(Arc::clone(&forwarder).listen(listener));
        tokio::spawn(Arc::clone(&forwarder).renew(plan.staging.clone()));
        tokio::spawn(Arc::clone(&forwarder).watch(abort_file));
        Ok(forwarder)
    }

    /// Makes an idle kernel send a request. After a failover all clients wait until the last one has noticed it.
    pub(super) fn probe(&self) {
        self.probed.notify_one();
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
        let ended: Arc<Notify> = Arc::default();
        let serving = cairn_listener::serve(listener, LIMITS, |(kernel, _), slot| {
            let (own, ended): (Arc<Self>, Arc<Notify>) = (Arc::clone(&self), Arc::clone(&ended));
            async move {
                let _busy = slot.busy();
                Arc::clone(&own).carry(kernel).await;
                own.probe();
                ended.notify_one();
            }
        });
        let unused = async {
            self.aborted().await;
            // Each connection holds another reference, and so does the list of mounts until the volume is unstaged.
            while timeout(SILENCE_MAX, ended.notified()).await.is_ok() || Arc::strong_count(&self) > 1 {}
        };
        tokio::select! {
            () = serving => {}
            () = unused => {}
        }
    }

    async fn carry(self: Arc<Self>, mut kernel: TcpStream) {
        let _ = kernel.set_nodelay(true);
        let connected = tokio::select! {
            biased;
            () = self.aborted() => None,
            connected = self.route.connect() => connected.inspect_err(|Fenced| {
                tracing::warn!("{}: its unflushed data is dropped, and all I/O on it fails", self.route.fenced().message());
                self.abort();
            }).ok(),
        };
        let _ = match connected {
            Some((_, server)) => tokio::select! {
                () = self.aborted() => Ok(()),
                ended = tunnel::client(&mut kernel, server) => ended,
            },
            None => fail_all(&mut kernel).await,
        };
    }

    async fn renew(self: Arc<Self>, staging: PathBuf) {
        while !self.is_aborted() {
            let path: PathBuf = staging.clone();
            let _ = on_thread(move || Ok(nix::sys::statvfs::statvfs(&path)?)).await;
            let _ = timeout(RENEWAL, self.probed.notified()).await;
        }
    }
}

async fn fail_all(kernel: &mut TcpStream) -> io::Result<()> {
    let mut call = Record::default();
    loop {
        call.read(kernel).await?;
        kernel.write_all(&call.failure()).await?;
    }
}
