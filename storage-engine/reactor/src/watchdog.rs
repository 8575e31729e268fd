//! Tells other threads when a disk, or its thread, has stopped responding.
//!
//! The core cannot do that: it does not run while it recovers, or while its thread is blocked in the kernel. So the
//! thread publishes the time of its last loop iteration, and how long its oldest disk operation has been the oldest.
//! Both are sampled, which adds no cost to an operation.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use cairn_core::STALLED_AFTER;
use cairn_core::event::IoId;
use cairn_core::time::Timestamp;

use crate::context::{Context, Tag, clock};

/// The interval between two samples.
const PERIOD: Duration = Duration::from_millis(100);
/// The longest sleep of the event loop, even if the core has no deadline.
pub(crate) const SLEEP_MAX: Duration = Duration::from_secs(1);

/// The liveness data that a disk's thread publishes for other threads.
#[derive(Debug, Default)]
pub struct Pulse {
    sampled_ns: AtomicU64,
    wait_ns: AtomicU64,
}

impl Pulse {
    /// For how long the thread has been blocked: the time since its last sample, minus its longest sleep.
    pub fn blocked_for(&self) -> Duration {
        match self.sampled_ns.load(Ordering::Relaxed) {
            0 => Duration::ZERO,
            sampled => clock().since(Timestamp::from_nanos(sampled)).saturating_sub(SLEEP_MAX),
        }
    }

    /// For how long the disk has left its oldest operation unanswered, or the thread has been blocked.
    pub fn wait(&self) -> Duration {
        Duration::from_nanos(self.wait_ns.load(Ordering::Relaxed)).max(self.blocked_for())
    }
}

/// Samples the disk's progress on the disk's thread, and updates its [`Pulse`].
#[derive(Default)]
pub(crate) struct Watchdog {
    next: Timestamp,
    oldest: Option<(IoId, Timestamp)>,
}

impl Watchdog {
    /// Takes a sample if one is due. `held` is the oldest outstanding operation that is not on the ring: a write that
    /// waits for space.
    pub(crate) fn sample(&mut self, context: &Context, held: Option<IoId>) {
        let now: Timestamp = context.now;
        if now < self.next {
            return;
        }
        self.next = now.after(PERIOD);
        let on_ring = context.ring.tags().filter_map(|tag| match tag {
            Tag::DiskWrite(io) | Tag::DiskRead(io) => Some(*io),
            _ => None,
        });
        let before: Option<(IoId, Timestamp)> = self.oldest;
        self.oldest = on_ring
            .chain(held)
            .min()
            .map(|io| before.filter(|(was, _)| *was == io).unwrap_or((io, now)));
        let wait_ns: u64 = self.oldest.map_or(0, |(_, since)| now.as_nanos() - since.as_nanos());
        let pulse: &Pulse = &context.counters.pulse;
        pulse.sampled_ns.store(now.as_nanos(), Ordering::Relaxed);
        pulse.wait_ns.store(wait_ns, Ordering::Relaxed);
        context.pool.set_stalled(Duration::from_nanos(wait_ns) >= STALLED_AFTER);
    }
}
