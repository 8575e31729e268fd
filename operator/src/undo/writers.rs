//! Finds the PVCs that one pod writes, and refuses a revert of only some of them.
//!
//! An application may order its writes across all PVCs of its pod. The pod is often gone when a revert is requested, so finished pods and
//! the templates of workloads count as well. A database operator that runs bare pods leaves no template, so a PVC also belongs with the
//! other PVCs of its owner. Only that owner's own servers tell more precisely: any other writer, or a task, may use just one of the PVCs.

use std::collections::BTreeSet;

use cairn_client::Kind;
use kube::Client;
use serde_json::Value;

use super::request::refusal;
use crate::binding;
use crate::context::Error;
use crate::objects::{Objects, has_ended, items, name, text};

/// The volumes of a pod template, except those that a volume claim template of the same name overrides. Some manifests
/// have such placeholders.
pub(super) fn volumes_of<'a>(workload: &'a Value, pod_template: &'a Value) -> impl Iterator<Item = &'a Value> {
    let claim_templates: &[Value] = items(&workload["spec"]["volumeClaimTemplates"]);
    items(&pod_template["spec"]["volumes"])
        .iter()
        .filter(|own| claim_templates.iter().all(|claim| own["name"] != name(claim)))
}

/// Whether the workload's pods write a PVC if they have this template.
pub(super) fn writes(workload: &Value, pod_template: &Value, claim: &str) -> bool {
    let is_named = |volume: &Value| {
        volume["persistentVolumeClaim"]["claimName"] == claim && volume["persistentVolumeClaim"]["readOnly"] != true
    };
    volumes_of(workload, pod_template).any(is_named) || ordinal(workload, claim).is_some()
}

/// The StatefulSet ordinal of the pod for which a volume claim template has created this PVC, if any.
fn ordinal(workload: &Value, claim: &str) -> Option<u32> {
    let of = |template: &Value| -> Option<u32> {
        claim
            .strip_prefix(&format!("{}-{}-", name(template), name(workload)))?
            .parse()
            .ok()
    };
    items(&workload["spec"]["volumeClaimTemplates"]).iter().find_map(of)
}

/// Whether one pod has both of these PVCs of the workload. Every pod has those that the pod template names.
pub(super) fn share_a_pod(workload: &Value, one: &str, other: &str) -> bool {
    let ordinals: Option<(u32, u32)> = ordinal(workload, one).zip(ordinal(workload, other));
    ordinals.is_none_or(|(one, other)| one == other)
}

/// The pod template of a workload, or the pod itself.
fn template_of(writer: &Value) -> &Value {
    let workload: &Value = writer["spec"].get("jobTemplate").unwrap_or(writer);
    workload["spec"].get("template").unwrap_or(writer)
}

/// The custom resource that owns a PVC. Pods and StatefulSets are ignored, since their specs show more precisely which
/// PVCs belong together.
fn owner_of(claim: &Value) -> Option<&Value> {
    owners(claim)
        .iter()
        .find(|owner| !["v1", "apps/v1"].contains(&text(&owner["apiVersion"])))
}

fn owners(object: &Value) -> &[Value] {
    items(&object["metadata"]["ownerReferences"])
}

struct Writers {
    /// Pods that have not finished, and the workloads that keep pods running.
    servers: Vec<Value>,
    /// Finished pods, `Job`s and `CronJob`s.
    tasks: Vec<Value>,
}

impl Writers {
    async fn list(client: &Client, namespace: &str) -> Result<Self, Error> {
        let of = |group: &str, kind: &str| Objects::new(client, group, kind, Some(namespace));
        let pods: Vec<Value> = Objects::pods(client, namespace).list().await?;
        let (mut tasks, mut servers): (Vec<Value>, Vec<Value>) = pods.into_iter().partition(has_ended);
        for kind in ["StatefulSet", "Deployment"] {
            servers.extend(of("apps", kind).list().await?);
        }
        // The ReplicaSets of a Deployment are its old revisions, and are ignored.
        let is_independent = |set: &Value| owners(set).iter().all(|owner| owner["kind"] != "Deployment");
        servers.extend(of("apps", "ReplicaSet").list_where(is_independent).await?);
        for kind in ["Job", "CronJob"] {
            tasks.extend(of("batch", kind).list().await?);
        }
        Ok(Self { servers, tasks })
    }

