//! `cairn disk …`.

use std::path::PathBuf;

use cairn_api::directory::Amount;
use cairn_api::units::ByteSize;
use clap::{Args, Subcommand};

use super::parse_size;

/// What can be done with disks.
#[derive(Subcommand, Debug)]
pub enum DiskCommand {
    /// Format a device, a partition or a file for an engine
    ///
    /// Formatting destroys existing data. A disk that is not empty is therefore refused without --force, whether it has a
    /// known signature (a filesystem, a partition table, LVM, RAID or Cairn) or unknown data. A device above
    /// 512 MiB is only sampled for data. A file is filled with zeros, so that later writes never have to allocate
    /// blocks.
    #[command(after_help = "Examples:
  cairn disk format /dev/sdb
  cairn disk format /var/lib/cairn/disk.img --size 8GiB     create or expand the file
  cairn disk format /dev/sdb --force                        overwrite existing data")]
    Format(FormatArgs),
    /// List the cluster's disks, or inspect local ones
    #[command(after_help = "Examples:
  cairn disk list                      the disks of every engine in the cluster
  cairn disk list /dev/sdb /dev/sdc    read the superblocks of these disks; needs no engine")]
    List(ListArgs),
    /// List each node's block devices, and why each is usable as a disk or not
    ///
    /// A device is usable if it is empty and not in use. To reuse a device whose data you no longer need, run
    /// `cairn disk format --force` on its node, or wipe it.
    ///
    /// To wipe a device, stop what uses it, and run `blkdiscard --force --zeroout`. Erasing its signatures is not
    /// enough.
    #[command(after_help = "Examples:
  cairn disk devices
  cairn disk devices node-b
  cairn disk devices -o json | jq -r '.devices[] | select(.usable) | .path'")]
    Devices(DevicesArgs),
    /// Add a device or a directory to a running engine, permanently
    ///
    /// An empty device is formatted. A device that contains data or is in use is refused; one above 512 MiB is
    /// only sampled for data. The engine remembers the disk, so it needs no section in the configuration, and finds it
    /// after a restart even if its device name changes.
    /// The command is idempotent. In a directory, it allocates the file cairn.disk, or expands it online.
    #[command(after_help = "Examples:
  cairn disk add node-b:/dev/sdb
  cairn disk add node-b:/mnt/data/cairn --size 50%
  cairn disk add node-b:/dev/disk/by-id/nvme-Fast_1234 --pool fast")]
    Add(AddDiskArgs),
    /// List the pools, with their capacity and the largest volume that fits without overcommitting
    #[command(after_help = "Examples:
  cairn disk pools
  cairn disk pools --replicas 1")]
    Pools(PoolsArgs),
    /// Replace a disk: rebuild all its replicas on another one
    ///
    /// Use this for a disk that has failed, has lost data, is gone with its machine, or is to be removed. Cairn
    /// rebuilds the replicas from the remaining ones while the volumes stay online. The new disk must belong to the
    /// cluster: add it to an engine with `cairn disk add`, or add a new engine with `cairn cluster add`.
    ///
    /// Name a disk by its id, a prefix of its id, or NODE:PATH. Run the command again to see the progress. If the new
    /// disk fails during the rebuild, it is replaced too.
    #[command(after_help = "Examples:
  cairn disk list                                                  show the disk ids
  cairn disk replace 5f0c1d7e 91ab33f0                             rebuild in the background
  cairn disk replace 5f0c1d7e d:/dev/sdb --wait --timeout 60m      wait for the rebuild
  cairn disk replace 5f0c1d7e --cancel                             keep the old disk")]
    Replace(ReplaceArgs),
    /// Remove a disk: move its replicas to other disks, and take it out of the cluster
    ///
    /// Volumes stay online, and keep all their replicas throughout. The command is rejected if no other disk can take
    /// one of the replicas. The engine then closes the disk, unless it is its last one. It also forgets a disk that has
    /// failed or was replaced. If the command times out, the removal continues: run it again to keep waiting.
    ///
    /// Name a disk by its id, a prefix of its id, or NODE:PATH. To use it again, format it with --force and add it.
    #[command(after_help = "Examples:
  cairn disk remove node-b:/dev/sdc --timeout 60m
  cairn disk remove node-b:/dev/sdc --cancel")]
    Remove(RemoveDiskArgs),
    /// Move a disk to another pool
    ///
    /// Volumes stay in their pool, so their replicas leave the disk in the background. The command is rejected if no
    /// other disk can take one of them. The pool of a disk that is named in an engine's configuration is changed there
    /// instead.
    #[command(after_help = "Examples:
  cairn disk move node-b:/dev/sdc --pool fast")]
    Move(MoveDiskArgs),
    /// Scrub disks: verify checksums, and repair corrupt blocks from other replicas
    ///
    /// Engines scrub automatically, once a day or as often as their `scrub_rate` allows. Without a disk, the command
    /// shows the progress of all disks. With a disk, it starts a pass now, or changes the rate of a requested pass.
    /// Volumes stay online. A block that fails its checksum is fetched from another replica and rewritten. If no
    /// replica has it, the block is lost: the command names its volume and exits with 1, when it waits for the pass
    /// or shows all disks.
    ///
    /// Name a disk by its id, a prefix of its id, or NODE:PATH.
    #[command(after_help = "Examples:
  cairn disk scrub                                     progress and findings of every disk
  cairn disk scrub a:/dev/sdb --rate 200MiB --wait     scrub one disk now, and show the result
  cairn disk scrub 5f0c1d7e --stop                     stop the running pass")]
    Scrub(ScrubArgs),
    /// Overwrite an unreadable block of a local disk, so that its engine can use the disk again
    ///
    /// Use this when an engine refuses a disk because of a read error where its log may continue. Some devices leave a
    /// block unreadable if the power fails while they write it. Clearing such a block loses nothing, because that write
    /// was never acknowledged. But the block may instead contain the last write that this disk's replicas acknowledged,
    /// and after clearing there is no way to tell.
    ///
    /// Restart the engine first: the block may be readable now. If the other replicas are healthy, `cairn disk replace`
    /// is always safe. Clear the block only if too many disks are affected at once for that.
    ///
    /// A readable block is left unchanged. The engine must be stopped.
    #[command(after_help = "Examples:
  cairn disk clear /dev/sdb --at 1073750016     the offset from the engine's error message")]
    Clear(ClearArgs),
    /// Copy a volume or snapshot from a local disk into a file, without an engine or a cluster
    ///
    /// This is a last resort. It reads one replica, which may lack the volume's last acknowledged writes, and writes nothing to the
    /// disk. The disk's engine must be stopped. The result is a raw, sparse image.
    ///
    /// If the disk is corrupt, everything that can be read is exported, the rest is listed, and the exit code is 1.
    ///
    /// Names and the keys of encrypted volumes come from the catalogue. It is read from the disk itself if that has a member of the
    /// meta group, and from the data directory of the disk's engine if that can be found. A number can be given instead of a name.
    /// Without VOLUME and FILE, the command lists what the disk has.
    #[command(after_help = "Examples:
  cairn disk export /dev/sdb                                     list its volumes and snapshots
  cairn disk export /dev/sdb data data.img
  cairn disk export /dev/sdb data@monday - | zstd > data.zst     a snapshot, to standard output
  cairn disk export /dev/sdb secret secret.img --master-keys /etc/cairn/master-keys
  kubectl cairn disk export node-b:/dev/sdb shop/data data.img --stop-engine")]
    Export(DiskExportArgs),
}

