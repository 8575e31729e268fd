//! `cairn-csi`: the Container Storage Interface (CSI) driver, which provides volumes to pods.
//!
//! | mode | runs | what it does |
//! |---|---|---|
//! | `controller` | beside the CSI sidecars | creates, expands, fences and deletes volumes ([`controller`]) |
//! | `node` | beside the kubelet | attaches and mounts them ([`node`]) |
//! | `keep` | started by `node` | keeps one volume's block device open ([`keeper`]) |
//! | `freeze` | started by `node` | freezes a filesystem for one snapshot ([`freezer`]) |
//! | `file-server` | started by `node` | becomes a shared filesystem's NFS server ([`node::share`]) |
//! | `stand-in` | started by `node` | keeps NFS mounts working between two node plugins ([`node::share::stand_in`]) |
#![forbid(unsafe_code)]

mod attach;
mod btrfs;
mod capability;
mod compat;
mod controller;
mod crash;
mod device;
mod device_nodes;
mod engine;
mod errors;
mod freezer;
mod health;
mod identity;
mod keeper;
mod kernel_modules;
mod kind;
mod kubelet;
mod log_file;
mod loops;
mod metrics;
mod mounts;
mod names;
mod node;
mod openers;
mod programs;
mod protocol;
mod read_ahead;
mod recovery_point;
mod registration;
mod sector;
mod settings;
mod topology;
mod volume_health;

use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result, anyhow, bail};
use cairn_api::client::FILE_SERVER_PREFIX;
use cairn_listener::{BURST_MAX, Limits, descriptors, grpc};
use cairn_telemetry::{LineFormat, LogQueue, Logging, filter_from_env, to_stderr};
use cairn_tls::{Credentials, Paths};
use clap::Parser;
use nix::sys::signal::{SigSet, Signal};
use tokio::net::{UnixListener, UnixStream};
use tokio::signal::unix::{SignalKind, signal};
use tonic::service::Routes;
use tonic::transport::Server;

use device::Devices;
use engine::Engines;
use identity::IdentityService;
use kind::Kind;
use metrics::Calls;
use node::NodeService;
use node::share::Shares;
use protocol::csi::controller_server::ControllerServer;
use protocol::csi::group_controller_server::GroupControllerServer;
use protocol::csi::identity_server::IdentityServer;
use protocol::csi::node_server::NodeServer;
use protocol::csi::snapshot_metadata_server::SnapshotMetadataServer;
use settings::{Arguments, Mode};

/// How long unavailable engines are retried. It is shorter than the sidecars' timeouts of 10 s and more, so that users
/// are told a reason.
const TIMEOUT: Duration = Duration::from_secs(6);

/// The kubelet connects for each call. A sidecar calls at once, and exits if its connection is ever closed.
const LIMITS: Limits = Limits::handshakes("csi", BURST_MAX, Duration::from_secs(60)).with_proven(4096);

/// Blocks SIGHUP, which must not kill a keeper. It conventionally asks for a reload, but files are reloaded
/// automatically.
fn outlive_hangups() {
    let mut hangup = SigSet::empty();
    hangup.add(Signal::SIGHUP);
    // Threads inherit the signal mask. Programs that this one starts do not.
    if let Err(error) = hangup.thread_block() {
        eprintln!("SIGHUP ends this program: {error}");
    }
}

fn main() -> ExitCode {
    cairn_tls::private::forbid_core_dumps();
    outlive_hangups();
    let mode = Arguments::parse().mode;
    // Only the plugins queue their log and export traces. Both take threads, which a keeper must not have yet. No helper writes to the
    // container's pipes, and none serves CSI calls.
    let is_plugin: bool = matches!(mode, Mode::Controller(_) | Mode::Node(_));
    let _log: Option<LogQueue> = is_plugin.then(LogQueue::start);
    let mut logging = Logging::new(LineFormat::TextWithModule);
    logging.service = is_plugin.then_some("cairn-csi");
    if matches!(mode, Mode::Keep { .. } | Mode::StandIn(_)) {
        logging.before_line = log_file::bound;
    }
    let _traces = logging.start(filter_from_env());
    let result = match mode {
        Mode::Controller(settings) => run(run_controller(settings)),
        Mode::Node(settings) => run(run_node(settings)),
        Mode::Abort { volume, kubelet_dir } => node::share::abort(&kubelet::plugin_dir(&kubelet_dir), &volume),
        // A keeper starts without a runtime, because it must leave the container before it has threads.
        Mode::Keep { dir } => keeper::run(&dir),
        Mode::Freeze { dir, mount, device } => freezer::run(&dir, mount, &device),
        Mode::Flush { mount } => node::share::flush(&mount).context("cannot flush"),
        Mode::StandIn(settings) => node::share::stand_in::run(&settings),
        Mode::FileServer(settings) => node::share::ganesha::exec(&settings).context("cannot start NFS-Ganesha"),
    };
    match result {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            // Kubernetes shows a container's last line in `kubectl describe`.
            to_stderr(&format!("error: {error:#}"));
            ExitCode::FAILURE
        }
    }
}

fn run(work: impl Future<Output = Result<()>>) -> Result<()> {
    descriptors::raise_limit();
    tokio::runtime::Builder::new_multi_thread()
        .enable_all()
        .build()?
        .block_on(work)
}

