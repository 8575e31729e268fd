//! The values of settings as text. Flags, StorageClass parameters, the control API and backups all use these forms.

use std::time::Duration;

use crate::limits::{BIN_S_MAX, VolumeLimits};
use crate::units::{BLOCK_BYTES, ByteSize, ParseSizeError, parse_time, time_text};

const NONE: &str = "none";
const NAME_BYTES_MAX: usize = 253;
const PERIOD_DAYS_MAX: u64 = 3660;

/// A kind of value. `parse` reads whatever `print` writes.
pub trait Syntax {
    /// The type of a parsed value.
    type Value;
    /// Its placeholder in a command's help.
    const NAME: &'static str;
    /// Parses a value. The error is a sentence that says what is allowed.
    fn parse(text: &str) -> Result<Self::Value, String>;
    /// Formats a value.
    fn print(value: &Self::Value) -> String;
}

macro_rules! syntax {
    ($(#[$doc:meta] $name:ident($placeholder:literal): $value:ty = $parse:expr, $print:expr;)*) => {$(
        #[$doc]
        #[derive(Debug)]
        pub struct $name;

        impl Syntax for $name {
            type Value = $value;
            const NAME: &'static str = $placeholder;

            fn parse(text: &str) -> Result<$value, String> {
                let parse: fn(&str) -> Result<$value, String> = $parse;
                parse(text)
            }

            fn print(value: &$value) -> String {
                let print: fn(&$value) -> String = $print;
                print(value)
            }
        }
    )*};
}

syntax! {
    /// Bytes, in whole blocks.
    Size("SIZE"): u64 = size, u64::to_string;
    /// A replica count.
    Replicas("COUNT"): u32 = |text| one_of(text, &[1, 2, 3, 5], "a volume has 1, 2, 3 or 5 replicas"), u32::to_string;
    /// Bytes in a sector.
    SectorSize("BYTES"): u32 = |text| one_of(text, &[512, 4096], "a sector has 512 or 4096 bytes"), u32::to_string;
    /// The name of something that the engines look up, or empty.
    Name("NAME"): String = name, String::clone;
    /// Names of zones, sorted.
    Zones("ZONES"): Vec<String> = |text| Ok(zones(text)), |zones| zones.join(",");
    /// On or off.
    Switch("on|off"): bool = switch, bool::to_string;
    /// Whether the spread is strict.
    Spread("best|strict"): bool = |text| either(text, ["best", "strict"]), |is_strict| word(*is_strict, ["best", "strict"]);
    /// Whether a replica follows the client.
    Locality("preferred|follow"): bool =
        |text| either(text, ["preferred", "follow"]), |follows| word(*follows, ["preferred", "follow"]);
    /// Whether a volume goes on with one copy when its witness is full.
    WitnessFull("wait|alone"): bool = |text| either(text, ["wait", "alone"]), |is_alone| word(*is_alone, ["wait", "alone"]);
    /// An IOPS limit, or none.
    Iops("COUNT"): Option<u64> = iops, |limit| or_word(*limit, NONE);
    /// A limit in bytes per second, or none.
    Bandwidth("SIZE"): Option<u64> = bandwidth, |limit| or_word(*limit, NONE);
    /// Milliseconds.
    Burst("TIME"): u32 = burst, |milliseconds| time_text(Duration::from_millis((*milliseconds).into()));
    /// A limit that grows with the volume, or none.
    Rate("EACH[,MOST]"): Option<PerGib> = rate, |rate| or_word(*rate, NONE);
    /// Seconds.
    Period("TIME"): u64 = |text| seconds(text, PERIOD_DAYS_MAX), |seconds| time_text(Duration::from_secs(*seconds));
    /// Seconds in the bin, or the engines' default.
    Retention("TIME"): Option<u64> = retention, |seconds| or_word(seconds.as_ref().map(Period::print), "default");
}

/// A limit that grows with the volume.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct PerGib {
    /// The limit for each started GiB of the volume's size.
    pub each: u64,
    /// The upper bound of the limit.
    pub most: Option<u64>,
}

impl std::fmt::Display for PerGib {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{}", self.each)?;
        self.most.map_or(Ok(()), |most| write!(f, ",{most}"))
    }
}

fn or_word(value: Option<impl ToString>, absent: &str) -> String {
    value.map_or_else(|| absent.to_owned(), |value| value.to_string())
}

fn word(value: bool, words: [&str; 2]) -> String {
    words[usize::from(value)].to_owned()
}

fn either(text: &str, [no, yes]: [&str; 2]) -> Result<bool, String> {
    (text == no || text == yes)
        .then_some(text == yes)
        .ok_or_else(|| format!("write {no} or {yes}"))
}

