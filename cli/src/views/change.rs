//! Entries of the audit log.

use std::collections::BTreeSet;

use cairn_api::control;
use cairn_api::units::ByteSize;
use serde::Serialize;
use serde_json::Value;

use super::table::{Column, layout};
use super::{View, non_empty, printable, span};

/// A call that was to change something.
#[derive(Serialize, Clone, PartialEq, Debug)]
pub struct ChangeView {
    /// When, by the clock of the node that was asked.
    pub time: String,
    /// Milliseconds since.
    pub ms_ago: u64,
    /// That node.
    pub node: String,
    /// The identity of the asker's certificate, else his address or his user's number.
    pub who: String,
    /// For whom he says that he asked. Nobody has checked that.
    pub on_behalf_of: Option<String>,
    /// The call of the control API.
    pub call: String,
    /// Its request.
    pub asked: Value,
    /// NAMESPACE/NAME of the claim whose volume it names, while that is there.
    pub claim: Option<String>,
    /// `done`, or the refusal.
    pub result: String,
    /// How often it was asked so in a row.
    pub times: u32,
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

    /// `CreateVolume` as `create volume`.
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

    /// The request's plain fields, names first.
    pub(crate) fn details(&self) -> String {
        let mut fields: Vec<(&String, &Value)> = self.asked.as_object().into_iter().flatten().collect();
        fields.sort_by_key(|(key, _)| (*key != "volume", *key != "volumes", *key != "name"));
        let field = |(key, value): (&String, &Value)| match (key.as_str(), value) {
            ("name" | "volume" | "node", Value::String(name)) => vec![name.clone()],
            ("size_bytes", size) => Vec::from_iter(size.as_u64().map(|bytes| ByteSize(bytes).to_string())),
            (_, Value::Bool(_)) => vec![key.replace('_', " ")],
            ("nodes" | "limits" | "actor", _) if !value.is_string() => Vec::new(),
            _ => assignments(key, value),
        };
        let mut words: Vec<String> = fields.into_iter().flat_map(field).collect();
        // A request names a setting twice, once for engines of earlier releases.
        let mut seen: BTreeSet<String> = BTreeSet::new();
        words.retain(|word| !word.contains('=') || seen.insert(word.clone()));
        if let Some((first, claim)) = words.first_mut().zip(self.claim.as_ref()) {
            first.clone_from(claim);
        }
        words.join(", ")
    }
}

/// A field as `key=value`. A nested one, such as a volume's settings, gives one for each of its own fields.
fn assignments(key: &str, value: &Value) -> Vec<String> {
    match value {
        Value::Object(fields) => Vec::from_iter(fields.iter().flat_map(|(key, value)| assignments(key, value))),
        Value::String(text) => vec![format!("{key}={text}")],
        Value::Array(items) if items.iter().all(Value::is_string) => {
            vec![format!(
                "{key}={}",
                Vec::from_iter(items.iter().filter_map(Value::as_str)).join(",")
            )]
        }
        _ => vec![format!("{key}={value}")],
    }
}

/// The newest changes.
#[derive(Serialize, Clone, PartialEq, Debug, Default)]
pub struct ChangeListView {
    /// The newest first.
    pub changes: Vec<ChangeView>,
    /// Nodes whose logs are missing.
    pub silent: Vec<String>,
}

impl ChangeListView {
    /// From the API's answer; `claim_of` tells the claim of a volume.
    pub fn new(reply: control::ListChangesReply, claim_of: impl Fn(&str) -> Option<String>) -> Self {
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
        // Whoever may ask an engine has written these words.
        let row = |one: &ChangeView| {
            let cells: [String; 5] = [one.when(), one.asker(), one.action(), one.details(), one.result.clone()];
            cells.iter().map(|cell| printable(cell)).collect()
        };
        let table: String = match self.changes.is_empty() {
            true => "No changes.".to_owned(),
            false => layout(
                &["WHEN", "WHO", "CHANGE", "OF", "RESULT"].map(Column::Words),
                self.changes.iter().map(row).collect(),
            ),
        };
        Vec::from_iter([table].into_iter().chain(self.gap())).join("\n\n")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn nested_settings_are_listed_once_and_without_their_json() {
        let change: control::Change = control::Change {
            asked: r#"{"name": "data", "labels": {}, "settings": {"named": {"iops": "300", "zones": "a,b"}}, "zones": ["a", "b"]}"#
                .to_owned(),
            ..control::Change::default()
        };
        assert_eq!(
            ChangeView::new(change, &|_| None).details(),
            "data, iops=300, zones=a,b"
        );
    }
}
