//! Aims crashes and stalls at the moment just after a replica's role or members have changed.
//!
//! In that moment its memory is ahead of its disk, for about as long as one write takes. A stall widens the window, and a power
//! failure at its end shows whether anybody has relied on what was only in memory.

use cairn_history::rng::Rng;

use crate::cluster::{MILLISECOND, SECOND};

/// What happens to a node, counted in nanoseconds from the change.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Strike {
    /// No write of its disk ends for so long, from now on.
    pub(crate) stall: u64,
    /// When it loses power, if it does. The stall ends with that.
    pub(crate) crash_after: Option<u64>,
    /// How long it then stays down.
    pub(crate) down: u64,
}

impl Strike {
    pub(crate) fn draw(rng: &mut Rng) -> Self {
        // Up to a few election timeouts, and mostly much less.
        let longest: u64 = [5 * MILLISECOND, 200 * MILLISECOND, 3 * SECOND][rng.pick(3)];
        let stall: u64 = rng.between(MILLISECOND, longest);
        let (stall, crash_after): (u64, Option<u64>) = match rng.below(4) {
            0 => (0, Some(0)),
            1 => (0, Some(rng.below(2 * MILLISECOND))),
            2 => (stall, None),
            _ => (stall, Some(stall - 1)),
        };
        Self {
            stall,
            crash_after,
            down: rng.between(MILLISECOND, 400 * MILLISECOND),
        }
    }
}
