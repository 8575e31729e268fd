//! A gateway's window: how much payload it has in flight to its leader, and from it (`docs/internals/flow-control.md`).
//!
//! The busy gateways of a core divide the window to a disk equally. None waits for another's requests, which may be stuck without a
//! quorum. Writes to a local leader have a window too, so that it proposes no more than its followers' windows take.

use cairn_api::ids::DiskId;
use cairn_api::units::BLOCK_SIZE;

use super::plan::RequestPiece;
use super::{Gateway, PartKind};
use crate::disk::DiskContext;
use crate::disk::links::LIGHT_BYTES_MAX;
use crate::mutation::mutated;
use crate::ring::Ring;
use crate::time::Timestamp;

/// The payload bytes of write requests, and of the replies to read requests.
#[derive(Clone, Copy, Default)]
pub(super) struct Payload {
    write_bytes: usize,
    read_bytes: usize,
}

impl Payload {
    pub(super) const fn of(kind: &PartKind) -> Self {
        let (write_bytes, read_bytes): (usize, usize) = match kind {
            PartKind::Blocks(RequestPiece::Write { payload, .. }) => (payload.len(), 0),
            PartKind::Blocks(RequestPiece::Read { blocks, .. }) => (0, (*blocks * BLOCK_SIZE) as usize),
            _ => (0, 0),
        };
        Self {
            write_bytes,
            read_bytes,
        }
    }
}

/// The requests in flight.
#[derive(Default)]
pub(super) struct Requests {
    /// The part that each request number stands for.
    parts: Ring<(u64, Payload)>,
    total: Payload,
    /// When the oldest request in flight was last answered. A request does not time out while earlier ones complete.
    pub(super) advanced_at: Timestamp,
}

impl Requests {
    pub(super) fn insert(&mut self, request: u64, part: u64, payload: Payload) {
        self.total.write_bytes += payload.write_bytes;
        self.total.read_bytes += payload.read_bytes;
        self.parts.insert(request, (part, payload));
    }

    /// Removes a request from the window, and returns the number of its part.
    pub(super) fn remove(&mut self, request: u64) -> Option<u64> {
        let (part, payload): (u64, Payload) = self.parts.remove(request)?;
        self.total.write_bytes -= payload.write_bytes;
        self.total.read_bytes -= payload.read_bytes;
        Some(part)
    }

    /// Removes a request whose reply has arrived, and returns the number of its part.
    pub(super) fn answered(&mut self, request: u64, now: Timestamp) -> Option<u64> {
        if self.parts.first() == Some(request) {
            self.advanced_at = now;
        }
        self.remove(request)
    }
}

impl Gateway {
    /// The disk whose flow-control window this gateway shares in, if it has more than a little payload in flight.
    pub(crate) fn busy_with(&self) -> Option<DiskId> {
        let Payload {
            write_bytes,
            read_bytes,
        }: Payload = self.requests.total;
        if write_bytes + read_bytes < LIGHT_BYTES_MAX {
            return None;
        }
        self.parts.values().find_map(|part| Some(part.sent?.disk))
    }

    /// Whether flow control lets a request be sent to `disk` now. If not, a reply or a turn at the link resumes the
    /// gateway.
    ///
    /// A retry is paced by its backoff instead. Otherwise writes that wait for space could fill the window, and keep
    /// out those that free some.
    pub(super) fn has_window(&self, context: &mut DiskContext, disk: DiskId, payload: Payload, is_retry: bool) -> bool {
        let is_remote: bool = disk != context.config.disk;
        let is_write: bool = payload.write_bytes > 0;
        let own_bytes: usize = match payload.read_bytes {
            _ if mutated!(context.seeded, GatewayIgnoresWindow) => return true,
            _ if is_write => self.requests.total.write_bytes,
            1.. if is_remote => self.requests.total.read_bytes,
            _ => return true,
        };
        if own_bytes >= LIGHT_BYTES_MAX && !is_retry {
            let window_bytes: usize = context.window_bytes(disk);
            if own_bytes >= window_bytes / context.links.share_window(disk, self.spec.group) {
                return false;
            }
        }
        !(is_write && is_remote) || context.may_queue_write(disk, self.spec.group)
    }
}
