//! Creates an installation's default objects: the `StorageCluster`, and any pools that the Helm values name.
//!
//! The operator creates them because a chart cannot contain instances of CRDs that it installs itself, and because they must survive when
//! the chart is uninstalled.

use std::ops::RangeInclusive;
use std::path::Path;
use std::time::Duration;

use anyhow::Context as _;
use k8s_openapi::api::core::v1::ConfigMap;
use kube::api::{Api, DynamicObject, Patch, PatchParams};
use kube::core::{ApiResource, GroupVersionKind};
use serde_json::Value;

use crate::conditions::Finding;
use crate::context::Context;
use crate::owners::VALUES_MAP;

/// The field manager for the Helm values. Whoever changes such a field by hand owns it from then on.
const MANAGER: &str = "cairn-chart";

/// The pauses between attempts double from the first to the last.
const RETRY_PAUSES: RangeInclusive<Duration> = Duration::from_secs(1)..=Duration::from_secs(300);

/// Tries once to apply all objects of the Helm values. Returns those that were refused, for [`retry`].
pub(crate) async fn make(context: &Context) -> Vec<Value> {
    match context.args.default_objects.as_deref().map(read).transpose() {
        Ok(objects) => apply_all(context, objects.unwrap_or_default()).await,
        Err(error) => {
            report(context, format!("{error:#}")).await;
            Vec::new()
        }
    }
}

/// Retries the refused objects until all are applied. None is applied twice, so an administrator can delete it.
pub(crate) async fn retry(context: &Context, mut refused: Vec<Value>) {
    let mut pause: Duration = *RETRY_PAUSES.start();
    while !refused.is_empty() {
        tokio::time::sleep(pause).await;
        pause = (pause * 2).min(*RETRY_PAUSES.end());
        refused = apply_all(context, refused).await;
    }
}

async fn apply_all(context: &Context, objects: Vec<Value>) -> Vec<Value> {
    let mut refused: Vec<Value> = Vec::new();
    for mut desired in objects {
        let [kind, name] = ["/kind", "/metadata/name"].map(|field| text(&desired, field).to_owned());
        match apply_what_is_ours(context, &mut desired).await {
            Ok(left) if left.is_empty() => tracing::info!(kind, name, "applied the installation's objects"),
            Ok(left) => tracing::info!(
                kind,
                name,
                fields = left.join(" "),
                "applied the installation's objects, except for fields that were changed by others"
            ),
            Err(error) => {
                let why: String = match &error {
                    kube::Error::Api(status) => status.message.clone(),
                    other => other.to_string(),
                };
                report(context, format!("{kind} {name} of the Helm values was refused: {why}")).await;
                refused.push(desired);
            }
        }
    }
    refused
}

/// Logs a refusal and emits an event for it on the values' ConfigMap, since the refused object may not exist.
async fn report(context: &Context, message: String) {
    tracing::error!(error = message, "an object of the installation was not applied");
    let maps: Api<ConfigMap> = context.namespaced();
    if let Ok(map) = maps.get(VALUES_MAP).await {
        let finding: Finding = Finding::bad("ApplyValues", "ValuesRefused", message);
        context.emit_events(&map, &[&finding]).await;
    }
}

/// Applies an object without the fields that other managers have changed, and returns those fields. Kubernetes would
/// refuse the whole object for one such conflict.
async fn apply_what_is_ours(context: &Context, desired: &mut Value) -> Result<Vec<String>, kube::Error> {
    let mut left = Vec::new();
    loop {
        let status = match apply(context, desired).await {
            Err(kube::Error::Api(status)) if status.code == 409 => status,
            done => return done.map(|()| left),
        };
        let causes = status.details.iter().flat_map(|details| &details.causes);
        let theirs: Vec<String> = causes
            .map(|cause| cause.field.clone())
            .filter(|field| without(desired, field.trim_start_matches('.')))
            .collect();
        if theirs.is_empty() {
            return Err(kube::Error::Api(status));
        }
        left.extend(theirs);
    }
}

/// Removes a field, named as in a server-side apply conflict, from an object. Keys may contain dots. For a list item,
/// the whole list is removed.
fn without(object: &mut Value, path: &str) -> bool {
    let Some(fields) = object.as_object_mut() else {
        return false;
    };
    let is_it = |name: &&String| {
        path.strip_prefix(name.as_str())
            .is_some_and(|rest| rest.is_empty() || rest.starts_with('['))
    };
    if let Some(name) = fields.keys().find(is_it).cloned() {
        return fields.remove(&name).is_some();
    }
    fields.iter_mut().any(|(name, field)| {
        let rest = path.strip_prefix(name.as_str()).and_then(|rest| rest.strip_prefix('.'));
        rest.is_some_and(|rest| without(field, rest))
    })
}

fn read(path: &Path) -> anyhow::Result<Vec<Value>> {
    let text = std::fs::read_to_string(path).with_context(|| format!("cannot read {}", path.display()))?;
    serde_json::from_str(&text).with_context(|| format!("{} is not a list of objects", path.display()))
}

fn text<'a>(object: &'a Value, pointer: &str) -> &'a str {
    object.pointer(pointer).and_then(Value::as_str).unwrap_or_default()
}

async fn apply(context: &Context, desired: &Value) -> Result<(), kube::Error> {
    let (group, version) = text(desired, "/apiVersion").split_once('/').unwrap_or_default();
    let resource = ApiResource::from_gvk(&GroupVersionKind::gvk(group, version, text(desired, "/kind")));
    let api: Api<DynamicObject> = Api::all_with(context.client.clone(), &resource);
    api.patch(
        text(desired, "/metadata/name"),
        &PatchParams::apply(MANAGER),
        &Patch::Apply(desired),
    )
    .await?;
    Ok(())
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn only_the_field_that_somebody_has_changed_is_left_out() {
        let mut desired = json!({"spec": {
            "logLevel": "info",
            "nodeSelector": {"example.com/disks": "yes", "zone": "a"},
            "tolerations": [{"key": "a"}],
        }});
        for (field, is_there) in [
            ("spec.nodeSelector.example.com/disks", true),
            ("spec.tolerations[0]", true),
            ("spec.members", false),
            ("spec.log", false),
        ] {
            assert_eq!(without(&mut desired, field), is_there, "{field}");
        }
        assert_eq!(
            desired,
            json!({"spec": {"logLevel": "info", "nodeSelector": {"zone": "a"}}})
        );
    }
}
