//! A StatefulSet or Deployment, with its revisions, its PVCs and their pods.

use cairn_client::Kind;
use serde_json::{Value, json};

use super::revisions::{self, Revision};
use crate::context::Error;
use crate::crds::{WorkloadKind, WorkloadRollbackSpec};
use crate::field_managers;
use crate::objects::{Objects, has_ended, is_terminating, items, name, uid, uses};
use crate::undo::request::{Pass, refusal};
use crate::undo::writers::writes;
use crate::volume::rollout::REVISION_LABELS;

pub(super) struct Workload {
    objects: Objects,
    pub(super) object: Value,
    pub(super) title: String,
    /// The workload's revisions, with the current one last.
    pub(super) revisions: Vec<Revision>,
    /// The PVCs that the workload's pods write after the rollback, including those of pods that were scaled away.
    pub(super) claims: Vec<Value>,
    /// The namespace's other bound PVCs.
    other_claims: Vec<Value>,
    /// The workload's own pods, and all others that use one of its PVCs.
    pub(super) pods: Vec<Value>,
}

fn is_owned_by(object: &Value, owner: &str) -> bool {
    items(&object["metadata"]["ownerReferences"])
        .iter()
        .any(|own| own["uid"] == owner)
}

fn is_of(pod: &Value, revision: &str) -> bool {
    REVISION_LABELS
        .iter()
        .any(|label| pod["metadata"]["labels"][label] == revision)
}

impl Workload {
    pub(super) async fn find(pass: &Pass<'_>, spec: &WorkloadRollbackSpec) -> Result<Self, Error> {
        let kinds: [&str; 2] = match spec.kind {
            WorkloadKind::StatefulSet => ["StatefulSet", "ControllerRevision"],
            WorkloadKind::Deployment => ["Deployment", "ReplicaSet"],
        };
        let [objects, history]: [Objects; 2] =
            kinds.map(|kind| Objects::new(pass.client, "apps", kind, Some(&pass.namespace)));
        let (object, title): (Value, String) = (
            objects.get(&spec.name).await?,
            format!("{}/{}", kinds[0].to_lowercase(), spec.name),
        );
        if object.is_null() {
            return Err(refusal(Kind::NotFound, format!("there is no {title}"), ""));
        }
        let all: Vec<Value> = history.list().await?;
        let mut revisions: Vec<Revision> = all
            .iter()
            .filter(|own| is_owned_by(own, uid(&object)))
            .filter_map(Revision::read)
            .collect();
        revisions.sort_by_key(|own| own.number);
        let mut bound: Vec<Value> = Objects::claims(pass.client, &pass.namespace).list().await?;
        bound.retain(|claim| claim["status"]["phase"] == "Bound");
        let template: &Value =
            revisions::wanted(&revisions, spec).map_or(&object["spec"]["template"], |own| &own.template);
        let (claims, other_claims): (Vec<Value>, Vec<Value>) = bound
            .into_iter()
            .partition(|claim| writes(&object, template, name(claim)));
        let workload = Self {
            objects,
            object,
            title,
            revisions,
            claims,
            other_claims,
            pods: Vec::new(),
        };
        let mut pods: Vec<Value> = Objects::pods(pass.client, &pass.namespace).list().await?;
        pods.retain(|pod| {
            !has_ended(pod) && (workload.owns(pod) || workload.claims.iter().any(|claim| uses(pod, name(claim))))
        });
        Ok(Self { pods, ..workload })
    }

    fn bound_claims(&self) -> impl Iterator<Item = &Value> {
        self.claims.iter().chain(&self.other_claims)
    }

