//! Arguments of `cairn copy`.

use std::path::PathBuf;
use std::time::Duration;

use cairn_backup::check_name;
use clap::{Args, Subcommand};

use super::values::parse_period;

/// A subcommand, or the two paths that the pod of `cairn migrate` copies and verifies.
#[derive(Args, Debug)]
#[command(arg_required_else_help = true)]
pub struct CopyArgs {
    /// The subcommand.
    #[command(subcommand)]
    pub command: Option<CopyCommand>,
    /// A directory or a device.
    #[arg(hide = true, value_parser = parse_file, requires = "target")]
    pub source: Option<PathBuf>,
    /// The destination, whose content is replaced.
    #[arg(hide = true)]
    pub target: Option<PathBuf>,
    /// Print the sector sizes of both as JSON, and copy nothing.
    #[arg(hide = true, long, requires = "source")]
    pub sector_sizes: bool,
    /// Print as JSON whether the source is on an encrypting device, and copy nothing.
    #[arg(hide = true, long, requires = "source", conflicts_with = "sector_sizes")]
    pub is_encrypted: bool,
    /// Print as JSON whether this process can see `trusted.*` attributes, and copy nothing.
    #[arg(hide = true, long, requires = "source", conflicts_with_all = ["sector_sizes", "is_encrypted"])]
    pub sees_trusted_attributes: bool,
    /// Drop inode flags instead of refusing them.
    #[arg(hide = true, long, requires = "source")]
    pub ignore_inode_flags: bool,
    /// Drop `system.*` attributes instead of refusing them.
    #[arg(hide = true, long, requires = "source")]
    pub ignore_system_attributes: bool,
}

/// Accepts only an existing file or a path with a slash, so that a mistyped subcommand is not taken for a path.
fn parse_file(text: &str) -> Result<PathBuf, &'static str> {
    Some(PathBuf::from(text))
        .filter(|path| text.contains('/') || path.exists())
        .ok_or("there is no such subcommand")
}

/// The `TARGET/NAME` argument that identifies a copy (a replication group).
#[derive(Clone, Debug)]
pub struct CopyPath {
    /// The backup target.
    pub target: String,
    /// The copy.
    pub name: String,
}

fn parse_path(text: &str) -> Result<CopyPath, String> {
    let (target, name): (&str, &str) = text.split_once('/').ok_or("write TARGET/NAME, such as vault/shop")?;
    check_name("target", target)
        .and(check_name("copy", name))
        .map_err(|error| error.to_string())?;
    Ok(CopyPath {
        target: target.to_owned(),
        name: name.to_owned(),
    })
}

