//! Copies a PVC's namespace, class and labels to its volume, for quotas and usage reports, and marks the PVC while the
//! volume sleeps.

use std::collections::HashMap;

use cairn_api::control::{UpdateVolumeRequest, Volume};
use cairn_api::labels::{SLEEP_CHANGED, SLEEPING};
use cairn_api::notes::CLASS;
use cairn_api::reserved::parse_asleep;
use cairn_api::spec::VolumeSpec;
use cairn_client::Failure;
use k8s_openapi::api::core::v1::PersistentVolumeClaim;
use k8s_openapi::jiff::Timestamp;
use kube::ResourceExt as _;
use kube::api::{Api, Patch, PatchParams};
use serde_json::json;

use crate::context::{Context, Error};
use crate::health::HealthReport;

/// Whether the volume had this id before it fell asleep. Sleep gives it a new id, and its backup's name has the old
/// one.
pub(super) fn has_slept_as(volume: &Volume, id: &str) -> bool {
    volume
        .origin
        .as_ref()
        .and_then(|origin| parse_asleep(origin.name.split_once('@')?.1))
        .is_some_and(|(former, _)| former.get().to_string() == id)
}

pub(super) async fn note(
    context: &Context,
    health_report: &HealthReport,
    volume: &Volume,
    claim: &PersistentVolumeClaim,
) -> Result<(), Error> {
    let namespace: String = claim.namespace().unwrap_or_default();
    if claim.annotations().contains_key(SLEEPING) != volume.asleep {
        let claims: Api<PersistentVolumeClaim> = Api::namespaced(context.client.clone(), &namespace);
        let changes =
            json!({SLEEPING: volume.asleep.then_some("true"), SLEEP_CHANGED: format!("{:.0}", Timestamp::now())});
        claims
            .patch(
                &claim.name_any(),
                &PatchParams::default(),
                &Patch::Merge(json!({"metadata": {"annotations": changes}})),
            )
            .await?;
    }
    let labelled: Result<(), Failure> = label(context, health_report, volume, claim).await;
    let adopted: Result<(), Failure> = adopt(context, health_report, volume, namespace).await;
    Ok(labelled.and(adopted)?)
}

async fn label(
    context: &Context,
    health_report: &HealthReport,
    volume: &Volume,
    claim: &PersistentVolumeClaim,
) -> Result<(), Failure> {
    let class: Option<&str> = claim.spec.as_ref().and_then(|spec| spec.storage_class_name.as_deref());
    let wanted = context
        .args
        .usage_labels
        .iter()
        .map(|key| (key.as_str(), claim.labels().get(key)));
    let labels: HashMap<String, String> = wanted
        .filter(|(key, value)| volume.labels.get(*key) != value.filter(|value| !value.is_empty()))
        .map(|(key, value)| (key.to_owned(), value.cloned().unwrap_or_default()))
        .chain(CLASS.update(&volume.labels, class.filter(|class| !class.is_empty())))
        .collect();
    if labels.is_empty() {
        return Ok(());
    }
    let request: UpdateVolumeRequest = UpdateVolumeRequest::labelling(&volume.name, labels);
    health_report
        .update(context, "its labels were not changed", request)
        .await
}

async fn adopt(
    context: &Context,
    health_report: &HealthReport,
    volume: &Volume,
    tenant: String,
) -> Result<(), Failure> {
    if volume.terms.as_ref().is_some_and(|terms| terms.tenant == tenant) {
        return Ok(());
    }
    let settings = VolumeSpec {
        tenant: Some(tenant),
        ..VolumeSpec::default()
    };
    let request: UpdateVolumeRequest = settings.update(&volume.name);
    health_report.update(context, "its tenant was not set", request).await
}
