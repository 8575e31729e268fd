//! What the `cairn` command and the operator both need to know about a Kubernetes PVC.

/// The start of the name of a PVC that `cairn migrate` copies to. The uid of the original follows.
pub const MIGRATION_PREFIX: &str = "cairn-migrate-";

/// The start of the name of the snapshots that a `VolumeBranch` takes. Its uid follows.
pub const BRANCH_PREFIX: &str = "cairn-branch-";

/// Labels and annotations that deployment tools leave on what they apply. Flux also leaves Helm's, so it comes first.
const MARKS: [(&str, &str); 5] = [
    ("kustomize.toolkit.fluxcd.io/name", "Flux"),
    ("helm.toolkit.fluxcd.io/name", "Flux"),
    ("argocd.argoproj.io/tracking-id", "Argo CD"),
    ("argocd.argoproj.io/instance", "Argo CD"),
    ("meta.helm.sh/release-name", "Helm"),
];

/// The warning for a PVC that a deployment tool applies, when Cairn changes its `field`. `has` tells whether it has a label or annotation.
pub fn manifest_warning(field: &str, has: impl Fn(&str) -> bool) -> Option<String> {
    let (_, tool) = MARKS.iter().find(|(mark, _)| has(mark))?;
    Some(format!(
        "{tool} applies this PVC: update its {field} in the manifest, or the next sync fails, and a forced one deletes the PVC"
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_tool_that_applies_a_claim_is_named() {
        let warning = |keys: &[&str]| manifest_warning("size", |key| keys.contains(&key));
        assert_eq!(warning(&["app.kubernetes.io/name"]), None);
        let flux: String = warning(&["meta.helm.sh/release-name", "helm.toolkit.fluxcd.io/name"]).unwrap();
        assert!(flux.starts_with("Flux applies this PVC: update its size"), "{flux}");
    }
}
