//! A StatefulSet or Deployment: its revisions, its PVCs and its pods.

use std::collections::BTreeSet;

use serde_json::Value;

use crate::error::{CliError, Kind};
use crate::kubernetes::kubectl::{DRIVER, Kubectl, is_ready, items, name, text};

pub(super) struct Workload {
    pub(super) kubectl: Kubectl,
    pub(super) object: Value,
}

pub(super) struct Revision {
    number: u64,
    /// What its pods are labelled with.
    pub(super) name: String,
    pub(super) template: Value,
}

pub(super) fn images(template: &Value) -> Vec<String> {
    let containers = ["initContainers", "containers"]
        .into_iter()
        .flat_map(|kind| items(&template["spec"][kind]));
    containers
        .map(|container| text(&container["image"]).to_owned())
        .collect()
}

/// Of a pod or a template.
fn written_claims(pod: &Value) -> impl Iterator<Item = &str> {
    let sources = items(&pod["spec"]["volumes"])
        .iter()
        .map(|volume| &volume["persistentVolumeClaim"]);
    sources
        .filter(|source| source["readOnly"] != true)
        .filter_map(|source| source["claimName"].as_str())
}

impl Workload {
    pub(super) fn find(kubectl: Kubectl, words: &str) -> Result<Self, CliError> {
        let object: Value = if words.contains('/') {
            kubectl.get(&[words])?
        } else {
            Value::Null
        };
        if object["apiVersion"] != "apps/v1" || !["StatefulSet", "Deployment"].contains(&text(&object["kind"])) {
            return Err(CliError::new(
                Kind::NotFound,
                format!("there is no StatefulSet or Deployment '{words}'"),
                "write statefulset/NAME or deployment/NAME, and -n NAMESPACE",
            ));
        }
        Ok(Self { kubectl, object })
    }

    pub(super) fn title(&self) -> String {
        format!("{}/{}", text(&self.object["kind"]).to_lowercase(), name(&self.object))
    }

    /// Refuses a workload that cannot be stopped and started safely.
    pub(super) fn check(&self) -> Result<(), CliError> {
        let spec: &Value = &self.object["spec"];
        let obstacles: [(bool, &str, &str); 4] = [
            (
                spec["persistentVolumeClaimRetentionPolicy"]["whenScaled"] == "Delete",
                "deletes its PVCs when it is scaled down",
                "set persistentVolumeClaimRetentionPolicy.whenScaled to Retain",
            ),
            (
                items(&self.object["metadata"]["ownerReferences"])
                    .iter()
                    .any(|owner| owner["controller"] == true),
                "is managed by a controller, which would start it again",
                "stop it through that controller, and create a VolumeRevert for each PVC",
            ),
            (spec["paused"] == true, "is paused", "kubectl rollout resume"),
            (
                self.object["status"]["observedGeneration"] != self.object["metadata"]["generation"],
                "has just been changed",
                "repeat the command",
            ),
        ];
        obstacles
            .into_iter()
            .find(|(is_so, ..)| *is_so)
            .map_or(Ok(()), |(_, what, remedy)| {
                Err(CliError::new(Kind::Refused, format!("{} {what}", self.title()), remedy))
            })
    }

    /// The newest last.
    pub(super) fn revisions(&self) -> Result<Vec<Revision>, CliError> {
        let is_stateful: bool = self.object["kind"] == "StatefulSet";
        let all: Vec<Value> = self.kubectl.list(&[if is_stateful {
            "controllerrevisions"
        } else {
            "replicasets"
        }])?;
        let read = |own: &Value| -> Option<Revision> {
            let mut template: Value = own.get("data").unwrap_or(own)["spec"]["template"].clone();
            template.as_object_mut()?.remove("$patch");
            let hash: Option<Value> = template["metadata"]["labels"]
                .as_object_mut()?
                .remove("pod-template-hash");
            let annotated = || {
                text(&own["metadata"]["annotations"]["deployment.kubernetes.io/revision"])
                    .parse()
                    .ok()
            };
            Some(Revision {
                number: own["revision"].as_u64().or_else(annotated)?,
                name: hash.as_ref().map_or_else(|| name(own), text).to_owned(),
                template,
            })
        };
        let mut revisions: Vec<Revision> = all.iter().filter(|own| self.owns(own)).filter_map(read).collect();
        revisions.sort_by_key(|own| own.number);
        Ok(revisions)
    }