async fn run_controller(settings: settings::Controller) -> Result<()> {
    let credentials = settings
        .identity
        .as_deref()
        .map(|dir| Credentials::load(Paths::in_folder(dir)));
    let engines = Engines::new(&settings.engines, TIMEOUT).known_by(credentials.transpose()?);
    tracing::info!(engines = ?engines.addresses(), "controller");
    let controller = controller::ControllerService::new(
        engines.clone(),
        settings.volumes_max,
        settings.backup_targets,
        settings.shared_filesystems,
    );
    let calls = Calls::default();
    let routes = Routes::new(calls.of(IdentityServer::new(IdentityService::new(&engines))))
        .add_service(calls.of(GroupControllerServer::new(controller.clone())))
        .add_service(calls.of(SnapshotMetadataServer::new(controller.clone())))
        .add_service(calls.of(ControllerServer::new(controller)));
    tokio::select! {
        served = serve(&settings.endpoint, routes) => served,
        served = health::serve(settings.health, engines.without_retries(), calls) => served,
    }
}

fn require_host_pid() -> Result<()> {
    if std::process::id() == 1 {
        bail!(
            "the pod lacks `hostPID: true`: without it, stopping this pod would disconnect the volumes of all pods on this node"
        );
    }
    Ok(())
}

async fn run_node(settings: settings::Node) -> Result<()> {
    kubelet::check(&settings.kubelet_dir).map_err(|reason| anyhow!(reason))?;
    let kind = Kind::choose(settings.device).map_err(|reason| anyhow!(reason))?;
    require_host_pid()?;
    tracing::info!(node = %settings.name, devices = %kind, engines = ?settings.engines, "node");
    if let Err(error) = std::fs::write(cairn_api::volume_device::file(&settings.nbd_socket), kind.to_string()) {
        tracing::warn!(%error, "the engine cannot be told the kind of block device");
    }
    let engines = Engines::new(&settings.engines, TIMEOUT);
    let dir = kubelet::plugin_dir(&settings.kubelet_dir);
    // Only root may enter the directory: its sockets accept any call, and inline and shared volumes are mounted below
    // it.
    cairn_tls::private::directory(&dir).with_context(|| format!("cannot restrict {}", dir.display()))?;
    let devices = |dir: &Path, client: &str| {
        Devices::new(
            dir.join("volumes"),
            engines.clone(),
            settings.nbd_socket.clone(),
            client,
            kind,
        )
        .with_context(|| format!("cannot keep volumes below {}", dir.display()))
    };
    let mut services: Vec<NodeService> = Vec::new();
    let mut service = |dir: &Path, devices: Devices| {
        let node: NodeService = NodeService::new(
            &settings.name,
            settings.kubelet_dir.clone(),
            engines.clone(),
            devices,
            dir.join("inline"),
            settings.inline_volumes,
        );
        node.start_housekeeping(Duration::from_secs(settings.trim_interval_s.into()));
        services.push(node.clone());
        node
    };
    let shares: Option<Arc<Shares>> = if settings.sharing.shared_filesystems {
        let dir: PathBuf = dir.join(node::share::DIR);
        let served: Devices = devices(&dir, &format!("{FILE_SERVER_PREFIX}{}", settings.name))?;
        let backing: NodeService = service(&dir, served.without_waiting());
        Some(Shares::start(dir, settings.sharing, backing).await?)
    } else {
        None
    };
    let node: NodeService = service(&dir, devices(&dir, &settings.name)?)
        .with_volumes_max(settings.volumes_max)
        .with_zone(settings.zone_topology)
        .with_shares(shares.clone());
    if !settings.no_freeze {
        node::freeze::serve(&settings.nbd_socket, services);
    }
    let endpoint = dir.join("csi.sock");
    let calls = Calls::default();
    let routes = Routes::new(calls.of(IdentityServer::new(IdentityService::new(&engines))))
        .add_service(calls.of(NodeServer::new(node)));
    let registration_socket = kubelet::registration_socket(&settings.kubelet_dir);
    let served: Result<()> = tokio::select! {
        served = serve(&endpoint, routes) => served,
        served = registration::serve(&registration_socket, &endpoint) => served,
        served = health::serve(settings.health, engines.without_retries(), calls) => served,
    };
    if let Some(shares) = shares {
        shares.close().await;
    }
    served
}

/// Serves gRPC on a Unix socket until SIGTERM.
async fn serve(socket: &Path, routes: Routes) -> Result<()> {
    kubelet::prepare_socket_path(socket)
        .with_context(|| format!("cannot prepare the socket path {}", socket.display()))?;
    let listener = UnixListener::bind(socket).with_context(|| format!("cannot listen on {}", socket.display()))?;
    let mut terminate = signal(SignalKind::terminate())?;
    let ended = async move {
        terminate.recv().await;
    };
    let greet = |stream: UnixStream| std::future::ready(Some(stream));
    grpc::serve(Server::builder(), routes, listener, LIMITS, greet, ended).await?;
    // The kubelet should not find a socket on which nothing listens.
    let _ = std::fs::remove_file(socket);
    Ok(())
}
