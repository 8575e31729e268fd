//! Removes from a support bundle the secrets that users have written into ordinary settings.
//!
//! Any environment variable or annotation may contain one, so all their values are removed. A program may have logged
//! such a value, or a URL with a password or a signature, so those are removed from every file.

use serde_json::Value;

const REMOVED: &str = "REDACTED";
/// A shorter value, such as `true` or `debug`, is too common in logs to be removed there.
const SECRET_BYTES_MIN: usize = 8;

/// Collects the values of environment variables from resources, to remove them from other files too.
#[derive(Default)]
pub(crate) struct Redactor(Vec<String>);

impl Redactor {
    /// Removes the values of environment variables, and of annotations other than Cairn's. kubectl's last-applied
    /// annotation repeats the whole spec.
    pub(crate) fn resources(&mut self, value: &mut Value) {
        match value {
            Value::Array(all) => all.iter_mut().for_each(|one| self.resources(one)),
            Value::Object(fields) => {
                for variable in fields
                    .get_mut("env")
                    .and_then(Value::as_array_mut)
                    .into_iter()
                    .flatten()
                {
                    if let Some(Value::String(text)) = variable.get_mut("value") {
                        self.0.push(std::mem::replace(text, REMOVED.to_owned()));
                    }
                }
                for (name, text) in fields
                    .get_mut("annotations")
                    .and_then(Value::as_object_mut)
                    .into_iter()
                    .flatten()
                {
                    if !name.starts_with("cairn.storage/") {
                        *text = REMOVED.into();
                    }
                }
                fields.values_mut().for_each(|one| self.resources(one));
            }
            _ => {}
        }
    }

    /// Returns `text` without the collected values, and without the credentials and queries of its URLs.
    pub(crate) fn text(&self, text: &str) -> String {
        let lines = self.0.iter().flat_map(|value| value.lines()).map(str::trim);
        // Logs and JSON escape quotes and backslashes.
        let mut secrets: Vec<String> = lines
            .filter(|secret| secret.len() >= SECRET_BYTES_MIN)
            .flat_map(|secret| [secret.to_owned(), secret.replace('\\', r"\\").replace('"', "\\\"")])
            .collect();
        // The longest goes first, since one secret may contain another.
        secrets.sort_by_key(|secret| std::cmp::Reverse(secret.len()));
        let text: String = secrets
            .iter()
            .fold(text.to_owned(), |text, secret| text.replace(secret.as_str(), REMOVED));
        let is_end = |next: char| next.is_whitespace() || "\"\\<>".contains(next);
        text.split_inclusive(is_end)
            .map(|piece| {
                let word: &str = piece.trim_end_matches(is_end);
                without_credentials(word) + &piece[word.len()..]
            })
            .collect()
    }
}

fn without_credentials(word: &str) -> String {
    let Some((scheme, rest)) = word.split_once("://") else {
        return word.to_owned();
    };
    let (authority, path): (&str, &str) = rest.split_at(rest.find(['/', '?']).unwrap_or(rest.len()));
    let host: String = authority
        .rsplit_once('@')
        .map_or_else(|| authority.to_owned(), |(_, host)| format!("{REMOVED}@{host}"));
    match path.split_once('?') {
        Some((path, query)) if scheme.to_ascii_lowercase().trim_end_matches('s').ends_with("http") => {
            let quote: &str = if query.ends_with('\'') { "'" } else { "" };
            format!("{scheme}://{host}{path}?{REMOVED}{quote}")
        }
        _ => format!("{scheme}://{host}{}", without_credentials(path)),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_variable_s_value_is_in_no_resource_and_no_log() {
        let cluster = |token: &str, level: &str, applied: &str| {
            json!({"items": [{
                "metadata": {"annotations": {"kubectl.kubernetes.io/last-applied-configuration": applied, "cairn.storage/a": "kept"}},
                "spec": {"engine": {"env": [{"name": "TOKEN", "value": token}, {"name": "LEVEL", "value": level}, {"name": "EMPTY"}]}},
            }]})
        };
        let (mut redactor, mut resources) = (Redactor::default(), cluster("hvs.abcdef", "debug", "{\"env\": 1}"));
        redactor.resources(&mut resources);
        assert_eq!(resources, cluster(REMOVED, REMOVED, REMOVED));
        assert_eq!(
            redactor.text("debug: hvs.abcdef was refused\n"),
            "debug: REDACTED was refused\n"
        );
    }

    #[test]
    fn an_escaped_value_is_removed_too() {
        let secret: &str = r#"pass"wo\rd"#;
        let logged: String = json!({"value": secret}).to_string();
        assert_eq!(
            Redactor(vec![secret.to_owned()]).text(&logged),
            r#"{"value":"REDACTED"}"#
        );
    }

    #[test]
    fn urls_lose_their_credentials_and_nothing_else() {
        for (before, after) in [
            (
                "via http://bob:p@ss@proxy:3128 now",
                "via http://REDACTED@proxy:3128 now",
            ),
            (
                r#"{"url":"https://a.example/b?sig=x","n":1}"#,
                r#"{"url":"https://a.example/b?REDACTED","n":1}"#,
            ),
            ("HTTPS://a/b?sig=x", "HTTPS://a/b?REDACTED"),
            ("http://a/,http://u:p@b", "http://a/,http://REDACTED@b"),
            ("nbd+unix:///db@monday?socket=/s", "nbd+unix:///db@monday?socket=/s"),
        ] {
            assert_eq!(Redactor::default().text(before), after);
        }
    }
}
