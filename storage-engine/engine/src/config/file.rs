//! The schema of the configuration file. An unknown key is refused with the list of valid keys.

use std::path::PathBuf;

use serde::de::value::{MapAccessDeserializer, SeqAccessDeserializer};
use serde::de::{MapAccess, SeqAccess, Visitor};
use serde::{Deserialize, Deserializer};

use super::{LogFormat, Overrides};

/// The whole file.
#[derive(Clone, Default, Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct FileConfig {
    /// The node's name: a DNS subdomain, unique in the cluster.
    pub name: Option<String>,
    /// The host part of all addresses that others are told; that of each `advertise` or `listen` if absent.
    pub host: Option<String>,
    /// Directory of the catalogue and the node's identity.
    pub data_dir: Option<PathBuf>,
    /// The control API.
    #[serde(default)]
    pub control: FileControl,
    /// The peers' listener.
    #[serde(default)]
    pub data: FileData,
    /// The NBD listeners.
    #[serde(default)]
    pub nbd: FileNbd,
    /// The iSCSI listener.
    #[serde(default)]
    pub iscsi: FileIscsi,
    /// Metrics and probes.
    #[serde(default)]
    pub metrics: FileMetrics,
    /// The disks.
    #[serde(default, deserialize_with = "one_or_several")]
    pub disk: Vec<FileDisk>,
    /// What holds for every disk whose section does not say otherwise.
    #[serde(default)]
    pub disk_defaults: FileDiskDefaults,
    /// The log.
    #[serde(default)]
    pub log: FileLog,
    /// The audit log.
    #[serde(default)]
    pub audit: FileAudit,
    /// The keys of encrypted volumes; encrypted volumes cannot be used if absent.
    pub encryption: Option<FileEncryption>,
    /// The certificate with which the engine proves who it is; nobody is asked for one if absent.
    pub tls: Option<FileCredentials>,
    /// Listeners that others may reach though nothing protects them: all, or those in a list.
    #[serde(default)]
    pub allow_insecure_network: Allowed,
    /// The memory that the engine plans with; half of the machine's if absent.
    pub memory_budget: Option<String>,
    /// Seconds that writes wait on a full disk before they are refused; 60 if absent.
    pub full_wait_s: Option<u64>,
    /// Seconds after which a missing disk is lost; 600 if absent, 0 for never.
    pub lost_after_s: Option<u64>,
    /// Seconds for which the same disks must have served before they are balanced; 1800 if absent, 0 for never.
    pub balance_after_s: Option<u64>,
    /// How long the bin keeps what was deleted.
    pub bin_retention_s: Option<u64>,
    /// How long a volume that follows its user waits before it does.
    pub follow_after_s: Option<u64>,
    /// How often usage is sampled.
    pub usage_interval_s: Option<u64>,
    /// The most that a pool's replicas may be provisioned with, in percent of its capacity; no limit if absent or 0.
    pub overcommit_percent: Option<u32>,
    /// The zone that the node is in.
    pub zone: Option<String>,
    /// The rack that it is in.
    pub rack: Option<String>,
}

/// `[[disk]]`, or `[disk]` for the only one.
fn one_or_several<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Vec<FileDisk>, D::Error> {
    struct Disks;

    impl<'de> Visitor<'de> for Disks {
        type Value = Vec<FileDisk>;

        fn expecting(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
            formatter.write_str("a section [[disk]] for each disk")
        }

        fn visit_map<A: MapAccess<'de>>(self, map: A) -> Result<Self::Value, A::Error> {
            FileDisk::deserialize(MapAccessDeserializer::new(map)).map(|disk| vec![disk])
        }

        fn visit_seq<A: SeqAccess<'de>>(self, disks: A) -> Result<Self::Value, A::Error> {
            Vec::deserialize(SeqAccessDeserializer::new(disks))
        }
    }

    deserializer.deserialize_any(Disks)
}

/// `allow_insecure_network`
#[derive(Clone, Debug, Deserialize)]
#[serde(untagged)]
pub enum Allowed {
    /// All of them, or none.
    Whether(bool),
    /// These: `control`, `data`, `nbd`, `iscsi`, `metrics`.
    These(Vec<String>),
}

impl Default for Allowed {
    fn default() -> Self {
        Self::Whether(false)
    }
}

