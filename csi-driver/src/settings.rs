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
    /// Fail all I/O of this node on a shared filesystem that has no server, so that its pods can end. Unflushed data is lost.
    Abort {
        /// The volume's name.
        volume: String,
        /// The kubelet's root directory.
        #[arg(
            long,
            env = "CAIRN_KUBELET_DIR",
            default_value = "/var/lib/kubelet",
            value_name = "DIR"
        )]
        kubelet_dir: PathBuf,
    },
    /// Run the keeper, the process that serves one attached volume's block device. The node plugin starts it
    /// automatically.
    #[command(hide = true)]
    Keep {
        /// The volume's directory.
        dir: PathBuf,
    },
    /// Freeze one filesystem for a snapshot. The node plugin starts it automatically.
    #[command(hide = true)]
    Freeze {
        /// The volume's directory.
        dir: PathBuf,
        /// Its mount point.
        mount: PathBuf,
        /// Its block device.
        device: PathBuf,
    },
    /// Write a shared filesystem's unflushed data to its file server. The node plugin starts it automatically.
    #[command(hide = true)]
    Flush {
        /// Its mount point.
        mount: PathBuf,
    },
    /// Become the NFS server of one shared filesystem. The node plugin starts it automatically.
    #[command(hide = true)]
    FileServer(FileServer),
    /// Keep NFS mounts working while no node plugin runs. The node plugin starts it automatically.
    #[command(hide = true)]
    StandIn(Node),
}

#[derive(Debug, Args)]
pub(crate) struct FileServer {
    /// NFS-Ganesha's root directory.
    pub(crate) ganesha: PathBuf,
    /// An empty directory.
    pub(crate) scratch: PathBuf,
    /// Where the volume is mounted.
    pub(crate) volume: PathBuf,
    /// A number that is higher at each start.
    pub(crate) epoch: u64,
}

#[derive(Debug, Args)]
pub(crate) struct Sharing {
    /// Mount and serve ReadWriteMany filesystems over NFS. Needs the host's network.
    #[arg(long)]
    pub(crate) shared_filesystems: bool,
    /// Listen address for other node plugins. All nodes use the same port.
    #[arg(long, default_value = "[::]:7413", value_name = "ADDRESS")]
    pub(crate) share_listen: SocketAddr,
    /// The address of a node's plugin, if it is not on its engine's host.
    #[arg(long, hide = true, value_name = "NODE=ADDRESS")]
    pub(crate) share_peer: Vec<String>,
    /// The directory with this node's engine certificate.
    #[arg(long, default_value = "/var/lib/cairn/certificates", value_name = "DIR")]
    pub(crate) certificates: PathBuf,
    /// The root directory of NFS-Ganesha and its libraries.
    #[arg(long, default_value = "/opt/ganesha", value_name = "DIR")]
    pub(crate) ganesha: PathBuf,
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
    /// Create ReadWriteMany filesystems. The node plugins need the same flag.
    #[arg(long)]
    pub(crate) shared_filesystems: bool,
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
    /// Allow CSI ephemeral inline volumes, which are deleted with their pod. Only a StorageQuota counts them.
    #[arg(long)]
    pub(crate) inline_volumes: bool,
    /// Report the node's zone as topology, so that allowedTopologies can name zones. Every node then needs one.
    #[arg(long)]
    pub(crate) zone_topology: bool,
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
    /// Do not freeze filesystems for snapshots and backups.
    #[arg(long, env = "CAIRN_NO_FREEZE")]
    pub(crate) no_freeze: bool,
    /// The block device type: the kernel's NBD client, ublk or FUSE. The default is the best that the kernel supports.
    #[arg(long, value_enum)]
    pub(crate) device: Option<Kind>,
    #[command(flatten)]
    pub(crate) sharing: Sharing,
    /// Listen address for /healthz, /readyz and /metrics.
    #[arg(long, default_value = "[::]:7411", value_name = "ADDRESS")]
    pub(crate) health: SocketAddr,
}
