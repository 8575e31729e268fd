//! The engine's shared state: what its listeners, its control API and its background tasks work on together.

pub(crate) mod attempts;
pub mod channels;
pub(crate) mod clients;
pub(crate) mod comparisons;
pub(crate) mod donors;
pub(crate) mod feature_gates;
pub(crate) mod freezes;
mod gateways;
mod hints;
mod locks;
pub mod nbd_tls;
mod observer;
pub mod openings;
mod own_identity;
mod planning;
mod probation;
mod problems;
pub(crate) mod reports;
mod rivals;
mod signals;
pub(crate) mod targets;

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;

use cairn_api::ids::{ClusterId, DiskId, NodeId};
use cairn_catalogue::NodeRecord;
use cairn_tls::{Connector, Credentials, Issuer};
use tokio::sync::mpsc;

use crate::audit::AuditLog;
use crate::config::{Config, Listener};
use crate::devices::Prober;
use crate::disks::{DiskSet, DiskState};
use crate::identity::Identity;
use crate::keys::Keyring;
use crate::meta::group::Meta;
use crate::metrics::Metrics;
use crate::ram::Allowance;
use attempts::SnapshotAttempts;
use channels::Channels;
use clients::KnownClients;
use feature_gates::KnownRules;
pub use observer::{DiskEvent, DiskReporter};
use openings::Openings;
use planning::Planning;

/// The addresses that this engine advertises.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Addresses {
    /// The control API.
    pub control: String,
    /// The listener for replication traffic.
    pub data: String,
    /// NBD over TCP; empty if off.
    pub nbd: String,
    /// NBD's unix socket; empty if off.
    pub nbd_socket: String,
    /// iSCSI; empty if off.
    pub iscsi: String,
}

/// The stage of the engine's lifecycle.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Phase {
    /// No cluster yet.
    Uninitialised,
    /// A disk is still replaying its log.
    Recovering,
    /// The engine serves clients.
    Ready,
    /// The engine is transferring its leaderships before it stops.
    Draining,
}

/// Why an engine cannot serve.
#[derive(Debug, thiserror::Error)]
#[allow(missing_docs, reason = "each message describes its case")]
pub enum NotReady {
    #[error("in no cluster yet: run `cairn cluster init`")]
    Uninitialised,
    #[error("reading its disks")]
    Recovering,
    #[error("stopping")]
    Draining,
    #[error("no disk serves")]
    NoDisk,
    #[error("the meta group has no leader")]
    NoMetaLeader,
    /// Another engine of the cluster is too old.
    #[error("{0}")]
    OldEngine(String),
}

/// The parts that the engine's tasks share. Each owns its state, and a function that needs only one takes that one.
pub struct Engine {
    /// The validated configuration.
    pub config: Config,
    /// The engine's certificate and key, if it has any.
    pub credentials: Option<Arc<Credentials>>,
    /// Issues certificates for join tokens; `None` without the CA's key.
    pub issuer: Option<Arc<Issuer>>,
    /// The TLS settings for NBD clients; set once the TCP listener runs.
    pub(crate) nbd_tls: std::sync::OnceLock<nbd_tls::NbdTls>,
    /// The addresses that this engine advertises.
    pub addresses: Addresses,
    /// The engine's disks and their threads.
    pub disks: DiskSet,
    /// The meta group as seen from here.
    pub meta: Meta,
    /// The counters and histograms for Prometheus.
    pub metrics: Arc<Metrics>,
    /// Connections to other engines' control APIs.
    pub channels: Channels,
    /// The versions of the other engines, for feature gates.
    pub(crate) rules: KnownRules,
    /// The planner and the failure detector's votes, used while this engine leads the meta group.
    pub(crate) planning: Planning,
    pub(crate) clients: KnownClients,
    /// The iSCSI exports that this engine serves.
    pub(crate) targets: targets::Targets,
    /// Which process has each disk of the cluster open, to detect cloned disks.
    pub openings: Openings,
    /// The keys of encrypted volumes.
    pub keys: Keyring,
    /// Probes the machine's devices.
    pub prober: Prober,
    /// The group snapshots that this engine is coordinating.
    pub(crate) snapshot_attempts: SnapshotAttempts,
    pub(crate) freezes: freezes::Freezes,
    pub(crate) comparisons: comparisons::Comparisons,
    /// The former replicas that offer blocks. Locked while a core is sent the list, so that it never verifies with a
    /// stale one.
    pub(crate) donors: tokio::sync::Mutex<donors::Donors>,
    /// Whether the node's identity was taken from the disks, and is not confirmed yet.
    pub probation: probation::Probation,
    pub(crate) identity: own_identity::OwnIdentity,
    pub(crate) gateways: gateways::Gateways,
    pub(crate) hints: hints::Hints,
    pub(crate) rivals: rivals::Rivals,
    pub(crate) locks: locks::Locks,
    pub(crate) signals: signals::Signals,
    /// `None` if the audit log is disabled.
    pub(crate) audit: Option<Arc<AuditLog>>,
    /// For each local disk: the largest waiting write, in blocks, that leaders have reported since the last pass over
    /// the bin.
    pub(crate) bin_requests: tokio::sync::Mutex<BTreeMap<DiskId, u64>>,
    /// For each local disk: when a write or rebuild last waited for the space of its fenced replicas.
    pub(crate) fenced_wanted: tokio::sync::Mutex<BTreeMap<DiskId, tokio::time::Instant>>,
    events: mpsc::UnboundedSender<DiskEvent>,
}

