//! What the program is told.

use std::net::SocketAddr;
use std::path::PathBuf;

use clap::{Args, Parser, Subcommand};

use crate::kind::Kind;

/// Volumes for pods: the CSI driver of Cairn.
#[derive(Debug, Parser)]
#[command(name = "cairn-csi", version, disable_help_subcommand = true)]
pub(crate) struct Arguments {
    #[command(subcommand)]
    pub(crate) mode: Mode,
}

#[derive(Debug, Subcommand)]
pub(crate) enum Mode {
    /// Make, grow and delete volumes: beside Kubernetes' sidecars.
    Controller(Controller),
    /// Attach and mount volumes: on every node.
    Node(Node),
    /// Keep a volume attached. The node's driver starts this itself.
    #[command(hide = true)]
    Keep {
        /// The volume's folder.
        dir: PathBuf,
    },
}

#[derive(Debug, Args)]
pub(crate) struct Controller {
    /// The socket on which the sidecars ask.
    #[arg(long, default_value = "/csi/csi.sock", value_name = "PATH")]
    pub(crate) endpoint: PathBuf,
    /// Engines, asked in turn: HOST:PORT or unix:PATH.
    #[arg(
        long = "engine",
        env = "CAIRN_ENGINE",
        value_delimiter = ',',
        default_value = "cairn-engines:7400"
    )]
    pub(crate) engines: Vec<String>,
    /// The folder with certificate.pem, key.pem and authority.pem, for engines that require client certificates.
    #[arg(long, env = "CAIRN_IDENTITY", value_name = "DIR")]
    pub(crate) identity: Option<PathBuf>,
    /// The folder with a file for each backup target, as `cairn backup target add` writes them.
    #[arg(
        long,
        env = "CAIRN_BACKUP_TARGETS",
        default_value = "/etc/cairn-backup-targets",
        value_name = "DIR"
    )]
    pub(crate) backup_targets: PathBuf,
    /// How many volumes a node may have at a time; any number if 0.
    #[arg(long, env = "CAIRN_VOLUMES_MAX", default_value_t = 0, value_name = "COUNT")]
    pub(crate) volumes_max: u32,
    /// Where /healthz, /readyz and /metrics are.
    #[arg(long, default_value = "[::]:7410", value_name = "ADDRESS")]
    pub(crate) health: SocketAddr,
}

#[derive(Debug, Args)]
pub(crate) struct Node {
    /// This node's name in Kubernetes.
    #[arg(long, env = "CAIRN_NODE_NAME")]
    pub(crate) name: String,
    /// The kubelet's folder. Another one in k0s and microk8s.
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
    /// The socket on which this node's engine takes NBD connections.
    #[arg(long, default_value = "/run/cairn/nbd.sock", value_name = "PATH")]
    pub(crate) nbd_socket: PathBuf,
    /// Let pods have volumes that their own specification describes, and that end with them. No quota counts them.
    #[arg(long)]
    pub(crate) inline_volumes: bool,
    /// How many volumes this node may have at a time; any number if 0.
    #[arg(long, env = "CAIRN_VOLUMES_MAX", default_value_t = 0, value_name = "COUNT")]
    pub(crate) volumes_max: u32,
    /// How often each mounted filesystem is trimmed; never if 0.
    #[arg(
        long,
        env = "CAIRN_TRIM_INTERVAL_S",
        default_value_t = 86_400,
        value_name = "SECONDS"
    )]
    pub(crate) trim_interval_s: u32,
    /// What makes volumes devices: the kernel's NBD client, ublk or FUSE. The best that the kernel has if not set.
    #[arg(long, value_enum)]
    pub(crate) device: Option<Kind>,
    /// Where /healthz, /readyz and /metrics are.
    #[arg(long, default_value = "[::]:7411", value_name = "ADDRESS")]
    pub(crate) health: SocketAddr,
}
