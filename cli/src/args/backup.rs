//! `cairn backup …`.

use std::path::PathBuf;
use std::time::Duration;

use cairn_api::units::ByteSize;
use cairn_backup::{BackupPath, Filter, parse_instant};
use clap::{Args, Subcommand, ValueEnum};

use super::settings::{Restore, SettingFlags};
use super::values::{parse_period, parse_size};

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
    /// Back up volumes online; several volumes are crash-consistent with each other
    ///
    /// Uploads are incremental, but each backup is a full backup. The volume keeps a snapshot as the base for the next
    /// one.
    ///
    /// To resume an interrupted backup, run the command again with the same name. Under another name, the data that was
    /// already uploaded is still reused. The global --timeout limits how long the engines or the target may be
    /// unreachable, not the duration of the backup.
    #[command(after_help = "Examples:
  cairn backup create data --to vault
  cairn backup create data wal --to vault --name monday --lock 30d")]
    Create(BackupCreateArgs),
    /// List each volume's backups, oldest first; needs no cluster
    #[command(after_help = "Examples:
  cairn backup list
  cairn backup list vault/data")]
    List {
        /// A target, or a volume in a target [default: all targets]
        #[arg(value_name = "TARGET[/VOLUME[@NAME]]")]
        path: Option<BackupPath>,
        /// Filters that choose among backups with the same volume name.
        #[command(flatten)]
        choice: ChoiceArgs,
    },
    /// Show a backup and its storage cost; needs no cluster
    #[command(after_help = "Examples:
  cairn backup show vault/data@monday")]
    Show {
        /// The backup; without @NAME, the volume's newest
        #[arg(value_name = "TARGET/VOLUME[@NAME]")]
        path: BackupPath,
        /// Filters that choose among backups with the same volume name.
        #[command(flatten)]
        choice: ChoiceArgs,
    },
    /// Verify a backup: read all of it, and compare it with the digest of the original data
    ///
    /// The volume's next backup uploads any corrupt data again.
    #[command(after_help = "Examples:
  cairn backup verify vault/data
  cairn backup verify vault/data@monday --restore")]
    Verify {
        /// The backup; without @NAME, the volume's newest
        #[arg(value_name = "TARGET/VOLUME[@NAME]")]
        path: BackupPath,
        /// Restore the backup into a scratch volume, and compare that; only this option needs a cluster
        #[arg(long)]
        restore: bool,
        /// Whether the scratch volume is encrypted [default: like the original volume]
        #[arg(long, value_name = "BOOL", requires = "restore")]
        encrypted: Option<bool>,
        /// Filters that choose among backups with the same volume name.
        #[command(flatten)]
        choice: ChoiceArgs,
    },
    /// Delete a backup permanently, and free the data that no other backup needs
    #[command(after_help = "Examples:
  cairn backup delete vault/data@monday
  cairn backup delete vault/data@monday --yes      without the question
  cairn backup delete vault/data --force           all backups of the volume")]
    Delete {
        /// The backup
        #[arg(value_name = "TARGET/VOLUME[@NAME]")]
        path: BackupPath,
        /// Delete all backups of the volume, or with @NAME all that have this name, even if none is left then; implies --yes
        #[arg(long)]
        force: bool,
        /// Do not ask for confirmation
        #[arg(long)]
        yes: bool,
        /// Skip garbage collection; a later `cairn backup collect` frees the space
        #[arg(long)]
        no_collect: bool,
        /// Also delete backups of sleeping volumes that this cluster does not need. They may be the only copy of
        /// another cluster's volumes
        #[arg(long)]
        asleep: bool,
        /// Filters that choose among backups with the same volume name.
        #[command(flatten)]
        choice: ChoiceArgs,
    },
    /// Restore a backup into a new volume, in the same cluster or another one
    ///
    /// The volume can be used while its data is fetched. Run the command again to resume an interrupted restore. If
    /// backups of several clusters or volumes match, the command lists them and restores nothing.
    #[command(after_help = "Examples:
  cairn backup restore vault/data@monday data-restored
  cairn backup restore --claims --from vault --namespace shop | kubectl apply -f -")]
    Restore(Box<RestoreArgs>),
    /// Collect garbage: delete data that no backup needs; safe while backups run
    #[command(after_help = "Examples:
  cairn backup collect vault
  cairn backup collect vault --give-up-after 0      also abandon unfinished backups")]
    Collect {
        /// The target
        target: String,
        /// Abandon unfinished backups that have uploaded nothing for this long, and free their space; they can then
        /// never finish
        #[arg(long, value_name = "TIME", default_value = "1d", value_parser = parse_period)]
        give_up_after: Duration,
        /// When the backups of woken volumes are deleted.
        #[command(flatten)]
        woken: WokenArgs,
        /// Treat every backup that is missing from the target as deleted, and free its data; check `cairn backup list`
        /// first
        #[arg(long)]
        forget_missing: bool,
    },
    /// Run until interrupted: fetch the data of restored and waking volumes, and put unused volumes to sleep
    #[command(after_help = "Examples:
  cairn backup serve")]
    Serve(WokenArgs),
}

