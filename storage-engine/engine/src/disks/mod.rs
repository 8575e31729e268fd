//! The engine's disks: one thread each, with a core and an io_uring of its own.
//!
//! The engine uses disks through [`DiskBackend`] and [`DiskThread`]. [`real`] implements them with reactor threads, and
//! tests with fakes.
//! [`DiskSet`] knows the state of each configured disk.

pub mod added;
pub(crate) mod bad_blocks;
pub(crate) mod directory;
pub mod gateway;
pub(crate) mod growth;
pub(crate) mod mount_table;
pub mod real;
mod set;
mod space;

use std::net::SocketAddr;
use std::os::fd::OwnedFd;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use cairn_api::block::FrontendSession;
use cairn_api::ids::{ClusterId, DiskId, GroupId, NodeId};
use cairn_client::sysfs::Places;
use cairn_core::event::{Command, CommandError, CommandReply, Report, SpaceStatus};
use cairn_reactor::nvme::HealthLog;
use cairn_reactor::{Dialling, LinkTls, Opening};
use rustls::ServerConnection;

pub use set::{DiskSet, DiskState, DiskView};
pub use space::Fullness;

use crate::config::DiskConfig;
use crate::ram;

/// A disk with an operation outstanding for this long is reported, gets no replicas, and counts as missing.
const UNRESPONSIVE_AFTER: Duration = Duration::from_secs(3);
/// How long a thread that seems blocked still gets to answer, since the whole process may just have been suspended.
const BLOCKED_GRACE: Duration = Duration::from_millis(250);

/// The identity and size in a disk's superblock.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct DiskLabel {
    /// The id of the disk or region.
    pub disk: DiskId,
    /// The cluster that the disk belongs to; NIL while unclaimed.
    pub cluster: ClusterId,
    /// The node that the disk belongs to; NIL while unclaimed.
    pub node: NodeId,
    /// Bytes, from the superblock's geometry.
    pub size_bytes: u64,
    /// The number of regions of the whole disk.
    pub regions: u8,
}

impl DiskLabel {
    /// Splits the label of a whole disk into one for each region.
    fn of_regions(&self) -> impl Iterator<Item = Self> {
        let before = |number: u8| self.size_bytes * u64::from(number) / u64::from(self.regions);
        (0..self.regions).map(move |number| Self {
            disk: self.disk.region(number),
            size_bytes: before(number + 1) - before(number),
            ..self.clone()
        })
    }
}

/// Why a disk cannot be used.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[error("{0}")]
pub struct DiskError(pub String);

/// The result of a command to a disk's core.
pub type CommandResult = Result<CommandReply, CommandError>;
/// Receives a command's result. It is called once, on the disk's thread, so it must not block.
pub type CommandCallback = Box<dyn FnOnce(CommandResult) + Send>;

/// The counters and gauges of a disk's thread.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct DiskStats {
    /// Bytes written to the disk, headers included.
    pub written_bytes: u64,
    /// Bytes discarded (TRIM) on the device.
    pub discarded_bytes: u64,
    /// Bytes copied to a bounce buffer, because they were not aligned for the disk.
    pub bounced_bytes: u64,
    /// Bytes read from the disk.
    pub read_bytes: u64,
    /// Bytes received from frontends.
    pub accepted_bytes: u64,
    /// Bytes sent to frontends.
    pub returned_bytes: u64,
    /// Bytes sent to peers.
    pub link_sent_bytes: u64,
    /// Bytes received from peers.
    pub link_received_bytes: u64,
    /// Bytes of registered buffers in use.
    pub arena_used_bytes: u64,
    /// Bytes of registered buffers.
    pub arena_bytes: u64,
    /// Bytes of data that the disk can still take.
    pub free_bytes: u64,
    /// Bytes of data that are in use.
    pub used_bytes: u64,
    /// Bytes of data in the recycle bin, which count as free.
    pub bin_bytes: u64,
    /// Bytes of data that the disk takes at most.
    pub capacity_bytes: u64,
    /// Free segments that are immediately writable.
    pub segments_free: u64,
    /// Replicas that cannot keep up because the disk is full.
    pub starved: u64,
    /// Bytes that writes need, and that unreadable blocks keep from being freed.
    pub pinned_bytes: u64,
    /// The memory that the cached leaves of the block maps take.
    pub map_bytes: u64,
    /// The size of the block map cache; 0 for no limit.
    pub map_bytes_max: u64,
    /// Block map pages read from the disk after a cache miss, since the start.
    pub map_pages_read: u64,
    /// Replicas that do not hibernate.
    pub awake: u64,
    /// How full the disk is.
    pub fullness: Fullness,
    /// Open connections of NBD and iSCSI clients.
    pub streams: u64,
}

impl DiskStats {
    /// By how much the block map cache is too small for the data on the disk.
    pub const fn map_shortfall_bytes(&self) -> u64 {
        match self.map_bytes_max {
            0 => 0,
            bytes => ram::needed_bytes(self.used_bytes).saturating_sub(bytes),
        }
    }
}

