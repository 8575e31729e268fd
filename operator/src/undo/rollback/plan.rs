//! Plans what a rollback reverts, and finds everything that would refuse it.

use cairn_api::claims::deployment_tool;
use cairn_api::history::Point;
use cairn_api::ids::SnapshotId;
use cairn_backup::time_text;
use cairn_client::Kind;
use serde_json::{Value, json};

use super::history::{self, Doubt, Trail};
use super::revisions::{self, Revision, images};
use super::workload::Workload;
use crate::context::Error;
use crate::crds::{ClaimRevert, RevisionChoice, RollbackPlan, WorkloadRollbackSpec};
use crate::objects::name;
use crate::undo::consistency;
use crate::undo::request::{Pass, refusal};
use crate::undo::reverts::{Group, Member, snapshot_names};
use crate::undo::writers::{share_a_pod, volumes_of};
use crate::volume::rollout;

/// The workload annotation with the revision that the last rollback has undone. [`UNDONE_TO`] has the time that it went
/// back to.
const UNDONE: &str = "cairn.storage/undone";
const UNDONE_TO: &str = "cairn.storage/undone-to";
const CHOICES_MAX: usize = 20;

fn time_of(point: u64) -> String {
    time_text(Point::of(SnapshotId(point)).map_or(0, |own| own.unix_s))
}

/// A workload's PVCs, and the revisions that have used each.
struct Past<'a> {
    workload: &'a Workload,
    current: &'a Revision,
    members: Vec<Member>,
    trails: Vec<Trail>,
}

impl<'a> Past<'a> {
    async fn read(pass: &Pass<'_>, workload: &'a Workload) -> Result<Self, Error> {
        let later = |why: String| refusal(Kind::Unavailable, why, "");
        workload.unobserved().map_or(Ok(()), |why| Err(later(why)))?;
        let mut members: Vec<Member> = Vec::new();
        for claim in &workload.claims {
            let member: Member = match Member::find(pass, name(claim), "", "").await {
                Err(Error::Engine(failure)) if failure.kind == Kind::NotFound => {
                    return Err(refusal(
                        Kind::Precondition,
                        failure.what,
                        "create a VolumeRevert for the other PVCs",
                    ));
                }
                found => found?,
            };
            if !rollout::is_noted(&member.volume) {
                return Err(later(format!(
                    "the latest pod of PVC {} is not noted yet",
                    member.claim
                )));
            }
            members.push(member);
        }
        Ok(Self {
            workload,
            current: workload
                .revisions
                .last()
                .ok_or_else(|| later(format!("{} has no revision", workload.title)))?,
            trails: members.iter().map(|own| Trail::of(&own.volume)).collect(),
            members,
        })
    }

    /// The names of a revision and of its restarts. To undo a restart of the current revision, each counts alone.
    fn names_of(&self, revision: &Revision) -> Vec<&str> {
        let is_alone: bool = revision.name != self.current.name && revision.is_like(self.current);
        let all = self.workload.revisions.iter();
        all.filter(|own| own.name == revision.name || (!is_alone && own.is_like(revision)))
            .map(|own| own.name.as_str())
            .collect()
    }

    /// For each PVC, the recovery point at which it left the revision.
    fn points(&self, revision: &Revision) -> Result<Vec<Option<u64>>, Error> {
        let names: Vec<&str> = self.names_of(revision);
        let has_left =
            |claim: &str| revision.name != self.current.name && self.workload.has_started(claim, &self.current.name);
        let judge = |(member, found): (&Member, Result<Option<u64>, Doubt>)| {
            let why: String = match found {
                _ if !member.volume.recovery_points => "it has no recovery points".to_owned(),
                Ok(point) if point.is_some() || !has_left(&member.claim) => return Ok(point),
                Ok(_) | Err(Doubt::NeverLeft) => format!(
                    "no recovery point is known at which it left revision {}",
                    revision.number
                ),
                Err(Doubt::Job(point)) => format!("a Job used it in the hour before the rollout of {}", time_of(point)),
                Err(Doubt::Gap(point)) => format!("a pod of an unknown revision has used it since {}", time_of(point)),
            };
            let remedy = format!(
                "choose the data's time: --to-revision {} --to TIME. If the PVC is of a pod that was added since, scale down and delete it",
                revision.number
            );
            Err(refusal(
                Kind::Precondition,
                format!("PVC {} cannot be rolled back: {why}", member.claim),
                remedy,
            ))
        };
        self.members
            .iter()
            .zip(history::points(&self.trails, &names, &self.current.name))
            .map(judge)
            .collect()
    }