/// What becomes of the backups of finished sleeps.
#[derive(Args, Debug, Clone, Copy)]
pub struct WokenArgs {
    /// Delete the backup that a volume has slept in once no cluster has marked it as needed for this long. If this
    /// cluster was duplicated or may be rolled back, that can destroy a sleeping volume's only copy [default: keep it]
    #[arg(long, value_name = "TIME", value_parser = parse_period)]
    pub keep_woken: Option<Duration>,
}

/// Narrows down backups of several volumes that have the same name.
#[derive(Args, Debug, Clone)]
pub struct ChoiceArgs {
    /// Only backups of the cluster whose id has this prefix
    #[arg(long, value_name = "ID", value_parser = clap::builder::NonEmptyStringValueParser::new())]
    pub cluster: Option<String>,
    /// Only backups from before this time, such as 2026-03-01 or 2026-03-01T14:30:00Z; UTC by default
    #[arg(long, value_name = "TIME", value_parser = parse_instant)]
    pub before: Option<u64>,
}

impl ChoiceArgs {
    /// A filter by cluster and time that admits any backup name.
    pub fn filter(&self) -> Filter {
        Filter {
            cluster: self.cluster.as_deref().map(str::to_lowercase),
            before_unix_s: self.before,
            ..Filter::default()
        }
    }
}

/// What can be done with targets.
#[derive(Subcommand, Debug)]
pub enum TargetCommand {
    /// Test a bucket or a directory, and create or open the repository in it
    ///
    /// Credentials come from AWS_ACCESS_KEY_ID, AWS_SECRET_ACCESS_KEY and AWS_SESSION_TOKEN for s3, from
    /// GOOGLE_SERVICE_ACCOUNT_KEY for gcs, and from AZURE_STORAGE_KEY or AZURE_STORAGE_SAS_TOKEN for azure. They are saved
    /// with the repository's key in ~/.config/cairn/backup-targets. Later commands use the saved ones, whatever the
    /// variables are. To replace them, add the target again, for which you can leave out --recovery-key-file.
    #[command(after_help = "Examples:
  cairn backup target add vault s3 s3://backups/prod --region eu-central-1 --recovery-key-file vault.key
  cairn backup target add vault s3 https://s3.example.com/backups --recovery-key-file vault.key
  cairn backup target add vault gcs gs://backups/prod --identity instance --recovery-key-file vault.key
  cairn backup target add vault azure https://acme.blob.core.windows.net/backups --recovery-key-file vault.key
  cairn backup target add nas dir /mnt/backups --recovery-key-file nas.key")]
    Add(TargetAddArgs),
    /// Add a recovery key to a target's repository; earlier keys stay valid
    ///
    /// Use it if the recovery key is lost. It also restores the repository's header, cairn.json, if that is lost.
    #[command(after_help = "Examples:
  cairn backup target add-key vault --recovery-key-file new.key")]
    AddKey {
        /// The target
        name: String,
        /// The key to add; a new one is written if the file does not exist, or printed for -
        #[arg(long, value_name = "FILE")]
        recovery_key_file: PathBuf,
    },
    /// List your backup targets
    #[command(after_help = "Examples:
  cairn backup target list")]
    List,
    /// Remove a target; its backups remain, and its recovery key opens them again
    ///
    /// The snapshots that volumes keep for it are deleted, so a later backup to it reads all data. It is refused while a
    /// volume sleeps there or is being restored from there, and while a copy is replicated through it.
    #[command(after_help = "Examples:
  cairn backup target remove vault")]
    Remove {
        /// The target
        name: String,
        /// Keep the snapshots, because someone else backs up this cluster to the same repository
        #[arg(long)]
        keep_snapshots: bool,
        /// Remove it even if that stops a copy or a restore, or if the cluster is unreachable
        #[arg(long)]
        force: bool,
    },
}

