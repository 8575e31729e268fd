//! Command-line arguments of the operator and the backup pod.

/// Where the operator runs, and with what.
#[derive(Debug, Clone, clap::Args)]
pub(crate) struct OperatorArgs {
    /// The namespace that the engines run in.
    #[arg(long, env = "CAIRN_NAMESPACE")]
    pub(crate) namespace: String,
    /// The operator's own Deployment, which is one of the engines' owners.
    #[arg(long, env = "CAIRN_DEPLOYMENT", default_value = "cairn-operator")]
    pub(crate) deployment: String,
    /// The image of the engines, unless the StorageCluster names another.
    #[arg(long, env = "CAIRN_IMAGE")]
    pub(crate) image: String,
    /// The pod's name, which is its identity in leader election.
    #[arg(long, env = "CAIRN_POD")]
    pub(crate) pod: String,
    /// The in-memory directory for the operator's own certificate.
    #[arg(long, env = "CAIRN_IDENTITY", default_value = "/run/cairn-operator")]
    pub(crate) identity: std::path::PathBuf,
    /// Listen address for /metrics and /healthz. `[::]` also accepts IPv4, and falls back to 0.0.0.0 without IPv6.
    #[arg(long, default_value = "[::]:7412", value_name = "ADDRESS")]
    pub(crate) metrics: std::net::SocketAddr,
    /// A JSON file with a list of objects to create, such as the chart's default StorageCluster. Later manual changes
    /// to them are preserved.
    #[arg(long = "wishes", env = "CAIRN_WISHES", value_name = "WISHES")]
    pub(crate) default_objects: Option<std::path::PathBuf>,
    /// The host name of the changed block tracking sidecar. If set, the operator issues its certificate and publishes it.
    #[arg(long, env = "CAIRN_CHANGED_BLOCKS", value_name = "HOST")]
    pub(crate) changed_blocks: Option<String>,
    /// Move a volume to the bin when it has had no PersistentVolume for this long, such as 7d. Never, unless set.
    #[arg(long, env = "CAIRN_ORPHANS_TO_BIN_AFTER", value_name = "TIME", value_parser = parse_wait)]
    pub(crate) orphans_to_bin_after: Option<std::time::Duration>,
    #[command(flatten)]
    pub(crate) hooks: HookArgs,
    /// Reconcile VolumeBranch objects.
    #[arg(long, env = "CAIRN_BRANCHES")]
    pub(crate) branches: bool,
    /// Tell the operator that the chart enforces the `classes` of StorageQuotas.
    #[arg(long, env = "CAIRN_QUOTA_CLASSES")]
    pub(crate) quota_classes: bool,
    /// Labels of PVCs to copy to their volumes, for usage reports.
    #[arg(long, env = "CAIRN_USAGE_LABELS", value_name = "KEYS", value_delimiter = ',')]
    pub(crate) usage_labels: Vec<String>,
    /// A schedule is overdue when its last backup is older than this.
    #[arg(long, env = "CAIRN_BACKUP_HOURS_MAX", value_name = "HOURS", default_value_t = 48)]
    pub(crate) backup_hours_max: u32,
    /// A schedule is overdue when its last verified backup is older than this.
    #[arg(long, env = "CAIRN_VERIFIED_HOURS_MAX", value_name = "HOURS", default_value_t = 216)]
    pub(crate) verified_hours_max: u32,
    /// Serve the webhook that makes pods prefer the nodes with their volumes' replicas.
    #[arg(long, env = "CAIRN_PREFER_REPLICA_NODES")]
    pub(crate) prefer_replica_nodes: bool,
}

/// Where the pod for backups runs, and with what.
#[derive(Debug, Clone, clap::Args)]
pub(crate) struct BackupArgs {
    /// The namespace of the backup targets' Secrets.
    #[arg(long, env = "CAIRN_NAMESPACE")]
    pub(crate) namespace: String,
    /// The engines' Service.
    #[arg(long, default_value = "cairn-engines:7400", value_name = "HOST:PORT")]
    pub(crate) engines: String,
    /// The directory with the pod's certificate.
    #[arg(long, default_value = "/etc/cairn-tls", value_name = "DIR")]
    pub(crate) identity: std::path::PathBuf,
    /// The configuration file to write for `cairn`, so that you can run that command in this pod.
    #[arg(long, env = "CAIRN_CONFIG", value_name = "FILE")]
    pub(crate) config: std::path::PathBuf,
    /// Listen address for /metrics and /healthz.
    #[arg(long, default_value = "[::]:7413", value_name = "ADDRESS")]
    pub(crate) metrics: std::net::SocketAddr,
    #[command(flatten)]
    pub(crate) hooks: HookArgs,
    /// Reconcile VolumeCopy objects.
    #[arg(long, env = "CAIRN_COPIES")]
    pub(crate) copies: bool,
    /// The number of concurrent jobs, each for a different namespace. Each needs 256 MiB of memory.
    #[arg(long, env = "CAIRN_BACKUP_JOBS", value_name = "COUNT", default_value = "1")]
    pub(crate) jobs: std::num::NonZeroUsize,
}

/// Where snapshot hooks run, and for how long.
#[derive(Debug, Clone, clap::Args)]
pub(crate) struct HookArgs {
    /// The namespaces whose pods' snapshot hooks are run.
    #[arg(long, env = "CAIRN_HOOK_NAMESPACES", value_name = "NAMES", value_delimiter = ',')]
    pub(crate) hook_namespaces: Vec<String>,
    /// The total timeout for all hooks in one run of a schedule.
    #[arg(long, env = "CAIRN_HOOK_DEADLINE", value_name = "TIME", default_value = "10m", value_parser = parse_wait)]
    pub(crate) hook_deadline: std::time::Duration,
}

fn parse_wait(text: &str) -> Result<std::time::Duration, &'static str> {
    cairn_api::units::parse_time(text)
        .filter(|time| !time.is_zero())
        .ok_or("write a number above 0 and a unit, such as 12h or 7d")
}