    fn left_at(&self, revision: &Revision) -> Option<u64> {
        self.points(revision).ok()?.into_iter().max()?
    }

    fn choices(&self) -> Vec<RevisionChoice> {
        let choice = |own: &Revision| {
            Some(RevisionChoice {
                number: own.number,
                name: own.name.clone(),
                images: images(&own.template),
                time: time_of(self.left_at(own)?),
            })
        };
        self.workload
            .revisions
            .iter()
            .rev()
            .take(CHOICES_MAX)
            .filter_map(choice)
            .collect()
    }

    /// The revision to roll back to. `None` if only the data is reverted.
    fn target(&self, spec: &WorkloadRollbackSpec, plan: &mut RollbackPlan) -> Result<Option<&'a Revision>, Error> {
        let Workload {
            revisions: all,
            title,
            object,
            ..
        } = self.workload;
        let (previous, returned): (Option<&Revision>, Option<&Revision>) =
            (revisions::previous(all), revisions::returned_to(all));
        let target: &Revision = match (spec.revision.as_str(), revisions::wanted(all, spec), previous) {
            ("", ..) if !spec.to.is_empty() => return Ok(None),
            ("", None, _) => {
                return Err(refusal(
                    Kind::Precondition,
                    format!("{title} has no previous revision"),
                    "--to TIME reverts only its data",
                ));
            }
            ("", Some(good), Some(bad)) if returned.is_some() && !spec.force => {
                let noted: &Value = &object["metadata"]["annotations"];
                let is_same_time = |time: &str| self.left_at(good).is_none_or(|point| time_of(point) == time);
                if noted[UNDONE] == bad.name && noted[UNDONE_TO].as_str().is_none_or(is_same_time) {
                    let what = format!("{title} is already rolled back from revision {}", bad.name);
                    return Err(refusal(
                        Kind::Refused,
                        what,
                        "choose a revision with --to-revision; --force deploys that one again",
                    ));
                }
                plan.warnings.push(format!(
                    "the pod template was rolled back already, so the data goes back to before revision {}",
                    bad.number
                ));
                good
            }
            (_, Some(wanted), _) => wanted,
            (word, None, _) => {
                return Err(refusal(
                    Kind::NotFound,
                    format!("{title} has no revision '{word}'"),
                    format!("kubectl rollout history {title}"),
                ));
            }
        };
        let undone: Option<&Revision> = previous.filter(|_| returned.is_some_and(|own| own.name == target.name));
        plan.undone.clone_from(&undone.unwrap_or(self.current).name);
        Ok(Some(target))
    }

    /// Sets the snapshot or time that each PVC is reverted to. It stays empty for a PVC that needs no revert.
    fn choose_moments(
        &mut self,
        spec: &WorkloadRollbackSpec,
        target: Option<&Revision>,
        plan: &mut RollbackPlan,
    ) -> Result<(), Error> {
        let Some(revision) = target.filter(|_| spec.to.is_empty()) else {
            // The undo snapshot of an earlier rollback exists only on the PVCs that this rollback has reverted.
            let took_part = |member: &Member| {
                member
                    .volume
                    .reverts
                    .iter()
                    .any(|own| snapshot_names(&own.uid)[0] == spec.to)
            };
            let is_undo: bool = self.members.iter().any(took_part);
            self.members
                .iter_mut()
                .filter(|own| !is_undo || took_part(own))
                .for_each(|own| {
                    own.to.clone_from(&spec.to);
                    own.allow_time();
                });
            return Ok(());
        };
        let points: Vec<Option<u64>> = self.points(revision)?;
        let undone = self.workload.revisions.iter().filter(|own| own.name == plan.undone);
        let undone: Vec<&str> = undone.flat_map(|own| self.names_of(own)).collect();
        // If the undone revision has not run since these points, they belong to an earlier rollout, which must not be
        // undone.
        let has_run: bool = self
            .trails
            .iter()
            .zip(&points)
            .any(|(trail, point)| point.is_some_and(|since| trail.has_run(&undone, since)));
        if has_run || !spec.revision.is_empty() {
            plan.warnings.extend(self.earlier_run(&plan.undone, &points));
            for (member, point) in self.members.iter_mut().zip(points) {
                member.to = point
                    .and_then(|id| Point::of(SnapshotId(id)))
                    .map(Point::name)
                    .unwrap_or_default();
            }
        }
        Ok(())
    }

    /// A warning if the revision that is undone had also run before the chosen recovery points.
    fn earlier_run(&self, undone: &str, points: &[Option<u64>]) -> Option<String> {
        let runs = self.trails.iter().zip(points).filter_map(|(trail, point)| {
            trail
                .changes
                .iter()
                .find(|own| own.to == undone && Some(own.point) < *point)
        });
        let time: String = time_of(runs.map(|own| own.point).max()?);
        Some(format!(
            "revision {undone} also ran from {time}. Unless that was undone, choose the revision with --to-revision, and add --to {time}"
        ))
    }
}

