//! What the `cairn` command and the operator both need to know about a Kubernetes PVC.

use crate::labels::{SLEEP_CHANGED, SLEEPING};

/// The key of NAMESPACE/NAME in the note of a PVC that only the CSI driver has seen. Such a note lacks the PVC's class and metadata.
pub const PROVISIONED_FOR: &str = "provisionedFor";
/// The key under which the note of a PVC counts, for each of its parts, the entries that did not fit.
pub const OMITTED: &str = "omitted";
/// The start of the name of a PVC that `cairn migrate` copies to. The uid of the original follows.
pub const MIGRATION_PREFIX: &str = "cairn-migrate-";

/// The start of the name of the snapshots that a `VolumeBranch` takes. Its uid follows.
pub const BRANCH_PREFIX: &str = "cairn-branch-";

/// The start of the name of the group snapshots that a `SnapshotSchedule` takes.
pub const SCHEDULE_PREFIX: &str = "cairn-schedule-";

/// Labels and annotations that deployment tools leave on what they apply. Flux also leaves Helm's, so it comes first.
const MARKS: [(&str, &str); 5] = [
    ("kustomize.toolkit.fluxcd.io/name", "Flux"),
    ("helm.toolkit.fluxcd.io/name", "Flux"),
    ("argocd.argoproj.io/tracking-id", "Argo CD"),
    ("argocd.argoproj.io/instance", "Argo CD"),
    ("meta.helm.sh/release-name", "Helm"),
];

/// Kubernetes' record of how one PVC was bound, provisioned, resized and applied.
const BOOKKEEPING: [&str; 5] = [
    "pv.kubernetes.io/",
    "volume.kubernetes.io/",
    "volume.alpha.kubernetes.io/",
    "volume.beta.kubernetes.io/",
    "kubectl.kubernetes.io/",
];

/// Whether a PVC that replaces another one inherits this annotation. Database operators find their PVCs by annotations,
/// so only those that would be false are dropped.
pub fn is_carried_over(annotation: &str) -> bool {
    !BOOKKEEPING.iter().any(|prefix| annotation.starts_with(prefix)) && ![SLEEPING, SLEEP_CHANGED].contains(&annotation)
}

/// The deployment tool that applies an object. `has` tells whether it has a label or annotation.
pub fn deployment_tool(has: impl Fn(&str) -> bool) -> Option<&'static str> {
    MARKS.iter().find(|(mark, _)| has(mark)).map(|(_, tool)| *tool)
}

/// The warning for a PVC that a deployment tool applies, when Cairn changes its `field`. `has` tells whether it has a label or annotation.
pub fn manifest_warning(field: &str, has: impl Fn(&str) -> bool) -> Option<String> {
    let tool: &str = deployment_tool(has)?;
    Some(format!(
        "{tool} applies this PVC: update its {field} in the manifest, or the next sync fails, and a forced one deletes the PVC"
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_what_would_be_false_is_not_carried_over() {
        assert!(
            [
                "cnpg.io/nodeSerial",
                "app.kubernetes.io/version",
                "helm.sh/resource-policy"
            ]
            .into_iter()
            .all(is_carried_over)
        );
        assert!(
            ![
                "pv.kubernetes.io/bind-completed",
                "volume.kubernetes.io/selected-node",
                SLEEPING
            ]
            .into_iter()
            .any(is_carried_over)
        );
    }

    #[test]
    fn the_tool_that_applies_a_claim_is_named() {
        let warning = |keys: &[&str]| manifest_warning("size", |key| keys.contains(&key));
        assert_eq!(warning(&["app.kubernetes.io/name"]), None);
        let flux: String = warning(&["meta.helm.sh/release-name", "helm.toolkit.fluxcd.io/name"]).unwrap();
        assert!(flux.starts_with("Flux applies this PVC: update its size"), "{flux}");
    }
}
