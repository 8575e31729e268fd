//! Parsers for the values of flags: sizes, times and addresses. An invalid value is refused, never guessed at.

use std::time::Duration;

use cairn_api::names;
use cairn_api::reserved::Owner;
use cairn_api::spec::syntax::{Size, Syntax as _};
use cairn_api::units::{ByteSize, parse_time};

use super::ENGINE_DEFAULT;

/// The longest `--timeout`. A longer one is more likely a typing mistake than intended.
const TIMEOUT_MAX: Duration = Duration::from_secs(3600);
/// The longest validity that engines accept for a drain approval.
const ABSENCE_MAX: Duration = Duration::from_secs(86_400);
/// The longest validity that engines accept for a join token.
const VALIDITY_MAX: Duration = Duration::from_secs(7 * 86_400);

/// Parses a positive size that is a multiple of the block size. A size with a unit is rounded up.
pub fn parse_size(text: &str) -> Result<ByteSize, String> {
    Size::parse(text).map(ByteSize)
}

/// Reads a time of up to ten years.
pub(super) fn parse_period(text: &str) -> Result<Duration, String> {
    let period: Option<Duration> = parse_time(text).filter(|period| period.as_secs() <= 3660 * 86_400);
    period.ok_or_else(|| {
        format!("'{text}' is not a time of at most 3660d: write a whole number and a unit, such as 12h or 30d")
    })
}

/// Parses the validity of a join token: `90s`, `2h`, `1d`.
pub fn parse_validity(text: &str) -> Result<Duration, String> {
    let refuse = || format!("'{text}' is not a time: write a whole number and a unit, such as 30m, 2h or 1d");
    let valid = parse_time(text).ok_or_else(refuse)?;
    if !(Duration::from_secs(1)..=VALIDITY_MAX).contains(&valid) {
        return Err(format!("{text} is out of bounds: between 1s and 7d"));
    }
    Ok(valid)
}

/// Parses how long a drained node may be offline.
pub(super) fn parse_absence(text: &str) -> Result<Duration, String> {
    let time: Duration = parse_time(text)
        .ok_or_else(|| format!("'{text}' is not a time: write a whole number and a unit, such as 30m or 2h"))?;
    if !(Duration::from_secs(1)..=ABSENCE_MAX).contains(&time) {
        return Err(format!(
            "{text} is out of bounds: at least 1s and at most 24h; retire a node that is offline for longer"
        ));
    }
    Ok(time)
}

/// Parses `500ms`, `30s`, `2m`, `1h`, or a bare number of seconds.
pub fn parse_timeout(text: &str) -> Result<Duration, String> {
    let refuse = || format!("'{text}' is not a time: write a whole number and a unit, such as 500ms, 30s or 2m");
    let timeout = parse_time(text).ok_or_else(refuse)?;
    if timeout.is_zero() || timeout > TIMEOUT_MAX {
        return Err(format!(
            "{text} is out of bounds: between 1ms and {}m",
            TIMEOUT_MAX.as_secs() / 60
        ));
    }
    Ok(timeout)
}

/// Parses the control address of an engine, and adds the default port if there is none.
pub fn parse_engine(text: &str) -> Result<String, String> {
    let refuse = || format!("'{text}' is not an address: write HOST or HOST:PORT, such as {ENGINE_DEFAULT}");
    if let Some(path) = text.trim().strip_prefix("unix:") {
        return match path.starts_with('/') {
            true => Ok(format!("unix:{path}")),
            false => Err(format!(
                "'{text}' is not an address: write unix: and the absolute path of the engine's socket"
            )),
        };
    }
    let address = text.trim().trim_start_matches("http://").trim_end_matches('/');
    // An IPv6 address stands in brackets, so that its colons are not taken for the port's.
    let (host, port) = match address.rsplit_once(':') {
        Some((host, port)) if !port.ends_with(']') => (host, Some(port)),
        _ => (address, None),
    };
    let bracketed = host.starts_with('[') && host.ends_with(']');
    let plain = |c: char| c.is_ascii_alphanumeric() || matches!(c, '.' | '-' | '_');
    if host.is_empty() || !(bracketed || host.chars().all(plain)) {
        return Err(refuse());
    }
    match port {
        None => Ok(format!("{host}:7400")),
        Some(port) => match port.parse::<u16>() {
            Ok(port) if port != 0 => Ok(format!("{host}:{port}")),
            _ => Err(refuse()),
        },
    }
}

/// Validates a new name that no engine will check, such as that of a backup.
pub(super) fn parse_new_name(text: &str) -> Result<String, &'static str> {
    names::is_valid_new(text).then(|| text.to_owned()).ok_or(names::RULE)
}

/// Refuses snapshot names that are reserved for backup and replication workers, which would treat such a snapshot as
/// their own.
pub(super) fn parse_snapshot_name(text: &str) -> Result<String, String> {
    match Owner::of(text) {
        Owner::User => Ok(text.to_owned()),
        _ => Err("names of this form are reserved for backups and copies: choose another".to_owned()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sizes_are_whole_blocks_and_the_refusal_names_the_nearest() {
        for (text, bytes) in [
            ("1GiB", 1 << 30),
            ("10GB", 10_000_003_072),
            ("5k", 8192),
            ("1.1MiB", 1_155_072),
        ] {
            assert_eq!(parse_size(text), Ok(ByteSize(bytes)), "{text}");
        }
        assert_eq!(
            parse_size("5000").unwrap_err(),
            "5000 bytes are not a multiple of the block of 4096: try 4096 or 8192"
        );
        assert_eq!(
            parse_size("1B").unwrap_err(),
            "1 bytes are not a multiple of the block of 4096: try 4096"
        );
        assert!(parse_size("ten").unwrap_err().contains("'ten' is not a size"));
    }

    #[test]
    fn times_have_units_and_bounds() {
        assert_eq!(parse_timeout("2m"), Ok(Duration::from_secs(120)));
        assert_eq!(parse_timeout("7"), Ok(Duration::from_secs(7)));
        assert_eq!(parse_timeout("1h"), Ok(Duration::from_secs(3600)));
        for (text, seconds) in [
            ("90s", 90),
            ("60m", 3600),
            ("2h", 7200),
            ("1d", 86_400),
            ("7d", 604_800),
        ] {
            assert_eq!(parse_validity(text), Ok(Duration::from_secs(seconds)), "{text}");
        }
        for text in ["", "h", "0s", "500ms", "8d", "1w", "99999999999999999999d"] {
            assert!(parse_validity(text).is_err(), "{text}");
        }
        for text in [
            "",
            "s",
            "-1s",
            "0s",
            "61m",
            "2h",
            "99999999999999999999s",
            "18446744073709551615m",
        ] {
            assert!(parse_timeout(text).is_err(), "{text}");
        }
    }

    #[test]
    fn addresses_get_the_default_port_and_nonsense_is_refused() {
        for (text, address) in [
            ("host", "host:7400"),
            ("10.0.0.1:1", "10.0.0.1:1"),
            ("http://host:7410/", "host:7410"),
            ("[::1]", "[::1]:7400"),
            ("[::1]:7410", "[::1]:7410"),
            ("unix:/run/cairn/control.sock", "unix:/run/cairn/control.sock"),
        ] {
            assert_eq!(parse_engine(text).as_deref(), Ok(address), "{text}");
        }
        for text in [
            "",
            ":7400",
            "host:",
            "host:x",
            "host:0",
            "host:70000",
            "::1",
            "a b",
            "https://host",
            "unix:control.sock",
        ] {
            assert!(parse_engine(text).is_err(), "{text}");
        }
    }
}
