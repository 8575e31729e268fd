//! The engine's disks: one thread each, with a core and an io_uring of its own.
//!
//! [`DiskBackend`] and [`DiskThread`] are what the engine asks of them; [`real`] answers with reactor threads, tests with fakes.
//! [`DiskSet`] knows the state of each configured disk.

pub(crate) mod bad_blocks;
pub(crate) mod directory;
pub mod gateway;
pub(crate) mod growth;
pub mod memory;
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

/// A disk that leaves an operation unanswered for so long is reported, gets no replicas, and counts as missing.
const UNRESPONSIVE_AFTER: Duration = Duration::from_secs(3);
/// How long a thread that seems blocked gets to show that it is not: the whole process may have been stopped.
const BLOCKED_GRACE: Duration = Duration::from_millis(250);

/// What a disk's superblock says of it.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct DiskLabel {
    /// Its id.
    pub disk: DiskId,
    /// The cluster it belongs to; NIL while unclaimed.
    pub cluster: ClusterId,
    /// The node it belongs to; NIL while unclaimed.
    pub node: NodeId,
    /// Bytes, from the superblock's geometry.
    pub size_bytes: u64,
    /// Of the whole disk.
    pub regions: u8,
}

impl DiskLabel {
    /// Of a whole disk: one for each region.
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

/// What becomes of a command.
pub type CommandResult = Result<CommandReply, CommandError>;
/// Called once, on the disk's thread, so it must not block.
pub type CommandCallback = Box<dyn FnOnce(CommandResult) + Send>;

/// What a disk's thread counts.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct DiskStats {
    /// Bytes written to the disk, headers included.
    pub written_bytes: u64,
    /// Bytes that the device was told it need not keep.
    pub discarded_bytes: u64,
    /// Bytes that were copied first, because they were not aligned as the disk needs.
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
    /// Bytes of data in the bin, which count as free.
    pub bin_bytes: u64,
    /// Bytes of data that the disk takes at most.
    pub capacity_bytes: u64,
    /// Segments that may be written to at once.
    pub segments_free: u64,
    /// Replicas that cannot keep up because the disk is full.
    pub starved: u64,
    /// Bytes that writes need, and that unreadable blocks keep from being freed.
    pub pinned_bytes: u64,
    /// Bytes of memory of the maps' leaves.
    pub map_bytes: u64,
    /// The size of the block map cache; 0 for no limit.
    pub map_bytes_max: u64,
    /// Leaves that were read back since the start.
    pub map_pages_read: u64,
    /// Replicas that do not hibernate.
    pub awake: u64,
    /// How full the disk is.
    pub fullness: Fullness,
    /// Frontends' connections.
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
    /// Where the kernel tells of devices.
    fn places(&self) -> Places {
        Places::default()
    }
    /// Reads a disk's superblock.
    fn inspect(&self, path: &Path) -> Result<DiskLabel, DiskError>;
    /// What a disk's superblock says, also while an engine uses it; `None` if it is no Cairn disk.
    fn peek(&self, path: &Path) -> Result<Option<DiskLabel>, DiskError>;
    /// What a disk holds that is no Cairn disk; `None` if nothing is on it.
    fn recognise(&self, path: &Path) -> Result<Option<String>, DiskError>;
    /// The number of the device that a loop device stands on, if it stands on one.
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
    /// Makes a disk of a device or a file that holds nothing; refuses one that holds anything or is in use.
    fn format(&self, path: &Path, regions: Option<u8>) -> Result<DiskLabel, DiskError>;
    /// Writes cluster and node into an unclaimed disk's superblock. Claimed by them already is done.
    fn claim(&self, path: &Path, cluster: ClusterId, node: NodeId) -> Result<DiskLabel, DiskError>;
    /// Extends a disk that is open, and not started, over what its device has grown by.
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

/// A disk's thread.
pub trait DiskThread: Send + Sync {
    /// Where the core of `disk` listens, and how a link to it is made safe. Whether it was taken; if not, it is to be said again.
    fn set_peer(&self, disk: DiskId, address: SocketAddr, tls: Option<Arc<dyn LinkTls>>, dialling: Dialling) -> bool;
    /// The peers that it is connected to, or dials.
    fn linked_peers(&self) -> Vec<DiskId>;
    /// A connection that the core of `from` dialled, after the hello; with its TLS if it has any.
    fn adopt_peer(&self, socket: OwnedFd, from: DiskId, tls: Option<Box<ServerConnection>>);
    /// A frontend's connection, after its negotiation.
    fn adopt_stream(&self, socket: OwnedFd, session: Box<dyn FrontendSession>, opening: Opening);
    /// Closes the frontends' connections to a volume, and to its snapshots unless `keeps_snapshots`.
    fn close_streams_of(&self, group: GroupId, keeps_snapshots: bool);
    /// Polls the sessions of a volume's connections.
    fn wake_streams_of(&self, group: GroupId);
    /// A control command; the callback is dropped uncalled if the thread ends first.
    fn command(&self, command: Command, callback: CommandCallback);
    /// Asks it to resize its block map cache. [`Self::stats`] shows the new size once it has.
    fn set_map_memory(&self, bytes: u64);
    /// Has [`Self::stats`] count so many of the bytes in `space` as free, because they are in the bin.
    fn set_bin_bytes(&self, _bytes: u64, _space: SpaceStatus) {}
    /// What it counts.
    fn stats(&self) -> DiskStats;
    /// For how long its disk has left the oldest operation unanswered, or the thread has been blocked.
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
    /// Waits for its end.
    fn join(&self);
}

/// Who is told what a disk's core tells of itself, on the disk's thread, so it must not block.
pub type DiskObserver = Arc<dyn Fn(Report) + Send + Sync>;

/// Why a command got no answer.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum AskError {
    /// The core's own answer.
    #[error(transparent)]
    Core(#[from] CommandError),
    /// The disk's thread ended first.
    #[error("the disk's thread has ended")]
    Gone,
    /// It took too long.
    #[error("the disk's thread did not answer in time")]
    TimedOut,
}

/// Asks a disk's thread and waits for the answer.
pub async fn ask(thread: &Arc<dyn DiskThread>, command: Command, patience: Duration) -> Result<CommandReply, AskError> {
    // A thread that has been blocked for longer than the caller would wait does not get all that time again.
    let patience: Duration = if thread.blocked_for() > patience {
        BLOCKED_GRACE
    } else {
        patience
    };
    let (sender, receiver) = tokio::sync::oneshot::channel();
    thread.command(
        command,
        Box::new(move |result| {
            // Whoever asked may have given up: then nobody misses the answer.
            let _ = sender.send(result);
        }),
    );
    match tokio::time::timeout(patience, receiver).await {
        Ok(Ok(result)) => Ok(result?),
        Ok(Err(_)) => Err(AskError::Gone),
        Err(_) => Err(AskError::TimedOut),
    }
}
