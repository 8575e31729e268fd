//! Disks as reactor threads, each with a real core.

use std::collections::BTreeMap;
use std::io::ErrorKind;
use std::net::SocketAddr;
use std::os::fd::OwnedFd;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use cairn_api::block::FrontendSession;
use cairn_api::ids::{ClusterId, DiskId, GroupId, NodeId};
use cairn_api::units::ByteSize;
use cairn_core::Core;
use cairn_core::config::{CoreConfig, Limits, ScrubSettings, SpaceSettings, Timing};
use cairn_core::event::{Command, Report, SpaceStatus};
use cairn_format::superblock::Superblock;
use cairn_reactor::backing::{self, DiscardSupport};
use cairn_reactor::disk::{self, Disk, FormatOptions, Owner};
use cairn_reactor::nvme::{self, HealthLog};
use cairn_reactor::{Config, Counters, Dialling, HandleError, LinkCounters, LinkTls, Opening, Reactor, ReactorHandle};
use rustls::ServerConnection;

use super::space::SpaceWatch;
use super::{CommandCallback, DiskBackend, DiskError, DiskLabel, DiskObserver, DiskStats, DiskThread};
use crate::config::DiskConfig;
use crate::mutex::locked;

/// The backend for real disks. A disk is opened and locked when it is first inspected, and stays locked until its
/// thread owns it, so that no second engine can take it in between.
pub struct Reactors {
    held: Mutex<BTreeMap<PathBuf, Disk>>,
    /// The device and inode of each disk that is a file, when it was opened.
    files: Mutex<BTreeMap<PathBuf, (u64, u64)>>,
    move_leadership: bool,
    full_wait: Duration,
}

impl Reactors {
    /// Creates the backend. `move_leadership` moves a volume's leader to the node that uses it, and `full_wait` is how
    /// long writes wait on a full disk.
    pub fn new(move_leadership: bool, full_wait: Duration) -> Self {
        Self {
            held: Mutex::default(),
            files: Mutex::default(),
            move_leadership,
            full_wait,
        }
    }
}

impl DiskLabel {
    pub(crate) const fn of(superblock: &Superblock) -> Self {
        Self {
            disk: superblock.disk,
            cluster: superblock.cluster,
            node: superblock.node,
            size_bytes: superblock.device_size,
            regions: superblock.regions,
        }
    }
}

fn refuse(error: impl std::fmt::Display) -> DiskError {
    DiskError(error.to_string())
}

impl DiskBackend for Reactors {
    fn inspect(&self, path: &Path) -> Result<DiskLabel, DiskError> {
        let disk = disk::open(path, None).map_err(refuse)?;
        let label = DiskLabel::of(disk.superblock());
        locked(&self.held).insert(path.to_owned(), disk);
        match path.metadata() {
            Ok(file) if file.is_file() => locked(&self.files).insert(path.to_owned(), (file.dev(), file.ino())),
            _ => locked(&self.files).remove(path),
        };
        Ok(label)
    }

    fn is_unlinked(&self, path: &Path) -> bool {
        let opened: Option<(u64, u64)> = locked(&self.files).get(path).copied();
        opened.is_some_and(|opened| match path.metadata() {
            Ok(file) => (file.dev(), file.ino()) != opened,
            Err(error) => matches!(error.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory),
        })
    }

    fn health_log(&self, path: &Path) -> std::io::Result<Option<HealthLog>> {
        nvme::health_log(path)
    }

    fn peek(&self, path: &Path) -> Result<Option<DiskLabel>, DiskError> {
        match disk::inspect(path) {
            Ok(superblock) => Ok(Some(DiskLabel::of(&superblock))),
            Err(cairn_reactor::DiskError::NotFormatted { .. }) => Ok(None),
            Err(error) => Err(refuse(error)),
        }
    }

    fn recognise(&self, path: &Path) -> Result<Option<String>, DiskError> {
        disk::recognise(path).map_err(refuse)
    }

    fn below_loop(&self, device: &Path) -> Option<String> {
        cairn_reactor::loops::device_below(device).ok().flatten()
    }

    fn format(&self, path: &Path, regions: Option<u8>) -> Result<DiskLabel, DiskError> {
        let superblock = disk::format(
            path,
            FormatOptions {
                regions,
                ..FormatOptions::default()
            },
            |_, _| {},
        )
        .map_err(refuse)?;
        Ok(DiskLabel::of(&superblock))
    }