/// `[tls]`
#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct FileCredentials {
    /// PEM file of the engine's certificate chain.
    pub certificate: PathBuf,
    /// PEM file of its private key.
    pub key: PathBuf,
    /// PEM file of the authorities that others' certificates must come from.
    pub authority: PathBuf,
    /// PEM file of the authority's key, with which the engine renews its certificate itself; somebody else does if absent.
    pub authority_key: Option<PathBuf>,
    /// Ask processes of this machine for a certificate, too.
    #[serde(default)]
    pub required: bool,
}

/// `[control]`
#[derive(Clone, Default, Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct FileControl {
    /// Where the control API listens; `127.0.0.1:7400` if absent.
    pub listen: Option<String>,
    /// The address that other engines and clients are told; `listen` if absent.
    pub advertise: Option<String>,
    /// Control addresses of other engines to ask for the catalogue when the local copy is lost.
    #[serde(default)]
    pub seeds: Vec<String>,
    /// The unix socket that the control API is served on, too; off if absent.
    pub socket: Option<PathBuf>,
}

/// `[data]`
#[derive(Clone, Default, Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct FileData {
    /// Where peers' links are accepted; `127.0.0.1:7401` if absent.
    pub listen: Option<String>,
    /// The address that other engines are told; `listen` if absent.
    pub advertise: Option<String>,
    /// Prefixes of the replication network.
    #[serde(default)]
    pub network: Vec<String>,
}

/// `[iscsi]`
#[derive(Clone, Default, Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct FileIscsi {
    /// Where iSCSI is served; off if absent.
    pub listen: Option<String>,
    /// The address that initiators are told; `listen` if absent.
    pub advertise: Option<String>,
    /// Prefixes of the storage network.
    #[serde(default)]
    pub network: Vec<String>,
}

/// `[nbd]`
#[derive(Clone, Default, Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct FileNbd {
    /// Where NBD is served on TCP; off if absent.
    pub listen: Option<String>,
    /// The address that clients are told; `listen` if absent.
    pub advertise: Option<String>,
    /// The unix socket that NBD is served on; off if absent.
    pub socket: Option<PathBuf>,
    /// Connections at a time; 1024 if absent.
    pub connections_max: Option<usize>,
    /// Whether leadership of a volume moves here when it is used here; true if absent.
    pub move_leadership: Option<bool>,
    /// TLS on TCP connections; off if absent.
    pub tls: Option<FileTls>,
}

/// `[nbd.tls]`
#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct FileTls {
    /// PEM file of the server's certificate chain.
    pub certificate: PathBuf,
    /// PEM file of its private key.
    pub key: PathBuf,
    /// PEM file of the authority of clients' certificates; clients need none if absent.
    pub client_ca: Option<PathBuf>,
    /// Let client certificates without a SPIFFE URI use all volumes.
    #[serde(default)]
    pub allow_unnamed_clients: bool,
    /// Refuse clients on TCP that do not start TLS.
    #[serde(default)]
    pub required: bool,
}

/// `[metrics]`
#[derive(Clone, Default, Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct FileMetrics {
    /// Where `/metrics`, `/healthz` and `/readyz` are served over HTTP; off if absent.
    pub listen: Option<String>,
    /// The file with the bearer token for which metrics name tenants and PVCs.
    pub token_file: Option<PathBuf>,
}

/// `[[disk]]`
#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct FileDisk {
    /// A block device, partition or file that `cairn disk format` has prepared.
    pub path: PathBuf,
    /// The pool whose volumes are placed on it; `default` if absent.
    pub pool: Option<String>,
    /// Registered I/O buffers of the disk's thread; `64MiB` if absent.
    pub memory: Option<String>,
    /// How fast the disk is read through for damage, a second; `8MiB` if absent, `0` for only when that is asked for.
    pub scrub_rate: Option<String>,
    /// How fast clones copy what they still read from their sources, a second; `32MiB` if absent, `0` for as fast as they can.
    pub flatten_rate: Option<String>,
    /// Whether freed space is discarded, if the device can; if absent, on all but loop devices.
    pub discard: Option<bool>,
    /// How much memory the maps of all volumes on it take; a share of `memory_budget` if absent, `0` for as much as they need.
    pub map_memory: Option<String>,
    /// From which part of its capacity on it is said to be filling up, in percent; 80 if absent.
    pub warning_percent: Option<u8>,
    /// From which part of its capacity on it is said to be nearly full, in percent; 90 if absent.
    pub alarm_percent: Option<u8>,
}

