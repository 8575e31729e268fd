//! How urgent garbage collection is: how much is left of the burst pool, the free segments between the mark that starts collection and
//! the one that stalls writers.
//!
//! | what is left | random writes | long writes |
//! |---|---|---|
//! | more than half | collection, with ever shorter pauses | no collection |
//! | a half to a quarter | collection at full speed | no collection |
//! | a quarter to an eighth | the same | collection, with ever shorter pauses |
//! | less than an eighth | the same, and writers are [slowed](super::backpressure) | as for random writes |
//!
//! A small pool's last part is larger than an eighth, and the part before it with it.
//!
//! Long writes may spend the pool because they mostly overwrite whole zones, which frees those segments at no cost, or end soon. Random
//! writes do neither, and a disk that always has some would never get its pool back. Without clients, collection never pauses.

use cairn_api::units::BLOCK_BYTES;

use crate::disk::DiskContext;

/// The usual limit on the length of a collection read, so that clients wait for no more than that.
const READ_BLOCKS: u64 = (256 << 10) / BLOCK_BYTES;
/// The limit on the length of a collection read while the disk has no clients, or writers wait for collection anyway.
const READ_BLOCKS_MAX: u64 = (1 << 20) / BLOCK_BYTES;
/// The longest pause after an operation, as a multiple of its duration.
const PAUSE_MAX: f64 = 8.0;
/// Space is freed in whole segments, so in a small burst pool writers are throttled in up to this many last segments.
const LAST_SEGMENTS: f64 = 5.0;

/// The size of the burst pool and its free part, in segments.
#[derive(Clone, Copy)]
pub(super) struct Headroom {
    pool: f64,
    /// The segments of the pool that are free, or soon will be. Exceeds `pool` while no collection is needed.
    left: f64,
    is_idle: bool,
    is_streaming: bool,
}

impl Headroom {
    pub(super) fn of(context: &DiskContext) -> Self {
        let (needed, low): (usize, usize) = (context.ledger.needed(), context.ledger.low());
        let in_log: f64 = context.log.open_segment_blocks() as f64 / context.config.geometry.segment_blocks() as f64;
        // Writers that are short of space have no pool left to spend.
        let is_pressed: bool = context.is_pressed();
        Self {
            pool: low.saturating_sub(needed).max(1) as f64,
            left: context.available_segments() as f64 + in_log - needed as f64,
            is_idle: !context.throttle.has_clients(context.now),
            is_streaming: context.ledger.writers().is_streaming() && !is_pressed,
        }
    }

    fn last_part(self) -> f64 {
        (self.pool / 8.0).max(LAST_SEGMENTS.min(self.pool / 2.0))
    }

    /// Whether sequential writes may use up the burst pool without triggering garbage collection yet.
    pub(super) fn is_spent_freely(self) -> bool {
        self.is_streaming && self.left > 2.0 * self.last_part()
    }

    /// The fraction that is left of the pool's last part, in which writers are throttled; `None` before that part.
    pub(super) fn share_of_last_part(self) -> Option<f64> {
        Some((self.left / self.last_part()).max(0.0)).filter(|share| *share < 1.0)
    }

    /// The current limit on the length of a collection read.
    pub(super) fn read_blocks_max(self) -> u64 {
        if self.is_idle || self.left <= 2.0 * self.last_part() && self.is_hurried() {
            READ_BLOCKS_MAX
        } else {
            READ_BLOCKS
        }
    }

    /// How long to pause after an operation, as a multiple of its duration.
    pub(super) fn pause(self) -> f64 {
        let span: f64 = if self.is_streaming {
            self.last_part()
        } else {
            self.pool / 2.0
        };
        PAUSE_MAX * (self.left / span - 1.0).clamp(0.0, f64::from(!self.is_idle))
    }

    /// Whether collection runs at full speed, and so reads ahead while it writes.
    pub(super) fn is_hurried(self) -> bool {
        self.pause() <= 0.0
    }
}