/// Arguments of `cairn disk devices`.
#[derive(Args, Debug, Clone)]
pub struct DevicesArgs {
    /// List only this node's devices
    pub node: Option<String>,
}

/// Arguments of `cairn disk add`.
#[derive(Args, Debug, Clone)]
pub struct AddDiskArgs {
    /// The node, a colon, and any path of the device, or with --size a directory
    #[arg(value_name = "NODE:PATH", value_parser = parse_place)]
    pub place: (String, String),
    /// The size of a disk in a directory, such as 100GiB, or a percentage of the filesystem, such as 50%
    #[arg(long, conflicts_with = "regions")]
    pub size: Option<Amount>,
    /// The free space to leave in the directory's filesystem, as a size or a percentage [default: 20%]
    #[arg(long, value_name = "SIZE", requires = "size")]
    pub reserve: Option<Amount>,
    /// Divide an empty device into 1 to 8 regions, each with its own thread; a volume's data must fit in one region
    /// [default: more than 1 only for fast devices of 3 TiB or more]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u8).range(1..=8))]
    pub regions: Option<u8>,
    /// The pool to add the disk to
    #[arg(long, default_value = "default")]
    pub pool: String,
}

/// Arguments of `cairn disk pools`.
#[derive(Args, Debug, Clone)]
pub struct PoolsArgs {
    /// Number of replicas to compute the largest volume for
    #[arg(long, default_value = "3", value_parser = clap::value_parser!(u32).range(1..=5))]
    pub replicas: u32,
}

