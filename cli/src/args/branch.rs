//! Arguments of `cairn branch`.

use clap::Args;

/// Arguments of `cairn branch`.
#[derive(Args, Debug, Clone)]
pub struct BranchArgs {
    /// The source namespace
    pub from: String,
    /// Only these PVCs [default: all that have a Cairn volume]
    #[arg(value_name = "CLAIM", conflicts_with = "restore")]
    pub claims: Vec<String>,
    /// The namespace for the new PVCs; it is created if it is missing
    #[arg(long, value_name = "NAMESPACE")]
    pub to: String,
    /// Restore this VolumeSnapshot of the source namespace instead
    #[arg(long, value_name = "NAME", group = "restore")]
    pub snapshot: Option<String>,
    /// Restore this Backup of the source namespace instead
    #[arg(long, value_name = "NAME", group = "restore")]
    pub backup: Option<String>,
    /// The name of the restored PVC [default: that of its source]
    #[arg(long = "as", value_name = "NAME", requires = "restore")]
    pub claim_name: Option<String>,
    /// The StorageClass of the new PVCs [default: that of their sources]
    #[arg(long, value_name = "NAME")]
    pub class: Option<String>,
}
