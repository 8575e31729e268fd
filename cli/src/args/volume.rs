//! `cairn volume …`.

use cairn_api::limits::VolumeLimits;
use cairn_api::units::ByteSize;
use clap::{ArgGroup, Args, Subcommand, ValueEnum};

use super::{RewrapArgs, parse_size};

/// What can be done with volumes.
#[derive(Subcommand, Debug)]
pub enum VolumeCommand {
    /// Create a volume and wait until it is ready
    ///
    /// Asking again for the same volume succeeds; asking for another size, replica count or encryption under a taken
    /// name is a conflict.
    #[command(after_help = "Examples:
  cairn volume create data --size 10GiB
  cairn volume create scratch --size 1TiB --replicas 1
  cairn volume create index --size 10GiB --pool fast
  cairn volume create secret --size 10GiB --encrypted
  cairn volume create local --size 10GiB --near node-b     with a replica on that node")]
    Create(CreateArgs),
    /// Create a copy-on-write clone of a volume or a snapshot
    ///
    /// Nothing is copied to make it: it shares the blocks of its source, on the same disks, and both go their own ways from
    /// there. In the background it gets blocks of its own, and then it is whole and needs its source no more. The source may be
    /// written, and deleted, at any time; a clone of an encrypted volume is encrypted with the same data key, wrapped for itself.
    /// Asking again for the same clone succeeds.
    #[command(after_help = "Examples:
  cairn volume clone data data-test                   of the volume as it is now
  cairn volume clone data@nightly restored            of a snapshot
  cairn volume clone data@nightly larger --size 20GiB
  cairn volume clone data copy --wait                 until it is whole")]
    Clone(CloneArgs),
    /// List all volumes
    #[command(after_help = "Examples:
  cairn volume list
  cairn volume list -o json | jq -r '.volumes[] | select(.health != \"healthy\") | .name'")]
    List {
        /// Only those that no claim of Kubernetes wants any more, with size and age; `cairn volume delete` removes one
        #[arg(long)]
        orphaned: bool,
    },
    /// Say why a volume's replicas are where they are, what the cluster does about it, and what writes wait for
    #[command(after_help = "Examples:
  cairn volume explain data")]
    Explain(NameArgs),
    /// Move a volume to another pool, or one of its replicas to another node, while it is in use, and wait until it is there
    ///
    /// Replicas move one at a time, with their snapshots, and each new one is complete before the old one goes.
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
    /// Connected NBD clients may use what is new at once. The protocol has no way to tell them: a kernel's device shows its old
    /// size until the client reconnects (`nbd-client -d`, then again) or is reconfigured; then grow the filesystem in it.
    #[command(after_help = "Examples:
  cairn volume resize data --size 20GiB
  cairn volume resize data --size 20GiB --no-wait -o json")]
    Resize(ResizeArgs),
    /// Set or remove a volume's IOPS and bandwidth limits online
    ///
    /// Limits hold for the volume, through whichever engine it is used, and from this moment on for requests that wait already.
    /// A request counts once, with the bytes that it reads or writes; trims and zeroing count without bytes, flushes not at all.
    #[command(after_help = "Examples:
  cairn volume limit data --iops 1000 --bandwidth 50MiB
  cairn volume limit data --burst 2s          two seconds' worth at once after a pause
  cairn volume limit data --iops none         lifts that one")]
    Limit(LimitArgs),
    /// Change a volume's replica count online, and wait until it is reached
    ///
    /// New ones receive what the volume holds before they count. Of those that there are the least useful go: first one that does not
    /// answer, last the one on the node that uses the volume.
    #[command(after_help = "Examples:
  cairn volume replicas scratch --count 3
  cairn volume replicas scratch --count 1 --no-wait")]
    Replicas(ReplicasArgs),
    /// Delete a volume and its data
    #[command(after_help = "Examples:
  cairn volume delete data
  cairn volume delete data --keep-snapshots     they can be read and cloned still
  cairn volume delete data --force     even while it is attached")]
    Delete(DeleteArgs),
    /// Print how to attach a volume: its NBD addresses and commands to try
    #[command(after_help = "Examples:
  cairn volume export data
  nbdinfo $(cairn volume export data -o json | jq -r '.exports[0].uri')")]
    Export(NameArgs),
    /// End a volume's attachment, so that whoever writes now is fenced
    #[command(after_help = "Examples:
  cairn volume detach data
  cairn volume detach data --force     even if the node that holds it is alive")]
    Detach(DetachArgs),
    /// Attach a volume to a named client
    ///
    /// All older connections of the client end first, at every engine. Once the volume was given to somebody else, or detached, whatever
    /// is left of the client is refused for good, also when it connects anew by itself.
    #[command(after_help = "Examples:
  cairn volume attach data --client db-1
  cairn volume attach data --client db-1 --instead-of 1766073600000     connect anew, unless somebody else was given it")]
    Attach(AttachArgs),
    /// Wrap the data keys of encrypted volumes under the current version of their master key
    ///
    /// For after a new version of the master key was made: then the old one can be destroyed, once `cairn key status` shows no
    /// volume under it. Volumes are used all the while; their data stays as it is. Done already is done, and what was
    /// interrupted is started again.
    #[command(after_help = "Examples:
  cairn volume rewrap data
  cairn volume rewrap --all
  cairn volume rewrap data --key-name tenant-7     under another master key")]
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
    /// What to call the volume: 1 to 253 of a-z, 0-9, '-', '.' and '_'
    pub name: String,
    /// Its capacity, a multiple of 4KiB; space is only taken by what is written
    #[arg(long, value_parser = parse_size)]
    pub size: ByteSize,
    /// Copies of the data, each on another node: a volume works while a majority of them does
    #[arg(long, default_value = "3", value_parser = parse_replicas)]
    pub replicas: u32,
    /// The pool of disks to place them on: `cairn disk pools` shows those there are [default: default]
    #[arg(long)]
    pub pool: Option<String>,
    /// One of them goes on this node; of several that are named, on the first that has room
    #[arg(long, value_name = "NODE")]
    pub near: Vec<String>,
    /// How they are spread over zones, or over racks where there is one zone
    #[arg(long, value_enum, default_value = "best")]
    pub spread: Spread,
    /// What it may be asked for.
    #[command(flatten)]
    pub limits: LimitFlags,
    /// Encrypt it: AES-256-XTS, with a key of its own that the key service of the engines' [encryption] wraps
    #[arg(long)]
    pub encrypted: bool,
    /// The master key that wraps its key, instead of the usual one
    #[arg(long, value_name = "NAME", requires = "encrypted")]
    pub key_name: Option<String>,
    /// Return as soon as the cluster has accepted the volume
    #[arg(long)]
    pub no_wait: bool,
}

