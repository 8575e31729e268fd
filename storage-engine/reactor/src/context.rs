//! State that the parts of a reactor share during a loop iteration: the `io_uring`, the buffer pool, the time and the
//! pending events.

use std::sync::Arc;
use std::time::Duration;

use cairn_api::ids::DiskId;
use cairn_core::event::{DeviceId, Event, IoId};
use cairn_core::time::Timestamp;
use nix::time::{ClockId, clock_gettime};

use crate::buffers::BufferPool;
use crate::counters::Counters;
use crate::shares::Shares;
use crate::uring::Ring;

/// Identifies a connection, so that a late completion on a closed one is not mistaken for one on its successor.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub(crate) struct Serial(pub(crate) u64);

/// Identifies the owner of an io_uring operation, to which its completion is dispatched.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Tag {
    /// The read of the eventfd with which other threads wake the reactor.
    Wake,
    /// A write to the disk.
    DiskWrite(IoId),
    /// A read from the disk.
    DiskRead(IoId),
    /// An operation on an outgoing link.
    Link(DiskId, Serial),
    /// A receive on an incoming link.
    Inbound(Serial),
    /// An operation on a frontend's connection.
    Stream(DeviceId),
}

/// The state that the parts of a reactor share during an iteration of its event loop.
pub(crate) struct Context {
    pub(crate) ring: Ring<Tag>,
    pub(crate) pool: BufferPool,
    /// What each volume's clients hold for their writes, and for their reads.
    pub(crate) writes: Shares,
    pub(crate) reads: Shares,
    /// The time of this loop iteration, read after its completions were reaped.
    pub(crate) now: Timestamp,
    /// Events that have not been passed to the core yet.
    pub(crate) events: Vec<Event>,
    /// Bytes sent to each peer that have not been reported to the core. Unlike events, they do not trigger another loop
    /// iteration.
    pub(crate) sent: Vec<(DiskId, usize)>,
    pub(crate) counters: Arc<Counters>,
    serial: u64,
}

impl Context {
    pub(crate) fn new(ring: Ring<Tag>, pool: BufferPool, counters: Arc<Counters>) -> Self {
        let (common_bytes, stalled_bytes_max): (u64, u64) = (pool.common_bytes() as u64, pool.budget_bytes() as u64);
        Self {
            writes: Shares::new(common_bytes, stalled_bytes_max),
            reads: Shares::new(common_bytes, stalled_bytes_max),
            ring,
            pool,
            now: clock(),
            events: Vec::new(),
            sent: Vec::new(),
            counters,
            serial: 0,
        }
    }

    /// Returns a new, unique connection serial.
    pub(crate) fn next_serial(&mut self) -> Serial {
        self.serial += 1;
        Serial(self.serial)
    }
}

/// `CLOCK_BOOTTIME`, which goes on while the machine is suspended.
pub(crate) fn clock() -> Timestamp {
    #[expect(
        clippy::expect_used,
        reason = "the clock exists since Linux 2.6.39 and its id is valid"
    )]
    let time = clock_gettime(ClockId::CLOCK_BOOTTIME).expect("CLOCK_BOOTTIME can be read");
    let duration = Duration::from(time);
    Timestamp::from_nanos(u64::try_from(duration.as_nanos()).unwrap_or(u64::MAX))
}
