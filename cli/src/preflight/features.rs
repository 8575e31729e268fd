//! The features that are off because a cluster's Kubernetes or snapshot CRDs are too old. The chart's notes warn of the same.

use super::version;
use crate::views::Check;

/// Optional CRDs: the check's name, the API group, the version that the sidecars use, and the project that ships it.
const OPTIONAL: [(&str, &str, &str, &str); 2] = [
    (
        "group snapshots",
        "groupsnapshot.storage.k8s.io/",
        "v1",
        "external-snapshotter 8.6",
    ),
    (
        "changed blocks",
        "cbt.storage.k8s.io/",
        "v1beta1",
        "external-snapshot-metadata 1.0",
    ),
];

/// `apis` is the output of `kubectl api-versions`.
pub(super) fn checks(server: &str, apis: &str) -> Vec<Check> {
    let has_snapshots: bool = apis.lines().any(|line| line == "snapshot.storage.k8s.io/v1");
    let has_attributes: bool = version(server) >= (1, 34);
    let presence = |is_there: bool| if is_there { "API present" } else { "API missing" };
    let mut checks: Vec<Check> = vec![
        Check::new("snapshots", presence(has_snapshots)).warn_if(
            !has_snapshots,
            "for VolumeSnapshots, install their CRDs and a snapshot controller",
        ),
        Check::new("attributes classes", presence(has_attributes)).warn_if(
            !has_attributes,
            "VolumeAttributesClasses are ignored: upgrade to Kubernetes 1.34 to use them",
        ),
    ];
    for (check, group, needed, source) in OPTIONAL {
        let served: Vec<&str> = apis.lines().filter_map(|line| line.strip_prefix(group)).collect();
        if !served.is_empty() {
            checks.push(Check::new(check, format!("API {}", served.join(", "))).warn_if(
                !served.contains(&needed),
                &format!("this is off without the API {needed}: install the CRDs of {source}"),
            ));
        }
    }
    checks
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::views::Verdict;

    #[test]
    fn a_feature_with_too_old_an_api_is_reported() {
        let warnings = |server: &str, apis: &str| -> Vec<String> {
            let all = checks(server, &format!("snapshot.storage.k8s.io/v1\n{apis}")).into_iter();
            all.filter(|one| one.result == Verdict::Warning)
                .map(|one| one.check)
                .collect()
        };
        let beta: &str = "groupsnapshot.storage.k8s.io/v1beta2";
        assert_eq!(
            warnings("v1.33.4+k3s1", beta),
            ["attributes classes", "group snapshots"]
        );
        assert_eq!(warnings("v1.34.0", "cbt.storage.k8s.io/v1alpha1"), ["changed blocks"]);
        assert!(warnings("v1.34.0", &format!("{beta}\ngroupsnapshot.storage.k8s.io/v1")).is_empty());
    }
}