    fn claim(&self, path: &Path, cluster: ClusterId, node: NodeId) -> Result<DiskLabel, DiskError> {
        let mut held = locked(&self.held);
        let disk = held.get_mut(path).ok_or_else(|| refuse("it is not open"))?;
        disk.claim(Owner { cluster, node }).map_err(refuse)?;
        Ok(DiskLabel::of(disk.superblock()))
    }

    fn grow(&self, path: &Path, _label: &DiskLabel) -> Result<DiskLabel, DiskError> {
        // Not under the lock: if the disk hangs, the others start without it.
        let mut disk: Disk = locked(&self.held)
            .remove(path)
            .ok_or_else(|| refuse("it is not open"))?;
        let grown: Result<DiskLabel, DiskError> =
            disk.grow().map(|()| DiskLabel::of(disk.superblock())).map_err(refuse);
        locked(&self.held).insert(path.to_owned(), disk);
        grown
    }

    fn start(
        &self,
        config: &DiskConfig,
        label: &DiskLabel,
        map_bytes_max: u64,
        observer: DiskObserver,
    ) -> Result<Arc<dyn DiskThread>, DiskError> {
        let (number, mut held) = (label.disk.region_number(), locked(&self.held));
        let disk = held
            .get(&config.path)
            .ok_or_else(|| refuse("it is not open"))?
            .region(number);
        // Regions are started in order, so the last one releases the disk.
        if number + 1 == label.regions {
            held.remove(&config.path);
        }
        drop(held);
        let disk: Disk = disk.map_err(refuse)?;
        let geometry = disk.superblock().geometry;
        let space = Arc::new(SpaceWatch::new(label.disk, config.thresholds));
        let discards: bool = match backing::discard_support(&config.path) {
            DiscardSupport::None => false,
            DiscardSupport::PunchesHoles => config.discard.unwrap_or(false),
            DiscardSupport::Native => config.discard.unwrap_or(true),
        };
        tracing::info!(disk = %label.disk, discard = discards, "chose whether to discard freed segments");
        let mut core = Core::new(CoreConfig {
            cluster: label.cluster,
            node: label.node,
            disk: label.disk,
            geometry,
            seed: uuid::Uuid::new_v4().as_u64_pair().0,
            timing: Timing::default(),
            limits: Limits {
                move_leadership: self.move_leadership,
                scrub: ScrubSettings {
                    bytes_per_s: config.scrub_rate.0.div_ceil(label.regions.into()),
                    ..ScrubSettings::default()
                },
                flatten_rate: config.flatten_rate.0,
                space: SpaceSettings {
                    discards,
                    ..SpaceSettings::default()
                },
                map_bytes_max,
                full_wait: self.full_wait,
                // A quarter of the buffers, of which the heap has as many again. State transfers and small writes may add to it.
                receive_bytes_max: usize::try_from(config.memory.0 / 2).unwrap_or(usize::MAX),
                asks_to_open: true,
                comparison: cairn_core::config::ComparisonMode::Unknown,
                ..Limits::default()
            },
        });
        if number == 0 {
            core.scrub_superblock(*disk.superblock());
        }
        let watch = Arc::clone(&space);
        let config = Config {
            disk,
            cluster: label.cluster,
            node: label.node,
            memory: config.memory,
            observer: Box::new(move |report| match report {
                Report::Space(status) => watch.update(status),
                report => observer(report),
            }),
        };
        let handle = Reactor::start_core(config, core).map_err(refuse)?;
        tracing::info!(disk = %label.disk, map_memory = %ByteSize(map_bytes_max), "sized the block map cache");
        Ok(Arc::new(ReactorThread {
            disk: label.disk,
            handle,
            space,
            map_bytes_max: Arc::new(AtomicU64::new(map_bytes_max)),
        }))
    }
}

struct ReactorThread {
    disk: DiskId,
    handle: ReactorHandle,
    space: Arc<SpaceWatch>,
    /// The size of the block map cache, as the core has confirmed it.
    map_bytes_max: Arc<AtomicU64>,
}

impl ReactorThread {
    /// Logs a request that the thread did not take. Either the thread has ended, or the next reconciliation repeats it.
    fn note(&self, what: &str, result: Result<(), HandleError>) {
        if let Err(error) = result {
            tracing::warn!(disk = %self.disk, %error, what, "the disk's thread did not take a request");
        }
    }
}

