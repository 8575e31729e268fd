//! Times as people read and write them, in UTC.

use jiff::Timestamp;
use jiff::civil::DateTime;
use jiff::tz::Offset;

const NAME: &str = "%Y%m%d-%H%M%S";

fn timestamp(unix_s: u64) -> Timestamp {
    Timestamp::from_second(unix_s.cast_signed()).unwrap_or_default()
}

/// A backup name made of a time, as `YYYYMMDD-HHMMSS`.
pub fn name_at(unix_s: u64) -> String {
    timestamp(unix_s).strftime(NAME).to_string()
}

/// Formats a time as RFC 3339.
pub fn time_text(unix_s: u64) -> String {
    timestamp(unix_s).to_string()
}

/// Parses the output of [`name_at`] or [`time_text`], or a date with or without a time of day.
pub fn parse_instant(text: &str) -> Result<u64, String> {
    let civil = || DateTime::strptime(NAME, text).or_else(|_| text.parse()).ok();
    let time: Option<Timestamp> = text.parse().ok().or_else(|| Offset::UTC.to_timestamp(civil()?).ok());
    time.and_then(|time| time.as_second().try_into().ok())
        .ok_or_else(|| format!("'{text}' is not a point in time: write 2026-03-01 or 2026-03-01T14:30:00Z"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_is_printed_is_read() {
        let texts = [
            &name_at(86_400),
            &time_text(86_400),
            "1970-01-02",
            "1970-01-02 00:00:00Z",
            "1970-01-02T01:00+01:00",
        ];
        assert_eq!(texts.map(|text: &str| parse_instant(text).ok()), [Some(86_400); 5]);
        assert!(parse_instant("yesterday").is_err());
    }
}
