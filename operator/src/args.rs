//! What the operator is started with.

/// Where the operator runs, and with what.
#[derive(Debug, Clone, clap::Args)]
pub(crate) struct OperatorArgs {
    /// The namespace that the engines run in.
    #[arg(long, env = "CAIRN_NAMESPACE")]
    pub(crate) namespace: String,
    /// The operator's own Deployment: one of those that own the engines.
    #[arg(long, env = "CAIRN_DEPLOYMENT", default_value = "cairn-operator")]
    pub(crate) deployment: String,
    /// The image of the engines, unless the StorageCluster names another.
    #[arg(long, env = "CAIRN_IMAGE")]
    pub(crate) image: String,
    /// Who holds the lease: the pod's name.
    #[arg(long, env = "CAIRN_POD")]
    pub(crate) pod: String,
    /// Where the operator keeps its own certificate: a folder in memory.
    #[arg(long, env = "CAIRN_IDENTITY", default_value = "/run/cairn-operator")]
    pub(crate) identity: std::path::PathBuf,
    /// Where /metrics and /healthz are. `[::]` takes IPv4, too, and is 0.0.0.0 on machines without IPv6.
    #[arg(long, default_value = "[::]:7412", value_name = "ADDRESS")]
    pub(crate) metrics: std::net::SocketAddr,
    /// A JSON file with a list of objects to make, such as the chart's default StorageCluster. What somebody has changed in them since
    /// stays as it is.
    #[arg(long, env = "CAIRN_WISHES")]
    pub(crate) wishes: Option<std::path::PathBuf>,
}

/// Where the pod for backups runs, and with what.
#[derive(Debug, Clone, clap::Args)]
pub(crate) struct BackupArgs {
    /// The namespace of the targets' secrets.
    #[arg(long, env = "CAIRN_NAMESPACE")]
    pub(crate) namespace: String,
    /// The engines' Service.
    #[arg(long, default_value = "cairn-engines:7400", value_name = "HOST:PORT")]
    pub(crate) engines: String,
    /// The folder with its certificate.
    #[arg(long, default_value = "/etc/cairn-tls", value_name = "DIR")]
    pub(crate) identity: std::path::PathBuf,
    /// Where it writes a configuration for `cairn`, so that people can run that in this pod.
    #[arg(long, env = "CAIRN_CONFIG", value_name = "FILE")]
    pub(crate) config: std::path::PathBuf,
    /// Where /metrics and /healthz are.
    #[arg(long, default_value = "[::]:7413", value_name = "ADDRESS")]
    pub(crate) metrics: std::net::SocketAddr,
}
