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

/// What the engine runs on.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Config {
    /// The node's name.
    pub name: String,
    /// Another name that it was given, and has not taken.
    pub refused_name: Option<String>,
    /// The host part of all addresses that others are told, instead of what is written there.
    pub host: Option<String>,
    /// Where sled and the node's identity live.
    pub data_dir: PathBuf,
    /// The control API.
    pub control: ControlConfig,
    /// The peers' listener.
    pub data: DataConfig,
    /// The NBD listeners.
    pub nbd: NbdConfig,
    /// The iSCSI listener.
    pub iscsi: IscsiConfig,
    /// The metrics and probes listener; none if off.
    pub metrics: Option<SocketAddr>,
    /// The file with the token for which metrics name tenants and PVCs.
    pub metrics_token_file: Option<PathBuf>,
    /// The disks that are configured; others are added while the engine runs.
    pub disks: Vec<DiskConfig>,
    /// The settings of the others.
    pub disk_defaults: DiskDefaults,
    /// The log.
    pub log: LogConfig,
    /// The key services of encrypted volumes; none if they are not used.
    pub encryption: Option<EncryptionConfig>,
    /// The audit log; none if off.
    pub audit: Option<AuditConfig>,
    /// With what it proves who it is; none if it does not.
    pub tls: Option<ClusterTls>,
    /// Listeners that others may reach though nothing protects them.
    pub unprotected: Vec<Listener>,
    /// The memory that the engine plans with; none to follow the machine.
    pub memory_budget: Option<ByteSize>,
    /// How long writes that need new blocks wait on a full disk before they are refused.
    pub full_wait: Duration,
    /// How patient it is with missing disks and with the balance, while it leads the meta group.
    pub planner: Settings,
    /// How long the bin keeps what was deleted.
    pub bin_retention_s: u64,
    /// How often usage is sampled; 0 for never.
    pub usage_interval_s: u64,
    /// The most that a pool's replicas may be provisioned with, in percent of its capacity.
    pub overcommit_percent: Option<u32>,
    /// Its zone and rack, as far as they are said here.
    pub domain: Domain,
    /// Whether Cairn's operator has started it.
    pub has_operator: bool,
}

/// TLS of the control API, and of calls to other engines.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ClusterTls {
    /// The certificate, its key, and the authorities of others.
    pub paths: cairn_tls::Paths,
    /// The authority's key, where this engine looks after its certificate itself.
    pub authority_key: Option<PathBuf>,
    /// Processes of this machine need a certificate, too.
    pub required: bool,
}

impl ClusterTls {
    /// Where the files are of an engine that looks after them itself.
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
    /// What others are told; the bound address if none.
    pub advertise: Option<String>,
    /// Control addresses of other engines to ask for the catalogue when this one has lost its own copy.
    pub seeds: Vec<String>,
    /// The unix socket on which the control API is served, too; none if off.
    pub socket: Option<PathBuf>,
}

/// The peers' listener.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct DataConfig {
    /// Where to listen.
    pub listen: SocketAddr,
    /// What others are told; the bound address if none.
    pub advertise: Option<String>,
    /// Prefixes of the replication network.
    pub network: Vec<ipnet::IpNet>,
}

/// The NBD listeners.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct NbdConfig {
    /// Where to listen on TCP; none if off.
    pub listen: Option<SocketAddr>,
    /// What others are told; the bound address if none.
    pub advertise: Option<String>,
    /// The unix socket; none if off.
    pub socket: Option<PathBuf>,
    /// Connections at a time, on both listeners together.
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
    /// What initiators are told; the bound address if none.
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
    /// PEM file of the authority that clients' certificates must come from.
    pub client_ca: Option<PathBuf>,
    /// Let client certificates without a SPIFFE URI use all volumes.
    pub allow_unnamed_clients: bool,
    /// Refuse clients that do not start TLS.
    pub required: bool,
}

/// One disk.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct DiskConfig {
    /// A block device, partition or file that `cairn disk format` has prepared.
    pub path: PathBuf,
    /// Volumes of this pool are placed on it.
    pub pool: String,
    /// Registered I/O buffers of the disk's thread.
    pub memory: ByteSize,
    /// How fast it is read through for damage, a second; 0 for only when that is asked for.
    pub scrub_rate: ByteSize,
    /// How fast clones that are led on it copy what they still read from their sources, a second; 0 for as fast as they can.
    pub flatten_rate: ByteSize,
    /// Whether freed space is discarded, if the device can; none for all but loop devices.
    pub discard: Option<bool>,
    /// How much memory the maps of all volumes on it take; 0 for as much as they need, and none for a share of the engine's.
    pub map_memory: Option<ByteSize>,
    /// When to tell that it is filling up.
    pub thresholds: Thresholds,
}

