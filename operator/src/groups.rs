//! Decides which of a schedule's PVCs are snapshotted together, as a crash-consistent group.
//!
//! An application may order its writes across all PVCs of its pod, as a database does with its data and its log. So those are one group,
//! and pods that share a PVC join their groups. PVCs that no pod uses stay with those that they were last taken with, since their pod
//! may start between two of them.
//!
//! A pod that has finished counts for as long as it exists, because it is all that shows between two runs which PVCs a `CronJob` uses.
//!
//! A generic ephemeral volume is in no group, since no later pod relies on it.

use std::collections::BTreeSet;

use k8s_openapi::api::core::v1::{Pod, Volume};
use kube::api::{Api, ListParams};
use kube::{Client, ResourceExt as _};

use crate::conditions::Finding;

/// The most volumes that a group snapshot can have.
pub(crate) const MEMBERS_MAX: usize = 64;

/// A set of indices into a list of PVCs.
pub(crate) type Set = BTreeSet<usize>;

/// All pods of a namespace, including those that have finished.
pub(crate) async fn pods(client: &Client, namespace: &str) -> kube::Result<Vec<Pod>> {
    let all = ListParams::default();
    Ok(Api::namespaced(client.clone(), namespace).list(&all).await?.items)
}

/// A schedule's failed `Ready` condition, if pods connect more of these PVCs than fit into one group snapshot.
pub(crate) async fn too_large(client: &Client, namespace: &str, claims: &[&str]) -> kube::Result<Option<Finding>> {
    if claims.len() <= MEMBERS_MAX {
        return Ok(None);
    }
    Ok(judge(&pods(client, namespace).await?, claims))
}

fn judge(pods: &[Pod], claims: &[&str]) -> Option<Finding> {
    let connected: Vec<Set> = join(pods.iter().map(|pod| places_of(pod, claims)));
    let group: &Set = connected.iter().find(|group| group.len() > MEMBERS_MAX)?;
    let users = |claim: &&str| pods.iter().filter(|pod| names(pod, claim)).count();
    let busiest: &str = group.iter().map(|place| claims[*place]).max_by_key(users)?;
    let message = format!(
        "pods connect PVC {busiest} with {} others, and at most {MEMBERS_MAX} can be taken at one instant, so each PVC that several of these pods share is taken alone",
        group.len() - 1
    );
    Some(Finding::bad("Ready", "GroupTooLarge", message))
}

fn volumes(pod: &Pod) -> impl Iterator<Item = &Volume> {
    pod.spec.iter().flat_map(|spec| spec.volumes.iter().flatten())
}

pub(crate) fn names(pod: &Pod, claim: &str) -> bool {
    let mut sources = volumes(pod).filter_map(|volume| volume.persistent_volume_claim.as_ref());
    sources.any(|source| source.claim_name == claim)
}

fn places_of(pod: &Pod, claims: &[&str]) -> Set {
    (0..claims.len()).filter(|place| names(pod, claims[*place])).collect()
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

/// Splits PVCs into the groups that are snapshotted together. `earlier` has the PVC names of the previous groups. If
/// shared PVCs would make a group too large, each of them is taken alone, which [`too_large`] reports.
pub(crate) fn split<'a, T>(
    pods: &[Pod],
    earlier: &[Vec<&str>],
    claims: &'a [T],
    name: impl Fn(&T) -> &str,
) -> Vec<Vec<&'a T>> {
    let places = || 0..claims.len();
    let named: Vec<&str> = claims.iter().map(name).collect();
    let mut links: Vec<Set> = pods.iter().map(|pod| places_of(pod, &named)).collect();
    let users: Vec<usize> = places()
        .map(|place| links.iter().filter(|own| own.contains(&place)).count())
        .collect();
    links.extend(earlier.iter().map(|group| {
        places()
            .filter(|place| users[*place] == 0 && group.contains(&named[*place]))
            .collect()
    }));
    let oversized = join(links.iter().cloned())
        .into_iter()
        .filter(|group| group.len() > MEMBERS_MAX);
    let shared: Set = oversized.flatten().filter(|place| users[*place] > 1).collect();
    let alone = places().map(|place| Set::from([place]));
    let groups: Vec<Set> = join(alone.chain(links.iter().map(|own| own - &shared)));
    let members = |group: Set| group.into_iter().map(|place| &claims[place]).collect();
    groups.into_iter().map(members).collect()
}

#[cfg(test)]
mod tests {
    use axum::Router;
    use axum::http::Uri;
    use serde_json::json;

    use super::*;
    use crate::fakes;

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
            let named: Vec<&str> = claims.iter().map(String::as_str).collect();
            let reason = judge(&pods, &named).map(|finding| finding.reason);
            assert_eq!(reason, (groups > 1).then_some("GroupTooLarge"));
        }
    }

    #[tokio::test]
    async fn the_claims_of_a_finished_pod_are_one_group() {
        let server: Router = Router::new().fallback(|uri: Uri| {
            let is_filtered: bool = uri.query().is_some_and(|query| query.contains("fieldSelector"));
            let finished: Vec<Pod> = Vec::from_iter((!is_filtered).then(|| pod(["a", "b"])));
            std::future::ready(json!({"metadata": {}, "items": finished}).to_string())
        });
        let found: Vec<Pod> = pods(&fakes::client_of(server), "shop").await.unwrap();
        assert_eq!(split(&found, &[], &["a", "b"], |claim| claim).len(), 1);
    }
}
