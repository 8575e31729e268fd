//! The cluster's limit on rebuilds, and the progress of one rebuild.

use std::fmt;
use std::num::NonZeroU64;

use cairn_api::units::ByteSize;

/// The administrator's limits on rebuilds. Pausing them keeps the rate limit for afterwards.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct RebuildSettings {
    /// The most rebuild traffic that each disk or region receives.
    pub bytes_per_s: Option<NonZeroU64>,
    /// Whether rebuilds and moves are paused.
    pub is_paused: bool,
}

/// The progress of a replica that is catching up.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct RebuildProgress {
    /// The rate at which the replica receives data.
    pub bytes_per_s: u64,
    /// An estimate of the data that the replica still lacks.
    pub left_bytes: u64,
}

impl RebuildProgress {
    /// The time left at this rate, without further writes; `None` while nothing is sent.
    pub fn left_s(self) -> Option<u64> {
        (self.bytes_per_s > 0).then(|| self.left_bytes.div_ceil(self.bytes_per_s))
    }
}

impl fmt::Display for RebuildProgress {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "{} left", ByteSize(self.left_bytes))?;
        let (amount, unit): (u64, &str) = match self.left_s() {
            None => return Ok(()),
            Some(seconds @ ..120) => (seconds, "s"),
            Some(seconds @ 120..7200) => (seconds / 60, "min"),
            Some(seconds) => (seconds / 3600, "h"),
        };
        write!(out, ", about {amount} {unit} at {}/s", ByteSize(self.bytes_per_s))
    }
}
