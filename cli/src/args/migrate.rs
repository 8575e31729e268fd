//! Arguments of `cairn migrate`.

use cairn_api::units::ByteSize;
use clap::Args;

use super::parse_size;

/// Arguments of `cairn migrate`.
#[derive(Args, Debug, Clone)]
pub struct MigrateArgs {
    /// The PVCs to migrate, one at a time
    #[arg(required = true, value_name = "CLAIM")]
    pub claims: Vec<String>,
    /// The namespace of the PVCs [default: that of kubectl's context]
    #[arg(short, long)]
    pub namespace: Option<String>,
    /// The StorageClass of the new volumes
    #[arg(long, default_value = "cairn")]
    pub class: String,
    /// Size of the new volumes [default: that of the old ones]
    #[arg(long, value_parser = parse_size)]
    pub size: Option<ByteSize>,
    /// Use --class even if its sector size differs from that of the old volume
    #[arg(long)]
    pub ignore_sector_size: bool,
    /// Use --class even if the old volume is encrypted and the class is not, or lacks its master key
    #[arg(long)]
    pub ignore_encryption: bool,
    /// Drop NFSv4 ACLs and other system.* attributes, which no Cairn volume can store
    #[arg(long)]
    pub ignore_system_attributes: bool,
    /// Drop any trusted.* attributes, so that the pod that copies needs no CAP_SYS_ADMIN
    #[arg(long)]
    pub ignore_trusted_attributes: bool,
    /// Drop inode flags, such as immutable and append-only, which are not copied
    #[arg(long)]
    pub ignore_inode_flags: bool,
    /// Do not ask before stopping the pod of a ReadWriteOncePod PVC, whose files cannot be checked while it runs
    #[arg(long)]
    pub yes: bool,
    /// An image pull Secret in the PVCs' namespace, for the pod that copies
    #[arg(long, value_name = "NAME")]
    pub pull_secret: Vec<String>,
    /// Compare all files again while the pods are stopped, not only those whose inode has changed since the last
    /// comparison
    #[arg(long)]
    pub compare_all: bool,
    /// Show what would be migrated and which pods would be evicted; changes nothing
    #[arg(long)]
    pub dry_run: bool,
    /// Abort an interrupted migration: delete the copy, and let pods use the old volume again
    #[arg(long, conflicts_with = "dry_run")]
    pub abort: bool,
}
