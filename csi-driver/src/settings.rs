//! Command-line arguments of the CSI driver's modes.

use std::net::SocketAddr;
use std::path::PathBuf;

use clap::{Args, Parser, Subcommand};

use crate::kind::Kind;

/// Cairn's CSI driver, which provides volumes to pods.
#[derive(Debug, Parser)]
#[command(name = "cairn-csi", version, disable_help_subcommand = true)]
pub(crate) struct Arguments {
    #[command(subcommand)]
    pub(crate) mode: Mode,
}

#[derive(Debug, Subcommand)]
pub(crate) enum Mode {
    /// Run the controller plugin, which creates, expands and deletes volumes for the CSI sidecars.
    Controller(Controller),
    /// Run the node plugin, which attaches and mounts volumes on each node.
    Node(Node),
    /// Run the keeper of one attached volume. The node plugin starts it automatically.
    #[command(hide = true)]
    Keep {
        /// The volume's directory.
        dir: PathBuf,
    },
}

#[derive(Debug, Args)]
pub(crate) struct Controller {
    /// The CSI socket that the sidecars connect to.
    #[arg(long, default_value = "/csi/csi.sock", value_name = "PATH")]
    pub(crate) endpoint: PathBuf,
    /// Engine addresses, tried in order: HOST:PORT or unix:PATH.
    #[arg(
        long = "engine",
        env = "CAIRN_ENGINE",
        value_delimiter = ',',
        default_value = "cairn-engines:7400"
    )]
    pub(crate) engines: Vec<String>,
    /// The directory with certificate.pem, key.pem and authority.pem, for engines that require client certificates.
    #[arg(long, env = "CAIRN_IDENTITY", value_name = "DIR")]
    pub(crate) identity: Option<PathBuf>,
    /// The directory with one file per backup target, as written by `cairn backup target add`.
    #[arg(
        long,
        env = "CAIRN_BACKUP_TARGETS",
        default_value = "/etc/cairn-backup-targets",
        value_name = "DIR"
    )]
    pub(crate) backup_targets: PathBuf,
    /// Maximum number of attached volumes per node; 0 for no limit.
    #[arg(long, env = "CAIRN_VOLUMES_MAX", default_value_t = 0, value_name = "COUNT")]
    pub(crate) volumes_max: u32,
    /// Listen address for /healthz, /readyz and /metrics.
    #[arg(long, default_value = "[::]:7410", value_name = "ADDRESS")]
    pub(crate) health: SocketAddr,
}

#[derive(Debug, Args)]
pub(crate) struct Node {
    /// This node's name in Kubernetes.
    #[arg(long, env = "CAIRN_NODE_NAME")]
    pub(crate) name: String,
    /// The kubelet's root directory. k0s and microk8s use a different one.
    #[arg(long, default_value = "/var/lib/kubelet", value_name = "DIR")]
    pub(crate) kubelet_dir: PathBuf,
    /// This node's engine: unix:PATH, or an address and a port.
    #[arg(
        long = "engine",
        env = "CAIRN_ENGINE",
        value_delimiter = ',',
        default_value = "unix:/run/cairn/control.sock"
    )]
    pub(crate) engines: Vec<String>,
    /// The NBD socket of this node's engine.
    #[arg(long, default_value = "/run/cairn/nbd.sock", value_name = "PATH")]
    pub(crate) nbd_socket: PathBuf,
    /// Allow CSI ephemeral inline volumes, which are deleted with their pod. Quotas do not count them.
    #[arg(long)]
    pub(crate) inline_volumes: bool,
    /// Maximum number of volumes attached to this node; 0 for no limit.
    #[arg(long, env = "CAIRN_VOLUMES_MAX", default_value_t = 0, value_name = "COUNT")]
    pub(crate) volumes_max: u32,
    /// Interval between trims of each mounted filesystem; 0 disables trimming.
    #[arg(
        long,
        env = "CAIRN_TRIM_INTERVAL_S",
        default_value_t = 86_400,
        value_name = "SECONDS"
    )]
    pub(crate) trim_interval_s: u32,
    /// The block device type: the kernel's NBD client, ublk or FUSE. The default is the best that the kernel supports.
    #[arg(long, value_enum)]
    pub(crate) device: Option<Kind>,
    /// Listen address for /healthz, /readyz and /metrics.
    #[arg(long, default_value = "[::]:7411", value_name = "ADDRESS")]
    pub(crate) health: SocketAddr,
}
