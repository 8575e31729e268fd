//! The adaptive `TCP_NOTSENT_LOWAT` of a link: how much may wait unsent in its socket, where no urgent message can
//! overtake it.
//!
//! That should be a short time's worth. A fixed size that suits 1 Gbit/s makes a fast link take each long frame in pieces, with a wakeup
//! for each. So the limit follows what the socket has lately taken. It is a power of two, and so rarely changes.

use std::time::Duration;

use cairn_core::SEND_BYTES_MAX;
use cairn_core::time::Timestamp;

const UNSENT_TIME: Duration = Duration::from_millis(2);
/// Long enough that filling an empty socket does not make 1 Gbit/s look like twice that.
const PERIOD: Duration = Duration::from_millis(50);
/// The highest limit. It fits two of the longest frames, so the socket accepts each in one piece.
const BYTES_MAX: usize = 2 << 20;

pub(super) struct UnsentLimit {
    limit: usize,
    /// The start of the current measuring period. `taken` counts the bytes that the socket has accepted since.
    since: Timestamp,
    taken: usize,
}

impl UnsentLimit {
    pub(super) const fn new(now: Timestamp) -> Self {
        Self {
            limit: SEND_BYTES_MAX,
            since: now,
            taken: 0,
        }
    }

    /// Records a frame that the socket has accepted. Returns the new limit if it changes.
    pub(super) fn note_frame(&mut self, bytes: usize, now: Timestamp) -> Option<usize> {
        self.taken += bytes;
        let elapsed: Duration = now.since(self.since);
        if elapsed < PERIOD {
            return None;
        }
        let worth: u128 = self.taken as u128 * UNSENT_TIME.as_nanos() / elapsed.as_nanos();
        let limit: usize = 1 << worth.clamp(SEND_BYTES_MAX as u128, BYTES_MAX as u128).ilog2();
        (self.since, self.taken) = (now, 0);
        (std::mem::replace(&mut self.limit, limit) != limit).then_some(limit)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_limit_rises_only_on_a_fast_link_and_falls_with_the_first_slow_period() {
        let mut now = Timestamp::default();
        let mut unsent = UnsentLimit::new(now);
        let mut changes = |frames: u32, each_us: u64| -> Vec<usize> {
            let send = |_| {
                now = now.after(Duration::from_micros(each_us));
                unsent.note_frame(1 << 20, now)
            };
            (0..frames).filter_map(send).map(|limit| limit >> 10).collect()
        };
        // A socket's buffer fills at once, and then drains at 1 Gbit/s.
        assert!(changes(4, 0).is_empty() && changes(100, 8800).is_empty());
        assert_eq!(changes(1000, 1500).last(), Some(&1024));
        assert_eq!(changes(1000, 100).last(), Some(&2048));
        assert_eq!(changes(1, 1_000_000), [256]);
    }
}
