//! `cairn volume …`.

use cairn_api::spec::syntax::{Replicas, Syntax as _};
use cairn_api::units::ByteSize;
use cairn_backup::BackupPath;
use clap::{ArgGroup, Args, Subcommand};

use super::backup::ChoiceArgs;
use super::settings::{CloneVolume, Create, Limit, Set, SettingFlags};
use super::undo::{ProtectArgs, RevertArgs, UndeleteArgs};
use super::{RewrapArgs, parse_size};

/// What can be done with volumes.
#[derive(Subcommand, Debug)]
pub enum VolumeCommand {
    /// Create a volume and wait until it is ready
    ///
    /// A name in use is a conflict (exit code 4), so a volume that this command reports is new and empty.
    #[command(after_help = "Examples:
  cairn volume create data --size 10GiB
  cairn volume create scratch --size 1TiB --replicas 1
  cairn volume create index --size 10GiB --pool fast
  cairn volume create secret --size 10GiB --encrypted
  cairn volume create local --size 10GiB --near node-b     with a replica on that node")]
    Create(CreateArgs),
    /// Create an independent copy of a volume or a snapshot, which can be used at once
    ///
    /// The clone is created without copying data: it shares its source's blocks, on the same disks. Writes to either do
    /// not affect the other. Cairn then flattens the clone in the background, which makes it independent of its source.
    /// You can write to the source or delete it at any time.
    ///
    /// It has all the settings of its source, except those that you name. It can be larger, but not smaller.
    /// A clone of an encrypted volume uses the same data key, wrapped separately. A name in use is a conflict
    /// (exit code 4).
    #[command(after_help = "Examples:
  cairn volume clone data data-test                   of the volume as it is now
  cairn volume clone data@nightly restored            of a snapshot
  cairn volume clone data@nightly larger --size 20GiB
  cairn volume clone data copy --wait                 wait until it is flattened")]
    Clone(CloneArgs),
    /// List all volumes
    #[command(after_help = "Examples:
  cairn volume list
  cairn volume list -o json | jq -r '.volumes[] | select(.health != \"healthy\") | .name'")]
    List {
        /// List only orphans, which no PVC uses any more, with their size and age; `cairn volume delete` removes one
        #[arg(long)]
        orphaned: bool,
    },
    /// Explain a volume's replica placement, what the cluster is doing about it, and what its writes wait for
    #[command(after_help = "Examples:
  cairn volume explain data")]
    Explain(NameArgs),
    /// Move a volume to another pool, or one replica to another node, online, and wait until it has moved
    ///
    /// Replicas move one at a time, with their snapshots. Each new replica is complete before the old one is removed.
    #[command(after_help = "Examples:
  cairn volume move archive --pool cold --timeout 60m
  cairn volume move data --from node-b --to node-d
  cairn volume move data --cancel")]
    Move(MoveArgs),
    /// Show one volume and its replicas
    #[command(after_help = "Examples:
  cairn volume show data
  cairn volume show data -o json | jq .replicas")]
    Show(NameArgs),
    /// Expand a volume online
    ///
    /// Connected NBD clients can use the new space immediately, but the protocol cannot notify them. A kernel device
    /// shows its old size until the client reconnects (`nbd-client -d`, then connect again) or is reconfigured. After
    /// that, expand the filesystem.
    #[command(after_help = "Examples:
  cairn volume resize data --size 20GiB
  cairn volume resize data --size 20GiB --no-wait -o json")]
    Resize(ResizeArgs),
    /// Set or remove a volume's IOPS and bandwidth limits (QoS) online
    ///
    /// Limits apply to the volume, whichever engine serves it. They take effect immediately, also for requests that are
    /// already queued. Each request counts as one I/O, with the bytes that it reads or writes. Trim and write-zeroes
    /// requests count without bytes, and flushes do not count.
    #[command(after_help = "Examples:
  cairn volume limit data --iops 1000 --bandwidth 50MiB
  cairn volume limit data --burst 2s          allow a burst of two seconds' worth after idling
  cairn volume limit data --iops none         remove the IOPS limit")]
    Limit(LimitArgs),
    /// Change a volume's replica count online, and wait until it is reached
    ///
    /// A new replica receives the volume's data before it counts towards the quorum. When the count is lowered,
    /// unreachable replicas are removed first, and the replica on the node that uses the volume last.
    #[command(after_help = "Examples:
  cairn volume replicas scratch --count 3
  cairn volume replicas scratch --count 1 --no-wait")]
    Replicas(ReplicasArgs),
    /// Compare a volume's replicas with each other, snapshots included, while the volume stays in use
    ///
    /// Only the stored checksums of their blocks are compared, so no data is read or sent. Scrubbing checks the data
    /// against those checksums.
    /// The command exits with 1 if replicas differ, and also fails if one is unreachable or behind.
    #[command(after_help = "Examples:
  cairn volume verify data")]
    Verify(NameArgs),
    /// Continue from one replica after a volume has permanently lost its quorum, or if its replicas differ
    ///
    /// A last resort: acknowledged writes that this replica did not receive are lost. The other replicas and the volume's
    /// clients are fenced, and new replicas are rebuilt from the survivor. The command first says what may be lost, and is
    /// refused while a quorum of equal replicas commits writes. Snapshots can be read without it.
    #[command(after_help = "Examples:
  cairn volume salvage data                          say what may be lost, and ask
  cairn volume salvage data --from node-c --yes")]
    Salvage(VolumeSalvageArgs),
    /// Repair a volume's lost blocks from a backup, while the volume stays in use
    ///
    /// Only the ranges that `cairn volume show` lists as lost are read from the backup. A block is taken only if it matches
    /// the checksum that the volume has stored, so a backup of another time changes nothing. Snapshots are repaired too.
    /// The command exits with 1 if anything is still lost.
    #[command(after_help = "Examples:
  cairn volume repair data --from offsite/data            from its newest backup
  cairn volume repair data --from offsite/data@monday")]
    Repair(VolumeRepairArgs),
    /// Delete a volume; it stays in the bin for three days, unless it has another setting
    #[command(after_help = "Examples:
  cairn volume delete data
  cairn volume delete data --keep-snapshots     they can still be read and cloned
  cairn volume delete data --force     even while it is attached")]
    Delete(DeleteArgs),
    /// Recover a volume from the bin, with the snapshots that were deleted with it
    #[command(after_help = "Examples:
  cairn volume undelete data
  cairn volume undelete data --as data-old")]
    Undelete(UndeleteArgs),
    /// Set a volume's retention period in the bin, and switch its recovery points on or off
    #[command(after_help = "Examples:
  cairn volume protect data --points on --bin 7d")]
    Protect(ProtectArgs),
    /// Change a volume's settings atomically: tenant, labels, limits, protection, zones, locality or policy for cold
    /// data
    #[command(after_help = "Examples:
  cairn volume set data --tenant shop --label team=payments
  cairn volume set data --cold-pool hdd --cold-after 14d")]
    Set(SetArgs),
    /// Archive a detached volume: replace its data with a verified backup, until it is used again
    #[command(after_help = "Examples:
  cairn volume sleep data --to offsite")]
    Sleep {
        /// The volume
        name: String,
        /// The backup target [default: that of its policy]
        #[arg(long, value_name = "TARGET")]
        to: Option<String>,
    },
    /// Recall a sleeping volume from its backup, or complete a restore. The volume can be used immediately
    #[command(after_help = "Examples:
  cairn volume wake data")]
    Wake(NameArgs),
    /// List a volume's recovery points
    #[command(after_help = "Examples:
  cairn volume points data")]
    Points(NameArgs),
    /// Revert a detached volume to a snapshot or to a point in time
    ///
    /// Only the blocks that differ are written. The present content is kept as a snapshot, so another revert undoes
    /// this one. The volume cannot be used until the revert is complete, which continues if the command is interrupted.
    #[command(after_help = "Examples:
  cairn volume revert data --to monday
  cairn volume revert data --to 2026-03-01T11:59Z --dry-run
  cairn volume revert data --to 2026-03-01T11:59Z --preview")]
    Revert(RevertArgs),
    /// Print a volume's NBD addresses and commands to try, or export it over iSCSI
    #[command(after_help = "Examples:
  cairn volume export data
  nbdinfo $(cairn volume export data -o json | jq -r '.exports[0].uri')
  cairn volume export data --iscsi --multipath --chap-file chap.toml")]
    Export(ExportArgs),
    /// End a volume's iSCSI export, with its sessions and persistent reservations
    #[command(after_help = "Examples:
  cairn volume unexport data")]
    Unexport(NameArgs),
    /// Detach a volume, and fence its current writer
    #[command(after_help = "Examples:
  cairn volume detach data
  cairn volume detach data --force     even if the attached node is alive")]
    Detach(DetachArgs),
    /// Attach a volume to a named client
    ///
    /// The client's older connections are closed first, on every engine. Once the volume is detached or attached to
    /// another client, the old client is fenced permanently, even if it reconnects automatically.
    #[command(after_help = "Examples:
  cairn volume attach data --client db-1
  cairn volume attach data --client host-2 --shared     the target of a live migration
  cairn volume attach data --client db-1 --instead-of 1766073600000     reconnect, unless another client has it")]
    Attach(AttachArgs),
    /// Rewrap the data keys of encrypted volumes with the current version of their master key
    ///
    /// Run this after you rotate a master key. You can destroy the old version once `cairn key status` shows that no
    /// volume uses it. Volumes stay online, and their data is not re-encrypted. The command is idempotent: run it again
    /// after an interruption.
    #[command(after_help = "Examples:
  cairn volume rewrap data
  cairn volume rewrap --all
  cairn volume rewrap data --key-name tenant-7     switch to another master key")]
    Rewrap(RewrapArgs),
}