/// Kinds of stores.
#[derive(ValueEnum, Clone, Copy, PartialEq, Eq, Debug)]
pub enum StoreKind {
    /// An S3-compatible bucket.
    S3,
    /// A bucket of Google Cloud Storage.
    #[value(alias = "gs")]
    Gcs,
    /// A container of Azure Blob Storage.
    Azure,
    /// A directory, such as one on NFS.
    Dir,
}

/// Kinds of identities.
#[derive(ValueEnum, Clone, Copy, PartialEq, Eq, Debug)]
pub enum IdentityKind {
    /// The pod's or task's: IRSA, EKS Pod Identity, an ECS task role, or workload identity on GKE and AKS.
    Workload,
    /// The virtual machine's, from its metadata service.
    Instance,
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
    /// The recovery key's file; keep it outside the cluster. A new repository uses the key in the file, or generates
    /// one if there is none
    #[arg(long, value_name = "FILE")]
    pub recovery_key_file: Option<PathBuf>,
    /// Let a new repository reuse a recovery key that was generated for another one; whoever has the key can then read
    /// both
    #[arg(long, requires = "recovery_key_file")]
    pub reuse_key: bool,
    /// The S3 bucket's region [default: the saved one, or us-east-1]
    #[arg(long, env = "AWS_REGION", hide_env_values = true)]
    pub region: Option<String>,
    /// The S3 endpoint for an s3:// URL, if it is not AWS [default: the saved one]
    #[arg(long, value_name = "URL", env = "AWS_ENDPOINT_URL", hide_env_values = true)]
    pub endpoint: Option<String>,
    /// Get short-lived credentials from the cloud platform, instead of saving a key
    #[arg(long, value_name = "KIND", ignore_case = true)]
    pub identity: Option<IdentityKind>,
    /// Let volumes sleep in a directory that is not on a file server, although its disk then has the only copy of their
    /// data
    #[arg(long)]
    pub allow_local_sleep: bool,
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
    /// Name of the backup; an existing name is refused [default: date and time in UTC]
    #[arg(long, value_parser = super::values::parse_new_name)]
    pub name: Option<String>,
    /// If a backup with this name exists, succeed without saving anything
    #[arg(long, requires = "name")]
    pub keep_existing: bool,
    /// Skip the scrub of the volume's earlier backups, which reads a thirtieth of their data for each elapsed day
    #[arg(long)]
    pub no_scrub: bool,
    /// Make the backup immutable for this long, irreversibly; needs a bucket with object lock
    #[arg(long, value_name = "TIME", value_parser = parse_period)]
    pub lock: Option<Duration>,
    /// Read rate in bytes per second, regardless of client load [default: unlimited on an idle disk, else throttled]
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
    /// Restore the newest backup of each PVC in a namespace that a schedule or a sleep has ever backed up, and print
    /// the PVCs and their PersistentVolumes for `kubectl apply`
    #[arg(long, requires_all = ["from", "namespace"], conflicts_with = "path")]
    pub claims: bool,
    /// With --claims: the target
    #[arg(long, value_name = "TARGET", conflicts_with = "path")]
    pub from: Option<String>,
    /// With --claims: the namespace of the PVCs
    #[arg(long, conflicts_with = "path")]
    pub namespace: Option<String>,
    /// With --claims: restore the backups with this name instead of the newest
    #[arg(long, conflicts_with = "path")]
    pub name: Option<String>,
    /// With --claims: skip manual backups, and restore only those of schedules and of sleeping volumes
    #[arg(long, conflicts_with = "path")]
    pub scheduled: bool,
    /// With --claims: where a PVC has had several volumes, restore this one; can be repeated
    #[arg(long = "volume", value_name = "VOLUME", conflicts_with = "path")]
    pub volumes: Vec<String>,
    /// With --claims: leave this volume out, and restore its group without it; can be repeated
    #[arg(long, value_name = "VOLUME", conflicts_with = "path")]
    pub without: Vec<String>,
    /// Filters that choose among backups with the same volume name.
    #[command(flatten)]
    pub choice: ChoiceArgs,
    /// The settings in which the new volume differs from the original.
    #[command(flatten)]
    pub settings: SettingFlags<Restore>,
    /// Only create the volume. On Kubernetes, Cairn's pods fetch its data. Elsewhere, reads wait until you run the
    /// command again without this flag
    #[arg(long)]
    pub no_wait: bool,
    /// If the backup is corrupt, keep serving the intact data until interrupted; other reads fail
    #[arg(long, conflicts_with_all = ["no_wait", "claims"])]
    pub salvage: bool,
    /// Accept a volume that was restored from this backup before, even if it has been written since
    #[arg(long)]
    pub keep_existing: bool,
}
