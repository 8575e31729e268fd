//! How volumes, times and foreign text are written for people.

use cairn_api::control::Volume;
use cairn_api::notes::CLAIM;

/// Seconds in the largest unit of which they are at least two.
pub fn span(seconds: u64) -> String {
    let units: [(u64, &str); 3] = [(86_400, "d"), (3600, "h"), (60, "m")];
    let (length, unit) = units
        .into_iter()
        .find(|(length, _)| seconds >= 2 * length)
        .unwrap_or((1, "s"));
    format!("{}{unit}", seconds / length)
}

/// What is said of something that ends in so many seconds, which are negative after its end.
pub fn expiry(in_s: i64) -> String {
    u64::try_from(in_s).map_or_else(
        |_| "has expired".to_owned(),
        |in_s| format!("expires in {}", span(in_s)),
    )
}

/// Somebody else's text, without what a terminal would take for a command.
pub fn printable(text: &str) -> String {
    text.replace(char::is_control, "\u{fffd}")
}

/// The same for text that may have several lines.
pub fn printable_lines(text: &str) -> String {
    Vec::from_iter(text.split('\n').map(printable)).join("\n")
}

/// NAMESPACE/NAME of the PVC that has a volume, or had it last.
pub fn claim_of(volume: &Volume) -> Option<String> {
    CLAIM.text(&volume.labels).map(printable)
}

/// What to write for a volume in a command: its PVC, if that leads to it and needs no quotes.
pub fn argument<'a>(name: &'a str, claim: Option<&'a str>, is_orphaned: bool) -> &'a str {
    let is_plain = |claim: &&str| {
        let is_part = |part: &str| {
            part.starts_with(char::is_alphanumeric)
                && part
                    .bytes()
                    .all(|byte| byte.is_ascii_alphanumeric() || b"-.".contains(&byte))
        };
        claim.split('/').map(is_part).eq([true; 2])
    };
    claim.filter(|_| !is_orphaned).filter(is_plain).unwrap_or(name)
}

/// Why a node does not answer, without the number of the error.
pub fn without_errno(text: &str) -> &str {
    text.split(" (os error").next().unwrap_or(text)
}