/// A volume's name.
#[derive(Args, Debug, Clone)]
pub struct NameArgs {
    /// The volume
    pub name: String,
}

/// Arguments of `cairn volume create`.
#[derive(Args, Debug, Clone)]
pub struct CreateArgs {
    /// Name of the volume: 1 to 128 characters from a-z, 0-9, '-', '.' and '_', beginning with a letter or digit
    pub name: String,
    /// The flags for volume settings that this command accepts.
    #[command(flatten)]
    pub settings: SettingFlags<Create>,
    /// Place one replica on this node (data locality); if several are named, on the first with enough free space
    #[arg(long, value_name = "NODE")]
    pub near: Vec<String>,
    /// Return as soon as the cluster has accepted the volume
    #[arg(long)]
    pub no_wait: bool,
    /// Succeed if a volume already has this name, size, replica count, encryption and the settings that you name. It
    /// may contain data
    #[arg(long)]
    pub keep_existing: bool,
}

/// Arguments of `cairn volume move`.
#[derive(Args, Debug, Clone)]
#[command(group(ArgGroup::new("where").required(true).args(["pool", "from", "cancel"])))]
pub struct MoveArgs {
    /// The volume
    pub name: String,
    /// The pool to move all replicas to
    #[arg(long)]
    pub pool: Option<String>,
    /// The node to move a replica from
    #[arg(long, value_name = "NODE")]
    pub from: Option<String>,
    /// The node to move the replica to [default: chosen automatically]
    #[arg(long, value_name = "NODE", conflicts_with_all = ["pool", "cancel"])]
    pub to: Option<String>,
    /// Cancel a running replica move, pool move or increase of the replica count
    #[arg(long)]
    pub cancel: bool,
    /// Return as soon as the cluster has accepted the move
    #[arg(long)]
    pub no_wait: bool,
}

