//! Entries of the audit log.

use std::collections::BTreeSet;
use std::time::Duration;

use cairn_api::control;
use cairn_api::units::{ByteSize, time_text};
use serde::Serialize;
use serde_json::Value;

use super::table::Table;
use super::{View, non_empty, span};

/// Request fields that the table omits because they are internal or redundant. JSON output has them.
const INTERNAL: [&str; 11] = [
    "actor",
    "check_loss",
    "check_room",
    "claim_manifest",
    "generation",
    "inherited",
    "limits",
    "near_only",
    "request_id",
    "skip_loss_check",
    "standby_token",
];

/// An audit log entry: a control API call that asked for a change.
#[derive(Serialize, Clone, PartialEq, Debug)]
pub(crate) struct ChangeView {
    /// The time of the call, by the clock of the node that received it.
    pub(crate) time: String,
    pub(crate) ms_ago: u64,
    /// The node that received the call.
    pub(crate) node: String,
    /// The identity in the caller's certificate, or else the caller's address or user ID.
    pub(crate) who: String,
    /// The user on whose behalf the caller claims to act. This is not verified.
    pub(crate) on_behalf_of: Option<String>,
    /// The name of the control API call.
    pub(crate) call: String,
    /// The request's fields.
    pub(crate) asked: Value,
    /// NAMESPACE/NAME of the PVC of the volume in the request, while that volume exists.
    pub(crate) claim: Option<String>,
    /// `done`, `held back` with the reason, or the refusal.
    pub(crate) result: String,
    /// How many identical calls in a row this entry stands for.
    pub(crate) times: u32,
}

impl ChangeView {
    fn new(change: control::Change, claim_of: &impl Fn(&str) -> Option<String>) -> Self {
        let asked: Value = serde_json::from_str(&change.asked).unwrap_or_default();
        Self {
            claim: ["volume", "name"]
                .iter()
                .find_map(|field| asked[field].as_str())
                .and_then(claim_of),
            time: change.time,
            ms_ago: change.ms_ago,
            node: change.node,
            who: change.who,
            on_behalf_of: non_empty(&change.on_behalf_of),
            call: change.call,
            asked,
            result: change.result,
            times: change.times,
        }
    }

    pub(crate) fn when(&self) -> String {
        format!("{} ago", span(self.ms_ago / 1000))
    }

    pub(crate) fn asker(&self) -> String {
        match &self.on_behalf_of {
            Some(user) => format!("{user} (claimed by {})", self.who),
            None => self.who.clone(),
        }
    }

    /// The call's name in words: `CreateVolume` becomes `create volume`.
    pub(crate) fn action(&self) -> String {
        let spaced = self
            .call
            .chars()
            .flat_map(|letter| letter.is_uppercase().then_some(' ').into_iter().chain([letter]));
        let words: String = String::from_iter(spaced).trim().to_lowercase();
        if self.times > 1 {
            format!("{words} ({} times)", self.times)
        } else {
            words
        }
    }

    /// The outcome and its reason, unless the call succeeded. A refusal is stored as `StatusCode: reason`.
    pub(crate) fn setback(&self) -> Option<(&'static str, &str)> {
        Some(match self.result.split_once(": ") {
            _ if self.result == "done" => return None,
            Some(("held back", why)) => ("held back", why),
            Some(("Unavailable" | "DeadlineExceeded" | "Cancelled" | "Internal" | "Unknown", why)) => {
                ("not confirmed", why)
            }
            Some((code, why)) if !code.contains(' ') => ("refused", why),
            _ => ("not confirmed", &self.result),
        })
    }

    /// The request's plain fields, names first.
    pub(crate) fn details(&self) -> String {
        let mut fields: Vec<(&String, &Value)> = self.asked.as_object().into_iter().flatten().collect();
        fields.sort_by_key(|(key, _)| (*key != "volume", *key != "volumes", *key != "name", *key != "node"));
        let field = |(key, value): (&String, &Value)| match (key.as_str(), value) {
            ("name" | "volume" | "node", Value::String(name)) => vec![name.clone()],
            ("holder", _) if value == "cli" => Vec::new(),
            ("valid_s", _) if self.asked["retire"] == true => Vec::new(),
            ("valid_s", _) => Vec::from_iter(value.as_u64().map(|seconds| format!("for {}", span(seconds)))),
            ("entries", Value::Array(entries)) => entries.iter().map(bin_entry).collect(),
            ("nodes", _) if !value.is_string() => Vec::new(),
            (_, Value::Bool(true)) if !INTERNAL.contains(&key.as_str()) => vec![key.replace('_', " ")],
            _ => assignments(key, value),
        };
        let mut words: Vec<String> = fields.into_iter().flat_map(field).collect();
        // A creation may name a setting twice: among its `settings`, and in a field of its own.
        let mut seen: BTreeSet<String> = BTreeSet::new();
        words.retain(|word| seen.insert(word.trim_end_matches("=true").to_owned()) || !word.contains('='));
        if let Some((first, claim)) = words.first_mut().zip(self.claim.as_ref()) {
            first.clone_from(claim);
        }
        words.join(", ")
    }
}

