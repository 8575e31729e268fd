//! The engine's shared state: what its listeners, its control API and its background tasks work on together.

pub(crate) mod attempts;
pub mod channels;
pub(crate) mod clients;
pub(crate) mod donors;
pub(crate) mod freezes;
mod observer;
pub mod openings;
mod planning;
mod probation;
pub(crate) mod reports;
pub(crate) mod rules;
pub(crate) mod targets;

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, PoisonError};

use cairn_api::ids::{ClusterId, DiskId, GroupId, NodeId};
use cairn_catalogue::names::pool_or_default;
use cairn_catalogue::{DiskRecord, NodeRecord};
use cairn_tls::{Connector, Credentials, Issuer};
use tokio::sync::{Notify, mpsc};

use crate::config::{Config, Listener};
use crate::devices::Scout;
use crate::disks::{DiskSet, DiskState, DiskView};
use crate::file_worker::FileWorker;
use crate::identity::{self, Identity, IdentityError};
use crate::keys::Keyring;
use crate::meta::group::Meta;
use crate::metrics::Metrics;
use crate::ram::Allowance;
use attempts::SnapshotAttempts;
use channels::Channels;
use clients::KnownClients;
pub use observer::{DiskEvent, DiskReporter};
use openings::Openings;
use planning::Planning;
use rules::KnownRules;

/// Engines remembered for having asked this one: one that knows the leader is enough.
const ASKERS_MAX: usize = 8;
/// How long an engine from another salvage is told of. One that still runs is met every second.
const RIVAL_AGE_MAX: std::time::Duration = std::time::Duration::from_secs(30);
/// How long the data directory may take to store the identity.
const IDENTITY_TIMEOUT: std::time::Duration = std::time::Duration::from_secs(10);

/// What others dial, as advertised.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Addresses {
    /// The control API.
    pub control: String,
    /// The peers' listener.
    pub data: String,
    /// NBD over TCP; empty if off.
    pub nbd: String,
    /// NBD's unix socket; empty if off.
    pub nbd_socket: String,
    /// iSCSI; empty if off.
    pub iscsi: String,
}

/// Where the engine is in its life.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Phase {
    /// No cluster yet.
    Uninitialised,
    /// Some disk reads its log.
    Recovering,
    /// It serves.
    Ready,
    /// It hands over before it stops.
    Draining,
}

/// Everything that the engine's tasks share.
pub struct Engine {
    /// What it runs on.
    pub config: Config,
    /// What it proves with who it is; none without `[tls]`.
    pub credentials: Option<Arc<Credentials>>,
    /// Makes certificates for others; none without the authority's key.
    pub issuer: Option<Arc<Issuer>>,
    /// What others dial.
    pub addresses: Addresses,
    /// Its disks.
    pub disks: DiskSet,
    /// The meta group as seen from here.
    pub meta: Meta,
    /// What it measures.
    pub metrics: Arc<Metrics>,
    /// Connections to other engines' control APIs.
    pub channels: Channels,
    /// Which rules of the catalogue other engines know.
    pub(crate) rules: KnownRules,
    /// What it remembers while it leads the meta group.
    pub(crate) planning: Planning,
    /// Clients that have named themselves here.
    pub(crate) clients: KnownClients,
    /// The iSCSI exports that it serves.
    pub(crate) targets: targets::Targets,
    /// Who has which disk open.
    pub openings: Openings,
    /// The keys of encrypted volumes.
    pub keys: Keyring,
    /// One encrypted volume is created at a time: each names the number that the next one gets.
    pub(crate) encrypting: tokio::sync::Mutex<()>,
    /// Looks at the machine's devices.
    pub scout: Scout,
    /// One disk is added at a time.
    pub(crate) adding: tokio::sync::Mutex<()>,
    /// Snapshots of several volumes that are made from here.
    pub(crate) snapshot_attempts: SnapshotAttempts,
    pub(crate) freezes: freezes::Freezes,
    /// Held while a core is told of them, so that it never verifies with an older list.
    pub(crate) donors: tokio::sync::Mutex<donors::Donors>,
    /// Wakes the background task that brings this engine in line with the catalogue.
    pub wake: Notify,
    /// A disk has begun to serve, and needs its peers' addresses.
    pub disk_serves: Notify,
    /// Whether the identity is in doubt.
    pub probation: probation::Probation,
    /// The catalogue's revision that the gateways here were told of.
    pub heard: AtomicU64,
    /// One initialisation at a time.
    pub(crate) initialising: tokio::sync::Mutex<()>,
    /// The meta group's replica is made and attached once.
    pub(crate) attaching: tokio::sync::Mutex<()>,
    /// The disk whose thread serves each volume that was used through this engine.
    gateways: Mutex<BTreeMap<GroupId, DiskId>>,
    /// Control addresses of engines that have asked this one, the latest last.
    askers: Mutex<Vec<String>>,
    /// The control address of an engine from another salvage, and when it was last met.
    rival: Mutex<Option<(String, std::time::Instant)>>,
    /// All such nodes that were met. One that is wiped comes back with another id.
    rival_nodes: Mutex<BTreeSet<NodeId>>,
    identity: Mutex<Identity>,
    /// Saves it.
    files: FileWorker,
    draining: AtomicBool,
    events: mpsc::UnboundedSender<DiskEvent>,
}