/// Arguments of `cairn volume clone`.
#[derive(Args, Debug, Clone)]
pub struct CloneArgs {
    /// The volume, or VOLUME@SNAPSHOT
    pub source: String,
    /// Name of the clone: 1 to 128 characters from a-z, 0-9, '-', '.' and '_', beginning with a letter or digit
    pub name: String,
    /// The flags for volume settings that this command accepts.
    #[command(flatten)]
    pub settings: SettingFlags<CloneVolume>,
    /// Clone a standby that has no complete sync cycle, although it may contain part of one
    #[arg(long)]
    pub force: bool,
    /// Return as soon as the cluster has accepted the clone
    #[arg(long)]
    pub no_wait: bool,
    /// Wait until the clone is flattened: independent of its source
    #[arg(long, conflicts_with = "no_wait")]
    pub wait: bool,
    /// Succeed if a clone of this source has this name and these settings. Its content may differ from the source
    #[arg(long)]
    pub keep_existing: bool,
}

/// Arguments of `cairn volume set`.
#[derive(Args, Debug, Clone)]
pub struct SetArgs {
    /// The volume
    pub name: String,
    /// The flags for volume settings that this command accepts.
    #[command(flatten)]
    pub settings: SettingFlags<Set>,
}

/// A quota limit; `None` means unlimited.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Ceiling(pub Option<u64>);

/// Arguments of `cairn volume limit`.
#[derive(Args, Debug, Clone)]
pub struct LimitArgs {
    /// The volume
    pub name: String,
    /// The flags for volume settings that this command accepts.
    #[command(flatten)]
    pub settings: SettingFlags<Limit>,
}

/// Arguments of `cairn volume resize`.
#[derive(Args, Debug, Clone)]
pub struct ResizeArgs {
    /// The volume
    pub name: String,
    /// The new size, such as 20GiB or 20GB, rounded up to 4KiB; volumes cannot shrink
    #[arg(long, value_parser = parse_size)]
    pub size: ByteSize,
    /// Return as soon as the cluster has accepted the size
    #[arg(long)]
    pub no_wait: bool,
}

/// Arguments of `cairn volume salvage`.
#[derive(Args, Debug, Clone)]
pub struct VolumeSalvageArgs {
    /// The volume
    pub name: String,
    /// The node whose replica to continue from [default: the most recent one]
    #[arg(long, value_name = "NODE")]
    pub from: Option<String>,
    /// Accept the data loss without a confirmation prompt
    #[arg(long)]
    pub yes: bool,
}