    /// The first of these names that no bound PVC has.
    pub(super) fn missing<'a>(&self, mut names: impl Iterator<Item = &'a str>) -> Option<&'a str> {
        names.find(|wanted| self.bound_claims().all(|claim| name(claim) != *wanted))
    }

    /// A pod that the rollout has not reached. After a scale to zero, Kubernetes considers the rollout complete, even
    /// with a partition.
    pub(super) fn unreached(&self) -> Option<&str> {
        let current: &Revision = self.revisions.last()?;
        let earlier = self.revisions.iter().filter(|own| !own.is_like(current));
        let is_earlier =
            |pod: &&Value| self.owns(pod) && !is_terminating(pod) && earlier.clone().any(|own| is_of(pod, &own.name));
        self.pods.iter().find(is_earlier).map(name)
    }

    /// Refuses a workload that cannot be stopped and started safely.
    pub(super) fn check(&self) -> Result<(), Error> {
        let (spec, metadata): (&Value, &Value) = (&self.object["spec"], &self.object["metadata"]);
        let obstacles: [(bool, &str, &str); 5] = [
            (
                spec["persistentVolumeClaimRetentionPolicy"]["whenScaled"] == "Delete",
                "deletes its PVCs when it is scaled down",
                "set persistentVolumeClaimRetentionPolicy.whenScaled to Retain",
            ),
            (
                items(&metadata["ownerReferences"])
                    .iter()
                    .any(|owner| owner["controller"] == true),
                "is managed by a controller, which would start it again",
                "stop it through that controller, and create a VolumeRevert for its PVCs",
            ),
            (spec["paused"] == true, "is paused", "kubectl rollout resume"),
            (
                self.bound_claims().any(|claim| {
                    is_terminating(claim)
                        && (self.claims.contains(claim) || self.pods.iter().any(|pod| uses(pod, name(claim))))
                }),
                "has a deleted PVC, which goes when its pod stops",
                "kubectl cairn undelete",
            ),
            // This is for stored objects: the plugin of builds before 0.1.0 has left this annotation.
            (
                spec["replicas"] == 0 && metadata["annotations"]["cairn.storage/undo"].is_string(),
                "has an unfinished rollback by the plugin of an earlier release",
                "finish it with that plugin, or check its data and remove the annotation cairn.storage/undo",
            ),
        ];
        let first = obstacles.into_iter().find(|(is_so, ..)| *is_so);
        first.map_or(Ok(()), |(_, what, remedy)| {
            Err(refusal(Kind::Refused, format!("{} {what}", self.title), remedy))
        })
    }

    /// A message if Kubernetes has not yet observed the workload's last change, so that its revisions and pods may be
    /// stale.
    pub(super) fn unobserved(&self) -> Option<String> {
        (self.object["status"]["observedGeneration"] != self.object["metadata"]["generation"])
            .then(|| format!("Kubernetes has not acted on the last change of {}", self.title))
    }

    pub(super) fn owns(&self, pod: &Value) -> bool {
        is_owned_by(pod, uid(&self.object)) || self.revisions.iter().any(|own| is_owned_by(pod, &own.uid))
    }

    /// Whether a container of that revision has run with the PVC.
    pub(super) fn has_started(&self, claim: &str, revision: &str) -> bool {
        self.pods.iter().any(|pod| {
            let mut containers = ["initContainerStatuses", "containerStatuses"]
                .iter()
                .flat_map(|kind| items(&pod["status"][kind]));
            uses(pod, claim) && is_of(pod, revision) && containers.any(|container| container["containerID"].is_string())
        })
    }

    /// Sets the pod template and scales the workload to zero. Returns whether the stored template changes.
    pub(super) async fn set_template(&self, template: &Value, is_dry_run: bool) -> Result<bool, Error> {
        let mut next: Value = self.object.clone();
        (next["spec"]["template"], next["spec"]["replicas"]) = (template.clone(), json!(0));
        let objects: Objects = if is_dry_run {
            self.objects.dry_run()
        } else {
            self.objects.clone()
        };
        Ok(objects.replace(&next).await?["spec"]["template"] != self.object["spec"]["template"])
    }

    /// Scales the workload to zero, and returns what that waits for. A StatefulSet does not scale down past a pod that
    /// is not ready, so such pods are deleted here.
    pub(super) async fn stop(&self, pass: &Pass<'_>) -> Result<Option<String>, Error> {
        if self.object["spec"]["replicas"] != 0 {
            self.objects
                .patch(&self.object, json!({"spec": {"replicas": 0}}))
                .await?;
            pass.changed("scaled", "down");
            return Ok(Some(format!("{} is scaled to zero", self.title)));
        }
        let is_ready = |pod: &Value| {
            items(&pod["status"]["conditions"])
                .iter()
                .any(|own| own["type"] == "Ready" && own["status"] == "True")
        };
        for pod in &self.pods {
            if self.owns(pod) && !is_ready(pod) && !is_terminating(pod) {
                Objects::pods(pass.client, &pass.namespace).delete(pod).await?;
            }
        }
        // Another workload's pod matters only while it runs, because it cannot attach a reserved volume.
        let left: Option<&Value> = self
            .pods
            .iter()
            .find(|pod| self.owns(pod) || pod["status"]["phase"] == "Running");
        Ok(self
            .unobserved()
            .or_else(|| left.map(|pod| format!("pod {} is still there", name(pod)))))
    }

    /// Scales the workload up and annotates it. A replica count that somebody else has set meanwhile stays.
    pub(super) async fn start(&self, pass: &Pass<'_>, replicas: u32, annotations: &Value) -> Result<(), Error> {
        let mut patch = json!({"metadata": {"annotations": annotations}});
        if self.object["spec"]["replicas"] == 0 {
            patch["spec"] = json!({"replicas": replicas});
        }
        self.objects.patch(&self.object, patch).await?;
        pass.changed("scaled", "up");
        field_managers::release(&self.objects, name(&self.object)).await
    }
}
