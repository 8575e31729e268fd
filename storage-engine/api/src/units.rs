//! Units: block addresses and byte counts.

use std::fmt;
use std::str::FromStr;
use std::time::Duration;

use serde::{Deserialize, Serialize};

/// The block: the unit of the map, of checksums and of atomic writes, in bytes.
pub const BLOCK_SIZE: u32 = 4096;
/// [`BLOCK_SIZE`] as `u64`, for arithmetic on offsets.
pub const BLOCK_BYTES: u64 = BLOCK_SIZE as u64;

/// A block address within a volume, in units of [`BLOCK_SIZE`].
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Default, Serialize, Deserialize)]
#[serde(transparent)]
pub struct Lba(pub u64);

impl Lba {
    /// The block `count` further on.
    #[must_use]
    pub const fn advance(self, count: u64) -> Self {
        Self(self.0 + count)
    }
}

impl fmt::Display for Lba {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "block {}", self.0)
    }
}

/// A number of bytes. Parses `4096`, `4KiB`, `1.5GiB`, `8Gi` (powers of 1024), `8GB` and `8G` (powers of 1000).
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Default, Serialize, Deserialize)]
#[serde(transparent)]
pub struct ByteSize(pub u64);

/// Why a size could not be read.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[error("'{text}' is not a size: write a number and a unit, such as 4096, 64MiB, 8GiB or 1TB")]
pub struct ParseSizeError {
    /// The text that could not be parsed.
    pub text: String,
}

const BINARY_UNITS: [(&str, u64); 4] = [("TiB", 1 << 40), ("GiB", 1 << 30), ("MiB", 1 << 20), ("KiB", 1 << 10)];
/// The unit prefixes of sizes with their factors. A `B` may follow each.
const PREFIXES: [(&str, u128); 13] = [
    ("", 1),
    ("k", 1000),
    ("M", 1000_u128.pow(2)),
    ("G", 1000_u128.pow(3)),
    ("T", 1000_u128.pow(4)),
    ("P", 1000_u128.pow(5)),
    ("E", 1000_u128.pow(6)),
    ("Ki", 1 << 10),
    ("Mi", 1 << 20),
    ("Gi", 1 << 30),
    ("Ti", 1 << 40),
    ("Pi", 1 << 50),
    ("Ei", 1 << 60),
];
/// The suffix of Kubernetes' smallest quantities.
pub const MILLI: &str = "m";

/// A size, or a quantity as Kubernetes writes it, such as `1500m` or `2Gi`, in thousandths. What is smaller is left off.
pub fn thousandths(text: &str) -> Option<u128> {
    let text: &str = text.trim();
    let number: &str = text.trim_end_matches(|letter: char| letter.is_ascii_alphabetic());
    let factor: u128 = match &text[number.len()..] {
        MILLI => 1,
        unit => {
            let prefix: &str = unit.strip_suffix('B').unwrap_or(unit);
            PREFIXES.iter().find(|(own, _)| *own == prefix)?.1 * 1000
        }
    };
    // The API server keeps an exponent as it was written.
    let (number, exponent): (&str, &str) = number.split_once(['e', 'E']).unwrap_or((number, "0"));
    let factor: u128 = factor.checked_mul(10_u128.checked_pow(exponent.parse().ok()?)?)?;
    let (whole, fraction): (&str, &str) = number.trim().split_once('.').unwrap_or((number.trim(), ""));
    let divisor: u128 = 10_u128.checked_pow(u32::try_from(fraction.len()).ok()?)?;
    let digits: u128 = [whole, fraction].concat().parse().ok().filter(|_| !whole.is_empty())?;
    Some(digits.checked_mul(factor)? / divisor)
}

impl FromStr for ByteSize {
    type Err = ParseSizeError;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        // `500m` is refused: it is a typo for `500M`, and does not mean half a byte.
        thousandths(text)
            .filter(|_| !text.trim().ends_with(MILLI))
            .and_then(|amount| u64::try_from(amount.div_ceil(1000)).ok())
            .map(Self)
            .ok_or_else(|| ParseSizeError { text: text.to_owned() })
    }
}

