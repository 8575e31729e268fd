//! Automatic volume expansion. It resizes the PVC rather than the volume, so that quotas apply and the sizes in Kubernetes stay correct.
//!
//! Only the node plugin sees how full a filesystem is, and it has no Kubernetes credentials. It reports a nearly full filesystem in a
//! volume label whose value is the size at that time. The next size is a function of that size, so one report causes one expansion, however
//! often it is read.

use cairn_api::claims::manifest_warning;
use cairn_api::control::Volume;
use cairn_api::notes::NEARLY_FULL;
use cairn_api::units::ByteSize;
use k8s_openapi::api::core::v1::{PersistentVolume, PersistentVolumeClaim};
use kube::ResourceExt;
use kube::api::{Api, Patch, PatchParams};
use serde_json::json;

use super::claims::Claims;
use crate::conditions::Finding;
use crate::context::Context;
use crate::engines::thousandths;

/// The volume attribute in which the CSI driver passes on the StorageClass's limit for automatic expansion.
const CLASS_LIMIT: &str = "growUpTo";
/// The PVC annotation that overrides the class's limit for automatic expansion.
const CLAIM_LIMIT: &str = "cairn.storage/grow-up-to";
const ABOUT: &str = "HasRoom";
/// The smallest expansion. A step is otherwise a quarter of the size, after which a small volume would soon be full
/// again.
const STEP_BYTES_MIN: u64 = 1 << 30;
const MIB: u64 = 1 << 20;

/// Whether the volume's filesystem was reported as nearly full at the volume's current size.
pub(super) fn is_nearly_full(volume: &Volume) -> bool {
    NEARLY_FULL.read(&volume.labels) == Some(volume.size_bytes)
}

/// Expands the volume's PVC if that is needed and allowed, and returns the condition `HasRoom`.
pub(super) async fn reconcile(context: &Context, volume: &Volume, claims: &Claims) -> Finding {
    let fine = Finding::good(ABOUT, "NotFull", "");
    let Some((object, claim)) = claims.bound(volume) else {
        return fine;
    };
    let limit_bytes: u64 = match limit_bytes(object, claim) {
        Ok(bytes) => bytes,
        Err(why) => return Finding::bad(ABOUT, "GrowthRefused", why),
    };
    if !is_nearly_full(volume) {
        return fine;
    }
    let full = format!("the filesystem of {} is nearly full", ByteSize(volume.size_bytes));
    let Some(bytes) = next_bytes(volume.size_bytes, limit_bytes) else {
        let message = format!("{full}: expand the PVC, or allow more with its annotation {CLAIM_LIMIT}");
        return Finding::bad(ABOUT, "NearlyFull", message);
    };
    match enlarge(context, claim, bytes).await {
        Err(kube::Error::Api(status)) if status.code != 409 => {
            Finding::bad(ABOUT, "GrowthRefused", format!("{full}: {}", status.message))
        }
        Err(error) => Finding::underway(ABOUT, "Growing", format!("{full}; trying again: {error}")),
        Ok(()) => {
            let has = |key: &str| claim.labels().contains_key(key) || claim.annotations().contains_key(key);
            let warning: String = manifest_warning("size", has).map_or_else(String::new, |text| format!(". {text}"));
            let message = format!("{full}, and is expanded to {}{warning}", ByteSize(bytes));
            Finding::underway(ABOUT, "Growing", message)
        }
    }
}

/// Raises a PVC's requested size. The patch fails if the PVC has changed, so it never lowers somebody else's request.
async fn enlarge(context: &Context, claim: &PersistentVolumeClaim, bytes: u64) -> Result<(), kube::Error> {
    let requests = claim
        .spec
        .as_ref()
        .and_then(|spec| spec.resources.as_ref()?.requests.as_ref());
    let asked: Option<u64> = requests.and_then(|all| quantity(&all.get("storage")?.0));
    if asked.is_some_and(|asked| asked >= bytes) {
        return Ok(());
    }
    let patch = json!({
        "metadata": {"resourceVersion": claim.resource_version()},
        "spec": {"resources": {"requests": {"storage": format!("{}Mi", bytes / MIB)}}},
    });
    let claims: Api<PersistentVolumeClaim> =
        Api::namespaced(context.client.clone(), &claim.namespace().unwrap_or_default());
    claims
        .patch(&claim.name_any(), &PatchParams::default(), &Patch::Merge(&patch))
        .await?;
    Ok(())
}

fn quantity(text: &str) -> Option<u64> {
    thousandths(text).map(|thousandths| thousandths / 1000)
}

/// The limit for a PVC's automatic expansion; 0 if none is allowed.
fn limit_bytes(object: &PersistentVolume, claim: &PersistentVolumeClaim) -> Result<u64, String> {
    let source = object.spec.as_ref().and_then(|spec| spec.csi.as_ref());
    let of_class = || source?.volume_attributes.as_ref()?.get(CLASS_LIMIT);
    claim
        .annotations()
        .get(CLAIM_LIMIT)
        .or_else(of_class)
        .map_or(Ok(0), |text| {
            quantity(text).ok_or_else(|| {
                format!("'{text}' is not a size: set the PVC's {CLAIM_LIMIT} to one such as 100Gi, or to 0")
            })
        })
}

/// The next size, in whole MiB; `None` at the limit.
fn next_bytes(size_bytes: u64, limit_bytes: u64) -> Option<u64> {
    let wanted: u64 = size_bytes.saturating_add((size_bytes / 4).max(STEP_BYTES_MIN));
    Some(wanted.min(limit_bytes) / MIB * MIB).filter(|next| *next > size_bytes)
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, from_value};

    use super::*;

    #[test]
    fn a_report_is_good_for_one_step_and_none_passes_the_limit() {
        assert_eq!(next_bytes(100 << 30, 1 << 40), Some(125 << 30));
        assert_eq!(next_bytes(1 << 30, 1 << 40), Some(2 << 30));
        assert_eq!(next_bytes(320 * MIB, 500_000_000), Some(476 * MIB));
        assert_eq!(next_bytes(476 * MIB, 500_000_000), None);
        assert_eq!(next_bytes(MIB, 0), None);
        let volume = |size_bytes: u64| Volume {
            size_bytes,
            labels: [NEARLY_FULL.set(&4096)].into(),
            ..Volume::default()
        };
        assert!(is_nearly_full(&volume(4096)) && !is_nearly_full(&volume(8192)));
    }

    #[test]
    fn a_claims_limit_goes_before_that_of_its_class() {
        let source = json!({"driver": "", "volumeHandle": "", "volumeAttributes": {CLASS_LIMIT: "4096"}});
        let object: PersistentVolume = from_value(json!({"spec": {"csi": source}})).unwrap();
        let with = |notes: Value| {
            limit_bytes(
                &object,
                &from_value(json!({"metadata": {"annotations": notes}})).unwrap(),
            )
        };
        assert_eq!(with(json!({})), Ok(4096));
        assert_eq!(with(json!({CLAIM_LIMIT: "1.5Gi"})), Ok(1536 * MIB));
        assert_eq!(with(json!({CLAIM_LIMIT: "0"})), Ok(0));
        assert!(with(json!({CLAIM_LIMIT: "much"})).unwrap_err().contains("'much'"));
    }
}