fn parse_place(text: &str) -> Result<(String, String), String> {
    match text.split_once(':') {
        Some((node, path)) if !node.is_empty() && path.starts_with('/') => Ok((node.to_owned(), path.to_owned())),
        _ => Err("write the node's name, a colon and the absolute path, such as node-b:/dev/sdb".to_owned()),
    }
}

/// Arguments of `cairn disk scrub`.
#[derive(Args, Debug, Clone)]
pub struct ScrubArgs {
    /// The disk to scrub; without one, the progress of all is shown
    pub disk: Option<String>,
    /// Rate of this pass in bytes per second, instead of the configured `scrub_rate`
    #[arg(long, value_parser = parse_size, requires = "disk", conflicts_with = "stop")]
    pub rate: Option<ByteSize>,
    /// Also read the unused space for bad sectors, which takes as long as a pass of a full disk
    #[arg(long, requires = "disk", conflicts_with = "stop")]
    pub surface: bool,
    /// Wait until the pass ends, for at most `--timeout`
    #[arg(long, requires = "disk", conflicts_with = "stop")]
    pub wait: bool,
    /// Stop the running pass
    #[arg(long, requires = "disk")]
    pub stop: bool,
}

/// Arguments of `cairn disk clear`.
#[derive(Args, Debug, Clone)]
pub struct ClearArgs {
    /// The device, partition or file
    pub path: PathBuf,
    /// Offset of the block, in bytes from the start of the disk, or of its region
    #[arg(long, value_name = "BYTE")]
    pub at: u64,
}

/// Arguments of `cairn disk replace`.
#[derive(Args, Debug, Clone)]
pub struct ReplaceArgs {
    /// The old disk
    pub old: String,
    /// The new disk
    #[arg(required_unless_present = "cancel")]
    pub new: Option<String>,
    /// Cancel the old disk's replacement; replicas that have moved stay where they are
    #[arg(long, conflicts_with = "wait")]
    pub cancel: bool,
    /// Replace it even if two replicas of a volume end up on one node because no other node has a disk for one, if the
    /// old disk may have the last intact copy of a block, or if it has a replica that a salvage has fenced
    #[arg(long, conflicts_with = "cancel")]
    pub force: bool,
    /// Wait until the old disk has no replicas left, for at most `--timeout`
    #[arg(long)]
    pub wait: bool,
}

