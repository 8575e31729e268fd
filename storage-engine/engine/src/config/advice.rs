//! Suggests a fix for a configuration file that does not parse.
//!
//! Each key's section and type are taken from the commented default configuration.

use super::COMMENTED_DEFAULT;

/// A key and its value from the commented default configuration.
struct Example {
    /// The section's header with its brackets; empty above the first section.
    section: &'static str,
    key: &'static str,
    value: &'static str,
}

fn examples() -> Vec<Example> {
    let (mut section, mut all): (&'static str, Vec<Example>) = ("", Vec::new());
    for line in COMMENTED_DEFAULT
        .lines()
        .map(|line| line.strip_prefix('#').unwrap_or(line))
    {
        if line.starts_with('[') {
            section = line;
        } else if let Some((key, value)) = line.split_once(" = ").filter(|(key, _)| !key.contains(' ')) {
            all.push(Example { section, key, value });
        }
    }
    all
}

/// A line of advice about the key at which `text` fails, or nothing.
pub(super) fn advice(text: &str, error: &toml::de::Error) -> String {
    advise(text, error)
        .map(|advice| format!("  try: {advice}"))
        .unwrap_or_default()
}

fn advise(text: &str, error: &toml::de::Error) -> Option<String> {
    let all: Vec<Example> = examples();
    if let Some(rest) = error.message().strip_prefix("unknown field `") {
        let key: &str = rest.split('`').next()?;
        let homes: Vec<&str> = all.iter().filter(|own| own.key == key).map(|own| own.section).collect();
        return match homes.as_slice() {
            [] => None,
            [""] => Some(format!(
                "`{key}` belongs above the first section: move it to the top of the file"
            )),
            homes => Some(format!("`{key}` belongs below {}: move it there", homes.join(" or "))),
        };
    }
    let at: usize = error.span()?.start;
    let line: usize = text.get(..at)?.rfind('\n').map_or(0, |end| end + 1);
    let equals: usize = line + text[line..at].rfind('=')?;
    let key: &str = text[line..equals]
        .trim_end()
        .rsplit([' ', '\t', '.', '{', ','])
        .next()?;
    let given: &str = text[equals + 1..].split(['\n', '#', '}']).next()?.trim();
    let example: &Example = all.iter().find(|own| own.key == key)?;
    of_value(example, given)
}

fn of_value(Example { key, value, .. }: &Example, given: &str) -> Option<String> {
    let bare: &str = given.trim_matches(['"', '\'']);
    let is_plain: bool = !bare.is_empty() && !given.starts_with(['[', '{']);
    Some(match value.as_bytes().first()? {
        _ if *key == "allow_insecure_network" => {
            format!("`{key}` is true or false, without quotes, or a list of listeners: write {key} = [\"nbd\"]")
        }
        // A correctly quoted string with an invalid value has an error message of its own.
        b'"' if given.starts_with(['"', '\'']) => return None,
        b'"' if !is_plain || (bare.parse::<u64>().is_ok() && value.contains(':')) => {
            format!("`{key}` is text in quotes, such as {value}")
        }
        b'"' => format!("`{key}` is text in quotes: write {key} = \"{bare}\""),
        b'[' if is_plain => format!("`{key}` is a list: write {key} = [\"{bare}\"]"),
        b'[' => format!("`{key}` is a list of texts in quotes"),
        b't' | b'f' => format!("`{key}` is true or false, without quotes"),
        _ => {
            let (unit, unit_ms): (&str, Option<u64>) = match key.rsplit('_').next() {
                Some("s") => (" of seconds", Some(1000)),
                Some("ms") => (" of milliseconds", Some(1)),
                Some("percent") => (" up to 100", None),
                _ => ("", None),
            };
            let meant: Option<u64> = bare
                .trim_end_matches('%')
                .parse()
                .ok()
                .or_else(|| milliseconds(bare)?.checked_div(unit_ms?));
            match meant.filter(|number| number.to_string() != given) {
                Some(number) => format!("`{key}` is a number{unit}, without quotes: write {key} = {number}"),
                None => format!("`{key}` is a whole number{unit}, without quotes, such as {value}"),
            }
        }
    })
}

/// Parses a duration such as `10m`.
fn milliseconds(text: &str) -> Option<u64> {
    let (digits, unit): (&str, &str) = text.split_at(text.find(|letter: char| !letter.is_ascii_digit())?);
    let factor: u64 = match unit.trim() {
        "ms" => 1,
        "s" => 1000,
        "m" | "min" => 60_000,
        "h" => 3_600_000,
        "d" => 86_400_000,
        _ => return None,
    };
    digits.parse::<u64>().ok()?.checked_mul(factor)
}
