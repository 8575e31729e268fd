//! The engine's configuration: a TOML file, overridden by a few flags, checked as a whole before anything is started.
//!
//! [`file::FileConfig`] is what may be written in the file; [`Config`] is what the engine runs on, with every default filled in
//! and every range checked. A parameter that cannot be read is refused by name: there is no silent default for it.

pub(crate) mod address;
mod advice;
mod audit;
mod check;
mod disks;
mod encryption;
mod file;
mod name;
mod network;
mod planner;
mod value;

use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::time::Duration;

use cairn_api::units::ByteSize;
use cairn_catalogue::Domain;
use cairn_catalogue::planner::Settings;
use cairn_tls::PlainFrom;

use crate::audit::AuditConfig;
use crate::keys::EncryptionConfig;

pub use check::NBD_CONNECTIONS_MAX;
pub use disks::{DISKS_MAX, DiskDefaults, MEMORY_BYTES_MAX, MEMORY_BYTES_MIN};
pub use file::{
    Allowed, FileAudit, FileConfig, FileControl, FileCredentials, FileData, FileDisk, FileDiskDefaults, FileEncryption,
    FileIscsi, FileKeys, FileLog, FileMetrics, FileNbd, FileTls, FileVault,
};
pub use network::{Listener, address_in};

/// A commented configuration with every key and its default: what `--print-config` prints.
pub const COMMENTED_DEFAULT: &str = include_str!("default.toml");

/// The validated configuration, with all defaults filled in.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Config {
    /// The node's name.
    pub name: String,
    /// A different name that was passed to this node, which kept its stored name instead.
    pub refused_name: Option<String>,
    /// Overrides the host part of all advertised addresses.
    pub host: Option<String>,
    /// The directory of the catalogue's database and the node's identity.
    pub data_dir: PathBuf,
    /// The control API.
    pub control: ControlConfig,
    /// The listener for replication traffic from other engines.
    pub data: DataConfig,
    /// The NBD listeners.
    pub nbd: NbdConfig,
    /// The iSCSI listener.
    pub iscsi: IscsiConfig,
    /// The metrics and probes listener; none if off.
    pub metrics: Option<SocketAddr>,
    /// The file with the bearer token that a scraper needs to see the names of tenants and PVCs.
    pub metrics_token_file: Option<PathBuf>,
    /// The disks that are configured; others are added while the engine runs.
    pub disks: Vec<DiskConfig>,
    /// The settings of disks that are added at run time.
    pub disk_defaults: DiskDefaults,
    /// The format and level of the engine's log.
    pub log: LogConfig,
    /// The key services of encrypted volumes; none if they are not used.
    pub encryption: Option<EncryptionConfig>,
    /// The audit log; none if off.
    pub audit: Option<AuditConfig>,
    /// The engine's certificate for mutual TLS, if it has one.
    pub tls: Option<ClusterTls>,
    /// The listeners that other machines may use without authentication.
    pub unprotected: Vec<Listener>,
    /// The memory that the engine sizes its caches for; `None` for half of the machine's.
    pub memory_budget: Option<ByteSize>,
    /// How long writes that need new blocks wait on a full disk before they are refused.
    pub full_wait: Duration,
    /// The planner's delays before it rebuilds or rebalances. They apply while this engine leads the meta group.
    pub planner: Settings,
    /// How long the recycle bin keeps deleted volumes and snapshots.
    pub bin_retention_s: u64,
    /// How often usage is sampled; 0 for never.
    pub usage_interval_s: u64,
    /// The most that a pool's replicas may be provisioned with, in percent of its capacity.
    pub overcommit_percent: Option<u32>,
    /// The node's zone and rack, if the configuration names them.
    pub domain: Domain,
    /// Whether the Kubernetes operator has started this engine.
    pub has_operator: bool,
}

/// TLS of the control API, and of calls to other engines.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ClusterTls {
    /// The files of the certificate, its key, and the trusted CAs.
    pub paths: cairn_tls::Paths,
    /// The CA's private key, if this engine renews its own certificate.
    pub authority_key: Option<PathBuf>,
    /// Processes of this machine need a certificate, too.
    pub required: bool,
}

impl ClusterTls {
    /// The default paths in the data directory, for an engine that manages its own certificate.
    pub(crate) fn own(data_dir: &Path) -> Self {
        let folder = data_dir.join("tls");
        Self {
            authority_key: Some(folder.join("authority.key")),
            paths: cairn_tls::Paths::in_folder(&folder),
            required: false,
        }
    }
}