impl Engine {
    /// Puts the parts together.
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
            openings: Openings::load(&config.data_dir),
            probation: probation::Probation::load(&config.data_dir),
            keys: Keyring::new(config.encryption.as_ref()),
            encrypting: tokio::sync::Mutex::new(()),
            snapshot_attempts: SnapshotAttempts::default(),
            freezes: freezes::Freezes::default(),
            donors: tokio::sync::Mutex::default(),
            scout: Scout::new(disks.backend().places()),
            adding: tokio::sync::Mutex::new(()),
            rules: KnownRules::default(),
            planning: Planning::new(config.planner),
            clients: KnownClients::default(),
            targets: targets::Targets::default(),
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
            addresses,
            disks,
            meta,
            metrics: Arc::default(),
            wake: Notify::new(),
            disk_serves: Notify::new(),
            heard: AtomicU64::new(0),
            initialising: tokio::sync::Mutex::new(()),
            attaching: tokio::sync::Mutex::new(()),
            gateways: Mutex::default(),
            askers: Mutex::default(),
            rival: Mutex::default(),
            rival_nodes: Mutex::default(),
            identity: Mutex::new(identity),
            files: FileWorker::start(),
            draining: AtomicBool::new(false),
            events,
        }
    }

    /// Who this engine is.
    pub fn identity(&self) -> Identity {
        *self.identity.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// This node.
    pub fn node(&self) -> NodeId {
        self.identity().node
    }

    /// The cluster, once there is one.
    pub fn cluster(&self) -> Option<ClusterId> {
        self.identity().cluster
    }

    /// Changes who this engine is, on the media first.
    pub fn set_identity(&self, identity: Identity) -> Result<(), IdentityError> {
        let data_dir: PathBuf = self.config.data_dir.clone();
        let saved = self
            .files
            .run(IDENTITY_TIMEOUT, move || identity::save(&data_dir, &identity));
        saved.map_err(|error| IdentityError::File {
            path: self.config.data_dir.clone(),
            source: std::io::Error::other(error),
        })??;
        *self.identity.lock().unwrap_or_else(PoisonError::into_inner) = identity;
        Ok(())
    }

    /// Notes an engine that asked this one.
    pub fn note_hint(&self, address: &str) {
        let mut askers = self.askers.lock().unwrap_or_else(PoisonError::into_inner);
        askers.retain(|known| known != address);
        if askers.len() >= ASKERS_MAX {
            askers.remove(0);
        }
        askers.push(address.to_owned());
    }

    /// Notes that the engine at this address is from another salvage of the cluster.
    pub(crate) fn note_rival(&self, address: &str, node: Option<NodeId>) {
        self.rival_nodes
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
            .extend(node);
        *self.rival.lock().unwrap_or_else(PoisonError::into_inner) =
            Some((address.to_owned(), std::time::Instant::now()));
    }

    /// Whether the node was found to be from another salvage of the cluster.
    pub(crate) fn is_rival_node(&self, node: NodeId) -> bool {
        self.rival_nodes
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
            .contains(&node)
    }

    /// The address of such an engine, if one was met lately.
    pub(crate) fn rival(&self) -> Option<String> {
        let known = self.rival.lock().unwrap_or_else(PoisonError::into_inner).clone();
        known
            .filter(|(_, met)| met.elapsed() < RIVAL_AGE_MAX)
            .map(|(address, _)| address)
    }

    /// Engines to ask for the catalogue if it is lost here: the configured seeds, and whoever has asked this engine.
    pub fn hints(&self) -> Vec<String> {
        let askers = self.askers.lock().unwrap_or_else(PoisonError::into_inner);
        let seeds = self.config.control.seeds.iter();
        seeds.chain(askers.iter().rev()).cloned().collect()
    }

    /// Stops taking on anything new.
    pub fn begin_draining(&self) {
        self.draining.store(true, Ordering::Release);
    }

    /// Whether it is about to stop.
    pub fn is_draining(&self) -> bool {
        self.draining.load(Ordering::Acquire)
    }

    /// Where it is in its life.
    pub fn phase(&self) -> Phase {
        if self.is_draining() {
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

    /// Whether it can serve, or why not yet.
    pub fn readiness(&self) -> Result<(), String> {
        match self.phase() {
            Phase::Uninitialised => return Err("in no cluster yet: run `cairn cluster init`".to_owned()),
            Phase::Recovering => return Err("reading its disks".to_owned()),
            Phase::Draining => return Err("stopping".to_owned()),
            Phase::Ready => {}
        }
        if self.disks.serving().is_empty() {
            return Err("no disk serves".to_owned());
        }
        if !self.meta.has_leader() {
            return Err("the meta group has no leader".to_owned());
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
                    own.then(|| DiskRecord {
                        id: label.disk,
                        path: view.config.path.display().to_string(),
                        size_bytes: if view.is_gateway() { 0 } else { label.size_bytes },
                        pool: pool_or_default(view.config.pool.clone()),
                    })
                })
                .collect(),
            rules: cairn_api::features::RULES,
            configured: self.config.domain.clone(),
            ..NodeRecord::default()
        }
    }

    /// The disk that serves a frontend's connection to a volume: the one with the local replica, else a fixed one. Once
    /// chosen it stays for as long as it serves, wherever the replica moves to: two gateways of one node would share its
    /// attachment, and neither would know of the other's writes.
    pub fn disk_for(&self, volume: &cairn_catalogue::VolumeRecord) -> Option<DiskId> {
        let serving: Vec<DiskId> = self.disks.serving().iter().map(|(disk, _)| *disk).collect();
        let mut gateways = self.gateways.lock().unwrap_or_else(PoisonError::into_inner);
        let before = gateways.get(&volume.group).filter(|disk| serving.contains(disk));
        if let Some(disk) = before {
            return Some(*disk);
        }
        let view = self.meta.view();
        let gateway = self
            .disks
            .views()
            .iter()
            .find(|view| view.is_gateway())
            .and_then(DiskView::id);
        let (last, first): (Vec<DiskId>, Vec<DiskId>) = serving
            .into_iter()
            .partition(|disk| view.is_given_up(*disk) || gateway == Some(*disk) || self.disks.is_unresponsive(*disk));
        let choice = if first.is_empty() { last } else { first };
        let local = volume.replicas.iter().find(|replica| choice.contains(&replica.disk));
        let disk = local
            .map(|replica| replica.disk)
            .or_else(|| fixed_choice(&choice, volume.group))?;
        gateways.insert(volume.group, disk);
        Some(disk)
    }

    /// The volume is being deleted: nobody uses it any more.
    pub fn forget_gateway(&self, group: GroupId) {
        let mut gateways = self.gateways.lock().unwrap_or_else(PoisonError::into_inner);
        gateways.remove(&group);
    }

    /// The path at which the catalogue lives.
    pub fn database_path(config: &Config) -> PathBuf {
        config.data_dir.join("catalogue")
    }
}

