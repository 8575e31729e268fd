//! Repairs JSON from the API server in one pass, without knowing its kind.
//!
//! Kubernetes' own kinds and all metadata are written from Go types, which differ from ours in two ways. Their times have
//! a wider range, and `managedFields` can be nested more deeply than serde_json reads. The latter is why this works on text.

use std::ops::Range;

use super::times;

/// The deepest JSON nesting that is kept. It is half of serde_json's limit, and more than any typed field has.
const DEPTH_MAX: usize = 64;
/// JSON members whose content is only copied or compared, and never decoded as a time, so it must stay unchanged. A
/// rollback writes pod templates back.
const VERBATIM: [&str; 5] = [
    "annotations",
    "data",
    "template",
    "volumeAttributes",
    "volumeClaimTemplates",
];

/// The JSON with out-of-range times clamped, and with `null` for values that are nested too deeply.
pub(super) fn repaired(json: String) -> String {
    let edits: Vec<(Range<usize>, String)> = edits(&json);
    if edits.is_empty() {
        return json;
    }
    let (mut fixed, mut copied): (String, usize) = (String::with_capacity(json.len()), 0);
    for (range, text) in edits {
        fixed.extend([&json[copied..range.start], &text]);
        copied = range.end;
    }
    fixed + &json[copied..]
}

fn edits(json: &str) -> Vec<(Range<usize>, String)> {
    let bytes: &[u8] = json.as_bytes();
    let mut edits: Vec<(Range<usize>, String)> = Vec::new();
    let (mut at, mut depth, mut too_deep_from): (usize, usize, usize) = (0, 0, 0);
    // The depth at which the outermost verbatim member has begun.
    let (mut key, mut verbatim_from): (&str, Option<usize>) = ("", None);
    while at < bytes.len() {
        match bytes[at] {
            b'"' => {
                let range: Range<usize> = at + 1..closing_quote(bytes, at + 1);
                (at, key) = (range.end, &json[range.clone()]);
                if verbatim_from.is_none() && depth <= DEPTH_MAX && matches!(key.as_bytes(), [b'0'..=b'9' | b'-', ..]) {
                    edits.extend(times::repaired(key).map(|time| (range, time)));
                }
            }
            b'{' | b'[' => {
                if depth == DEPTH_MAX {
                    too_deep_from = at;
                }
                verbatim_from = verbatim_from.or_else(|| VERBATIM.contains(&key).then_some(depth));
                (depth, key) = (depth + 1, "");
            }
            b'}' | b']' => {
                depth = depth.saturating_sub(1);
                verbatim_from = verbatim_from.filter(|from| *from < depth);
                if depth == DEPTH_MAX {
                    edits.push((too_deep_from..at + 1, "null".to_owned()));
                }
            }
            b',' => key = "",
            _ => {}
        }
        at += 1;
    }
    edits
}

fn closing_quote(bytes: &[u8], mut at: usize) -> usize {
    while at < bytes.len() && bytes[at] != b'"' {
        at += if bytes[at] == b'\\' { 2 } else { 1 };
    }
    at.min(bytes.len())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_text_is_taken_for_structure() {
        let json = |time: &str| {
            format!(
                r#"[{{"a":"ä\"{{[\\","b":"data"}},{{"c":"{time}","data":{{"d":"9999-12-31T23:59:59Z"}},"e":"{time}"}}]"#
            )
        };
        let odd: String = json("9999-12-31T23:59:59Z");
        assert_eq!(repaired(odd.clone()), json("9999-12-30T22:00:00Z"));
        for (end, _) in odd.char_indices() {
            assert_eq!(repaired(odd[..end].to_owned()).len(), end);
        }
    }

    #[test]
    fn a_pod_template_keeps_its_text_in_a_workload_and_in_a_revision() {
        let template: &str = r#"{"spec":{"containers":[{"env":[{"value":"LATE"}],"args":["LATE"]}]}}"#;
        let json = |time: &str| {
            format!(r#"{{"spec":{{"template":{template}}},"data":{{"spec":{template}}},"status":{{"time":"{time}"}}}}"#)
                .replace("LATE", "9999-12-31T23:59:59Z")
        };
        assert_eq!(repaired(json("LATE")), json("9999-12-30T22:00:00Z"));
    }
}
