//! Takes a group snapshot in the engines, and imports each member as a VolumeSnapshot.
//!
//! The snapshotter takes each VolumeSnapshot at its own instant, and many clusters lack the API for groups. An import has its class's
//! deletion policy, so Kubernetes looks after it from the moment that it is bound. Until then the snapshots' name, which has the
//! schedule and the time of the attempt, lets the next attempt delete what a failed one has left.

use anyhow::{Context as _, Result, bail, ensure};
use cairn_api::claims::SCHEDULE_PREFIX;
use cairn_api::control::{Actor, CreateSnapshotsTogetherRequest, Freeze, Snapshot};
use cairn_api::labels::DRIVER;
use cairn_client::Engines;
use k8s_openapi::api::core::v1::PersistentVolumeSpec;
use k8s_openapi::jiff::Timestamp;
use kube::ResourceExt as _;
use kube::api::{Api, DeleteParams, DynamicObject, PostParams};
use serde_json::{Value, json};

use super::claims::{self, Claim, HOOKS, INSTANT, LABEL};
use crate::binding::{self, SNAPSHOT_GROUP, SOURCE_CLAIM};
use crate::context::Context;
use crate::crds::SnapshotSchedule;
use crate::hash::hash;
use crate::objects::text;
use crate::{health, snapshots};

struct Member<'a> {
    claim: &'a Claim,
    volume: String,
    volume_mode: Option<String>,
}

/// One attempt to take a group snapshot and import its members.
pub(super) struct Together<'a> {
    context: &'a Context,
    schedule: &'a SnapshotSchedule,
    engines: Engines,
    members: Vec<Member<'a>>,
    deletion_policy: Value,
    freeze: Freeze,
    /// The name of the snapshots in the engines.
    name: String,
}

/// The filesystem freeze mode that a VolumeSnapshotClass asks for. `None` if its snapshots are backups.
fn freeze_of(class: &Value) -> Result<Option<Freeze>> {
    ensure!(class["driver"] == DRIVER, "it is not Cairn's");
    let parameters: &Value = &class["parameters"];
    if !parameters["target"].is_null() {
        return Ok(None);
    }
    let mut freeze: Freeze = Freeze::Unspecified;
    for (key, value) in parameters.as_object().into_iter().flatten() {
        freeze = match (key.as_str(), text(value)) {
            ("freeze", "preferred") => Freeze::Unspecified,
            ("freeze", "required") => Freeze::Required,
            ("freeze", "never") => Freeze::Never,
            _ if key.starts_with("csi.storage.k8s.io/") => freeze,
            (key, value) => bail!("it has the parameter {key}: '{value}'"),
        };
    }
    Ok(Some(freeze))
}

fn prefix(schedule: &SnapshotSchedule) -> String {
    format!("{SCHEDULE_PREFIX}{}-", hash(&schedule.uid().unwrap_or_default()))
}

fn content_name(snapshot: &str, volume: &str) -> String {
    format!("{snapshot}-{}", hash(volume))
}

