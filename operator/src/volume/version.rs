//! Keeps a spec that a restore of etcd has brought back from undoing later changes.
//!
//! The volume records the newest version of its `Volume` before that is applied, and the catalogue is not restored with etcd. An older
//! object loses its spec, so that it changes nothing, and later edits count again.

use cairn_api::control as api;
use cairn_api::notes::SPEC_VERSION;
use kube::ResourceExt as _;
use kube::api::{Api, Patch, PatchParams};
use serde_json::{Value, json};

use crate::conditions::Finding;
use crate::context::{Context, Error};
use crate::crds::{Volume, VolumeSpec};
use crate::health::HealthReport;

/// The version of a `Volume`'s spec: the object's creation time and its generation.
type Version = (i64, i64);

#[derive(PartialEq, Debug)]
enum Verdict {
    Known,
    New(Version),
    Outdated,
}

fn judge(volume: &api::Volume, mirror: &Volume) -> Verdict {
    let created: i64 = mirror.creation_timestamp().map_or(0, |time| time.0.as_second());
    let own: Version = (created, mirror.metadata.generation.unwrap_or_default());
    let is_empty: bool = mirror.spec == VolumeSpec::default();
    match SPEC_VERSION
        .text(&volume.labels)
        .and_then(|text| serde_json::from_str::<Version>(text).ok())
    {
        // Most volumes never have a spec.
        None if is_empty && own.1 <= 1 => Verdict::Known,
        Some(recorded) if own == recorded => Verdict::Known,
        Some(recorded) if own < recorded && !is_empty => Verdict::Outdated,
        _ => Verdict::New(own),
    }
}

/// Records the spec's version, or removes an outdated spec. Returns whether the spec may be applied.
pub(super) async fn admit(
    context: &Context,
    health_report: &HealthReport,
    volume: &api::Volume,
    mirror: &Volume,
) -> Result<bool, Error> {
    match judge(volume, mirror) {
        Verdict::Known => Ok(true),
        Verdict::New(version) => {
            let request: api::UpdateVolumeRequest =
                api::UpdateVolumeRequest::labelling(&volume.name, [SPEC_VERSION.set(&json!(version).to_string())]);
            let recorded = health_report
                .update(context, "its labels were not changed", request)
                .await;
            // A failure must not block the status update, and the next poll tries again.
            if let Err(error) = recorded {
                tracing::debug!(volume = volume.name, %error, "the version of a spec is not recorded");
            }
            Ok(true)
        }
        Verdict::Outdated => {
            let old = json!(mirror.spec);
            let fields = old.as_object().into_iter().flatten();
            let removed: Value = fields.map(|(field, _)| (field.clone(), Value::Null)).collect();
            // The `resourceVersion` makes the patch fail if the spec only looks outdated because the cache is stale.
            let patch = json!({"metadata": {"resourceVersion": mirror.resource_version()}, "spec": removed});
            Api::<Volume>::all(context.client.clone())
                .patch(&mirror.name_any(), &PatchParams::default(), &Patch::Merge(patch))
                .await?;
            let message = format!(
                "the spec {old} was removed: it is older than one that was applied, as after a restore of etcd"
            );
            context
                .emit_events(mirror, &[&Finding::underway("WishesTaken", "SpecOutdated", message)])
                .await;
            Ok(false)
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_spec_that_is_older_than_the_recorded_one_is_not_applied() {
        let of = |recorded: &str, generation: i64, replicas: Option<u32>| {
            let metadata = json!({"creationTimestamp": "1970-01-01T00:01:00Z", "generation": generation});
            let mirror = serde_json::from_value(json!({"metadata": metadata, "spec": {"replicas": replicas}})).unwrap();
            let labels = [SPEC_VERSION.set(recorded)].into();
            judge(
                &api::Volume {
                    labels,
                    ..api::Volume::default()
                },
                &mirror,
            )
        };
        assert_eq!(of("", 1, None), Verdict::Known);
        assert_eq!(of("", 2, Some(1)), Verdict::New((60, 2)));
        assert_eq!(of("[60,2]", 2, Some(1)), Verdict::Known);
        assert_eq!(of("[60,7]", 2, Some(1)), Verdict::Outdated);
        assert_eq!(of("[90,1]", 2, Some(1)), Verdict::Outdated, "of an earlier object");
        assert_eq!(of("[60,7]", 3, None), Verdict::New((60, 3)), "later edits count");
    }
}