fn bin_entry(entry: &Value) -> String {
    let names = ["volume", "snapshot"].iter().filter_map(|field| entry[field].as_str());
    Vec::from_iter(names.filter(|name| !name.is_empty())).join("@")
}

/// Formats a field as `key=value`, in the style of flags. A nested object, such as a volume's settings, yields one for
/// each of its fields.
fn assignments(key: &str, value: &Value) -> Vec<String> {
    let number: Option<u64> = value.as_u64().or_else(|| value.as_str()?.parse().ok());
    let (name, unit): (&str, &str) = key.rsplit_once('_').unwrap_or((key, key));
    let (key, text): (&str, String) = match (value, unit, number) {
        _ if INTERNAL.contains(&key) => return Vec::new(),
        (Value::Object(fields), ..) => {
            return Vec::from_iter(fields.iter().flat_map(|(key, value)| assignments(key, value)));
        }
        (_, "bytes" | "size" | "bandwidth", Some(bytes)) => (name, ByteSize(bytes).to_string()),
        (_, "s", Some(seconds)) if !name.ends_with("_unix") && !name.ends_with("_per") => {
            (name, time_text(Duration::from_secs(seconds)))
        }
        (Value::String(text), ..) => (key, text.clone()),
        (Value::Array(items), ..) if items.iter().all(Value::is_string) => {
            (key, Vec::from_iter(items.iter().filter_map(Value::as_str)).join(","))
        }
        (Value::Null, ..) => return Vec::new(),
        _ => (key, value.to_string()),
    };
    vec![format!("{}={text}", key.replace('_', "-"))]
}

/// The result of `cairn audit`.
#[derive(Serialize, Clone, PartialEq, Debug, Default)]
pub(crate) struct ChangeListView {
    /// Sorted by time, the newest first.
    pub(crate) changes: Vec<ChangeView>,
    /// The nodes whose audit logs could not be read.
    pub(crate) silent: Vec<String>,
}

impl ChangeListView {
    /// `claim_of` looks up the PVC of a volume.
    pub(crate) fn new(reply: control::ListChangesReply, claim_of: impl Fn(&str) -> Option<String>) -> Self {
        Self {
            changes: reply
                .changes
                .into_iter()
                .map(|change| ChangeView::new(change, &claim_of))
                .collect(),
            silent: reply.silent,
        }
    }

    pub(crate) fn gap(&self) -> Option<String> {
        (!self.silent.is_empty()).then(|| {
            format!(
                "Changes requested through {} are missing: no audit log could be read there.",
                self.silent.join(", ")
            )
        })
    }
}

impl View for ChangeListView {
    fn table(&self) -> String {
        let result = |change: &ChangeView| {
            change
                .setback()
                .map_or_else(|| "done".to_owned(), |(word, why)| format!("{word}: {why}"))
        };
        let table: String = match self.changes.is_empty() {
            true => "No changes.".to_owned(),
            false => Table::of(&self.changes)
                .words("WHEN", ChangeView::when)
                .words("WHO", ChangeView::asker)
                .words("CHANGE", ChangeView::action)
                .words("OF", ChangeView::details)
                .words("RESULT", result)
                .render(),
        };
        Vec::from_iter([table].into_iter().chain(self.gap())).join("\n\n")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn requests_and_results_are_told_without_internals() {
        let told = |asked: &str, result: &str| {
            let change = control::Change {
                asked: asked.to_owned(),
                result: result.to_owned(),
                ..control::Change::default()
            };
            let view: ChangeView = ChangeView::new(change, &|_| None);
            format!("{} {:?}", view.details(), view.setback())
        };
        assert_eq!(
            told(
                r#"{"check_room": true, "holder": "cli", "node": "b", "valid_s": 1800}"#,
                "held back: a is drained"
            ),
            r#"b, for 30m Some(("held back", "a is drained"))"#
        );
        assert_eq!(
            told(
                r#"{"name": "v", "size_bytes": 4096, "settings": {"named": {"size": "4096"}}}"#,
                "AlreadyExists: it exists"
            ),
            r#"v, size=4 KiB Some(("refused", "it exists"))"#
        );
        assert_eq!(
            told(
                r#"{"entries": [{"volume": "v", "snapshot": "s", "volume_id": 7}]}"#,
                "done"
            ),
            "v@s None"
        );
    }

    #[test]
    fn nested_settings_are_listed_once_and_without_their_json() {
        let change: control::Change = control::Change {
            asked: r#"{"name": "data", "encrypted": true, "labels": {}, "settings": {"named": {"encrypted": "true", "iops": "300", "zones": "a,b"}}, "zones": ["a", "b"]}"#
                .to_owned(),
            ..control::Change::default()
        };
        assert_eq!(
            ChangeView::new(change, &|_| None).details(),
            "data, encrypted, iops=300, zones=a,b"
        );
    }
}