/// Arguments of `cairn volume repair`.
#[derive(Args, Debug, Clone)]
pub struct VolumeRepairArgs {
    /// The volume
    pub name: String,
    /// The backup, as TARGET/VOLUME[@NAME]; without a name, the newest
    #[arg(long, value_name = "BACKUP")]
    pub from: BackupPath,
    /// Filters that choose among backups with the same volume name.
    #[command(flatten)]
    pub choice: ChoiceArgs,
}

/// Arguments of `cairn volume replicas`.
#[derive(Args, Debug, Clone)]
pub struct ReplicasArgs {
    /// The volume
    pub name: String,
    /// The number of replicas: 1, 2, 3 or 5
    #[arg(long, value_parser = Replicas::parse)]
    pub count: u32,
    /// Return as soon as the cluster has accepted the count
    #[arg(long)]
    pub no_wait: bool,
}

/// Arguments of `cairn volume delete`.
#[derive(Args, Debug, Clone)]
pub struct DeleteArgs {
    /// The volume
    pub name: String,
    /// Delete it only if it has this ID, which protects a later volume of the same name
    #[arg(long)]
    pub id: Option<u64>,
    /// Delete the volume even while it is attached or bound to a PVC; its client gets I/O errors
    #[arg(long)]
    pub force: bool,
    /// Also delete the volume's snapshots; by default, a volume with snapshots is not deleted
    #[arg(long)]
    pub snapshots: bool,
    /// Keep the volume's snapshots, also those of backups and copies; its name and their space stay in use until the last one is deleted
    #[arg(long, conflicts_with = "snapshots")]
    pub keep_snapshots: bool,
    /// Return as soon as the cluster has accepted the deletion
    #[arg(long)]
    pub no_wait: bool,
    /// Delete it permanently, without the bin; this erases an encrypted volume's key, unless a clone, its source or a remaining snapshot shares it
    #[arg(long)]
    pub now: bool,
    /// Move it to the bin even if its retention is 0
    #[arg(long, conflicts_with = "now")]
    pub bin: bool,
}

/// Arguments of `cairn volume export`.
#[derive(Args, Debug, Clone)]
pub struct ExportArgs {
    /// The volume
    pub name: String,
    /// Export the volume as an iSCSI target; an existing export keeps the settings that you do not give
    #[arg(long)]
    pub iscsi: bool,
    /// An initiator that may log in; repeat it for each one [default: all]
    #[arg(long, value_name = "IQN", requires = "iscsi")]
    pub initiator: Vec<String>,
    /// A TOML file with `user` and `secret`, and for mutual CHAP `mutual_user` and `mutual_secret`; without CHAP, only root and the engine's user can log in, over loopback
    #[arg(long, value_name = "FILE", requires = "iscsi")]
    pub chap_file: Option<std::path::PathBuf>,
    /// Offer a path through several engines, with ALUA, instead of redirecting logins to one
    #[arg(long, requires = "iscsi")]
    pub multipath: bool,
    /// Export with 512-byte sectors even if the volume has a partition table or filesystem for 4096-byte sectors, which
    /// a host then does not recognise
    #[arg(long, requires = "iscsi")]
    pub ignore_sector_size: bool,
}

/// Arguments of `cairn volume attach`.
#[derive(Args, Debug, Clone)]
pub struct AttachArgs {
    /// The volume
    pub name: String,
    /// The client that will write, such as the machine's name: a-z, 0-9, '.' and '-'
    #[arg(long)]
    pub client: String,
    /// The client's generation number, which must increase with each attachment [default: the time in milliseconds, or the next number if the last one was higher]
    #[arg(long)]
    pub generation: Option<u64>,
    /// Reconnect: attach only if the client still has the volume attached with this generation
    #[arg(long, value_name = "GENERATION", conflicts_with = "force")]
    pub instead_of: Option<u64>,
    /// Share the volume between two clients, for a live migration: the second one takes over with its first write
    #[arg(long, conflicts_with = "force")]
    pub shared: bool,
    /// Take over from another client even if it is alive; its writes then fail
    #[arg(long)]
    pub force: bool,
}

/// Arguments of `cairn volume detach`.
#[derive(Args, Debug, Clone)]
pub struct DetachArgs {
    /// The volume
    pub name: String,
    /// Detach and fence only this named client, even if it is alive
    #[arg(long, value_parser = clap::builder::NonEmptyStringValueParser::new())]
    pub client: Option<String>,
    /// Fence only this node's NFS mount of a shared filesystem; the other nodes see a failover of the file server
    #[arg(long, value_name = "NODE", conflicts_with = "client")]
    pub mount: Option<String>,
    /// Detach even if the attached node is alive; its writes then fail
    #[arg(long)]
    pub force: bool,
}