/// `[disk_defaults]`: see [`FileDisk`].
#[derive(Clone, Default, Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct FileDiskDefaults {
    /// Registered I/O buffers.
    pub memory: Option<String>,
    /// The scrub rate.
    pub scrub_rate: Option<String>,
    /// The rate at which clones are flattened.
    pub flatten_rate: Option<String>,
    /// Whether freed space is discarded.
    pub discard: Option<bool>,
    /// From when on a disk is filling up.
    pub warning_percent: Option<u8>,
    /// From when on it is nearly full.
    pub alarm_percent: Option<u8>,
}

/// `[log]`
#[derive(Clone, Default, Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct FileLog {
    /// `human` or `json`.
    #[serde(default)]
    pub format: LogFormat,
    /// `error`, `warn`, `info`, `debug`, `trace`, or `target=level` pairs separated by commas; `info` if absent.
    pub level: Option<String>,
}

/// `[audit]`
#[derive(Clone, Default, Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct FileAudit {
    /// The file that is written; `audit.log` in `data_dir` if absent.
    pub path: Option<PathBuf>,
    /// How long it gets before a new one is begun; `16MiB` if absent.
    pub size: Option<String>,
    /// How many are kept; 4 if absent, 0 for no audit log.
    pub files: Option<u32>,
}

/// `[encryption.kms]`
#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct FileKms {
    /// The keys' region.
    pub region: String,
    /// The service's URL; that of the region if absent.
    pub endpoint: Option<String>,
    /// `instance`, `workload`, or the path of a file.
    pub credentials: String,
}

/// `[encryption]`
#[derive(Clone, Default, Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct FileEncryption {
    /// The master key of volumes that name none; `main` if absent.
    pub key_name: Option<String>,
    /// Which service wraps: `file` or `vault`; the one that is configured if absent.
    pub service: Option<String>,
    /// Master keys in a file.
    pub file: Option<FileKeys>,
    /// The Transit engine of Vault.
    pub vault: Option<FileVault>,
    /// AWS KMS.
    pub kms: Option<FileKms>,
}

/// `[encryption.file]`
#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct FileKeys {
    /// The file: a line `NAME VERSION KEY` for each version of each master key; only its owner may read it.
    pub path: PathBuf,
}

/// `[encryption.vault]`
#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct FileVault {
    /// `https://HOST:PORT`; `http` only on this machine.
    pub address: String,
    /// Where the Transit engine is mounted; `transit` if absent.
    pub mount: Option<String>,
    /// The namespace, if any.
    pub namespace: Option<String>,
    /// The file with the token, read at each use.
    pub token_file: PathBuf,
    /// PEM file of the authority of Vault's certificate; required with `https`.
    pub ca: Option<PathBuf>,
    /// How long one request may take, in milliseconds; 3000 if absent.
    pub timeout_ms: Option<u64>,
}

impl FileConfig {
    /// Replaces the file's values with those of the flags that are set.
    pub fn apply(&mut self, overrides: &Overrides) {
        fn put<T: Clone>(target: &mut Option<T>, value: &Option<T>) {
            if value.is_some() {
                target.clone_from(value);
            }
        }
        put(&mut self.name, &overrides.name);
        put(&mut self.host, &overrides.host);
        put(&mut self.data_dir, &overrides.data_dir);
        put(&mut self.control.listen, &overrides.control_listen);
        put(&mut self.data.listen, &overrides.data_listen);
        put(&mut self.nbd.listen, &overrides.nbd_listen);
        put(&mut self.nbd.socket, &overrides.nbd_socket);
        put(&mut self.metrics.listen, &overrides.metrics_listen);
        put(&mut self.metrics.token_file, &overrides.metrics_token_file);
        put(&mut self.memory_budget, &overrides.memory_budget);
        put(&mut self.log.level, &overrides.log_level);
        if let Some(format) = overrides.log_format {
            self.log.format = format;
        }
    }
}