/// Arguments of `cairn disk remove`.
#[derive(Args, Debug, Clone)]
pub struct RemoveDiskArgs {
    /// The disk
    pub disk: String,
    /// Start the removal, show its progress and return
    #[arg(long)]
    pub no_wait: bool,
    /// Cancel the removal; replicas that have moved stay where they are
    #[arg(long, conflicts_with = "no_wait")]
    pub cancel: bool,
    /// Remove it even if a former replica on the disk may have the last intact copy of a block, or was fenced by a
    /// salvage
    #[arg(long, conflicts_with = "cancel")]
    pub force: bool,
}

/// Arguments of `cairn disk move`.
#[derive(Args, Debug, Clone)]
pub struct MoveDiskArgs {
    /// The disk's id, a prefix of its id, or NODE:PATH
    pub disk: String,
    /// The new pool
    #[arg(long)]
    pub pool: String,
}

/// Arguments of `cairn disk format`.
#[derive(Args, Debug, Clone)]
pub struct FormatArgs {
    /// The device, partition or file
    pub path: PathBuf,
    /// Create the file with this size, or expand it to this size; not for devices
    #[arg(long, value_parser = parse_size)]
    pub size: Option<ByteSize>,
    /// Divide the disk into 1 to 8 regions, each with its own thread; a volume's data must fit in one region
    /// [default: more than 1 only for fast devices of 3 TiB or more]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u8).range(1..=8))]
    pub regions: Option<u8>,
    /// Format even if the disk is not empty; its data is destroyed
    #[arg(long)]
    pub force: bool,
    /// Preallocate a new file without writing zeros. First writes are then slower, because they change file metadata.
    /// An existing file or a device is zeroed as usual
    #[arg(long)]
    pub no_zero: bool,
}

/// Arguments of `cairn disk list`.
#[derive(Args, Debug, Clone)]
pub struct ListArgs {
    /// Local devices or files to inspect; without any, the cluster's disks are listed
    pub paths: Vec<PathBuf>,
}

/// Arguments of `cairn disk export`.
#[derive(Args, Debug, Clone, serde::Serialize)]
pub struct DiskExportArgs {
    /// The device, partition or file; NODE:PATH with `kubectl cairn`
    pub path: PathBuf,
    /// The volume or snapshot, by name or id; write `id:7` or `name:7` if it is ambiguous
    #[arg(value_name = "VOLUME[@SNAPSHOT]", requires = "file")]
    pub volume: Option<String>,
    /// The file to create, or `-` for standard output
    pub file: Option<PathBuf>,
    /// Also read the catalogue from this disk or engine data directory; may be repeated
    #[arg(long, value_name = "PATH")]
    pub catalogue: Vec<PathBuf>,
    /// An engine's configuration, for its data directory and key service [default: /etc/cairn/engine.toml, or one beside the disk]
    #[arg(long, value_name = "FILE")]
    pub config: Option<PathBuf>,
    /// The file of master keys, for an encrypted volume
    #[arg(long, value_name = "FILE")]
    pub master_keys: Option<PathBuf>,
    /// If no catalogue knows the volume, write its blocks even if they may be ciphertext
    #[arg(long, conflicts_with = "master_keys")]
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub as_stored: bool,
    /// The region to read, from 0, if several have a replica of the volume
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u8).range(0..8))]
    pub region: Option<u8>,
    /// Overwrite FILE if it exists; it may then also be a block device, but never a Cairn disk
    #[arg(long)]
    pub force: bool,
    /// If an engine has the disk open, wait up to 5 minutes for it to stop
    #[arg(long)]
    pub wait: bool,
    /// With `kubectl cairn`: take the disk from the node's engine, which is restarted before and after the export
    #[arg(long)]
    #[serde(skip)]
    pub stop_engine: bool,
    /// After writing an image, exit only when standard input ends
    #[arg(long, hide = true)]
    pub linger: bool,
    /// The cairn-engine program, which does the reading [default: beside this program, or in PATH]
    #[arg(long, value_name = "PATH")]
    #[serde(skip)]
    pub engine_binary: Option<PathBuf>,
}