/// Opens disks.
pub trait DiskBackend: Send + Sync {
    /// The locations of sysfs, `/dev` and `/proc`.
    fn places(&self) -> Places {
        Places::default()
    }
    /// Reads a disk's superblock.
    fn inspect(&self, path: &Path) -> Result<DiskLabel, DiskError>;
    /// Reads a disk's superblock without locking the disk; `None` if it is not a Cairn disk.
    fn peek(&self, path: &Path) -> Result<Option<DiskLabel>, DiskError>;
    /// Describes the foreign content of a device, such as a filesystem; `None` if it is blank.
    fn recognise(&self, path: &Path) -> Result<Option<String>, DiskError>;
    /// The device number of a loop device's backing device, if it is backed by one.
    fn below_loop(&self, _device: &Path) -> Option<String> {
        None
    }
    /// Whether the path of a disk file no longer leads to the file that was opened.
    fn is_unlinked(&self, _path: &Path) -> bool {
        false
    }
    /// The health log of a disk that is an NVMe device.
    fn health_log(&self, _path: &Path) -> std::io::Result<Option<HealthLog>> {
        Ok(None)
    }
    /// Formats a blank device or file. Refuses one that contains data or is in use.
    fn format(&self, path: &Path, regions: Option<u8>) -> Result<DiskLabel, DiskError>;
    /// Writes cluster and node into an unclaimed disk's superblock. Succeeds if they own the disk already.
    fn claim(&self, path: &Path, cluster: ClusterId, node: NodeId) -> Result<DiskLabel, DiskError>;
    /// Expands an open disk to the size of its device. Its thread must not be started yet.
    fn grow(&self, _path: &Path, label: &DiskLabel) -> Result<DiskLabel, DiskError> {
        Ok(label.clone())
    }
    /// Starts the disk's thread, which recovers and then serves. `map_bytes_max` is the size of its block map cache, or 0 for no limit.
    fn start(
        &self,
        config: &DiskConfig,
        label: &DiskLabel,
        map_bytes_max: u64,
        observer: DiskObserver,
    ) -> Result<Arc<dyn DiskThread>, DiskError>;
}

/// The handle of the thread that runs a disk's core.
pub trait DiskThread: Send + Sync {
    /// Sets the address and TLS settings of a peer disk. Returns `false` if the thread did not take them, so the caller
    /// must retry.
    fn set_peer(&self, disk: DiskId, address: SocketAddr, tls: Option<Arc<dyn LinkTls>>, dialling: Dialling) -> bool;
    /// The peer disks that the thread is connected to, or is dialling.
    fn linked_peers(&self) -> Vec<DiskId>;
    /// Hands over an incoming link from the disk `from` after its handshake, with its TLS state if it has any.
    fn adopt_peer(&self, socket: OwnedFd, from: DiskId, tls: Option<Box<ServerConnection>>);
    /// Hands over a client's connection after its negotiation.
    fn adopt_stream(&self, socket: OwnedFd, session: Box<dyn FrontendSession>, opening: Opening);
    /// Closes the frontends' connections to a volume, and to its snapshots unless `keeps_snapshots`.
    fn close_streams_of(&self, group: GroupId, keeps_snapshots: bool);
    /// Polls the sessions of a volume's connections.
    fn wake_streams_of(&self, group: GroupId);
    /// Sends a command to the core. The callback is dropped uncalled if the thread ends first.
    fn command(&self, command: Command, callback: CommandCallback);
    /// Asks the core to resize its block map cache. [`Self::stats`] shows the new size once it has.
    fn set_map_memory(&self, bytes: u64);
    /// Makes [`Self::stats`] count `bytes` of the used `space` as free, because they are in the recycle bin.
    fn set_bin_bytes(&self, _bytes: u64, _space: SpaceStatus) {}
    /// The current counters and gauges.
    fn stats(&self) -> DiskStats;
    /// The age of the disk's oldest outstanding operation, or for how long the thread has been blocked.
    fn wait(&self) -> Duration {
        Duration::ZERO
    }

    /// For how long the thread itself has been blocked.
    fn blocked_for(&self) -> Duration {
        Duration::ZERO
    }

    /// Whether writes wait because the filesystem or thin pool beneath the disk is full.
    fn is_out_of_space(&self) -> bool {
        false
    }

    /// Whether the disk counts as hung. The thread may still serve its clients from other replicas.
    fn is_unresponsive(&self) -> bool {
        self.wait() >= UNRESPONSIVE_AFTER
    }

    /// Asks the thread to end.
    fn stop(&self);
    /// Waits for the thread to end.
    fn join(&self);
}

/// Receives the reports of a disk's core. It runs on the disk's thread, so it must not block.
pub type DiskObserver = Arc<dyn Fn(Report) + Send + Sync>;

/// Why a command got no answer.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[allow(missing_docs, reason = "each message describes its case")]
pub enum AskError {
    #[error(transparent)]
    Core(#[from] CommandError),
    #[error("the disk's thread has ended")]
    Gone,
    #[error("the disk's thread did not answer in time")]
    TimedOut,
}

/// Sends a command to a disk's thread, and waits for the result.
pub async fn ask(thread: &Arc<dyn DiskThread>, command: Command, timeout: Duration) -> Result<CommandReply, AskError> {
    // A thread that has already been blocked for longer than the timeout gets only a short grace period.
    let timeout: Duration = if thread.blocked_for() > timeout {
        BLOCKED_GRACE
    } else {
        timeout
    };
    let (sender, receiver) = tokio::sync::oneshot::channel();
    thread.command(
        command,
        Box::new(move |result| {
            // The caller may have timed out, so a failed send is ignored.
            let _ = sender.send(result);
        }),
    );
    match tokio::time::timeout(timeout, receiver).await {
        Ok(Ok(result)) => Ok(result?),
        Ok(Err(_)) => Err(AskError::Gone),
        Err(_) => Err(AskError::TimedOut),
    }
}