fn require_sole_user(workload: &Workload) -> Result<(), Error> {
    let others: Vec<&str> = workload
        .pods
        .iter()
        .filter(|pod| !workload.owns(pod))
        .map(name)
        .collect();
    if others.is_empty() {
        return Ok(());
    }
    let what = format!("other pods use the PVCs of {}: {}", workload.title, others.join(", "));
    Err(refusal(Kind::Conflict, what, "stop them first"))
}

/// Refuses what would start a pod without its PVC, or start the current revision on a PVC that it has not reached.
fn check_start(workload: &Workload, template: &Value, plan: &mut RollbackPlan) -> Result<(), Error> {
    let volumes = volumes_of(&workload.object, template);
    if let Some(claim) = workload.missing(volumes.filter_map(|own| own["persistentVolumeClaim"]["claimName"].as_str()))
    {
        let what = format!("{} would need PVC {claim}, which is gone or not bound", workload.title);
        return Err(refusal(Kind::Precondition, what, "kubectl cairn undelete"));
    }
    let Some(pod) = workload.unreached().filter(|_| plan.revision != plan.current) else {
        return Ok(());
    };
    let unreached = format!("the rollout has not reached pod {pod}");
    if plan.revision.is_empty() {
        let what = format!("{unreached}, which would start again with the new revision");
        return Err(refusal(
            Kind::Precondition,
            what,
            "choose the revision with --to-revision",
        ));
    }
    plan.is_mid_rollout = true;
    plan.warnings.push(format!(
        "{unreached}, so {} stays at zero replicas if the rollback fails or is aborted",
        workload.title
    ));
    Ok(())
}

fn warnings(workload: &Workload, plan: &RollbackPlan) -> impl Iterator<Item = String> + use<> {
    let has = |key: &str| {
        ["labels", "annotations"]
            .iter()
            .any(|map| workload.object["metadata"][map][key].is_string())
    };
    let tool: Option<&str> = deployment_tool(has).filter(|_| !["", &plan.current].contains(&plan.revision.as_str()));
    let is_periodic = |own: &&ClaimRevert| Point::named(&own.snapshot).is_some_and(|point| point.tag == 0);
    let is_torn: bool = plan.reverts.iter().filter(is_periodic).count() > 1;
    [
        tool.map(|tool| {
            format!(
                "{tool} applies {}: revert the change in its source first, or it deploys the undone revision again",
                workload.title
            )
        }),
        (plan.replicas == 0).then(|| format!("{} has no replicas: scale it up afterwards", workload.title)),
        is_torn.then(|| {
            "recovery points of several PVCs are not of one instant: a database on them needs a group snapshot"
                .to_owned()
        }),
    ]
    .into_iter()
    .flatten()
}

