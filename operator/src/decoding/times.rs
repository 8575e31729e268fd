//! Replaces a time that Kubernetes can hold, and jiff cannot, with a near one.

use k8s_openapi::jiff::Timestamp;

const FIRST: &str = "0000-01-01T00:00:00Z";
/// The latest time that jiff can represent, 26 hours before the end of the year 9999.
const LAST: &str = "9999-12-30T22:00:00Z";
/// The pattern of an RFC 3339 time between the year and the fraction of a second.
const DAY_AND_CLOCK: &str = "00-00T00:00:00";

/// Whether the text matches a pattern in which 0 stands for any digit.
fn has_shape(text: &str, shape: &str) -> bool {
    let form = |byte: u8| {
        if byte.is_ascii_digit() {
            b'0'
        } else {
            byte.to_ascii_uppercase()
        }
    };
    text.bytes().map(form).eq(shape.bytes())
}

fn after_digits(text: &str) -> &str {
    text.trim_start_matches(|letter: char| letter.is_ascii_digit())
}

/// A replacement for a time that jiff cannot parse. `None` if the text is parsable, is no time, or is ambiguous.
///
/// The API server converts the times of its own types to UTC, which can give the years -0001 and 10000.
pub(super) fn repaired(text: &str) -> Option<String> {
    let (year, rest): (&str, &str) = text.split_at(text.len() - after_digits(text.trim_start_matches('-')).len());
    let (clock, rest): (&str, &str) = rest.strip_prefix('-')?.split_at_checked(DAY_AND_CLOCK.len())?;
    let zone: &str = rest.strip_prefix(['.', ',']).map_or(rest, after_digits);
    let is_time: bool =
        has_shape(clock, DAY_AND_CLOCK) && ["Z", "+00:00", "-00:00"].iter().any(|shape| has_shape(zone, shape));
    if !is_time || text.parse::<Timestamp>().is_ok() {
        return None;
    }
    // The fraction of a second is cut to its separator and nine digits.
    let shorter = format!("{year}-{clock}{:.10}{zone}", rest.strip_suffix(zone)?);
    match year.parse::<i64>().ok()? {
        _ if shorter.parse::<Timestamp>().is_ok() => Some(shorter),
        ..0 => Some(FIRST.to_owned()),
        9999.. => Some(LAST.to_owned()),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_time_keeps_its_meaning_and_other_text_stays() {
        for (text, wanted) in [
            ("9999-12-31T23:59:59Z", Some(LAST)),
            ("10000-01-01T22:59:59Z", Some(LAST)),
            ("-0001-12-31T01:00:00Z", Some(FIRST)),
            (
                "2026-01-01T00:00:00.0123456789+02:00",
                Some("2026-01-01T00:00:00.012345678+02:00"),
            ),
            ("2026-01-01T00:00:00Z", None),
            ("2026-01-01T00:00:00+99:99", None),
            ("9999-12-31T23:59:59Z is late", None),
            ("1-aäääääääää", None),
        ] {
            assert_eq!(repaired(text).as_deref(), wanted, "{text}");
        }
    }
}