/// The disk with the highest score for this volume: adding or losing another disk moves no other volume.
fn fixed_choice(disks: &[DiskId], group: GroupId) -> Option<DiskId> {
    disks.iter().copied().max_by_key(|disk| {
        let (high, low) = uuid::Uuid::from_bytes(disk.to_bytes()).as_u64_pair();
        (mix(mix(high) ^ low ^ mix(group.get())), *disk)
    })
}

/// Spreads neighbouring numbers over all 64 bits: two rounds of multiplying by an odd constant and folding the upper half
/// into the lower.
fn mix(number: u64) -> u64 {
    let once = (number ^ (number >> 32))
        .wrapping_add(1)
        .wrapping_mul(0x9E37_79B9_7F4A_7C15);
    let twice = (once ^ (once >> 29)).wrapping_mul(0xD6E8_FEB8_6659_FD93);
    twice ^ (twice >> 32)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn volumes_without_a_local_replica_spread_over_the_disks_and_stay() {
        let disks: Vec<DiskId> = (1..5).map(|number| DiskId::from_bytes([number * 37; 16])).collect();
        let choices: Vec<DiskId> = (2..200)
            .map(|group| fixed_choice(&disks, GroupId(group)).unwrap())
            .collect();
        for disk in &disks {
            let count = choices.iter().filter(|choice| *choice == disk).count();
            assert!(count > 10, "{count} of 198 volumes on {disk}");
        }
        let fewer = &disks[..3];
        for (choice, group) in choices.iter().zip(2..) {
            if fewer.contains(choice) {
                assert_eq!(fixed_choice(fewer, GroupId(group)), Some(*choice));
            }
        }
        assert_eq!(fixed_choice(&[], GroupId(2)), None);
    }
}