/// The control API's listener.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ControlConfig {
    /// Where to listen.
    pub listen: SocketAddr,
    /// The address advertised to clients and other engines; the bound address if `None`.
    pub advertise: Option<String>,
    /// Control addresses of other engines to ask for the catalogue when this one has lost its own copy.
    pub seeds: Vec<String>,
    /// The unix socket on which the control API is served, too; none if off.
    pub socket: Option<PathBuf>,
}

/// The listener for replication traffic from other engines.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct DataConfig {
    /// Where to listen.
    pub listen: SocketAddr,
    /// The address advertised to other engines; the bound address if `None`.
    pub advertise: Option<String>,
    /// Prefixes of the replication network.
    pub network: Vec<ipnet::IpNet>,
}

/// The NBD listeners.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct NbdConfig {
    /// Where to listen on TCP; none if off.
    pub listen: Option<SocketAddr>,
    /// The address advertised to clients; the bound address if `None`.
    pub advertise: Option<String>,
    /// The unix socket; none if off.
    pub socket: Option<PathBuf>,
    /// The limit of concurrent connections, on TCP and the Unix socket together.
    pub connections_max: usize,
    /// Whether leadership of a volume moves to this engine when the volume is used here.
    pub move_leadership: bool,
    /// TLS on TCP connections.
    pub tls: Option<TlsConfig>,
}

/// The iSCSI listener.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct IscsiConfig {
    /// Where to listen; none if off.
    pub listen: Option<SocketAddr>,
    /// The address advertised to initiators; the bound address if `None`.
    pub advertise: Option<String>,
    /// Prefixes of the storage network. They override `advertise`.
    pub network: Vec<ipnet::IpNet>,
}

/// TLS of the NBD server.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct TlsConfig {
    /// PEM file of the server's certificate chain.
    pub certificate: PathBuf,
    /// PEM file of its private key.
    pub key: PathBuf,
    /// PEM file of the CA that must have issued clients' certificates.
    pub client_ca: Option<PathBuf>,
    /// Let client certificates without a SPIFFE URI use all volumes.
    pub allow_unnamed_clients: bool,
    /// Refuse clients that do not start TLS.
    pub required: bool,
}

/// The settings of one disk.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct DiskConfig {
    /// A block device, partition or file that `cairn disk format` has prepared.
    pub path: PathBuf,
    /// The pool that the disk belongs to.
    pub pool: String,
    /// Registered I/O buffers of the disk's thread.
    pub memory: ByteSize,
    /// The scrub rate in bytes per second; 0 to scrub only on demand.
    pub scrub_rate: ByteSize,
    /// The rate at which clones are flattened, in bytes per second; 0 for no limit.
    pub flatten_rate: ByteSize,
    /// Whether freed space is discarded, if the device supports it. `None` means yes, except on loop devices.
    pub discard: Option<bool>,
    /// The size of the block map cache; 0 for no limit, and `None` for a share of the engine's memory budget.
    pub map_memory: Option<ByteSize>,
    /// The fill levels at which the engine warns.
    pub thresholds: Thresholds,
}

/// The settings of the engine's log.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct LogConfig {
    /// Human-readable lines, or JSON.
    pub format: LogFormat,
    /// A `tracing` filter: a level, or `target=level` pairs separated by commas.
    pub level: String,
}

/// The format of log lines.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, serde::Deserialize, clap::ValueEnum)]
#[serde(rename_all = "lowercase")]
pub enum LogFormat {
    /// Human-readable lines.
    #[default]
    Human,
    /// One JSON object per line.
    Json,
}

/// The command-line flags that override the configuration file.
#[derive(Clone, Default, Debug)]
#[allow(missing_docs, reason = "each field is the flag of its name")]
pub struct Overrides {
    pub name: Option<String>,
    pub host: Option<String>,
    pub data_dir: Option<PathBuf>,
    pub control_listen: Option<String>,
    pub data_listen: Option<String>,
    pub nbd_listen: Option<String>,
    pub nbd_socket: Option<PathBuf>,
    pub metrics_listen: Option<String>,
    pub metrics_token_file: Option<PathBuf>,
    pub memory_budget: Option<String>,
    pub log_format: Option<LogFormat>,
    pub log_level: Option<String>,
    pub has_operator: bool,
    /// The engine runs only to obtain its certificate, so a listener that needs one is not an error yet.
    pub is_enrolling: bool,
}

