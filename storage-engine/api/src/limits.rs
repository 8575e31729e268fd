//! A volume's I/O limits (IOPS, bandwidth and burst), and their valid ranges.

use std::fmt;
use std::ops::RangeInclusive;

use crate::units::ByteSize;

/// The valid IOPS limits. At the minimum, one request is already a tenth of a second's allowance. The maximum exceeds
/// what any disk does.
pub const IOPS_RANGE: RangeInclusive<u64> = 10..=10_000_000;
/// The valid bandwidth limits: 1 MiB to 1 TiB per second. At the minimum, the longest request (32 MiB) takes half a
/// minute, which clients' own timeouts still allow.
pub const BYTES_PER_S_RANGE: RangeInclusive<u64> = 1 << 20..=1 << 40;
/// The valid bursts: the milliseconds of unused IOPS and bandwidth that an idle volume may accumulate.
pub const BURST_MS_RANGE: RangeInclusive<u32> = 0..=60_000;
/// The default burst. It covers a filesystem's commit or a database's batch, and adds only 1 % to what the limits allow
/// in ten seconds.
pub const BURST_MS_DEFAULT: u32 = 100;

/// The limits of a volume. Each request counts once against `iops` and with its payload against `bytes_per_s`.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct VolumeLimits {
    /// Reads, writes, trims, zeroings and allocation queries per second, within [`IOPS_RANGE`].
    pub iops: Option<u64>,
    /// Bytes read and written per second, within [`BYTES_PER_S_RANGE`].
    pub bytes_per_s: Option<u64>,
    /// The milliseconds of both limits that the volume may use at once after it was idle, within [`BURST_MS_RANGE`].
    pub burst_ms: u32,
}

impl Default for VolumeLimits {
    fn default() -> Self {
        Self {
            iops: None,
            bytes_per_s: None,
            burst_ms: BURST_MS_DEFAULT,
        }
    }
}

/// A limit that is outside its valid range.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[error("{what} is {value}: {rule}")]
pub struct LimitError {
    /// The limit's name.
    pub what: &'static str,
    /// The rejected value.
    pub value: String,
    /// A sentence that states the valid range.
    pub rule: String,
}

impl VolumeLimits {
    /// Whether anything is limited.
    pub const fn is_any(&self) -> bool {
        self.iops.is_some() || self.bytes_per_s.is_some()
    }

    /// Refuses the first limit that is out of range, and names the valid range.
    pub fn check(&self) -> Result<(), LimitError> {
        if let Some(iops) = self.iops.filter(|iops| !IOPS_RANGE.contains(iops)) {
            let rule = format!(
                "the IOPS limit must be {} to {}, or none",
                IOPS_RANGE.start(),
                IOPS_RANGE.end()
            );
            return Err(refusal("iops", iops, rule));
        }
        if let Some(bytes) = self.bytes_per_s.filter(|bytes| !BYTES_PER_S_RANGE.contains(bytes)) {
            let rule = format!(
                "the bandwidth limit must be {} to {} per second, or none",
                ByteSize(*BYTES_PER_S_RANGE.start()),
                ByteSize(*BYTES_PER_S_RANGE.end())
            );
            return Err(refusal("bandwidth", ByteSize(bytes), rule));
        }
        if !BURST_MS_RANGE.contains(&self.burst_ms) {
            let rule = format!("a burst is 0 to {} s of the limits", BURST_MS_RANGE.end() / 1000);
            return Err(refusal("burst", format!("{} ms", self.burst_ms), rule));
        }
        Ok(())
    }
}

fn refusal(what: &'static str, value: impl fmt::Display, rule: String) -> LimitError {
    LimitError {
        what,
        value: value.to_string(),
        rule,
    }
}

/// How long the bin keeps what was deleted, unless set: three days.
pub const BIN_S_DEFAULT: u64 = 3 * 86_400;
/// The longest retention in the bin: 365 days.
pub const BIN_S_MAX: u64 = 365 * 86_400;
/// The longest description of a PVC that a volume keeps.
pub const CLAIM_BYTES_MAX: usize = 4096;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_is_no_limit_is_refused_by_name_and_with_the_range() {
        let good = VolumeLimits {
            iops: Some(10),
            bytes_per_s: Some(1 << 20),
            burst_ms: 0,
        };
        assert_eq!(good.check(), Ok(()));
        assert_eq!(VolumeLimits::default().check(), Ok(()));
        let refused = |limits: VolumeLimits| limits.check().unwrap_err().to_string();
        assert_eq!(
            refused(VolumeLimits { iops: Some(0), ..good }),
            "iops is 0: the IOPS limit must be 10 to 10000000, or none"
        );
        assert_eq!(
            refused(VolumeLimits {
                bytes_per_s: Some(4096),
                ..good
            }),
            "bandwidth is 4 KiB: the bandwidth limit must be 1 MiB to 1 TiB per second, or none"
        );
        assert_eq!(
            refused(VolumeLimits {
                burst_ms: 60_001,
                ..good
            }),
            "burst is 60001 ms: a burst is 0 to 60 s of the limits"
        );
    }
}
