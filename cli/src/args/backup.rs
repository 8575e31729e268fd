//! `cairn backup …`.

use std::path::PathBuf;
use std::time::Duration;

use cairn_api::units::ByteSize;
use cairn_backup::BackupPath;
use clap::{Args, Subcommand, ValueEnum};

use super::values::{parse_period, parse_size};
use super::volume::parse_replicas;

/// What can be done with backups.
#[derive(Subcommand, Debug)]
pub enum BackupCommand {
    /// Add, list and remove backup targets
    #[command(
        subcommand,
        after_help = "Examples:
  cairn backup target add vault dir /mnt/backups --recovery-key-file vault.key
  cairn backup target list"
    )]
    Target(TargetCommand),
    /// Back up volumes while they are used; several at one instant
    ///
    /// Only what has changed is copied, and yet each backup is a full one. An interrupted backup goes on when it is asked for again under its
    /// name; under another name, what it has stored is not stored again. --timeout is how long engines and store may be away, not a limit for
    /// the whole. The volume keeps a snapshot for the next backup.
    #[command(after_help = "Examples:
  cairn backup create data --to vault
  cairn backup create data wal --to vault --name monday --lock 30d")]
    Create(BackupCreateArgs),
    /// List backups, the oldest of each volume first; needs no cluster
    #[command(after_help = "Examples:
  cairn backup list
  cairn backup list vault/data")]
    List {
        /// A target or a volume at it [default: all targets]
        #[arg(value_name = "TARGET[/VOLUME[@NAME]]")]
        path: Option<BackupPath>,
    },
    /// Show a backup and what it cost; needs no cluster
    #[command(after_help = "Examples:
  cairn backup show vault/data@monday")]
    Show {
        /// The backup; without @NAME, the volume's newest
        #[arg(value_name = "TARGET/VOLUME[@NAME]")]
        path: BackupPath,
    },
    /// Read all of a backup, and compare it with the digest of what was backed up
    ///
    /// What is found damaged is stored anew by the volume's next backup.
    #[command(after_help = "Examples:
  cairn backup verify vault/data
  cairn backup verify vault/data@monday --restore")]
    Verify {
        /// The backup; without @NAME, the volume's newest
        #[arg(value_name = "TARGET/VOLUME[@NAME]")]
        path: BackupPath,
        /// Restore it into a scratch volume, and compare that; without this no cluster is needed
        #[arg(long)]
        restore: bool,
    },
    /// Delete a backup, and free what no other one needs
    #[command(after_help = "Examples:
  cairn backup delete vault/data@monday
  cairn backup delete vault/data --force      all backups of the volume")]
    Delete {
        /// The backup
        #[arg(value_name = "TARGET/VOLUME[@NAME]")]
        path: BackupPath,
        /// Without a name: delete all backups of the volume
        #[arg(long)]
        force: bool,
        /// Leave the space to a later `cairn backup collect`
        #[arg(long)]
        no_collect: bool,
    },
    /// Restore a backup into a new volume, of this cluster or another one
    ///
    /// The volume can be used while its data is fetched. Run the command again to resume an interrupted restore.
    #[command(after_help = "Examples:
  cairn backup restore vault/data@monday data-restored
  cairn backup restore --claims --from vault --namespace shop | kubectl apply -f -")]
    Restore(RestoreArgs),
    /// Collect garbage: delete data that no backup needs; safe while backups run
    #[command(after_help = "Examples:
  cairn backup collect vault
  cairn backup collect vault --give-up-after 0      unfinished backups, too")]
    Collect {
        /// The target
        target: String,
        /// Unfinished backups that have stored nothing for so long can never finish, and their space is freed
        #[arg(long, value_name = "TIME", default_value = "1d", value_parser = parse_period)]
        give_up_after: Duration,
    },
}

/// What can be done with targets.
#[derive(Subcommand, Debug)]
pub enum TargetCommand {
    /// Test a bucket or a directory, and create or open the repository in it
    ///
    /// A bucket is asked with AWS_ACCESS_KEY_ID, AWS_SECRET_ACCESS_KEY and AWS_SESSION_TOKEN. They are kept with the repository's key in
    /// ~/.config/cairn/backup-targets; later commands prefer the variables if they are set.
    #[command(after_help = "Examples:
  cairn backup target add vault s3 s3://backups/prod --region eu-central-1 --recovery-key-file vault.key
  cairn backup target add vault s3 https://s3.example.com/backups --recovery-key-file vault.key
  cairn backup target add nas dir /mnt/backups --recovery-key-file nas.key")]
    Add(TargetAddArgs),
    /// List the targets of this user
    #[command(after_help = "Examples:
  cairn backup target list")]
    List,
    /// Forget a target; its backups stay, and its recovery key opens them again
    #[command(after_help = "Examples:
  cairn backup target remove vault")]
    Remove {
        /// The target
        name: String,
    },
}

