//! How volumes, times and foreign text are written for people.

use cairn_api::control::Volume;
use cairn_api::notes::CLAIM;

/// Formats seconds in the largest unit that gives a count of at least two, such as `3h`.
pub fn span(seconds: u64) -> String {
    let units: [(u64, &str); 3] = [(86_400, "d"), (3600, "h"), (60, "m")];
    let (length, unit) = units
        .into_iter()
        .find(|(length, _)| seconds >= 2 * length)
        .unwrap_or((1, "s"));
    format!("{}{unit}", seconds / length)
}

/// Describes an expiry that is `in_s` seconds away, or past if that is negative.
pub fn expiry(in_s: i64) -> String {
    u64::try_from(in_s).map_or_else(
        |_| "has expired".to_owned(),
        |in_s| format!("expires in {}", span(in_s)),
    )
}

/// Replaces the control characters in untrusted text, which a terminal would interpret.
pub fn printable(text: &str) -> String {
    text.replace(char::is_control, "\u{fffd}")
}

/// Like [`printable`], but keeps line breaks.
pub fn printable_lines(text: &str) -> String {
    Vec::from_iter(text.split('\n').map(printable)).join("\n")
}

/// NAMESPACE/NAME of the PVC that has a volume, or had it last.
pub fn claim_of(volume: &Volume) -> Option<String> {
    CLAIM.text(&volume.labels).map(printable)
}

/// The argument that names a volume in a suggested command: its PVC, if that resolves to the volume and needs no
/// quotes, or else its name.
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

/// Removes the trailing `(os error N)` from an error message.
pub fn without_errno(text: &str) -> &str {
    text.split(" (os error").next().unwrap_or(text)
}