/// Why a configuration is refused.
#[derive(Debug, thiserror::Error)]
#[allow(missing_docs, reason = "each message describes its case")]
pub enum ConfigError {
    #[error("cannot read the configuration {}: {source}", path.display())]
    Unreadable { path: PathBuf, source: std::io::Error },
    #[error("{}: {source}{advice}", path.display())]
    Syntax {
        /// A suggested fix; may be empty.
        advice: String,
        path: PathBuf,
        source: Box<toml::de::Error>,
    },
    #[error("the configuration has no `{key}`: {remedy}")]
    Missing { key: &'static str, remedy: &'static str },
    #[error("`{key}` is '{value}': {rule}")]
    Invalid { key: String, value: String, rule: String },
    #[error(
        "`{}` is {address}, which other machines can reach, and it has no authentication: anyone could read and \
         overwrite volumes. Listen on 127.0.0.1 or [::1], {}or write `allow_insecure_network = [\"{}\"]` if the \
         network itself is trusted",
        listener.key(),
        listener.remedy(),
        listener.name()
    )]
    InsecureNetwork { listener: Listener, address: SocketAddr },
}

impl FileConfig {
    /// Validates only `[encryption]`, for a command that needs nothing else of the configuration.
    pub(crate) fn key_services(&self) -> Result<Option<EncryptionConfig>, ConfigError> {
        self.encryption.clone().map(encryption::check).transpose()
    }
}

impl Config {
    /// The TCP listeners that are enabled, with their addresses.
    pub(crate) fn listeners(&self) -> Vec<(Listener, SocketAddr)> {
        let all = [
            (Listener::Control, Some(self.control.listen)),
            (Listener::Data, Some(self.data.listen)),
            (Listener::Nbd, self.nbd.listen),
            (Listener::Iscsi, self.iscsi.listen),
            (Listener::Metrics, self.metrics),
        ];
        all.into_iter()
            .filter_map(|(listener, listen)| Some((listener, listen?)))
            .collect()
    }

    /// Which clients may use a listener without a certificate.
    pub(crate) fn plain(&self, listener: Listener) -> PlainFrom {
        match &self.tls {
            Some(tls) if tls.required => PlainFrom::Nobody,
            _ if self.unprotected.contains(&listener) => PlainFrom::Everybody,
            _ => PlainFrom::ThisMachine,
        }
    }

    /// The advertised address of a listener on `port`. `advertise` overrides the port, and `host` overrides its host.
    pub(crate) fn advertised(&self, port: u16, advertise: Option<&str>) -> String {
        let advertised = advertise.and_then(address::split);
        let port = advertised.map_or(port, |(_, port)| port);
        let host = self.host.as_deref().or(advertised.map(|(host, _)| host));
        address::join(host.unwrap_or_default(), port)
    }

    /// Reads, overrides and checks the file at `path`.
    pub fn load(path: &Path, overrides: &Overrides) -> Result<Self, ConfigError> {
        let text = std::fs::read_to_string(path).map_err(|source| ConfigError::Unreadable {
            path: path.to_owned(),
            source,
        })?;
        Self::parse(path, &text, overrides)
    }

    /// Like [`Self::load`], for `text` that was already read from `path`.
    pub fn parse(path: &Path, text: &str, overrides: &Overrides) -> Result<Self, ConfigError> {
        let mut file: FileConfig = toml::from_str(text).map_err(|source| ConfigError::Syntax {
            path: path.to_owned(),
            advice: advice::advice(text, &source),
            source: Box::new(source),
        })?;
        let written: Option<String> = file.name.clone();
        file.apply(overrides);
        let refused_name: Option<String> = name::settle(&mut file, written.as_deref(), overrides)?;
        let config = Config {
            refused_name,
            has_operator: overrides.has_operator,
            ..check::check(file)?
        };
        if !overrides.is_enrolling {
            network::check_network(&config)?;
        }
        Ok(config)
    }
}

/// The fill levels at which the engine warns about a disk, in percent of its capacity.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Thresholds {
    /// The disk is filling up: somebody should free space, or add a disk.
    pub warning: u8,
    /// Nearly full: writes will be refused soon.
    pub alarm: u8,
}
