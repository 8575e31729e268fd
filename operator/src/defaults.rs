//! Creates an installation's default objects: the `StorageCluster`, and any pools that the Helm values name.
//!
//! The operator creates them because a chart cannot contain instances of CRDs that it installs itself, and because they must survive when
//! the chart is uninstalled.

use std::path::Path;

use anyhow::Context as _;
use kube::api::{Api, DynamicObject, Patch, PatchParams};
use kube::core::{ApiResource, GroupVersionKind};
use serde_json::Value;

use crate::context::Context;

/// The manager of the fields that the values name. Who changes one by hand owns it from then on.
const MANAGER: &str = "cairn-chart";

/// Makes them, and says in the log what is left as it was.
pub(crate) async fn make(context: &Context) {
    let Some(path) = &context.args.wishes else { return };
    let wishes = match read(path) {
        Ok(wishes) => wishes,
        Err(error) => {
            tracing::error!(
                error = format!("{error:#}"),
                "the objects of the installation cannot be read"
            );
            return;
        }
    };
    for mut wish in wishes {
        let [kind, name] = ["/kind", "/metadata/name"].map(|field| text(&wish, field).to_owned());
        match apply_what_is_ours(context, &mut wish).await {
            Ok(left) if left.is_empty() => tracing::info!(kind, name, "applied the installation's objects"),
            Ok(left) => tracing::info!(
                kind,
                name,
                fields = left.join(" "),
                "applied the installation's objects, except for fields that were changed by others"
            ),
            Err(error) => tracing::error!(kind, name, %error, "an object of the installation was refused"),
        }
    }
}

/// Applies a wish without the fields that others have changed since; returns these. Kubernetes refuses the whole object for one of them.
async fn apply_what_is_ours(context: &Context, wish: &mut Value) -> Result<Vec<String>, kube::Error> {
    let mut left = Vec::new();
    loop {
        let status = match apply(context, wish).await {
            Err(kube::Error::Api(status)) if status.code == 409 => status,
            done => return done.map(|()| left),
        };
        let causes = status.details.iter().flat_map(|details| &details.causes);
        let theirs: Vec<String> = causes
            .map(|cause| cause.field.clone())
            .filter(|field| without(wish, field.trim_start_matches('.')))
            .collect();
        if theirs.is_empty() {
            return Err(kube::Error::Api(status));
        }
        left.extend(theirs);
    }
}

/// Takes a field, as Kubernetes names it in a conflict, out of an object. Names may have dots themselves. Of a list the whole is taken.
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

async fn apply(context: &Context, wish: &Value) -> Result<(), kube::Error> {
    let (group, version) = text(wish, "/apiVersion").split_once('/').unwrap_or_default();
    let resource = ApiResource::from_gvk(&GroupVersionKind::gvk(group, version, text(wish, "/kind")));
    let api: Api<DynamicObject> = Api::all_with(context.client.clone(), &resource);
    api.patch(
        text(wish, "/metadata/name"),
        &PatchParams::apply(MANAGER),
        &Patch::Apply(wish),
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
        let mut wish = json!({"spec": {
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
            assert_eq!(without(&mut wish, field), is_there, "{field}");
        }
        assert_eq!(
            wish,
            json!({"spec": {"logLevel": "info", "nodeSelector": {"zone": "a"}}})
        );
    }
}