    /// The PVCs that its pods write, also those of pods that it was scaled down from.
    pub(super) fn claims(&self) -> Result<Vec<Value>, CliError> {
        let named: BTreeSet<&str> = written_claims(&self.object["spec"]["template"]).collect();
        let is_of = |claim: &str, template: &Value| {
            claim
                .strip_prefix(&format!("{}-{}-", name(template), name(&self.object)))
                .is_some_and(|ordinal| ordinal.parse::<u32>().is_ok())
        };
        let mut claims: Vec<Value> = self.kubectl.list(&["pvc"])?;
        claims.retain(|claim| {
            claim["status"]["phase"] == "Bound"
                && (named.contains(name(claim))
                    || items(&self.object["spec"]["volumeClaimTemplates"])
                        .iter()
                        .any(|template| is_of(name(claim), template)))
        });
        Ok(claims)
    }

    pub(super) fn generation(&self) -> u64 {
        self.object["metadata"]["generation"].as_u64().unwrap_or(0)
    }

    /// `None` if it is another driver's.
    pub(super) fn volume_of(&self, claim: &Value) -> Result<Option<String>, CliError> {
        let source: Value = self.kubectl.get(&["pv", text(&claim["spec"]["volumeName"])])?["spec"]["csi"].take();
        Ok((source["driver"] == DRIVER).then(|| text(&source["volumeHandle"]).to_owned()))
    }

    fn pods_of(&self, claims: &[&str]) -> Result<Vec<Value>, CliError> {
        let mut pods: Vec<Value> = self.kubectl.list(&["pods"])?;
        pods.retain(|pod| {
            items(&pod["spec"]["volumes"])
                .iter()
                .any(|volume| claims.contains(&text(&volume["persistentVolumeClaim"]["claimName"])))
        });
        Ok(pods)
    }

    /// Whether a container of that revision has run with the PVC.
    pub(super) fn has_started(&self, claim: &str, revision: &str) -> Result<bool, CliError> {
        Ok(self.pods_of(&[claim])?.iter().any(|pod| {
            ["controller-revision-hash", "pod-template-hash"]
                .iter()
                .any(|label| pod["metadata"]["labels"][label] == revision)
                && ["initContainerStatuses", "containerStatuses"]
                    .iter()
                    .flat_map(|kind| items(&pod["status"][kind]))
                    .any(|container| container["containerID"].is_string())
        }))
    }

    /// Fails with the name of a pod that still has one of these PVCs. A StatefulSet does not scale down past a pod that is not ready, so
    /// such pods are deleted here.
    pub(super) fn is_stopped(&self, claims: &[&str]) -> Result<bool, CliError> {
        let mut pods: Vec<Value> = self.pods_of(claims)?;
        pods.retain(|pod| !["Succeeded", "Failed"].contains(&text(&pod["status"]["phase"])));
        for pod in pods
            .iter()
            .filter(|pod| self.owns(pod) && !is_ready(pod) && pod["metadata"]["deletionTimestamp"].is_null())
        {
            self.kubectl.delete("pod", name(pod))?;
        }
        pods.first().map_or(Ok(true), |pod| {
            Err(CliError::failed(format!("pod {} is still there", name(pod)), ""))
        })
    }

    fn owns(&self, object: &Value) -> bool {
        items(&object["metadata"]["ownerReferences"])
            .iter()
            .any(|owner| owner["uid"] == self.object["metadata"]["uid"])
    }
}