fn one_of(text: &str, values: &[u32], rule: &str) -> Result<u32, String> {
    let value: Option<u32> = text.parse().ok().filter(|value| values.contains(value));
    value.ok_or_else(|| rule.to_owned())
}

fn switch(text: &str) -> Result<bool, String> {
    match text.to_ascii_lowercase().as_str() {
        "on" | "true" | "yes" | "t" | "y" | "1" => Ok(true),
        "off" | "false" | "no" | "f" | "n" | "0" => Ok(false),
        _ => Err("write true or false, or on or off".to_owned()),
    }
}

fn name(text: &str) -> Result<String, String> {
    (text.len() <= NAME_BYTES_MAX)
        .then(|| text.to_owned())
        .ok_or_else(|| format!("a name has at most {NAME_BYTES_MAX} bytes"))
}

fn zones(text: &str) -> Vec<String> {
    let mut zones: Vec<String> = text.split_terminator(',').map(|zone| zone.trim().to_owned()).collect();
    zones.sort();
    zones.dedup();
    zones
}

fn bytes(text: &str) -> Result<u64, String> {
    let size: ByteSize = text.parse().map_err(|error: ParseSizeError| error.to_string())?;
    Ok(size.0)
}

/// A size such as `10GB` or `1.1GiB` is rounded up. A count of bytes is meant exactly.
fn size(text: &str) -> Result<u64, String> {
    let mut size: u64 = bytes(text)?;
    if text.trim().trim_end_matches('B').ends_with(char::is_alphabetic) {
        size = size.checked_next_multiple_of(BLOCK_BYTES).unwrap_or(size);
    }
    let below: u64 = size / BLOCK_BYTES * BLOCK_BYTES;
    let near: String = match below {
        _ if size == 0 => return Err("the size cannot be 0 bytes: give at least 4KiB".to_owned()),
        _ if below == size => return Ok(size),
        0 => BLOCK_BYTES.to_string(),
        _ => format!("{below} or {}", below.saturating_add(BLOCK_BYTES)),
    };
    Err(format!(
        "{size} bytes are not a multiple of the block of {BLOCK_BYTES}: try {near}"
    ))
}

fn is_none(text: &str) -> bool {
    text.trim().eq_ignore_ascii_case(NONE)
}

fn check(iops: Option<u64>, bytes_per_s: Option<u64>) -> Result<(), String> {
    let limits = VolumeLimits {
        iops,
        bytes_per_s,
        ..VolumeLimits::default()
    };
    limits
        .check()
        .map_err(|error| format!("{}; write `none` to lift it", error.rule))
}

fn iops(text: &str) -> Result<Option<u64>, String> {
    let iops: Option<u64> = (!is_none(text))
        .then(|| text.trim().parse())
        .transpose()
        .map_err(|_| format!("'{text}' is not a valid number of IOPS"))?;
    check(iops, None).map(|()| iops)
}

fn bandwidth(text: &str) -> Result<Option<u64>, String> {
    let limit: Option<u64> = (!is_none(text))
        .then(|| bytes(text.trim().trim_end_matches("/s")))
        .transpose()?;
    check(None, limit).map(|()| limit)
}

/// A bare number is refused, since it could mean seconds or milliseconds.
fn burst(text: &str) -> Result<u32, String> {
    let burst_ms: u32 = parse_time(text)
        .filter(|_| text.ends_with(char::is_alphabetic))
        .and_then(|time| u32::try_from(time.as_millis()).ok())
        .ok_or_else(|| {
            format!("'{text}' is not a time: write a whole number and a unit, such as 100ms or 2s, up to 60s")
        })?;
    let limits = VolumeLimits {
        burst_ms,
        ..VolumeLimits::default()
    };
    limits.check().map(|()| burst_ms).map_err(|error| error.rule)
}

fn rate(text: &str) -> Result<Option<PerGib>, String> {
    if is_none(text) {
        return Ok(None);
    }
    let (each, most): (&str, Option<&str>) = text
        .split_once(',')
        .map_or((text, None), |(each, most)| (each, Some(most)));
    match bytes(each) {
        Ok(each @ 1..) => Ok(Some(PerGib {
            each,
            most: most.map(bytes).transpose()?,
        })),
        _ => Err("write an amount above 0, or none".to_owned()),
    }
}

fn seconds(text: &str, days_max: u64) -> Result<u64, String> {
    let seconds: Option<u64> = parse_time(text).map(|time| time.as_secs());
    seconds.filter(|seconds| *seconds <= days_max * 86_400).ok_or_else(|| {
        format!("'{text}' is not a time of at most {days_max}d: write a whole number and a unit, such as 12h or 30d")
    })
}

fn retention(text: &str) -> Result<Option<u64>, String> {
    (text != "default")
        .then(|| seconds(text, BIN_S_MAX / 86_400))
        .transpose()
}