/// Kinds of stores.
#[derive(ValueEnum, Clone, Copy, PartialEq, Eq, Debug)]
pub enum StoreKind {
    /// An S3-compatible bucket.
    S3,
    /// A directory, such as one on NFS.
    Dir,
}

/// Arguments of `cairn backup target add`.
#[derive(Args, Debug, Clone)]
pub struct TargetAddArgs {
    /// Name of the target
    pub name: String,
    /// Kind of storage
    #[arg(ignore_case = true)]
    pub kind: StoreKind,
    /// The bucket with an optional prefix, or the directory
    #[arg(value_name = "URL|PATH")]
    pub place: String,
    /// Written for a new repository, read for one that exists; keep it outside the cluster
    #[arg(long, value_name = "FILE")]
    pub recovery_key_file: PathBuf,
    /// The bucket's region
    #[arg(long, env = "AWS_REGION", hide_env_values = true, default_value = "us-east-1")]
    pub region: String,
    /// The server of an s3:// URL, if that is not AWS
    #[arg(long, value_name = "URL", env = "AWS_ENDPOINT_URL", hide_env_values = true)]
    pub endpoint: Option<String>,
}

/// Arguments of `cairn backup create`.
#[derive(Args, Debug, Clone)]
pub struct BackupCreateArgs {
    /// The volumes, up to 64
    #[arg(required = true, value_name = "VOLUME")]
    pub volumes: Vec<String>,
    /// The target
    #[arg(long, value_name = "TARGET")]
    pub to: String,
    /// Name of the backup; an existing one is left unchanged [default: date and time in UTC]
    #[arg(long)]
    pub name: Option<String>,
    /// For so long nobody can delete it, and this cannot be taken back; needs a bucket with object lock
    #[arg(long, value_name = "TIME", value_parser = parse_period)]
    pub lock: Option<Duration>,
    /// Bytes a second to read, with or without clients [default: unlimited on an idle disk, else throttled]
    #[arg(long, value_name = "SIZE", value_parser = parse_size)]
    pub rate: Option<ByteSize>,
}

/// Arguments of `cairn backup restore`.
#[derive(Args, Debug, Clone)]
pub struct RestoreArgs {
    /// The backup; without @NAME, the volume's newest
    #[arg(value_name = "TARGET/VOLUME[@NAME]", required_unless_present = "claims")]
    pub path: Option<BackupPath>,
    /// The name of the new volume
    #[arg(required_unless_present = "claims")]
    pub new: Option<String>,
    /// Restore the newest scheduled backup of each claim of a namespace, and print the claims and their volumes for `kubectl apply`
    #[arg(long, requires_all = ["from", "namespace"], conflicts_with = "path")]
    pub claims: bool,
    /// With --claims: the target
    #[arg(long, value_name = "TARGET", conflicts_with = "path")]
    pub from: Option<String>,
    /// With --claims: their namespace
    #[arg(long, conflicts_with = "path")]
    pub namespace: Option<String>,
    /// With --claims: the backups of this name instead of the newest
    #[arg(long, conflicts_with = "path")]
    pub name: Option<String>,
    /// 1, 3 or 5 [default: as many as the volume had]
    #[arg(long, value_parser = parse_replicas)]
    pub replicas: Option<u32>,
    /// The pool of the new volume
    #[arg(long, default_value = "default")]
    pub pool: String,
    /// Whether the new volume is encrypted [default: as the volume was]
    #[arg(long, value_name = "BOOL")]
    pub encrypted: Option<bool>,
    /// Only create the volume. On Kubernetes, Cairn's pods fetch its data; elsewhere its reads wait until this is run without the flag
    #[arg(long)]
    pub no_wait: bool,
    /// If the backup is damaged, go on serving what is intact until interrupted; reads of the rest fail
    #[arg(long, conflicts_with_all = ["no_wait", "claims"])]
    pub salvage: bool,
}