/// How replicas are spread.
#[derive(ValueEnum, Clone, Copy, PartialEq, Eq, Debug)]
pub enum Spread {
    /// As well as possible now, and better once that is possible.
    Best,
    /// So that the volume serves without any one of them, or not at all.
    Strict,
}

/// Arguments of `cairn volume move`.
#[derive(Args, Debug, Clone)]
#[command(group(ArgGroup::new("where").required(true).args(["pool", "from", "cancel"])))]
pub struct MoveArgs {
    /// The volume
    pub name: String,
    /// The pool that all its replicas go to
    #[arg(long)]
    pub pool: Option<String>,
    /// The node whose replica goes
    #[arg(long, value_name = "NODE")]
    pub from: Option<String>,
    /// The node that it goes to [default: the best one]
    #[arg(long, value_name = "NODE", conflicts_with_all = ["pool", "cancel"])]
    pub to: Option<String>,
    /// Call off the move of a replica that is under way
    #[arg(long)]
    pub cancel: bool,
    /// Return as soon as the cluster has accepted it
    #[arg(long)]
    pub no_wait: bool,
}

/// Arguments of `cairn volume clone`.
#[derive(Args, Debug, Clone)]
pub struct CloneArgs {
    /// The volume, or VOLUME@SNAPSHOT
    pub source: String,
    /// What to call the clone: 1 to 253 of a-z, 0-9, '-', '.' and '_'
    pub name: String,
    /// Its capacity, if it is to be larger than its source: a multiple of 4KiB
    #[arg(long, value_parser = parse_size)]
    pub size: Option<ByteSize>,
    /// What it may be asked for.
    #[command(flatten)]
    pub limits: LimitFlags,
    /// The master key that wraps its data key, instead of the one that wraps its source's
    #[arg(long, value_name = "NAME")]
    pub key_name: Option<String>,
    /// Return as soon as the cluster has accepted the clone
    #[arg(long)]
    pub no_wait: bool,
    /// Wait until it is flattened: independent of its source
    #[arg(long, conflicts_with = "no_wait")]
    pub wait: bool,
}

/// What a volume may be asked for. What is not named stays as it is.
#[derive(Args, Debug, Clone)]
pub struct LimitFlags {
    /// Requests a second, 10 to 10000000, or `none`
    #[arg(long, value_name = "COUNT", value_parser = parse_iops)]
    pub iops: Option<Ceiling>,
    /// Bytes read and written a second, 1MiB to 1TiB, or `none`
    #[arg(long, value_name = "SIZE", value_parser = parse_bandwidth)]
    pub bandwidth: Option<Ceiling>,
    /// How much may be saved up while the volume is idle and spent at once, as a time at the limits: 0s to 60s [default: 100ms]
    #[arg(long, value_name = "TIME", value_parser = parse_burst)]
    pub burst: Option<u32>,
}

/// A limit, or that there is none.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Ceiling(pub Option<u64>);

/// Arguments of `cairn volume limit`.
#[derive(Args, Debug, Clone)]
pub struct LimitArgs {
    /// The volume
    pub name: String,
    /// What it may be asked for.
    #[command(flatten)]
    pub limits: LimitFlags,
}