/// Plans a rollback. `choices` gets the revisions to choose from, even if the plan is refused.
pub(super) async fn make(
    pass: &Pass<'_>,
    workload: &Workload,
    spec: &WorkloadRollbackSpec,
    choices: &mut Vec<RevisionChoice>,
) -> Result<RollbackPlan, Error> {
    workload.check()?;
    let mut past: Past<'_> = Past::read(pass, workload).await?;
    *choices = past.choices();
    let present: &Value = &workload.object["spec"]["template"];
    let mut plan = RollbackPlan {
        current: past.current.name.clone(),
        images_before: images(present),
        replicas: serde_json::from_value(workload.object["spec"]["replicas"].clone())?,
        ..RollbackPlan::default()
    };
    let target: Option<&Revision> = past.target(spec, &mut plan)?;
    let template: &Value = target.map_or(present, |own| &own.template);
    (plan.revision, plan.images_after) = (target.map(|own| own.name.clone()).unwrap_or_default(), images(template));
    [plan.undo_snapshot, _] = snapshot_names(&pass.uid);
    check_start(workload, template, &mut plan)?;
    past.choose_moments(spec, target, &mut plan)?;
    let (staying, members): (Vec<Member>, Vec<Member>) = past.members.into_iter().partition(|own| own.to.is_empty());
    if members.is_empty() {
        let what = format!("no later revision of {} has started on any PVC", workload.title);
        return Err(refusal(Kind::Precondition, what, "`kubectl rollout undo` is enough"));
    }
    require_sole_user(workload)?;
    workload.set_template(template, true).await?;
    let group: Group<'_> = Group { pass, members };
    plan.reverts = group.plan(!spec.confirmed).await?;
    // Without `to`, each PVC returns to a pod's start, when the previous pod had stopped, which is crash-consistent.
    if !spec.to.is_empty() && !spec.allow_different_instants {
        let belong_together = |one: &str, other: &str| share_a_pod(&workload.object, one, other);
        let consent: &str = "add --allow-different-instants";
        consistency::require_one(&group, &plan.reverts, belong_together, consent).await?;
    }
    plan.reverts.extend(staying.into_iter().map(|own| ClaimRevert {
        claim: own.claim,
        volume: own.volume.name,
        ..ClaimRevert::default()
    }));
    plan.reverts.sort_by(|one, other| one.claim.cmp(&other.claim));
    plan.warnings.extend(warnings(workload, &plan));
    Ok(plan)
}

pub(super) fn is_same(one: &RollbackPlan, other: &RollbackPlan) -> bool {
    let [one, other] = [one, other].map(|plan| {
        (
            &plan.current,
            &plan.revision,
            Vec::from_iter(plan.reverts.iter().map(|own| (&own.volume, &own.snapshot))),
        )
    });
    one == other
}

/// Whether the PVCs that the plan leaves as they are still need no revert.
pub(super) async fn still_covers(
    pass: &Pass<'_>,
    workload: &Workload,
    plan: &RollbackPlan,
    is_by_rollout: bool,
) -> Result<bool, Error> {
    let is_reverted = |claim: &str| {
        plan.reverts
            .iter()
            .any(|own| own.claim == claim && !(is_by_rollout && own.snapshot.is_empty()))
    };
    if workload.claims.iter().map(name).all(is_reverted) {
        return Ok(true);
    }
    let past: Past<'_> = Past::read(pass, workload).await?;
    let Some(revision) = workload.revisions.iter().find(|own| own.name == plan.revision) else {
        return Ok(false);
    };
    let points = history::points(&past.trails, &past.names_of(revision), &past.current.name);
    Ok(past
        .members
        .iter()
        .zip(points)
        .all(|(own, point)| is_reverted(&own.claim) || point == Ok(None)))
}

/// The annotations that a completed rollback leaves on its workload, so that it is not repeated by accident.
pub(super) fn annotations(plan: &RollbackPlan) -> Value {
    match plan.undone.as_str() {
        "" => json!({}),
        undone => json!({UNDONE: undone, UNDONE_TO: plan.reverts.iter().map(|own| &own.time).max()}),
    }
}
