//! `VolumeUndelete`: binds the volumes of deleted PVCs to PVCs of the same names.
//!
//! Every volume first gets a retained PersistentVolume that is reserved for its PVC's name. Only then are PVCs and pods deleted or
//! created. So it does not matter whether the operator, a StatefulSet or a deployment tool creates the PVC: it binds to that volume.

mod choice;
mod marks;
mod plan;
mod rebind;
mod resource_quota;
mod scene;

use cairn_client::Kind;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Condition;
use kube::ResourceExt as _;
use serde_json::Value;

use self::scene::{Scene, namespaces};
use super::request::{Pass, Request, Step, misplaced, refusal};
use crate::context::{Context, Error};
use crate::crds::{DeletedVolume, Phase, Progress, VolumeUndelete, VolumeUndeleteStatus};
use crate::objects::{is_terminating, uid};

/// Whether the request is in Cairn's namespace, and so is trusted: whoever can write there controls every volume
/// anyway.
fn is_administrators(object: &VolumeUndelete, context: &Context) -> bool {
    object.metadata.namespace.as_ref() == Some(&context.args.namespace)
}

impl Request for VolumeUndelete {
    fn parts(status: &mut Self::Status) -> (&mut Option<Progress>, &mut Vec<Condition>) {
        (&mut status.progress, &mut status.conditions)
    }

    fn reason(phase: Phase) -> &'static str {
        match phase {
            Phase::Planning | Phase::Planned => "Waiting",
            Phase::Succeeded => "Undeleted",
            Phase::Failed => "UndeleteFailed",
            _ => "Undeleting",
        }
    }

    fn target(&self, context: &Context) -> String {
        let named: Option<String> = self
            .spec
            .from
            .claim_namespace
            .clone()
            .filter(|_| is_administrators(self, context));
        named.or_else(|| self.namespace()).unwrap_or_default()
    }

    async fn step(&self, pass: &Pass<'_>, status: &mut Self::Status) -> Result<Step, Error> {
        let is_trusted: bool = is_administrators(self, pass.context);
        let displaces: bool = status.volumes.iter().any(|own| own.displaces.is_some());
        if matches!(pass.phase, Phase::Undeleting | Phase::Binding) {
            let namespace: Value = namespaces(pass).get(&pass.namespace).await?;
            if is_terminating(&namespace) || (is_trusted && uid(&namespace) != status.owner_uid) {
                return Err(refusal(
                    Kind::Conflict,
                    "the namespace was deleted meanwhile",
                    "repeat the command",
                ));
            }
        }
        let (waiting, next): (Option<String>, Phase) = match pass.phase {
            Phase::Planned if self.spec.dry_run => return Ok(Step::Wait("this is a dry run".to_owned())),
            Phase::Planned if displaces && !self.spec.confirmed => {
                return Ok(Step::Wait(
                    "set spec.confirmed to delete the PVCs and pods of the plan".to_owned(),
                ));
            }
            Phase::Planning | Phase::Planned => return prepare(self, pass, status).await,
            Phase::Undeleting => {
                rebind::reserve(
                    pass,
                    &Scene::read(pass, &self.spec.from, is_trusted).await?,
                    &status.volumes,
                )
                .await?;
                (None, Phase::Binding)
            }
            Phase::Binding => (rebind::bind(pass, &status.volumes).await?, Phase::Starting),
            Phase::Starting => (
                rebind::finish(pass, &status.volumes).await.map(|()| None)?,
                Phase::Succeeded,
            ),
            Phase::TakingBack => (
                rebind::finish(pass, &status.volumes).await.map(|()| None)?,
                Phase::Failed,
            ),
            Phase::Restarting => (None, Phase::Failed),
            other => return Err(misplaced(other)),
        };
        Ok(waiting.map_or(Step::Next(next), Step::Wait))
    }
}

/// Plans the undeletion. It is planned again before it is executed, and must then displace no further PVCs.
async fn prepare(object: &VolumeUndelete, pass: &Pass<'_>, status: &mut VolumeUndeleteStatus) -> Result<Step, Error> {
    let is_trusted: bool = is_administrators(object, pass.context);
    let is_elsewhere: bool = object
        .spec
        .from
        .claim_namespace
        .as_ref()
        .is_some_and(|named| *named != pass.namespace);
    if !is_trusted && (is_elsewhere || object.spec.from.adopt) {
        let what: &str = "only a request in Cairn's namespace may undelete the PVCs of another or an earlier namespace";
        return Err(refusal(Kind::Refused, what, "ask an administrator of the cluster"));
    }
    if !object.spec.dry_run {
        plan::retain_terminating(pass, &object.spec.from).await?;
    }
    let scene: Scene = Scene::read(pass, &object.spec.from, is_trusted).await?;
    if let Some(why) = scene.unsettled(&object.spec.from) {
        if !object.spec.dry_run {
            scene.intercept(pass, &object.spec.from, is_trusted).await;
        }
        return Ok(Step::Wait(why));
    }
    if pass.phase == Phase::Planning {
        return plan::make(pass, &scene, &object.spec, status)
            .await
            .map(|()| Step::Next(Phase::Planned));
    }
    let mut now = VolumeUndeleteStatus::default();
    plan::make(pass, &scene, &object.spec, &mut now).await?;
    let was_shown = |own: &DeletedVolume| {
        status
            .volumes
            .iter()
            .any(|shown| shown.id == own.id && (own.displaces.is_none() || own.displaces == shown.displaces))
    };
    if now.volumes.len() != status.volumes.len() || !now.volumes.iter().all(was_shown) {
        return Err(refusal(
            Kind::Conflict,
            "the PVCs or the bin have changed since the plan was made",
            "repeat the command",
        ));
    }
    if scene.namespace.is_null() {
        namespaces(pass)
            .create(choice::namespace_object(&now.volumes, &pass.namespace, &pass.uid))
            .await?;
        pass.changed("created", "the namespace");
        return Ok(Step::Wait("the namespace is created".to_owned()));
    }
    uid(&scene.namespace).clone_into(&mut status.owner_uid);
    Ok(Step::Next(Phase::Undeleting))
}
