//! The engine's lifecycle: start, serve, drain, stop.

use std::collections::HashMap;
use std::future::Future;
use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use cairn_api::client::ClientId;
use cairn_api::control::control_server::ControlServer;
use cairn_api::ids::{DiskId, GroupId};
use cairn_core::event::Command as CoreCommand;
use cairn_tls::{Credentials, CredentialsError, private};
use tokio::net::{TcpListener, UnixListener};
use tokio::sync::{mpsc, oneshot};
use tokio::task::{JoinHandle, JoinSet};
use tonic::service::Routes;

use crate::access::Gate;
use crate::certificate;
use crate::config::Config;
use crate::control::takeover;
use crate::control::{ControlService, differences, scrub, verify};
use crate::disks::{DiskBackend, DiskSet, DiskState, DiskView, added, ask, gateway};
use crate::identity::{self, IdentityError};
use crate::listen::metrics;
use crate::listen::{control, data, iscsi, nbd};
use crate::meta::group::Meta;
use crate::meta::store::{Store, StoreError};
use crate::reconcile::{init, openings, sync};
use crate::state::DiskEvent;
use crate::state::channels::MESSAGE_BYTES_MAX;
use crate::state::nbd_tls::NbdTls;
use crate::state::{Addresses, Engine};
use crate::tasks::{SpawnBoxed as _, spawn_boxed};

/// How long a stopping engine waits for its Raft leaderships to be transferred.
const HAND_OVER_TIMEOUT: Duration = Duration::from_secs(5);
/// How long the disks' threads may take to end.
const STOP_TIMEOUT: Duration = Duration::from_secs(6);
/// How long a stopping engine waits for the catalogue to be flushed.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(1);

/// The pause between attempts to bind an address that this machine does not have yet.
const ADDRESS_PAUSE: Duration = Duration::from_millis(500);

/// The size limit of a request. The largest is the one that bootstraps a cluster of a thousand nodes.
const REQUEST_BYTES_MAX: usize = 16 << 20;