/// Arguments of `cairn volume resize`.
#[derive(Args, Debug, Clone)]
pub struct ResizeArgs {
    /// The volume
    pub name: String,
    /// Its capacity from then on, a multiple of 4KiB and not less than it has
    #[arg(long, value_parser = parse_size)]
    pub size: ByteSize,
    /// Return as soon as the cluster has accepted the size
    #[arg(long)]
    pub no_wait: bool,
}

/// Arguments of `cairn volume replicas`.
#[derive(Args, Debug, Clone)]
pub struct ReplicasArgs {
    /// The volume
    pub name: String,
    /// The number of replicas: 1, 3 or 5
    #[arg(long, value_parser = parse_replicas)]
    pub count: u32,
    /// Return as soon as the cluster has accepted the number
    #[arg(long)]
    pub no_wait: bool,
}

/// Arguments of `cairn volume delete`.
#[derive(Args, Debug, Clone)]
pub struct DeleteArgs {
    /// The volume
    pub name: String,
    /// Delete even while it is attached: whoever uses it gets I/O errors
    #[arg(long)]
    pub force: bool,
    /// Delete its snapshots, too; without, a volume that has some is kept
    #[arg(long)]
    pub snapshots: bool,
    /// Keep its snapshots: they take its name and their space until the last of them is deleted
    #[arg(long, conflicts_with = "snapshots")]
    pub keep_snapshots: bool,
    /// Return as soon as the cluster has accepted the deletion
    #[arg(long)]
    pub no_wait: bool,
}

/// Arguments of `cairn volume attach`.
#[derive(Args, Debug, Clone)]
pub struct AttachArgs {
    /// The volume
    pub name: String,
    /// Who will write: a name of a-z, 0-9, '.' and '-', such as that of the machine
    #[arg(long)]
    pub client: String,
    /// The client's own count, higher at each attachment [default: the time in milliseconds]
    #[arg(long)]
    pub generation: Option<u64>,
    /// Only if the client has the volume still, under this generation: to connect anew
    #[arg(long, value_name = "GENERATION", conflicts_with = "force")]
    pub instead_of: Option<u64>,
    /// Even from another client that is alive: its writes fail from then on
    #[arg(long)]
    pub force: bool,
}

/// Arguments of `cairn volume detach`.
#[derive(Args, Debug, Clone)]
pub struct DetachArgs {
    /// The volume
    pub name: String,
    /// Detach even if the node that holds it is alive: its writes fail from then on
    #[arg(long)]
    pub force: bool,
}

fn ceiling(text: &str, read: impl Fn(&str) -> Result<VolumeLimits, String>) -> Result<VolumeLimits, String> {
    if text.trim().eq_ignore_ascii_case("none") {
        return Ok(VolumeLimits::default());
    }
    let limits = read(text)?;
    limits
        .check()
        .map_err(|error| format!("{}; write `none` to lift it", error.rule))?;
    Ok(limits)
}

pub(super) fn parse_iops(text: &str) -> Result<Ceiling, String> {
    let read = |text: &str| {
        let iops = text.trim().parse();
        let iops = iops.map_err(|_| format!("'{text}' is not a number of requests a second"))?;
        Ok(VolumeLimits {
            iops: Some(iops),
            ..VolumeLimits::default()
        })
    };
    ceiling(text, read).map(|limits| Ceiling(limits.iops))
}

pub(super) fn parse_bandwidth(text: &str) -> Result<Ceiling, String> {
    let read = |text: &str| {
        // A rate may be written as one.
        let size: ByteSize = text
            .trim()
            .trim_end_matches("/s")
            .parse()
            .map_err(|error: cairn_api::units::ParseSizeError| error.to_string())?;
        Ok(VolumeLimits {
            bytes_per_s: Some(size.0),
            ..VolumeLimits::default()
        })
    };
    ceiling(text, read).map(|limits| Ceiling(limits.bytes_per_s))
}

pub(super) fn parse_burst(text: &str) -> Result<u32, String> {
    let refuse = || format!("'{text}' is not a time: write a whole number and a unit, such as 100ms or 2s, up to 60s");
    let (digits, milliseconds) = match (text.strip_suffix("ms"), text.strip_suffix('s')) {
        (Some(digits), _) => (digits, 1),
        (None, Some(digits)) => (digits, 1000),
        (None, None) => return Err(refuse()),
    };
    let count: u32 = digits.trim().parse().map_err(|_| refuse())?;
    let burst_ms = count.checked_mul(milliseconds).ok_or_else(refuse)?;
    let limits = VolumeLimits {
        burst_ms,
        ..VolumeLimits::default()
    };
    limits.check().map_err(|error| error.rule)?;
    Ok(burst_ms)
}

pub(super) fn parse_replicas(text: &str) -> Result<u32, String> {
    match text {
        "1" => Ok(1),
        "3" => Ok(3),
        "5" => Ok(5),
        _ => Err("a volume has 1, 3 or 5 replicas".to_owned()),
    }
}