impl fmt::Display for ByteSize {
    /// The largest binary unit that leaves at least one whole unit, with one decimal where it is not exact.
    #[allow(clippy::cast_precision_loss)]
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (unit, bytes) in BINARY_UNITS {
            if self.0 >= bytes {
                return if self.0.is_multiple_of(bytes) {
                    write!(f, "{} {unit}", self.0 / bytes)
                } else {
                    write!(f, "{:.1} {unit}", self.0 as f64 / bytes as f64)
                };
            }
        }
        write!(f, "{} B", self.0)
    }
}

/// Whether a device is more than 1 % larger than the disk on it. A smaller difference may be another layer's metadata
/// at its end.
pub const fn has_grown(disk_size: u64, device_size: u64) -> bool {
    device_size > disk_size + disk_size / 100
}

/// The units of durations, each with its milliseconds. The first suffix that matches is used.
const TIME_UNITS: [(&str, u64); 5] = [
    ("ms", 1),
    ("s", 1000),
    ("m", 60_000),
    ("h", 3_600_000),
    ("d", 86_400_000),
];

/// Parses a duration: a whole number with a unit, or a bare number of seconds.
pub fn parse_time(text: &str) -> Option<Duration> {
    let unit: Option<(&str, u64)> = TIME_UNITS
        .iter()
        .find_map(|(unit, milliseconds)| Some((text.strip_suffix(unit)?, *milliseconds)));
    let (digits, milliseconds): (&str, u64) = unit.unwrap_or((text, 1000));
    let count: u64 = digits.trim().parse().ok()?;
    count.checked_mul(milliseconds).map(Duration::from_millis)
}

/// A time in the largest unit that states it exactly, as [`parse_time`] reads it.
pub fn time_text(time: Duration) -> String {
    let exact = TIME_UNITS.iter().rev().find_map(|(unit, milliseconds)| {
        let milliseconds: u128 = u128::from(*milliseconds);
        (!time.is_zero() && time.as_millis().is_multiple_of(milliseconds))
            .then(|| format!("{}{unit}", time.as_millis() / milliseconds))
    });
    exact.unwrap_or_else(|| "0s".to_owned())
}

/// A number with its noun, for a message: `1 volume`, `2 volumes`.
pub fn counted(number: usize, noun: &str) -> String {
    format!("{number} {noun}{}", if number == 1 { "" } else { "s" })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sizes_parse_in_every_unit() {
        for (text, bytes) in [
            ("4096", 4096),
            ("4KiB", 4096),
            ("8 GiB", 8 << 30),
            ("8Gi", 8 << 30),
            ("1TB", 1_000_000_000_000),
            ("7B", 7),
            ("1.5Gi", 3 << 29),
            ("1.5 GiB", 3 << 29),
            ("500M", 500_000_000),
            ("129e6", 129_000_000),
            ("1Ei", 1 << 60),
            ("2Pi", 2 << 50),
        ] {
            assert_eq!(text.parse(), Ok(ByteSize(bytes)), "{text}");
        }
    }

    #[test]
    fn a_size_that_cannot_be_read_is_named() {
        for text in [
            "",
            "GiB",
            "-1",
            "1,5GiB",
            "1.2.3G",
            ".5G",
            "500m",
            "9999999999TiB",
            "4kib",
            "4i",
        ] {
            let error = text.parse::<ByteSize>().unwrap_err();
            assert_eq!(error.text, text);
        }
    }

    #[test]
    fn sizes_print_in_the_unit_a_person_would_choose() {
        assert_eq!(ByteSize(1 << 30).to_string(), "1 GiB");
        assert_eq!(ByteSize(3 << 29).to_string(), "1.5 GiB");
        assert_eq!(ByteSize(12).to_string(), "12 B");
    }
}