/// Why the engine could not start, or had to stop.
#[derive(Debug, thiserror::Error)]
#[allow(missing_docs, reason = "each message describes its case")]
pub enum DaemonError {
    #[error("cannot start the control plane's threads: {0}")]
    Runtime(std::io::Error),
    #[error("cannot listen on {address} for {what}: {source}")]
    Listen {
        address: SocketAddr,
        what: &'static str,
        source: std::io::Error,
    },
    #[error(transparent)]
    Nbd(#[from] nbd::NbdError),
    #[error("[tls] cannot be used: {0}")]
    Tls(#[from] CredentialsError),
    #[error(transparent)]
    Identity(#[from] IdentityError),
    #[error(transparent)]
    Store(#[from] StoreError),
    #[error("no disk can be used: {0}")]
    NoDisk(String),
    /// A task that the engine cannot run without has ended.
    #[error("{0}")]
    Fatal(String),
    #[error(transparent)]
    Config(#[from] crate::config::ConfigError),
}

/// The listeners, opened before anything else so that a taken port stops the engine before it touches a disk.
struct Listeners {
    control: TcpListener,
    data: TcpListener,
    nbd: Option<TcpListener>,
    iscsi: Option<TcpListener>,
    nbd_socket: Option<(UnixListener, PathBuf)>,
    control_socket: Option<(UnixListener, PathBuf)>,
    metrics: Option<TcpListener>,
    nbd_tls: NbdTls,
}

/// Binds a TCP listener. If the machine does not have the address yet, as is common during boot, it waits for it.
async fn bind(address: SocketAddr, what: &'static str) -> Result<TcpListener, DaemonError> {
    let mut is_told = false;
    loop {
        match TcpListener::bind(address).await {
            Err(error) if error.kind() == std::io::ErrorKind::AddrNotAvailable => {
                if !std::mem::replace(&mut is_told, true) {
                    tracing::warn!(%address, what, "this machine does not have the address to listen on: waiting for it");
                }
                tokio::time::sleep(ADDRESS_PAUSE).await;
            }
            result => return result.map_err(|source| DaemonError::Listen { address, what, source }),
        }
    }
}

async fn bind_optional(address: Option<SocketAddr>, what: &'static str) -> Result<Option<TcpListener>, DaemonError> {
    match address {
        Some(address) => bind(address, what).await.map(Some),
        None => Ok(None),
    }
}

fn bind_socket(path: Option<&PathBuf>) -> Result<Option<(UnixListener, PathBuf)>, DaemonError> {
    let bound = path.map(|path| nbd::bind_unix(path).map(|listener| (listener, path.clone())));
    Ok(bound.transpose()?)
}

impl Listeners {
    async fn open(config: &Config) -> Result<Self, DaemonError> {
        Ok(Self {
            control: bind(config.control.listen, "the control API").await?,
            data: bind(config.data.listen, "peers").await?,
            nbd: bind_optional(config.nbd.listen, "NBD").await?,
            iscsi: bind_optional(config.iscsi.listen, "iSCSI").await?,
            metrics: bind_optional(config.metrics, "metrics").await?,
            nbd_tls: NbdTls::load(config.nbd.tls.clone()).map_err(nbd::NbdError::from)?,
            nbd_socket: bind_socket(config.nbd.socket.as_ref())?,
            control_socket: bind_socket(config.control.socket.as_ref())?,
        })
    }

    /// The advertised addresses: each is the one in the listener's network, else the configured one, else the bound
    /// one.
    fn addresses(&self, config: &Config, replication: Option<IpAddr>, portal: Option<IpAddr>) -> Addresses {
        let told = |listener: Option<&TcpListener>, own: Option<IpAddr>, advertise: &Option<String>| {
            let bound = listener.and_then(|listener| listener.local_addr().ok());
            match (bound, own) {
                (Some(bound), Some(own)) => SocketAddr::new(own, bound.port()).to_string(),
                (Some(bound), None) if advertise.is_none() && config.host.is_none() => bound.to_string(),
                (Some(bound), None) => config.advertised(bound.port(), advertise.as_deref()),
                (None, _) => String::new(),
            }
        };
        Addresses {
            control: told(Some(&self.control), None, &config.control.advertise),
            data: told(Some(&self.data), replication, &config.data.advertise),
            nbd: told(self.nbd.as_ref(), None, &config.nbd.advertise),
            iscsi: told(self.iscsi.as_ref(), portal, &config.iscsi.advertise),
            nbd_socket: self
                .nbd_socket
                .as_ref()
                .map(|(_, path)| path.display().to_string())
                .unwrap_or_default(),
        }
    }
}

/// Waits for SIGTERM or SIGINT, and returns its name.
pub async fn signalled() -> &'static str {
    use tokio::signal::unix::{SignalKind, signal};
    let (Ok(mut terminate), Ok(mut interrupt)) = (signal(SignalKind::terminate()), signal(SignalKind::interrupt()))
    else {
        tracing::error!("signals cannot be received: the engine can only be killed");
        return std::future::pending().await;
    };
    tokio::select! {
        _ = terminate.recv() => "SIGTERM",
        _ = interrupt.recv() => "SIGINT",
    }
}

/// Keeps SIGHUP from ending the engine. The handler is installed by this call, and the returned future logs each
/// signal.
pub fn outlive_hangups() -> impl Future<Output = ()> {
    let hangups = tokio::signal::unix::signal(tokio::signal::unix::SignalKind::hangup());
    async {
        let Ok(mut hangups) = hangups else { return };
        while hangups.recv().await.is_some() {
            tracing::info!(
                "SIGHUP: the engine keeps running. Certificates and keys that have changed are reloaded automatically; for a changed configuration, restart it"
            );
        }
    }
}

/// Runs the engine until `stop` ends or something that it cannot do without fails.
pub async fn run(
    mut config: Config,
    backend: Arc<dyn DiskBackend>,
    stop: impl Future<Output = &'static str>,
) -> Result<(), DaemonError> {
    let _lock = identity::lock(&config.data_dir)?;
    restrict_files(&config);
    cairn_listener::descriptors::raise_limit();
    // Not every node is in the storage network, and a wrong prefix must stop no engine.
    let portal: Option<IpAddr> = config.portal_address().unwrap_or_else(|error| {
        tracing::warn!(%error, "this engine serves no iSCSI");
        config.iscsi.listen = None;
        None
    });
    let listeners = Listeners::open(&config).await?;
    let sockets = [&listeners.nbd_socket, &listeners.control_socket];
    let socket_paths: Vec<PathBuf> = sockets.into_iter().flatten().map(|(_, path)| path.clone()).collect();
    let (fatal_sender, mut fatal) = mpsc::channel(4);
    let addresses: Addresses = listeners.addresses(&config, config.replication_address()?, portal);
    let (engine, events) = assemble(config, backend, addresses, fatal_sender.clone())?;
    crate::peers::traffic::resume(&engine);
    let result = async {
        if let Err(error) = engine.start_disks() {
            tracing::error!(%error, "a disk is not claimed");
            engine.disks.fail_unclaimed(&error.to_string());
        }
        require_disk(&engine.disks)?;
        tracing::info!(
            name = engine.config.name, node = %engine.node(), control = engine.addresses.control,
            data = engine.addresses.data, cluster = ?engine.cluster().map(|cluster| cluster.to_string()),
            version = env!("CARGO_PKG_VERSION"), "the engine runs"
        );
        let (close, tasks) = spawn(&engine, listeners, events, fatal_sender);
        let reason = tokio::select! {
            signal = stop => {
                tracing::info!(signal, "stopping");
                Ok(())
            }
            () = engine.probation.disowned() => Err(DaemonError::Fatal(
                "the disks of this machine belong to a node with another name: start the engine again, as a new node".to_owned(),
            )),
            reason = fatal.recv() => Err(DaemonError::Fatal(reason.unwrap_or_else(|| "all tasks ended".to_owned()))),
        };
        engine.signals.begin_draining();
        drain(&engine.disks).await;
        let _ = close.send(());
        drop(tasks);
        reason
    }
    .await;
    finish(&engine).await;
    for path in socket_paths {
        // A socket file left behind would be found stale and replaced at the next start.
        let _ = std::fs::remove_file(path);
    }
    result
}

/// Closes the data directory and the catalogue, which has CHAP secrets and tenants' names, to other users. The
/// catalogue's directory is the engine's even if another user owns `data_dir`.
fn restrict_files(config: &Config) {
    for path in [config.data_dir.clone(), Engine::database_path(config)] {
        let restricted =
            std::fs::File::open(&path).and_then(|file| private::restrict(&file, private::GROUP_AND_OTHERS));
        if let Some(error) = restricted.err().filter(|_| path.exists()) {
            tracing::warn!(path = %path.display(), %error, "cannot close a directory to other users");
        }
    }
}

type Events = mpsc::UnboundedReceiver<DiskEvent>;

/// Reads what the data directory and the disks say, and puts the engine together.
fn assemble(
    config: Config,
    backend: Arc<dyn DiskBackend>,
    addresses: Addresses,
    fatal: mpsc::Sender<String>,
) -> Result<(Arc<Engine>, Events), DaemonError> {
    let disks = DiskSet::inspect(backend, &config.disks);
    added::open(&config.data_dir, config.disk_defaults, &disks).map_err(|source| IdentityError::File {
        path: config.data_dir.join("disks.toml"),
        source,
    })?;
    if config.disks.is_empty() && !disks.any_usable() {
        open_gateway(&config, &disks)?;
    }
    let labels: Vec<_> = disks
        .views()
        .into_iter()
        .filter_map(|view| Some((view.config.path.clone(), view.label?)))
        .collect();
    let stored = identity::load(&config.data_dir)?;
    let (identity, strangers) = identity::choose(stored, &labels)?;
    for stranger in &strangers {
        disks.fail(stranger.disk, &stranger.reason);
    }
    for view in disks.views() {
        if let DiskState::Failed(reason) = &view.state {
            tracing::error!(path = %view.config.path.display(), reason, "a disk cannot be used");
        }
    }
    require_disk(&disks)?;
    if stored != Some(identity) {
        identity::save(&config.data_dir, &identity)?;
    }
    if let Some(warning) = config.name_warning() {
        tracing::warn!("{warning}");
    }
    // A full filesystem must not keep volumes from being served.
    if let Err(error) = config.store_name() {
        tracing::warn!(%error, "cannot store the node's name");
    }
    certificate::renew_if_due(&config);
    let credentials = match &config.tls {
        Some(tls) => Some(Arc::new(Credentials::load(tls.paths.clone())?)),
        None => None,
    };
    let store = Store::open_or_renew(&Engine::database_path(&config))?;
    let meta = Meta::start(store, move |error| {
        // The channel is full only if the engine is ending for other reasons.
        let _ = fatal.try_send(error.to_string());
    })
    .map_err(DaemonError::Runtime)?;
    if is_gateway_member(&config, &disks, &meta) {
        open_gateway(&config, &disks)?;
    }
    let (sender, events) = mpsc::unbounded_channel();
    let engine = Arc::new(Engine::new(
        config,
        credentials,
        addresses,
        identity,
        disks,
        meta,
        sender,
    ));
    crate::peers::oldest_release::guard_commits(&engine);
    Ok((engine, events))
}

/// Gives a diskless engine a small file, on which a core runs as the gateway to other nodes' volumes.
fn open_gateway(config: &Config, disks: &DiskSet) -> Result<(), DaemonError> {
    gateway::open(&config.data_dir, config.disk_defaults, disks).map_err(|error| DaemonError::NoDisk(error.to_string()))
}

/// Whether an engine that has disks must still open its gateway file. A cluster that began without disks has its meta
/// group there. Without a catalogue, the answer is yes to be safe.
fn is_gateway_member(config: &Config, disks: &DiskSet, meta: &Meta) -> bool {
    let path = gateway::path(&config.data_dir);
    if !path.exists() || disks.views().iter().any(DiskView::is_gateway) {
        return false;
    }
    let disk = disks.backend().peek(&path).ok().flatten().map(|label| label.disk);
    let view = meta.view();
    view.cluster.as_ref().is_none_or(|cluster| {
        let coming = cluster
            .member_changes
            .moves
            .iter()
            .map(|replica_move| &replica_move.joining);
        cluster
            .members
            .iter()
            .chain(coming)
            .any(|member| Some(member.disk) == disk)
    })
}

/// Fails if no disk is usable, since such an engine could only mislead its clients.
fn require_disk(disks: &DiskSet) -> Result<(), DaemonError> {
    if disks.any_usable() {
        return Ok(());
    }
    let reasons: Vec<String> = disks
        .views()
        .iter()
        .map(|view| format!("{}: {}", view.config.path.display(), view.state.describe()))
        .collect();
    Err(DaemonError::NoDisk(reasons.join("; ")))
}

/// Starts the listeners and background tasks. The returned sender closes the control API, which stays open while the
/// engine drains.
fn spawn(
    engine: &Arc<Engine>,
    listeners: Listeners,
    events: Events,
    fatal: mpsc::Sender<String>,
) -> (oneshot::Sender<()>, JoinSet<()>) {
    let mut tasks = JoinSet::new();
    let (close, closed) = oneshot::channel::<()>();
    tasks.spawn_boxed(follow_disks(Arc::clone(engine), events, fatal.clone()));
    tasks.spawn_boxed(data::serve(Arc::clone(engine), listeners.data));
    tasks.spawn_boxed(certificate::keep_renewing(Arc::clone(engine)));
    let keeping = Arc::clone(engine);
    tasks.spawn_boxed(async move {
        tokio::join!(
            keeping.keys.keep_tokens(),
            keeping.keys.keep_checking(|| keeping.meta.view())
        );
    });
    let tcp: Option<(TcpListener, NbdTls)> = listeners.nbd.map(|listener| (listener, listeners.nbd_tls));
    let tunnels = nbd::spawn(engine, &mut tasks, tcp, listeners.nbd_socket);
    let forwarded = iscsi::spawn(engine, &mut tasks, listeners.iscsi);
    if let Some(listener) = listeners.metrics {
        tasks.spawn_boxed(metrics::serve(Arc::clone(engine), listener));
    }
    let service = ControlServer::new(ControlService::new(Arc::clone(engine), tunnels, forwarded))
        .max_decoding_message_size(REQUEST_BYTES_MAX)
        .max_encoding_message_size(MESSAGE_BYTES_MAX);
    let routes = Routes::new(Gate::new(service, engine.audit.clone(), REQUEST_BYTES_MAX));
    if let Some((listener, _)) = listeners.control_socket {
        // This server needs no graceful shutdown, since its clients are local. It ends with the process.
        let served = control::serve_socket(listener, routes.clone());
        let fatal = fatal.clone();
        tasks.spawn_boxed(async move {
            if let Err(error) = served.await {
                let _ = fatal.send(format!("the control API's socket ended: {error}")).await;
            }
        });
    }
    let listener: TcpListener = listeners.control;
    let reconciling = spawn_boxed(sync::run(Arc::clone(engine)));
    let watched = Arc::clone(engine);
    tasks.spawn_boxed(async move {
        let end = async {
            // An error means that the sender was dropped, which also asks for the shutdown.
            let _ = closed.await;
        };
        let problem = tokio::select! {
            result = control::serve_tcp(Arc::clone(&watched), listener, routes, end) => match result {
                Ok(()) => return,
                Err(error) => format!("the control API ended: {error}"),
            },
            result = reconciling => match result {
                Ok(()) if watched.signals.is_draining() => return,
                Ok(()) => "the reconciling task ended".to_owned(),
                Err(error) => format!("the reconciling task failed: {error}"),
            },
        };
        let _ = fatal.send(problem).await;
    });
    (close, tasks)
}

/// Handles the events that the disks' threads report.
async fn follow_disks(engine: Arc<Engine>, mut events: Events, fatal: mpsc::Sender<String>) {
    let mut takeovers: HashMap<(GroupId, ClientId), JoinHandle<Option<()>>> = HashMap::new();
    let mut reports: HashMap<GroupId, JoinHandle<()>> = HashMap::new();
    while let Some(event) = events.recv().await {
        match event {
            DiskEvent::WantsTakeover(disk, group, client) => {
                let engine = Arc::clone(&engine);
                let answer = async move { takeover::answer_gateway(&engine, disk, group, client).await };
                takeovers.retain(|_, task| !task.is_finished());
                takeovers.entry((group, client)).or_insert_with(|| spawn_boxed(answer));
            }
            DiskEvent::ReplicasDiffer(group, by, difference) => {
                let engine = Arc::clone(&engine);
                let report = async move { differences::report(&engine, group, by, &difference).await };
                reports.retain(|_, task| !task.is_finished());
                reports.entry(group).or_insert_with(|| spawn_boxed(report));
            }
            DiskEvent::Scrubbed(disk) => verify::follow_scrub(&engine, disk),
            DiskEvent::AsksToOpen(disk, incarnation) => {
                let engine = Arc::clone(&engine);
                spawn_boxed(async move {
                    if let Err(error) = openings::open(&engine, disk, incarnation).await {
                        engine.report_failure(disk, error.to_string());
                    }
                });
            }
            DiskEvent::Recovered(disk, summary) => {
                engine.disks.recovered(disk, &summary.groups);
                engine.signals.announce_disk();
                let told = Arc::clone(&engine);
                spawn_boxed(async move { openings::opened(&told, disk, summary.incarnation).await });
                tracing::info!(
                    %disk, groups = summary.groups.len(), frames = summary.frames, entries = summary.entries,
                    segments = summary.segments, torn_tail = summary.torn_tail, rows = %summary.rows, "the disk serves"
                );
                if summary.groups.contains(&GroupId::META)
                    && let Some(thread) = engine.disks.thread_of(disk)
                    && let Err(error) = init::attach_meta_group(&engine, disk, &thread).await
                {
                    tracing::error!(%disk, %error, "the meta group's replica cannot be used");
                }
                engine.signals.wake();
            }
            DiskEvent::MetaLeader { disk, leader, is_local } => {
                let member = leader.and_then(|replica| engine.meta.member(replica));
                tracing::info!(
                    leader = member.as_ref().map(|member| engine.meta.view().node_name(member.node)),
                    is_local,
                    "the meta group's leader"
                );
                engine.meta.note_leader(disk, leader, is_local);
            }
            DiskEvent::Failed(disk, reason) => fail_disk(&engine, disk, &reason, &fatal).await,
        }
    }
}

/// Marks a disk as failed. An engine without usable disks exits, since a restart may reopen them. That is useless if
/// the disk failed while it was being opened, so an engine without configured disks then continues on its gateway file,
/// and a disk can be added.
async fn fail_disk(engine: &Arc<Engine>, disk: DiskId, reason: &str, fatal: &mpsc::Sender<String>) {
    tracing::error!(%disk, reason, "the disk failed");
    let was_opening = |region: &DiskView| !region.is_gateway() && region.state == DiskState::Recovering;
    let needs_gateway: bool = engine.config.disks.is_empty() && engine.disks.regions_of(disk).iter().any(was_opening);
    engine.disks.fail(disk, reason);
    for region in engine.disks.regions_of(disk).iter().filter_map(DiskView::id) {
        engine.metrics.disk_failed(region);
        engine.meta.detach(region);
    }
    if needs_gateway && !engine.disks.any_usable() {
        let open = || gateway::open(&engine.config.data_dir, engine.config.disk_defaults, &engine.disks);
        if let Err(error) = tokio::task::block_in_place(|| open().and_then(|()| engine.start_disks())) {
            tracing::error!(%error, "the gateway file cannot be used");
        }
    }
    if let Err(error) = require_disk(&engine.disks) {
        let _ = fatal.send(error.to_string()).await;
    }
}

/// Transfers all Raft leaderships, so that clients see a short pause instead of an election, and prepares the disks for
/// the next start.
async fn drain(disks: &DiskSet) {
    let asked: Vec<_> = disks
        .serving()
        .into_iter()
        .map(|(disk, thread)| {
            spawn_boxed(async move {
                let handing = ask(&thread, CoreCommand::HandOver, HAND_OVER_TIMEOUT);
                if let (Err(error), ()) = tokio::join!(handing, scrub::before_stop(&thread)) {
                    tracing::warn!(%disk, %error, "leaderships were not all handed over");
                }
            })
        })
        .collect();
    for task in asked {
        let _ = task.await;
    }
}

/// Stops the disks' threads and flushes the catalogue. Neither is needed for safety: whatever was acknowledged is in the log.
async fn finish(engine: &Arc<Engine>) {
    let threads = engine.disks.threads();
    for (_, thread) in &threads {
        thread.stop();
    }
    let joined = tokio::task::spawn_blocking(move || threads.iter().for_each(|(_, thread)| thread.join()));
    if tokio::time::timeout(STOP_TIMEOUT, joined).await.is_err() {
        tracing::warn!("the disks' threads did not end in time");
    }
    if tokio::time::timeout(FLUSH_TIMEOUT, engine.meta.stop()).await.is_err() {
        tracing::warn!("the catalogue was not flushed in time; it is brought up from the log at the next start");
    }
    crate::peers::traffic::save(engine).await;
    tracing::info!("stopped");
}
