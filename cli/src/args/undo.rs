//! Arguments of the commands that undo mistakes: the bin, reverts and rollbacks.

use std::time::Duration;

use clap::{ArgGroup, Args, Subcommand};

use super::settings::{Protect, SettingFlags};
use super::values::{parse_period, parse_snapshot_name};

/// `cairn bin …`
#[derive(Subcommand, Debug)]
pub enum BinCommand {
    /// List deleted volumes and snapshots that can still be undeleted
    #[command(after_help = "Examples:
  cairn bin list")]
    List,
    /// Delete what is in the bin permanently, and erase the keys that nothing else shares
    #[command(after_help = "Examples:
  cairn bin empty data          only this volume and its snapshots
  cairn bin empty --yes")]
    Empty {
        /// VOLUME, NAMESPACE/PVC or VOLUME@SNAPSHOT [default: everything]
        name: Option<String>,
        /// Its ID in `cairn bin list`, if several have that name
        #[arg(long, requires = "name")]
        id: Option<u64>,
        /// Do not ask for confirmation
        #[arg(long)]
        yes: bool,
    },
}

/// Arguments of `cairn volume undelete` and `cairn snapshot undelete`.
#[derive(Args, Debug, Clone)]
pub struct UndeleteArgs {
    /// VOLUME, or VOLUME@SNAPSHOT for a snapshot
    pub name: String,
    /// Its ID in `cairn bin list`, if several have that name
    #[arg(long)]
    pub id: Option<u64>,
    /// Recover it under another name
    #[arg(long = "as", value_name = "NAME", value_parser = parse_snapshot_name)]
    pub new_name: Option<String>,
}

/// Arguments of `cairn volume protect`.
#[derive(Args, Debug, Clone)]
#[command(group(ArgGroup::new("setting").required(true).multiple(true)))]
pub struct ProtectArgs {
    /// The volume
    pub name: String,
    /// The flags for volume settings that this command accepts.
    #[command(flatten)]
    pub settings: SettingFlags<Protect>,
}

/// Arguments of `cairn volume revert`.
#[derive(Args, Debug, Clone)]
#[command(group(ArgGroup::new("mode")))]
pub struct RevertArgs {
    /// The volume
    pub name: String,
    /// A snapshot, a recovery point, or a time: 2026-03-01T14:30Z (UTC unless it has an offset) or '15m ago'
    #[arg(long, value_name = "SNAPSHOT|TIME", required_unless_present = "cancel")]
    pub to: Option<String>,
    /// Show what would change; changes nothing
    #[arg(long, group = "mode")]
    pub dry_run: bool,
    /// Clone that point in time as a new volume instead [default: the volume's name with the suffix -preview]
    #[arg(long, value_name = "NEW", num_args = 0..=1, default_missing_value = "", group = "mode")]
    pub preview: Option<String>,
    /// Only turn that recovery point into a snapshot, so that it does not expire
    #[arg(long, group = "mode")]
    pub keep: bool,
    /// Stop a revert in progress, and restore the content that it began with
    #[arg(long, group = "mode", conflicts_with = "to")]
    pub cancel: bool,
    /// The name of the undo snapshot, which keeps the current content. If you repeat a name, the command only waits,
    /// and fails if the volume was attached since
    #[arg(long, value_name = "NAME", conflicts_with = "mode", value_parser = parse_snapshot_name)]
    pub undo_snapshot: Option<String>,
    /// With --preview: succeed if that volume is already a clone of the same point in time, and was never attached
    #[arg(long, requires = "preview", conflicts_with_all = ["dry_run", "keep", "cancel"])]
    pub keep_existing: bool,
}

/// Arguments of `cairn undelete`.
#[derive(Args, Debug, Clone)]
pub struct UndeleteClaimsArgs {
    /// The PVCs [default: all of the namespace that are Terminating or in the bin]
    #[arg(value_name = "CLAIM")]
    pub claims: Vec<String>,
    /// Their namespace; it is created if it is gone
    #[arg(short, long)]
    pub namespace: String,
    /// Only what was deleted within this time
    #[arg(long, value_name = "TIME", value_parser = parse_period)]
    pub since: Option<Duration>,
    /// Only what was deleted before this time, such as 2026-03-01T11:59Z or '15m ago'
    #[arg(long, value_name = "TIME")]
    pub before: Option<String>,
    /// Delete newer PVCs of the same names and their pods, and move their volumes to the bin
    #[arg(long)]
    pub replace: bool,
    /// Do not ask before deleting PVCs and pods
    #[arg(long)]
    pub yes: bool,
    /// The volume to use for a PVC that was deleted more than once; may be repeated
    #[arg(long = "volume", value_name = "VOLUME")]
    pub volumes: Vec<String>,
    /// Also undelete PVCs of an earlier namespace of this name, which may have been another team's
    #[arg(long)]
    pub adopt: bool,
    /// Show what would be recovered; changes nothing
    #[arg(long)]
    pub dry_run: bool,
}

/// Arguments of `cairn undo`.
#[derive(Args, Debug, Clone)]
pub struct UndoArgs {
    /// statefulset/NAME or deployment/NAME
    pub workload: String,
    /// Its namespace [default: that of kubectl's context]
    #[arg(short, long)]
    pub namespace: Option<String>,
    /// The revision to roll back to, with its data; --dry-run lists them
    #[arg(long, value_name = "NUMBER|NAME", conflicts_with = "force")]
    pub to_revision: Option<String>,
    /// Revert the data to this time or snapshot; without --to-revision, the pod template stays
    #[arg(long, value_name = "SNAPSHOT|TIME")]
    pub to: Option<String>,
    /// With --to: revert even if the PVCs of a pod return to different points in time; a database on them may not
    /// recover
    #[arg(long, requires = "to")]
    pub allow_different_instants: bool,
    /// Show what would change; changes nothing
    #[arg(long)]
    pub dry_run: bool,
    /// Do not ask for confirmation
    #[arg(long)]
    pub yes: bool,
    /// Allow a rollback to the revision that the last rollback replaced
    #[arg(long, conflicts_with = "to")]
    pub force: bool,
}