/// The log.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct LogConfig {
    /// For people or for programs.
    pub format: LogFormat,
    /// A `tracing` filter: a level, or `target=level` pairs separated by commas.
    pub level: String,
}

/// How a line of the log looks.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, serde::Deserialize, clap::ValueEnum)]
#[serde(rename_all = "lowercase")]
pub enum LogFormat {
    /// Human-readable lines.
    #[default]
    Human,
    /// One JSON object per line.
    Json,
}

/// What flags put in the place of the file's values.
#[derive(Clone, Default, Debug)]
pub struct Overrides {
    /// `--name`
    pub name: Option<String>,
    /// `--host`
    pub host: Option<String>,
    /// `--data-dir`
    pub data_dir: Option<PathBuf>,
    /// `--control-listen`
    pub control_listen: Option<String>,
    /// `--data-listen`
    pub data_listen: Option<String>,
    /// `--nbd-listen`
    pub nbd_listen: Option<String>,
    /// `--nbd-socket`
    pub nbd_socket: Option<PathBuf>,
    /// `--metrics-listen`
    pub metrics_listen: Option<String>,
    /// `--metrics-token-file`
    pub metrics_token_file: Option<PathBuf>,
    /// `--memory-budget`
    pub memory_budget: Option<String>,
    /// `--log-format`
    pub log_format: Option<LogFormat>,
    /// `--log-level`
    pub log_level: Option<String>,
    /// `--has-operator`
    pub has_operator: bool,
    /// The engine is only to get its certificate: that a listener needs one is no fault yet.
    pub is_enrolling: bool,
}

/// Why a configuration is refused.
#[derive(Debug, thiserror::Error)]
pub enum ConfigError {
    /// The file cannot be read.
    #[error("cannot read the configuration {}: {source}", path.display())]
    Unreadable {
        /// The file.
        path: PathBuf,
        /// Why not.
        source: std::io::Error,
    },
    /// The file is not valid TOML, or has a key that the engine does not know or a value of the wrong type.
    #[error("{}: {source}{advice}", path.display())]
    Syntax {
        /// What to write instead; may be empty.
        advice: String,
        /// The file.
        path: PathBuf,
        /// What and where: the message has line, column and, for an unknown key, the list of allowed ones.
        source: Box<toml::de::Error>,
    },
    /// A value is missing.
    #[error("the configuration has no `{key}`: {remedy}")]
    Missing {
        /// The key, with its section.
        key: &'static str,
        /// What to write.
        remedy: &'static str,
    },
    /// A value breaks a rule.
    #[error("`{key}` is '{value}': {rule}")]
    Invalid {
        /// The key, with its section.
        key: String,
        /// What was given.
        value: String,
        /// What it must be.
        rule: String,
    },
    /// A listener would be open to the network without protection.
    #[error(
        "`{}` is {address}, which other machines can reach, and it has no authentication: anyone could read and \
         overwrite volumes. Listen on 127.0.0.1 or [::1], {}or write `allow_insecure_network = [\"{}\"]` if the \
         network itself is trusted",
        listener.key(),
        listener.remedy(),
        listener.name()
    )]
    InsecureNetwork {
        /// Which.
        listener: Listener,
        /// Where it is.
        address: SocketAddr,
    },
}

impl FileConfig {
    /// Its key services, for a command that needs nothing else of a configuration to be valid.
    pub(crate) fn key_services(&self) -> Result<Option<EncryptionConfig>, ConfigError> {
        self.encryption.clone().map(encryption::check).transpose()
    }
}

impl Config {
    /// Where it listens on TCP, and what for.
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

    /// Who may use a listener of engines without saying who he is.
    pub(crate) fn plain(&self, listener: Listener) -> PlainFrom {
        match &self.tls {
            Some(tls) if tls.required => PlainFrom::Nobody,
            _ if self.unprotected.contains(&listener) => PlainFrom::Everybody,
            _ => PlainFrom::ThisMachine,
        }
    }

    /// What others are told of a listener on `port`, of which they are to be told `advertise`, if anything is said of it.
    pub(crate) fn told(&self, port: u16, advertise: Option<&str>) -> String {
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

    /// As [`Self::load`], of `text` that came from `path`.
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

/// Above which part of its capacity a disk is filling up, and nearly full, in percent.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Thresholds {
    /// Filling up: somebody should make room, or add a disk.
    pub warning: u8,
    /// Nearly full: writes will be refused soon.
    pub alarm: u8,
}
