//! What a reactor counts, for the engine's metrics. Any thread may read them.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::sync::{Arc, Mutex, PoisonError};

use cairn_api::ids::DiskId;

use crate::watchdog::Pulse;

/// Counters and gauges of one reactor.
#[derive(Debug, Default)]
pub struct Counters {
    /// Bytes written to the disk, headers and payload.
    pub disk_bytes_written: AtomicU64,
    /// Writes finished: log frames and superblocks.
    pub disk_writes: AtomicU64,
    /// Bytes read from the disk.
    pub disk_bytes_read: AtomicU64,
    /// Reads finished.
    pub disk_reads: AtomicU64,
    /// Bytes discarded (TRIM) on the device.
    pub disk_bytes_discarded: AtomicU64,
    /// Bytes copied because a buffer was not aligned as the disk needs; 0 when all is well.
    pub disk_bytes_bounced: AtomicU64,
    /// Bytes of buffers that the core filled itself, which is the data of encrypted volumes that it encrypted or
    /// decrypted.
    pub core_bytes_filled: AtomicU64,
    /// Size of the arena, in bytes.
    pub arena_bytes: AtomicU64,
    /// Bytes of the arena in use, in whole pages.
    pub arena_bytes_used: AtomicU64,
    /// Bytes of heap memory in use because the arena was full.
    pub heap_bytes_used: AtomicU64,
    /// Frontend connections that are open.
    pub streams_open: AtomicU64,
    /// Bytes received from frontends.
    pub stream_bytes_received: AtomicU64,
    /// Bytes sent to frontends.
    pub stream_bytes_sent: AtomicU64,
    /// Iterations of the event loop.
    pub turns: AtomicU64,
    /// Whether the disk and the thread respond.
    pub pulse: Pulse,
    pub(crate) is_out_of_space: AtomicBool,
    links: Mutex<BTreeMap<DiskId, Arc<LinkCounters>>>,
}

/// Counters of the connections with one peer.
#[derive(Debug, Default)]
pub struct LinkCounters {
    /// Bytes received.
    pub bytes_received: AtomicU64,
    /// Frames received.
    pub frames_received: AtomicU64,
    /// Bytes sent.
    pub bytes_sent: AtomicU64,
    /// Frames sent.
    pub frames_sent: AtomicU64,
    /// Bytes that wait to be sent.
    pub bytes_queued: AtomicU64,
    /// 1 while the outgoing link is established, otherwise 0.
    pub up: AtomicU64,
    /// Whether the outgoing link is established or being dialled.
    pub is_open: AtomicBool,
    /// How often an established outgoing link has broken.
    pub breaks: AtomicU64,
}

impl Counters {
    /// Returns a peer's counters, and creates them on first use.
    pub(crate) fn link(&self, peer: DiskId) -> Arc<LinkCounters> {
        let mut links = self.links.lock().unwrap_or_else(PoisonError::into_inner);
        Arc::clone(links.entry(peer).or_default())
    }

    /// The counters of every peer that was ever known.
    pub fn links(&self) -> Vec<(DiskId, Arc<LinkCounters>)> {
        let links = self.links.lock().unwrap_or_else(PoisonError::into_inner);
        links
            .iter()
            .map(|(disk, counters)| (*disk, Arc::clone(counters)))
            .collect()
    }
}
