//! Flow control of state transfer: what a reply costs, and the round-trip time that sizes the window.

use std::time::Duration;

use cairn_format::peer::StreamGrant;

use crate::time::Timestamp;

/// A sender may put this much data into a reply, however little is left of the receiver's grant.
pub(super) const REPLY_BYTES_MIN: u64 = 256 << 10;
/// The upper limit of the time that a transfer's window covers, which is normally two round trips.
const SPAN_MAX: Duration = Duration::from_millis(250);

/// What a reply is charged against the receiver's grant. The minimum accounts for its metadata.
pub(super) fn reply_cost(data_bytes: u64) -> u64 {
    data_bytes.max(REPLY_BYTES_MIN / 2)
}

/// Estimates a state transfer's round trip: the time from a grant to the first reply that needed it.
#[derive(Default)]
pub(super) struct RoundTrip {
    pub(super) mean: Duration,
    /// The measurement in progress: the stream's previous grant, and when a higher one was sent.
    timed: Option<(StreamGrant, Timestamp)>,
}

impl RoundTrip {
    pub(super) fn before_grant(&mut self, grant: &StreamGrant, now: Timestamp) {
        self.timed = self
            .timed
            .filter(|(timed, _)| timed.id == grant.id)
            .or(Some((*grant, now)));
    }

    pub(super) fn before_reply(&mut self, grant: &StreamGrant, now: Timestamp) {
        if let Some((_, since)) = self
            .timed
            .take_if(|(timed, _)| grant.received_bytes >= timed.limit_bytes)
        {
            self.mean = (self.mean * 3 + now.since(since).min(SPAN_MAX)) / 4;
        }
    }

    pub(super) fn window_bytes(&self, bytes_per_s: u64, span_min: Duration) -> u64 {
        u64::try_from(u128::from(bytes_per_s) * (self.mean * 2).clamp(span_min, SPAN_MAX).as_micros() / 1_000_000)
            .unwrap_or(u64::MAX)
    }
}
