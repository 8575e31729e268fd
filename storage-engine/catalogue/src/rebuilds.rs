//! The cluster's limit on rebuilds, and the progress of one rebuild.

use std::fmt;
use std::num::NonZeroU64;

use cairn_api::units::ByteSize;

/// What an administrator has set. A pause keeps the rate for afterwards.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct RebuildSettings {
    /// What each disk or region receives at most.
    pub bytes_per_s: Option<NonZeroU64>,
    /// Whether rebuilds and moves stand still.
    pub is_paused: bool,
}

/// How a replica fares that catches up.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct RebuildProgress {
    /// What it is sent.
    pub bytes_per_s: u64,
    /// An estimate of what it lacks.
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