/// `cairn copy …`
#[derive(Subcommand, Debug)]
pub enum CopyCommand {
    /// Create a copy (asynchronous replication) of up to 64 volumes, with this cluster as its primary
    ///
    /// A name in use is a conflict (exit code 4).
    #[command(after_help = "Examples:
  cairn copy create vault/shop data wal")]
    Create {
        /// The copy's name, volumes and timing.
        #[command(flatten)]
        settings: CopySettingsArgs,
        /// Succeed if this cluster is already the primary of a copy with the same name, volumes, interval and fencing
        /// timeout
        #[arg(long)]
        keep_existing: bool,
    },
    /// Change a copy's volumes, interval or fencing timeout, on the primary
    #[command(after_help = "Examples:
  cairn copy set vault/shop --fence-after 5m
  cairn copy set vault/shop --add logs --remove wal")]
    Set {
        /// The copy's name, and its new volumes and timing.
        #[command(flatten)]
        settings: CopySettingsArgs,
        /// Add this volume to the copy; can be repeated
        #[arg(long, value_name = "VOLUME")]
        add: Vec<String>,
        /// Stop replicating this volume, which stays in both clusters; can be repeated
        #[arg(long, value_name = "VOLUME")]
        remove: Vec<String>,
    },
    /// Send rounds (sync cycles) as the primary, or apply them as a standby, until interrupted
    #[command(after_help = "Examples:
  cairn copy run vault/shop")]
    Run {
        /// The copy's name, and the placement of new standby volumes.
        #[command(flatten)]
        worker: CopyWorkerArgs,
        /// Stop after one sync cycle
        #[arg(long)]
        once: bool,
        /// Keep the copy's metrics in this file, for the node exporter's textfile collector
        #[arg(long, value_name = "FILE")]
        metrics_file: Option<PathBuf>,
    },
    /// Show the roles and ages of copies
    #[command(after_help = "Examples:
  cairn copy status vault")]
    Status {
        /// A target, or one of its copies
        #[arg(value_name = "TARGET[/NAME]")]
        path: String,
    },
    /// Begin a planned failover: fence the volumes here, and send their last changes
    #[command(after_help = "Examples:
  cairn copy demote vault/shop")]
    Demote {
        /// The backup target, and the copy's name
        #[arg(value_name = "TARGET/NAME", value_parser = parse_path)]
        path: CopyPath,
        /// Demote even while clients use the volumes, which then get I/O errors, or while no standby is ready
        #[arg(long)]
        force: bool,
    },
    /// Make this cluster the primary
    #[command(after_help = "Examples:
  cairn copy promote vault/shop
  cairn copy promote vault/shop --force      the primary is lost")]
    Promote {
        /// The copy's name, and the placement of new standby volumes.
        #[command(flatten)]
        worker: CopyWorkerArgs,
        /// Promote even if the primary was not demoted; its writes since the last sync cycle are not carried over
        #[arg(long)]
        force: bool,
        /// Do not ask for confirmation
        #[arg(long)]
        yes: bool,
    },
    /// End a copy on the primary, and delete the data of its sync cycles; all volumes stay
    #[command(after_help = "Examples:
  cairn copy delete vault/shop")]
    Delete {
        /// The backup target, and the copy's name
        #[arg(value_name = "TARGET/NAME", value_parser = parse_path)]
        path: CopyPath,
        /// Allow this from any cluster; the primary then fences its volumes
        #[arg(long)]
        force: bool,
    },
    /// Take volumes out of their copy and unfence them, without access to the backup target
    ///
    /// Name all volumes of the copy. If a sync cycle is partly applied, they revert to the previous one.
    #[command(after_help = "Examples:
  cairn copy release data wal")]
    Release {
        /// The volumes
        #[arg(required = true, value_name = "VOLUME")]
        volumes: Vec<String>,
        /// Do not ask for confirmation
        #[arg(long)]
        yes: bool,
    },
}

/// Arguments of `cairn copy create` and `cairn copy set`.
#[derive(Args, Debug)]
pub struct CopySettingsArgs {
    /// The backup target, and the copy's name
    #[arg(value_name = "TARGET/NAME", value_parser = parse_path)]
    pub path: CopyPath,
    /// All volumes of the copy; omitting a current member needs --remove
    #[arg(value_name = "VOLUME")]
    pub volumes: Vec<String>,
    /// The interval between sync cycles; 1m for a new copy
    #[arg(long, value_name = "TIME", value_parser = parse_period)]
    pub interval: Option<Duration>,
    /// Fence a primary that cannot reach the target for this long, 30s to 1h; 0 (never) for a new copy
    #[arg(long, value_name = "TIME", value_parser = parse_period)]
    pub fence_after: Option<Duration>,
}

/// Arguments of the commands that may create standby volumes.
#[derive(Args, Debug)]
pub struct CopyWorkerArgs {
    /// The backup target, and the copy's name
    #[arg(value_name = "TARGET/NAME", value_parser = parse_path)]
    pub path: CopyPath,
    /// The pool for new standby volumes
    #[arg(long)]
    pub pool: Option<String>,
    /// The replica count of new standby volumes [default: the primary's]
    #[arg(long, value_name = "1|2|3|5")]
    pub replicas: Option<u32>,
    /// The master key of encrypted standby volumes; '' for the cluster's default key [default: the key with the same
    /// name as on the primary]
    #[arg(long, value_name = "NAME")]
    pub key_name: Option<String>,
}