/// The value of the label [`INSTANT`]. The snapshot's name is not enough, because groups taken in the same second share
/// it.
fn instant(snapshot: &str, members: &[Member<'_>]) -> String {
    content_name(snapshot, &members[0].volume)
}

impl<'a> Together<'a> {
    /// Prepares an attempt. `None` for a single PVC whose class makes backups, which is left to the snapshotter.
    pub(super) async fn new(
        context: &'a Context,
        schedule: &'a SnapshotSchedule,
        group: &[&'a Claim],
    ) -> Result<Option<Self>> {
        let class_name: &str = &schedule.spec.snapshot_class;
        let class: Option<DynamicObject> =
            binding::get(&binding::snapshot_classes(&context.client), class_name).await?;
        let class: Value = class
            .with_context(|| format!("there is no VolumeSnapshotClass {class_name}"))?
            .data;
        let freeze: Option<Freeze> =
            freeze_of(&class).with_context(|| format!("the VolumeSnapshotClass {class_name} is invalid"))?;
        let Some(freeze) = freeze else {
            ensure!(
                group.len() == 1,
                "PVCs {} and {} need one instant, which a VolumeSnapshotClass with a target cannot give them: use a BackupSchedule",
                group[0].name,
                group[1].name
            );
            return Ok(None);
        };
        let (namespace, mut members): (String, Vec<Member<'_>>) =
            (schedule.namespace().unwrap_or_default(), Vec::new());
        for claim in group {
            let bound: Option<PersistentVolumeSpec> =
                binding::volume_of_claim(&context.client, &namespace, &claim.name).await?;
            let bound: PersistentVolumeSpec = bound.with_context(|| format!("PVC {} is not bound", claim.name))?;
            members.push(Member {
                claim,
                volume: bound.csi.unwrap_or_default().volume_handle,
                volume_mode: bound.volume_mode,
            });
        }
        Ok(Some(Self {
            context,
            schedule,
            engines: health::engines(context).await?,
            members,
            deletion_policy: class["deletionPolicy"].clone(),
            freeze,
            name: format!("{}{}", prefix(schedule), Timestamp::now().as_second()),
        }))
    }

    fn snapshots(&self) -> Api<DynamicObject> {
        binding::snapshots(&self.context.client, &self.schedule.namespace().unwrap_or_default())
    }

    pub(super) async fn cut(&self, actor: Actor) -> Result<()> {
        let request = CreateSnapshotsTogetherRequest {
            volumes: self.members.iter().map(|member| member.volume.clone()).collect(),
            name: self.name.clone(),
            freeze: self.freeze.into(),
            actor: actor.into(),
            ..Default::default()
        };
        let (engines, first): (Engines, &str) = (self.engines.renewed(), &self.members[0].claim.name);
        let taken: Vec<Snapshot> = engines
            .call(
                &format!("no snapshot of PVC {first} and its group"),
                async move |client| client.create_snapshots_together(request.clone()).await,
            )
            .await?
            .into_inner()
            .snapshots;
        ensure!(
            self.freeze != Freeze::Required || taken.iter().all(|own| own.frozen),
            "the group of PVC {first} did not stay frozen for its snapshot, which the class requires"
        );
        Ok(())
    }

    /// Creates the VolumeSnapshots for the time `due`.
    pub(super) async fn import(&self, due: Timestamp) -> Result<()> {
        let (version, schedule): (String, String) = (format!("{SNAPSHOT_GROUP}/v1"), self.schedule.name_any());
        let class: &str = &self.schedule.spec.snapshot_class;
        for Member {
            claim,
            volume,
            volume_mode,
        } in &self.members
        {
            let (name, content_name): (String, String) =
                (self.free_name(claim, due).await?, content_name(&self.name, volume));
            let content = json!({
                "apiVersion": version, "kind": "VolumeSnapshotContent",
                "metadata": {"name": content_name, "annotations": {SOURCE_CLAIM: claim.name}},
                "spec": {
                    "driver": DRIVER, "source": {"snapshotHandle": format!("{volume}@{}", self.name)},
                    "sourceVolumeMode": volume_mode, "deletionPolicy": self.deletion_policy, "volumeSnapshotClassName": class,
                    "volumeSnapshotRef": {"name": name, "namespace": self.schedule.namespace()},
                },
            });
            let snapshot = json!({
                "apiVersion": version, "kind": "VolumeSnapshot",
                "metadata": {
                    "name": name, "labels": {LABEL: schedule, INSTANT: instant(&self.name, &self.members)},
                    "annotations": {SOURCE_CLAIM: claim.name, HOOKS: "succeeded"},
                },
                "spec": {"volumeSnapshotClassName": class, "source": {"volumeSnapshotContentName": content_name}},
            });
            for (api, object) in [
                (binding::contents(&self.context.client), content),
                (self.snapshots(), snapshot),
            ] {
                api.create(&PostParams::default(), &serde_json::from_value(object)?)
                    .await?;
            }
        }
        Ok(())
    }

    async fn free_name(&self, claim: &Claim, due: Timestamp) -> Result<String> {
        for name in claims::names(claim, &self.schedule.name_any(), due) {
            if self.snapshots().get_opt(&name).await?.is_none() {
                return Ok(name);
            }
        }
        bail!("both names for the snapshot of PVC {} are taken by others", claim.name)
    }

    /// Deletes the snapshots that attempts from `since` on have left without a VolumeSnapshot. An older snapshot
    /// without a content was retained on purpose.
    pub(super) async fn clean(&self, since: Timestamp) -> Result<()> {
        let (prefix, contents): (String, Api<DynamicObject>) =
            (prefix(self.schedule), binding::contents(&self.context.client));
        let is_recent = |own: &Snapshot| {
            let attempt: Option<i64> = own.name.strip_prefix(&prefix).and_then(|time| time.parse().ok());
            attempt >= Some(since.as_second())
        };
        for member in &self.members {
            let all: Vec<Snapshot> = snapshots::list(&self.engines, &member.volume).await?;
            for Snapshot { volume, name, .. } in all.into_iter().filter(is_recent) {
                if let Some(content) = contents.get_opt(&content_name(&name, &volume)).await? {
                    let bound: &Value = &content.data["spec"]["volumeSnapshotRef"];
                    if bound["uid"].is_string() || self.snapshots().get_opt(text(&bound["name"])).await?.is_some() {
                        continue;
                    }
                    contents.delete(&content.name_any(), &DeleteParams::default()).await?;
                }
                snapshots::delete(&self.engines, volume, name, true).await?;
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn groups_of_the_same_second_have_different_instants_that_fit_a_label() {
        let claim = Claim {
            name: String::new(),
            uid: String::new(),
            since: Timestamp::UNIX_EPOCH,
        };
        let name = format!("{SCHEDULE_PREFIX}{}-1800000000", hash("uid"));
        let [one, other] = ["a", "b"].map(|volume| {
            let member = Member {
                claim: &claim,
                volume: volume.to_owned(),
                volume_mode: None,
            };
            instant(&name, &[member])
        });
        assert!(one != other && one.len() <= 63, "{one}");
    }

    #[test]
    fn no_parameter_of_a_class_is_ignored() {
        let read = |parameters: Value| freeze_of(&json!({"driver": DRIVER, "parameters": parameters})).ok();
        assert_eq!(read(Value::Null), Some(Some(Freeze::Unspecified)));
        assert_eq!(read(json!({"freeze": "required"})), Some(Some(Freeze::Required)));
        assert_eq!(read(json!({"target": "vault"})), Some(None));
        assert_eq!(read(json!({"frieze": "never"})), None);
        assert!(freeze_of(&json!({"driver": "another"})).is_err());
    }
}