impl DiskThread for ReactorThread {
    fn set_peer(&self, disk: DiskId, address: SocketAddr, tls: Option<Arc<dyn LinkTls>>, dialling: Dialling) -> bool {
        self.handle.set_peer(disk, address, tls, dialling).is_ok()
    }

    fn linked_peers(&self) -> Vec<DiskId> {
        self.handle
            .counters()
            .links()
            .into_iter()
            .filter_map(|(peer, link)| link.is_open.load(Ordering::Relaxed).then_some(peer))
            .collect()
    }

    fn adopt_peer(&self, socket: OwnedFd, from: DiskId, tls: Option<Box<ServerConnection>>) {
        self.note("a peer's connection", self.handle.adopt_peer(socket, from, tls));
    }

    fn adopt_stream(&self, socket: OwnedFd, session: Box<dyn FrontendSession>, opening: Opening) {
        self.note(
            "a frontend's connection",
            self.handle.adopt_stream(socket, session, opening),
        );
    }

    fn wake_streams_of(&self, group: GroupId) {
        // A failure is harmless, since the next tick wakes the sessions again.
        let _ = self.handle.wake_streams_of(group);
    }

    fn close_streams_of(&self, group: GroupId, keeps_snapshots: bool) {
        self.note(
            "the closing of a volume's connections",
            self.handle.close_streams_of(group, keeps_snapshots),
        );
    }

    fn is_out_of_space(&self) -> bool {
        self.handle.is_out_of_space()
    }

    fn command(&self, command: Command, callback: CommandCallback) {
        self.handle.command(command, callback);
    }

    fn set_map_memory(&self, bytes: u64) {
        let (disk, confirmed): (DiskId, Arc<AtomicU64>) = (self.disk, Arc::clone(&self.map_bytes_max));
        tracing::info!(%disk, map_memory = %ByteSize(bytes), "resizing the block map cache");
        let confirm: CommandCallback = Box::new(move |result| {
            if result.is_ok() {
                confirmed.store(bytes, Ordering::Relaxed);
            }
        });
        self.command(Command::SetMapMemory(bytes), confirm);
    }

    fn set_bin_bytes(&self, bytes: u64, space: SpaceStatus) {
        self.space.bin_bytes.store(bytes, Ordering::Relaxed);
        self.space.update(space);
    }

    fn stats(&self) -> DiskStats {
        let counters: &Counters = self.handle.counters();
        let read = |counter: &AtomicU64| counter.load(Ordering::Relaxed);
        let links = counters.links();
        let sum = |of: fn(&LinkCounters) -> &AtomicU64| links.iter().map(|(_, link)| read(of(link))).sum();
        let (space, fullness) = self.space.last();
        DiskStats {
            written_bytes: read(&counters.disk_bytes_written),
            discarded_bytes: read(&counters.disk_bytes_discarded),
            bounced_bytes: read(&counters.disk_bytes_bounced),
            read_bytes: read(&counters.disk_bytes_read),
            accepted_bytes: read(&counters.stream_bytes_received),
            returned_bytes: read(&counters.stream_bytes_sent),
            link_sent_bytes: sum(|link| &link.bytes_sent),
            link_received_bytes: sum(|link| &link.bytes_received),
            arena_used_bytes: read(&counters.arena_bytes_used),
            arena_bytes: read(&counters.arena_bytes),
            free_bytes: space.capacity_bytes().saturating_sub(space.used_bytes()),
            used_bytes: space.used_bytes(),
            bin_bytes: read(&self.space.bin_bytes),
            capacity_bytes: space.capacity_bytes(),
            segments_free: u64::from(space.free),
            starved: u64::from(space.starved),
            pinned_bytes: space.pinned_bytes(),
            map_bytes: space.map_bytes,
            map_bytes_max: read(&self.map_bytes_max),
            map_pages_read: space.map_pages_read,
            awake: space.awake,
            fullness,
            streams: read(&counters.streams_open),
        }
    }

    fn wait(&self) -> Duration {
        self.handle.counters().pulse.wait()
    }

    fn blocked_for(&self) -> Duration {
        self.handle.counters().pulse.blocked_for()
    }

    fn stop(&self) {
        self.handle.stop();
    }

    fn join(&self) {
        // The reason for the thread's end was reported when it ended.
        let _ = self.handle.join();
    }
}