impl Engine {
    /// Assembles the shared state, and loads the parts that are stored in the data directory.
    pub fn new(
        config: Config,
        credentials: Option<Arc<Credentials>>,
        addresses: Addresses,
        identity: Identity,
        disks: DiskSet,
        meta: Meta,
        events: mpsc::UnboundedSender<DiskEvent>,
    ) -> Self {
        Self {
            identity: own_identity::OwnIdentity::new(identity, config.data_dir.clone()),
            gateways: gateways::Gateways::default(),
            hints: hints::Hints::new(config.control.seeds.clone()),
            rivals: rivals::Rivals::default(),
            locks: locks::Locks::default(),
            signals: signals::Signals::default(),
            audit: config.audit.as_ref().map(|config| Arc::new(AuditLog::new(config))),
            bin_requests: tokio::sync::Mutex::default(),
            fenced_wanted: tokio::sync::Mutex::default(),
            openings: Openings::load(&config.data_dir),
            probation: probation::Probation::load(&config.data_dir),
            keys: Keyring::new(config.encryption.as_ref()),
            snapshot_attempts: SnapshotAttempts::default(),
            freezes: freezes::Freezes::default(),
            donors: tokio::sync::Mutex::default(),
            prober: Prober::new(disks.backend().places()),
            rules: KnownRules::default(),
            planning: Planning::new(config.planner),
            clients: KnownClients::load(&config.data_dir),
            targets: targets::Targets::default(),
            comparisons: comparisons::Comparisons::default(),
            channels: Channels::new(Connector::new(
                credentials.clone(),
                config.unprotected.contains(&Listener::Control),
            )),
            credentials,
            issuer: config.tls.as_ref().and_then(|tls| {
                let key = tls.authority_key.clone()?;
                Some(Arc::new(Issuer::new(tls.paths.authority.clone(), key)))
            }),
            config,
            nbd_tls: std::sync::OnceLock::new(),
            addresses,
            disks,
            meta,
            metrics: Arc::default(),
            events,
        }
    }

    /// This node's id.
    pub fn node(&self) -> NodeId {
        self.identity.get().node
    }

    /// The cluster's id, once this engine has joined one.
    pub fn cluster(&self) -> Option<ClusterId> {
        self.identity.get().cluster
    }

    /// The current stage of the engine's lifecycle.
    pub fn phase(&self) -> Phase {
        if self.signals.is_draining() {
            return Phase::Draining;
        }
        if self.cluster().is_none() {
            return Phase::Uninitialised;
        }
        let recovers =
            |state: &DiskState| matches!(state, DiskState::Recovering | DiskState::Claimed | DiskState::Unclaimed);
        if self
            .disks
            .views()
            .iter()
            .any(|view| recovers(&view.state) && view.unresponsive_for().is_none())
        {
            Phase::Recovering
        } else {
            Phase::Ready
        }
    }

    /// Whether the engine can serve clients, or why not.
    pub fn readiness(&self) -> Result<(), NotReady> {
        match self.phase() {
            Phase::Uninitialised => return Err(NotReady::Uninitialised),
            Phase::Recovering => return Err(NotReady::Recovering),
            Phase::Draining => return Err(NotReady::Draining),
            Phase::Ready => {}
        }
        if self.disks.serving().is_empty() {
            return Err(NotReady::NoDisk);
        }
        if let Some(refusal) = self.rules.old_engine() {
            return Err(NotReady::OldEngine(refusal));
        }
        if !self.meta.has_leader() {
            return Err(NotReady::NoMetaLeader);
        }
        Ok(())
    }

    /// The node that leads the meta group, as known here.
    pub fn meta_leader_name(&self) -> Option<String> {
        let leader = self.meta.leader();
        leader.member.map(|member| self.meta.view().node_name(member.node))
    }

    /// Claims what is unclaimed, if this engine is in a cluster, and starts every disk that is not started.
    pub fn start_disks(&self) -> Result<(), crate::disks::DiskError> {
        let Some(cluster) = self.cluster() else { return Ok(()) };
        let claimed = self.disks.claim(cluster, self.node());
        self.disks.start(self.allowance(), |disk| {
            let reporter = DiskReporter::new(disk, self.events.clone(), self.meta.queue(), Arc::clone(&self.metrics));
            Arc::new(move |report| reporter.take(report))
        });
        claimed
    }

    /// Queues a disk's failure, so that it is handled in order with the events of the disks' threads.
    pub(crate) fn report_failure(&self, disk: DiskId, reason: String) {
        // The send fails only if the engine is stopping.
        let _ = self.events.send(DiskEvent::Failed(disk, reason));
    }

    /// The memory that the engine may use now, if the kernel reports it.
    pub(crate) fn allowance(&self) -> Option<Allowance> {
        Allowance::read(
            &self.disks.backend().places().proc,
            self.config.memory_budget.map(|size| size.0),
        )
    }

    /// This node as the catalogue should have it.
    pub fn own_record(&self) -> NodeRecord {
        let cluster = self.cluster();
        NodeRecord {
            id: self.node(),
            name: self.config.name.clone(),
            control_address: self.addresses.control.clone(),
            data_address: self.addresses.data.clone(),
            nbd_address: self.addresses.nbd.clone(),
            disks: self
                .disks
                .views()
                .iter()
                .filter_map(|view| {
                    let label = view.label.as_ref()?;
                    let own = Some(label.cluster) == cluster && label.node == self.node();
                    view.record().filter(|_| own)
                })
                .collect(),
            rules: cairn_api::features::RULES,
            configured: self.config.domain.clone(),
            ..NodeRecord::default()
        }
    }

    /// The disk that serves a frontend's connection to a volume.
    pub fn disk_for(&self, volume: &cairn_catalogue::VolumeRecord) -> Option<DiskId> {
        self.gateways.choose(&self.disks, &self.meta.view(), volume)
    }

    /// The directory of the catalogue's database.
    pub fn database_path(config: &Config) -> PathBuf {
        config.data_dir.join("catalogue")
    }
}
