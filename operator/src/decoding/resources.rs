//! Decodes Cairn's resources one by one.
//!
//! An unreadable field of a status counts as absent, so its controller writes it again. An unreadable spec is never
//! guessed at. It is reported, and a namespaced object then counts as deleted, which harms only the namespace that has
//! written it.
//!
//! A cluster-scoped object stays in the reply and fails it. Only an administrator can write one, and its absence would be
//! acted on: engines would lose a pool's directory, and the backup pod a target's key. A `Volume` is the exception:
//! it cannot be created again while it exists, so only its own volume waits.

use std::sync::LazyLock;

use serde_json::{Map, Value, json};

use super::report::Reporter;
use crate::crds::{self, Decoder, Shape};

static ALL: LazyLock<Vec<Resource>> = LazyLock::new(|| crds::kinds().iter().map(Resource::new).collect());

pub(super) struct Resource {
    /// The start of this kind's URL paths, up to and including the API version.
    prefix: String,
    plural: String,
    may_be_left_out: bool,
    has_status: bool,
    blank_spec: Value,
    decode: Decoder,
}

/// The minimal value that decodes under this schema.
fn blank(schema: &Value) -> Value {
    match schema["type"].as_str() {
        _ if schema["enum"].is_array() => schema["enum"][0].clone(),
        Some("object") => {
            let required = schema["required"]
                .as_array()
                .into_iter()
                .flatten()
                .filter_map(Value::as_str);
            required
                .map(|name| (name, blank(&schema["properties"][name])))
                .collect()
        }
        Some("array") => json!([]),
        Some("boolean") => json!(false),
        Some("integer" | "number") => json!(1),
        _ if schema["format"] == "date-time" => json!("1970-01-01T00:00:00Z"),
        _ => json!(""),
    }
}

impl Resource {
    fn new(kind: &crds::Kind) -> Self {
        let spec = &kind.definition.spec;
        let fields: &Value = &json!(spec.versions[0].schema)["openAPIV3Schema"]["properties"];
        Self {
            prefix: format!("/apis/{}/{}/", spec.group, spec.versions[0].name),
            plural: spec.names.plural.clone(),
            may_be_left_out: spec.scope == "Namespaced" || spec.names.kind == "Volume",
            has_status: fields["status"].is_object(),
            blank_spec: blank(&fields["spec"]),
            decode: kind.decode,
        }
    }

    /// The kind that a URL's path is about, and whether the path names one object.
    pub(super) fn at(path: &str) -> Option<(&'static Self, bool)> {
        ALL.iter().find_map(|own| {
            let rest: &str = path.strip_prefix(&own.prefix)?;
            let mut parts = rest
                .split('/')
                .skip(if rest.starts_with("namespaces/") { 2 } else { 0 });
            (parts.next()? == own.plural).then(|| (own, parts.next().is_some()))
        })
    }

    /// Removes unreadable parts from a reply. Also returns whether the reply is a single object that counts as deleted.
    /// Such an object gets a blank spec, because a deletion event and the reply to a write must decode, too.
    pub(super) fn sift(&self, json: String, shape: Shape, reporter: &Reporter) -> (String, bool) {
        if (self.decode)(&json, shape).is_ok() {
            return (json, false);
        }
        let Ok(mut reply) = serde_json::from_str::<Value>(&json) else {
            return (json, false);
        };
        let mut is_deleted: bool = false;
        match shape {
            Shape::Object => is_deleted = !self.admit(&mut reply, reporter),
            Shape::List => {
                if let Some(Value::Array(items)) = reply.get_mut("items") {
                    items.retain_mut(|item| self.admit(item, reporter));
                }
            }
            Shape::Event => {
                if reply
                    .get_mut("object")
                    .is_some_and(|object| !self.admit(object, reporter))
                {
                    reply["type"] = json!("DELETED");
                }
            }
        }
        (format!("{reply}\n"), is_deleted)
    }

    fn check(&self, object: &Value) -> serde_json::Result<()> {
        (self.decode)(&object.to_string(), Shape::Object)
    }

    /// Drops the unreadable fields of an object's status, and reports an unreadable spec. Returns false if the object
    /// counts as deleted.
    fn admit(&self, object: &mut Value, reporter: &Reporter) -> bool {
        // The API server's own `Status`, and the reply to a request for metadata, have no spec.
        if matches!(object["kind"].as_str(), None | Some("Status" | "PartialObjectMetadata"))
            || self.check(object).is_ok()
        {
            return true;
        }
        if let Some(Value::Object(status)) = object.get_mut("status") {
            self.prune(status);
        }
        let Err(error) = self.check(object) else { return true };
        reporter.report(self.path(object), object, &error, self.has_status);
        if self.may_be_left_out {
            (object["spec"], object["status"]) = (self.blank_spec.clone(), Value::Null);
        }
        !self.may_be_left_out
    }

    fn prune(&self, status: &mut Map<String, Value>) {
        status.retain(|name, field| {
            self.check(&json!({"metadata": {}, "spec": self.blank_spec, "status": {name: field}}))
                .is_ok()
        });
    }

    fn path(&self, object: &Value) -> String {
        let field = |name: &str| object["metadata"][name].as_str();
        let scope: String = field("namespace")
            .map(|name| format!("namespaces/{name}/"))
            .unwrap_or_default();
        format!(
            "{}{scope}{}/{}",
            self.prefix,
            self.plural,
            field("name").unwrap_or_default()
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_kind_decodes_with_its_blank_spec_and_an_empty_status() {
        for own in ALL.iter() {
            let result: serde_json::Result<()> =
                own.check(&json!({"metadata": {}, "spec": own.blank_spec, "status": {}}));
            assert!(result.is_ok(), "{}: {result:?}", own.plural);
        }
    }
}
