//! Decides which of a schedule's PVCs are taken at one instant.
//!
//! An application may order its writes across all PVCs of its pod, as a database does with its data and its log. So those are one group,
//! and pods that share a PVC join their groups. PVCs that no pod uses stay with those that they were last taken with, since their pod
//! may start between two of them.
//!
//! A generic ephemeral volume is in no group, since no later pod relies on it.

use std::collections::BTreeSet;

use k8s_openapi::api::core::v1::{Pod, Volume};
use kube::api::{Api, ListParams};
use kube::{Client, ResourceExt as _};

/// As many as a group snapshot can have.
pub(crate) const MEMBERS_MAX: usize = 64;

/// Places in a list of PVCs.
pub(crate) type Set = BTreeSet<usize>;

/// Those that run, or are yet to.
pub(crate) async fn pods(client: &Client, namespace: &str) -> kube::Result<Vec<Pod>> {
    let live: ListParams = ListParams::default().fields("status.phase!=Succeeded,status.phase!=Failed");
    Ok(Api::namespaced(client.clone(), namespace).list(&live).await?.items)
}

fn volumes(pod: &Pod) -> impl Iterator<Item = &Volume> {
    pod.spec.iter().flat_map(|spec| spec.volumes.iter().flatten())
}

fn names(pod: &Pod, claim: &str) -> bool {
    let mut sources = volumes(pod).filter_map(|volume| volume.persistent_volume_claim.as_ref());
    sources.any(|source| source.claim_name == claim)
}

/// Whether the pod names the PVC, or has it as a generic ephemeral volume.
pub(crate) fn uses(pod: &Pod, claim: &str) -> bool {
    let is_ephemeral =
        |volume: &Volume| volume.ephemeral.is_some() && claim == format!("{}-{}", pod.name_any(), volume.name);
    names(pod, claim) || volumes(pod).any(is_ephemeral)
}

/// Unites the sets that overlap.
pub(crate) fn join(sets: impl Iterator<Item = Set>) -> Vec<Set> {
    let mut joined: Vec<Set> = Vec::new();
    for set in sets.filter(|set| !set.is_empty()) {
        let touched: Set = joined
            .extract_if(.., |other| !other.is_disjoint(&set))
            .flatten()
            .collect();
        joined.push(&touched | &set);
    }
    joined
}

/// `earlier` names the PVCs of each group that was last taken. If shared PVCs would make a group too large, each of them is taken alone.
pub(crate) fn split<'a, T>(
    pods: &[Pod],
    earlier: &[Vec<&str>],
    claims: &'a [T],
    name: impl Fn(&T) -> &str,
) -> Vec<Vec<&'a T>> {
    let places = || 0..claims.len();
    let of_pod = |pod: &Pod| places().filter(|place| names(pod, name(&claims[*place]))).collect();
    let mut links: Vec<Set> = pods.iter().map(of_pod).collect();
    let users: Vec<usize> = places()
        .map(|place| links.iter().filter(|own| own.contains(&place)).count())
        .collect();
    links.extend(earlier.iter().map(|group| {
        places()
            .filter(|place| users[*place] == 0 && group.contains(&name(&claims[*place])))
            .collect()
    }));
    let too_large = join(links.iter().cloned())
        .into_iter()
        .filter(|group| group.len() > MEMBERS_MAX);
    let shared: Set = too_large.flatten().filter(|place| users[*place] > 1).collect();
    let alone = places().map(|place| Set::from([place]));
    let groups: Vec<Set> = join(alone.chain(links.iter().map(|own| own - &shared)));
    let members = |group: Set| group.into_iter().map(|place| &claims[place]).collect();
    groups.into_iter().map(members).collect()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn pod(claims: [&str; 2]) -> Pod {
        let volumes = claims.map(|claim| json!({"name": claim, "persistentVolumeClaim": {"claimName": claim}}));
        serde_json::from_value(json!({"spec": {"containers": [], "volumes": volumes}})).unwrap()
    }

    #[test]
    fn claims_that_pods_connect_are_one_group() {
        let pods = [["a", "b"], ["b", "d"], ["x", "y"]].map(pod);
        let found = split(&pods, &[], &["a", "b", "c", "d"], |claim| claim);
        assert_eq!(found, [vec![&"c"], vec![&"a", &"b", &"d"]]);
    }

    #[test]
    fn claims_without_a_pod_stay_together() {
        let found = split(&[pod(["c", "x"])], &[vec!["a", "b", "c"]], &["a", "b", "c"], |claim| {
            claim
        });
        assert_eq!(found, [vec![&"c"], vec![&"a", &"b"]]);
    }

    #[test]
    fn an_ephemeral_volume_is_in_no_group() {
        let volumes =
            json!([{"name": "tmp", "ephemeral": {}}, {"name": "a", "persistentVolumeClaim": {"claimName": "a"}}]);
        let pod = json!({"metadata": {"name": "job"}, "spec": {"containers": [], "volumes": volumes}});
        let pods: [Pod; 1] = [serde_json::from_value(pod).unwrap()];
        assert!(uses(&pods[0], "job-tmp"), "the pod's hooks are for it, too");
        assert_eq!(split(&pods, &[], &["a", "job-tmp"], |claim| claim).len(), 2);
    }

    #[test]
    fn a_claim_of_very_many_pods_is_taken_alone() {
        for (count, groups) in [(MEMBERS_MAX, 1), (MEMBERS_MAX + 1, MEMBERS_MAX + 1)] {
            let claims: Vec<String> = (0..count).map(|number| number.to_string()).collect();
            let pods: Vec<Pod> = claims[1..].iter().map(|own| pod([own, "0"])).collect();
            assert_eq!(split(&pods, &[], &claims, |claim| claim).len(), groups);
        }
    }
}