    /// Whether two PVCs may hold one application's data.
    fn connect(&self, one: &Value, other: &Value) -> bool {
        let is_written = |writer: &Value, claim: &Value| writes(writer, template_of(writer), name(claim));
        let writes_both = |writer: &Value| {
            is_written(writer, one) && is_written(writer, other) && share_a_pod(writer, name(one), name(other))
        };
        let is_served_by = |owner: &Value| {
            let is_its_own = |server: &&Value| owners(server).iter().any(|own| own["uid"] == owner["uid"]);
            self.servers
                .iter()
                .filter(is_its_own)
                .any(|server| is_written(server, one))
        };
        self.servers.iter().chain(&self.tasks).any(writes_both)
            || owner_of(one)
                .zip(owner_of(other))
                .is_some_and(|(first, second)| first["uid"] == second["uid"] && !is_served_by(first))
    }
}

/// Refuses to revert the PVCs `named` without the other Cairn PVCs that belong with them.
pub(crate) async fn require_all(client: &Client, namespace: &str, named: &BTreeSet<&str>) -> Result<(), Error> {
    let writers: Writers = Writers::list(client, namespace).await?;
    let claims: Vec<Value> = Objects::claims(client, namespace).list().await?;
    let (reverted, others): (Vec<Value>, Vec<Value>) =
        claims.into_iter().partition(|claim| named.contains(name(claim)));
    let mut missing: Vec<&str> = Vec::new();
    for other in &others {
        if reverted.iter().any(|one| writers.connect(one, other))
            && binding::volume_of_claim(client, namespace, name(other))
                .await?
                .is_some()
        {
            missing.push(name(other));
        }
    }
    if missing.is_empty() {
        return Ok(());
    }
    let what = format!(
        "the same workload also writes PVC {}, so a database on them may not recover: add these to otherClaims, or set allowDifferentInstants: true if they are independent",
        missing.join(", ")
    );
    Err(refusal(Kind::Conflict, what, ""))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::fakes::{self, bound_claim};

    #[test]
    fn the_pvc_that_a_placeholder_names_is_not_the_workloads() {
        let volume = |name: &str| json!({"name": name, "persistentVolumeClaim": {"claimName": name}});
        let template = json!({"spec": {"volumes": [volume("data"), volume("wal")]}});
        let set =
            json!({"metadata": {"name": "db"}, "spec": {"volumeClaimTemplates": [{"metadata": {"name": "data"}}]}});
        assert_eq!(
            ["data", "data-db-0", "wal"].map(|claim| writes(&set, &template, claim)),
            [false, true, true]
        );
    }

    #[test]
    fn the_pvcs_of_different_ordinals_share_no_pod() {
        let templates = ["data", "wal"].map(|name| json!({"metadata": {"name": name}}));
        let workload = json!({"metadata": {"name": "db"}, "spec": {"volumeClaimTemplates": templates}});
        assert_eq!(
            ["wal-db-0", "shared", "wal-db-1", "data-db-1"].map(|other| share_a_pod(&workload, "data-db-0", other)),
            [true, true, false, false]
        );
    }

    fn object(version: &str, kind: &str, spec: &Value) -> Value {
        json!({"apiVersion": version, "kind": kind, "metadata": {"name": "db", "namespace": "shop"}, "spec": spec})
    }

    fn pod_spec(claims: [&str; 2], is_read_only: bool) -> Value {
        json!({"volumes": [
            {"name": "a", "persistentVolumeClaim": {"claimName": claims[0]}},
            {"name": "b", "persistentVolumeClaim": {"claimName": claims[1], "readOnly": is_read_only}},
        ]})
    }

    /// Whether a revert is refused in a namespace with three Cairn PVCs of this owner, and one of another driver.
    async fn is_refused(mut objects: Vec<Value>, owner: Option<&str>, named: &[&str]) -> bool {
        for claim in ["data-db-0", "wal-db-0", "data-db-1"] {
            let mut pair: [Value; 2] = bound_claim("shop", claim, claim);
            if let Some(version) = owner {
                pair[0]["metadata"]["ownerReferences"] =
                    json!([{"apiVersion": version, "kind": "Owner", "name": "db", "uid": "1"}]);
            }
            objects.extend(pair);
        }
        objects.push(fakes::claim("shop", "foreign", "elsewhere"));
        match require_all(&fakes::client(objects), "shop", &named.iter().copied().collect()).await {
            Ok(()) => false,
            Err(Error::Engine(_)) => true,
            Err(other) => panic!("{other}"),
        }
    }

    #[tokio::test]
    async fn a_revert_must_name_all_cairn_pvcs_that_a_pod_writes() {
        let both: [&str; 2] = ["data-db-0", "wal-db-0"];
        let templates: [Value; 2] = ["data", "wal"].map(|name| json!({"metadata": {"name": name}}));
        let deployment = json!({"template": {"spec": pod_spec(both, false)}});
        let set = json!({"replicas": 0, "volumeClaimTemplates": templates});
        for writer in [
            object("v1", "Pod", &pod_spec(both, false)),
            object("apps/v1", "Deployment", &deployment),
            object("apps/v1", "StatefulSet", &set),
        ] {
            assert!(is_refused(vec![writer.clone()], None, &both[..1]).await, "{writer}");
            assert!(!is_refused(vec![writer.clone()], None, &both).await, "{writer}");
        }
        for spec in [pod_spec(both, true), pod_spec(["data-db-0", "foreign"], false)] {
            assert!(
                !is_refused(vec![object("v1", "Pod", &spec)], None, &both[..1]).await,
                "{spec}"
            );
        }
    }

    #[tokio::test]
    async fn pvcs_without_a_pod_belong_together_if_one_custom_resource_owns_them() {
        for (owner, expected) in [
            (Some("postgresql.cnpg.io/v1"), true),
            (Some("apps/v1"), false),
            (None, false),
        ] {
            let refused = is_refused(Vec::new(), owner, &["data-db-0"]).await;
            assert_eq!(refused, expected, "{owner:?}");
        }
    }

    fn owned(mut object: Value, kind: &str, uid: &str) -> Value {
        object["metadata"]["ownerReferences"] = json!([{"apiVersion": "x/v1", "kind": kind, "name": "db", "uid": uid}]);
        object
    }

    fn finished(mut pod: Value, phase: &str) -> Value {
        pod["status"] = json!({"phase": phase});
        pod
    }

    #[tokio::test]
    async fn a_writer_counts_while_none_of_its_pods_runs() {
        let spec: Value = pod_spec(["data-db-0", "wal-db-0"], false);
        let template = json!({"template": {"spec": spec}});
        let cron_job = json!({"jobTemplate": {"spec": template}});
        let replica_set = object("apps/v1", "ReplicaSet", &template);
        for (writer, expected) in [
            (finished(object("v1", "Pod", &spec), "Succeeded"), true),
            (finished(object("v1", "Pod", &spec), "Failed"), true),
            (object("batch/v1", "Job", &template), true),
            (object("batch/v1", "CronJob", &cron_job), true),
            (replica_set.clone(), true),
            (owned(replica_set, "Deployment", "2"), false),
        ] {
            let refused = is_refused(vec![writer.clone()], None, &["data-db-0"]).await;
            assert_eq!(refused, expected, "{writer}");
        }
    }

    #[tokio::test]
    async fn only_the_owners_server_separates_its_pvcs() {
        let spec: Value = pod_spec(["data-db-0", "foreign"], false);
        let template = json!({"template": {"spec": spec}});
        let own = |object: Value| owned(object, "Owner", "1");
        for (writer, expected) in [
            (object("apps/v1", "Deployment", &template), true),
            (own(object("batch/v1", "Job", &template)), true),
            (own(finished(object("v1", "Pod", &spec), "Succeeded")), true),
            (own(object("apps/v1", "Deployment", &template)), false),
            (own(object("v1", "Pod", &spec)), false),
        ] {
            let owner: Option<&str> = Some("postgresql.cnpg.io/v1");
            let refused = is_refused(vec![writer.clone()], owner, &["data-db-0"]).await;
            assert_eq!(refused, expected, "{writer}");
        }
    }
}
