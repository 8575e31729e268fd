//! Reverts a set of volumes atomically: all of them, or none.
//!
//! The engines admit the reverts together. The volumes are then reserved, so that no client attaches one until all are
//! reverted or all reverts are undone. A revert is identified by its undo snapshot, which is named after the request's
//! uid, so none begins twice.

use cairn_api::control::{
    AdmitRevertsRequest, CancelRevertRequest, DetachVolumeRequest, GetVolumeRequest, ProtectVolumeRequest, RevertPlan,
    RevertProgress, RevertRecord, RevertStage, Volume,
};
use cairn_api::history::UNDO_PREFIX;
use cairn_api::holder::AttachedTo;
use cairn_api::reason::Reason;
use cairn_backup::{now_unix_s, time_text};
use cairn_client::{Engines, Failure, Kind, revert};
use k8s_openapi::api::core::v1::PersistentVolumeSpec;
use kube::api::Api;
use kube::{Client, ResourceExt as _};

use super::request::{Pass, Request as _, refusal};
use crate::context::Error;
use crate::crds::{ClaimRevert, Phase, VolumeRevert};
use crate::{binding, decoding, snapshots};

/// How long a revert's snapshots stay by default.
pub(crate) const KEEP_DAYS: u16 = 7;
const DAY_S: u64 = 86_400;

/// The names of a request's undo snapshots: the one before its revert, and the one before that revert is undone.
pub(crate) fn snapshot_names(uid: &str) -> [String; 2] {
    ["", "-back"].map(|end| format!("{UNDO_PREFIX}{uid}{end}"))
}

fn percent(progress: &RevertProgress) -> u64 {
    progress.reverted_bytes / (progress.size_bytes / 100).max(1)
}

/// The name of a writable PVC's volume. `recorded` is from a status, in which a tenant may be able to name any volume,
/// so it can only confirm the result.
pub(crate) async fn volume_of(client: &Client, namespace: &str, claim: &str, recorded: &str) -> Result<String, Error> {
    let missing = |what: String| refusal(Kind::NotFound, what, "");
    let unbound = || missing(format!("there is no PVC '{claim}' that is bound to a Cairn volume"));
    let spec: PersistentVolumeSpec = binding::volume_of_claim(client, namespace, claim)
        .await?
        .ok_or_else(unbound)?;
    let source = spec.csi.ok_or_else(unbound)?;
    if source.read_only == Some(true) || spec.access_modes.iter().flatten().all(|mode| mode == "ReadOnlyMany") {
        return Err(missing(format!("PVC '{claim}' is read-only")));
    }
    if !["", &source.volume_handle].contains(&recorded) {
        return Err(missing(format!(
            "PVC '{claim}' has another volume now, which was not reverted"
        )));
    }
    Ok(source.volume_handle)
}

pub(super) async fn get(pass: &Pass<'_>, name: &str) -> Result<Volume, Failure> {
    let (engines, request) = (pass.engines().await?, GetVolumeRequest { name: name.to_owned() });
    let found = engines.call("cannot read a volume", async move |client| {
        client.get_volume(request.clone()).await
    });
    Ok(found.await?.into_inner())
}

/// Refuses a volume that is reserved for a request other than the one with this uid.
fn require_unreserved(volume: &Volume, claim: &str, uid: &str) -> Result<(), Error> {
    let Some(other) = volume.reservation().filter(|own| own.uid != uid) else {
        return Ok(());
    };
    let what = format!("PVC {claim} is being reverted for {}", other.request);
    Err(refusal(Kind::Conflict, what, ""))
}

pub(super) async fn has_snapshot(engines: &Engines, volume: &str, name: &str) -> Result<bool, Failure> {
    Ok(snapshots::find(engines, volume, name).await?.is_some())
}

pub(super) async fn protect(engines: &Engines, request: ProtectVolumeRequest) -> Result<(), Failure> {
    let doing = format!("cannot change volume '{}'", request.name);
    engines
        .call(&doing, async move |client| client.protect_volume(request.clone()).await)
        .await
        .map(drop)
}

async fn record(engines: &Engines, volume: &str, record: RevertRecord) -> Result<(), Failure> {
    let request = ProtectVolumeRequest {
        name: volume.to_owned(),
        revert: Some(record),
        ..Default::default()
    };
    protect(engines, request).await
}

/// Deletes these snapshots, and then the record that names them.
pub(super) async fn end_record(
    engines: &Engines,
    volume: &str,
    own: &RevertRecord,
    snapshots: Vec<String>,
) -> Result<(), Failure> {
    tracing::info!(volume, own.request, ?snapshots, "ending the record of a revert");
    delete_snapshots(engines, volume, snapshots).await?;
    let ended = RevertRecord {
        uid: own.uid.clone(),
        ..RevertRecord::default()
    };
    record(&engines.renewed(), volume, ended).await
}

async fn delete_snapshots(engines: &Engines, volume: &str, names: Vec<String>) -> Result<(), Failure> {
    for name in names {
        match snapshots::delete(engines, volume.to_owned(), name, false).await {
            Err(failure) if failure.kind != Kind::NotFound => return Err(failure),
            _ => {}
        }
    }
    Ok(())
}

/// Whether a `VolumeRevert` may still revert this PVC. One that is being planned checks for conflicts itself.
pub(crate) fn is_pending(object: &VolumeRevert, claim: &str) -> bool {
    let (phase, spec) = (object.phase(), &object.spec);
    phase != Phase::Planning
        && !phase.is_final()
        && (spec.claim == claim || spec.other_claims.iter().any(|own| own == claim))
}

/// Whether a request has kept a recovery point, and has not reverted the volume to it.
fn has_kept_point(record: &RevertRecord) -> bool {
    record.stage() == RevertStage::Prepared && !record.kept.is_empty()
}

/// A PVC, its volume, and the snapshot or time that it goes back to.
pub(crate) struct Member {
    pub(super) claim: String,
    pub(super) volume: Volume,
    pub(super) to: String,
    /// The time that `to` stands for, if the user may have meant one.
    pub(super) unix_s: Option<u64>,
}

impl Member {
    pub(crate) async fn find(pass: &Pass<'_>, claim: &str, recorded: &str, to: &str) -> Result<Self, Error> {
        let name: String = volume_of(pass.client, &pass.namespace, claim, recorded).await?;
        Ok(Self {
            claim: claim.to_owned(),
            volume: get(pass, &name).await?,
            to: to.to_owned(),
            unix_s: None,
        })
    }

    /// Lets the target stand for a time too, and not only for a snapshot of that name.
    pub(crate) fn allow_time(&mut self) {
        self.unix_s = cairn_backup::parse_instant(&self.to).ok();
    }

    /// The member for a volume whose PVC is gone, if the volume has this request's record.
    async fn recorded(pass: &Pass<'_>, own: &ClaimRevert) -> Result<Option<Self>, Failure> {
        let volume: Volume = match get(pass, &own.volume).await {
            Err(failure) if matches!(failure.kind, Kind::NotFound | Kind::Usage) => return Ok(None),
            found => found?,
        };
        Ok(Some(Self {
            claim: own.claim.clone(),
            volume,
            to: own.snapshot.clone(),
            unix_s: None,
        })
        .filter(|member| member.record(pass).is_some()))
    }

    /// Undoes this volume's revert, and returns what that waits for. A cancellation may come too late, so a revert to
    /// the undo snapshot always follows it.
    async fn take_back(&self, pass: &Pass<'_>) -> Result<Option<String>, Failure> {
        let ([undo, back], name): ([String; 2], &str) = (snapshot_names(&pass.uid), &self.volume.name);
        if let Some(progress) = self.progress(pass, &back).await? {
            return Ok(self.unfinished(&progress));
        }
        if !has_snapshot(&pass.engines().await?, name, &undo).await? {
            return Ok(None);
        }
        if self.volume.attachment() != AttachedTo::Revert {
            return Ok(self.unfinished(&self.begin(pass, &undo, &back).await?));
        }
        let cancelling = format!("the revert of PVC {} is being cancelled", self.claim);
        let engines: Engines = pass.engines().await?;
        let request = CancelRevertRequest {
            name: name.to_owned(),
            recorded: false,
        };
        engines
            .call(&cancelling, async move |client| {
                client.cancel_revert(request.clone()).await
            })
            .await?;
        pass.changed("cancelled", &self.claim);
        Ok(Some(cancelling))
    }

    async fn plan(&self, pass: &Pass<'_>) -> Result<RevertPlan, Failure> {
        let plan: Result<RevertPlan, Failure> =
            revert::plan(&pass.engines().await?, &self.volume.name, &self.to, self.unix_s).await;
        plan.map_err(|failure| Failure {
            what: format!("PVC {}: {}", self.claim, failure.what),
            ..failure
        })
    }

    fn record(&self, pass: &Pass<'_>) -> Option<&RevertRecord> {
        self.volume.reverts.iter().find(|own| own.uid == pass.uid)
    }

    /// The progress of the revert with this undo snapshot. `None` if it has not begun, or was cancelled.
    async fn progress(&self, pass: &Pass<'_>, undo: &str) -> Result<Option<RevertProgress>, Failure> {
        match revert::progress(&pass.engines().await?, &self.volume.name, undo).await {
            Err(failure) if failure.kind == Kind::Conflict => Ok(None),
            progress => progress.map(Some),
        }
    }

    async fn begin(&self, pass: &Pass<'_>, to: &str, undo: &str) -> Result<RevertProgress, Failure> {
        let (engines, name): (Engines, &str) = (pass.engines().await?, &self.volume.name);
        let plan: RevertPlan = revert::plan(&engines, name, to, None).await?;
        let progress: RevertProgress = revert::request(&engines, name, &plan, undo, &pass.uid).await?;
        pass.changed("reverting", &self.claim);
        Ok(progress)
    }

    fn unfinished(&self, progress: &RevertProgress) -> Option<String> {
        (!progress.done).then(|| match progress.obstacle.as_str() {
            "" => format!("PVC {} is at {}%", self.claim, percent(progress)),
            obstacle => format!("PVC {} waits: {obstacle}", self.claim),
        })
    }
}

/// The volumes of one request. Methods that return a text say what they are waiting for.
pub(crate) struct Group<'a> {
    pub(crate) pass: &'a Pass<'a>,
    pub(crate) members: Vec<Member>,
}

impl<'a> Group<'a> {
    /// The group of the PVCs that a status plans to revert. With `needs_all`, a missing PVC is an error.
    pub(crate) async fn of(pass: &'a Pass<'a>, reverts: &[ClaimRevert], needs_all: bool) -> Result<Self, Error> {
        let mut members: Vec<Member> = Vec::new();
        for own in reverts.iter().filter(|own| !own.snapshot.is_empty()) {
            match Member::find(pass, &own.claim, &own.volume, &own.snapshot).await {
                Err(Error::Engine(failure)) if failure.kind == Kind::NotFound && !needs_all => {
                    members.extend(Member::recorded(pass, own).await?);
                }
                found => members.push(found?),
            }
        }
        Ok(Self { pass, members })
    }

    /// Refuses if another `VolumeRevert` waits for one of these PVCs. It would run right after this request, and might
    /// revert only some of them.
    async fn require_no_rival(&self) -> Result<(), Error> {
        let api: Api<VolumeRevert> = Api::namespaced(self.pass.client.clone(), &self.pass.namespace);
        for other in decoding::list(&api).await? {
            let is_contested = |member: &&Member| is_pending(&other, &member.claim);
            if other.uid().as_ref() != Some(&self.pass.uid)
                && let Some(member) = self.members.iter().find(is_contested)
            {
                let what = format!(
                    "VolumeRevert {} is about to revert PVC {}",
                    other.name_any(),
                    member.claim
                );
                return Err(refusal(Kind::Conflict, what, "delete it, or let it end first"));
            }
        }
        Ok(())
    }

    async fn admit(&self) -> Result<Vec<RevertPlan>, Error> {
        self.require_no_rival().await?;
        let mut plans: Vec<RevertPlan> = Vec::new();
        for member in &self.members {
            require_unreserved(&member.volume, &member.claim, &self.pass.uid)?;
            if !member.volume.iscsi_target.is_empty() {
                let what = format!("PVC {} is exported over iSCSI", member.claim);
                return Err(refusal(Kind::Conflict, what, ""));
            }
            plans.push(member.plan(self.pass).await?);
        }
        let engines: Engines = self.pass.engines().await?;
        let request = AdmitRevertsRequest { plans: plans.clone() };
        engines
            .call("nothing is reverted", async move |client| {
                client.admit_reverts(request.clone()).await
            })
            .await?;
        Ok(plans)
    }

    /// Deletes the recovery points that abandoned requests have kept. They count against the quota, and no tenant can
    /// delete them otherwise.
    async fn drop_abandoned(&self) -> Result<(), Error> {
        for member in &self.members {
            let (name, target): (&str, String) = (&member.volume.name, member.plan(self.pass).await?.to);
            for own in &member.volume.reverts {
                let is_spare: bool = has_kept_point(own) && own.kept != target;
                // If the request has an undo snapshot, it was aborted too late to be undone, and its record stays.
                if is_spare && !has_snapshot(&self.pass.engines().await?, name, &snapshot_names(&own.uid)[0]).await? {
                    end_record(&self.pass.engines().await?, name, own, vec![own.kept.clone()]).await?;
                }
            }
        }
        Ok(())
    }

    /// Plans the revert of each PVC, and has the engines admit them together. Unless this is a dry run, the points of
    /// abandoned requests are deleted if the quota needs it.
    pub(crate) async fn plan(&self, is_dry_run: bool) -> Result<Vec<ClaimRevert>, Error> {
        let has_kept = |member: &Member| member.volume.reverts.iter().any(has_kept_point);
        let plans: Vec<RevertPlan> = match self.admit().await {
            Err(Error::Engine(failure)) if failure.reason == Some(Reason::QuotaExceeded) && !is_dry_run => {
                self.drop_abandoned().await?;
                self.admit().await?
            }
            Err(Error::Engine(mut failure))
                if failure.reason == Some(Reason::QuotaExceeded) && self.members.iter().any(has_kept) =>
            {
                failure.remedy =
                    "with --yes, the snapshots that aborted requests have left are deleted first".to_owned();
                return Err(failure.into());
            }
            admitted => admitted?,
        };
        let describe = |(member, plan): (&Member, RevertPlan)| ClaimRevert {
            claim: member.claim.clone(),
            volume: member.volume.name.clone(),
            snapshot: plan.to,
            time: time_text(plan.unix_s),
            write_bytes: plan.write_bytes,
            trim_bytes: plan.trim_bytes,
        };
        Ok(self.members.iter().zip(plans).map(describe).collect())
    }

    /// Turns the target recovery points into snapshots, so that they are not dropped. With `days`, a record has the
    /// request's snapshots expire after that time.
    pub(crate) async fn keep(&self, days: Option<u16>) -> Result<(), Error> {
        for member in &self.members {
            let plan: RevertPlan = member.plan(self.pass).await?;
            if let Some(days) = days
                && member.record(self.pass).is_none()
            {
                let new = RevertRecord {
                    kept: if plan.is_point { plan.to.clone() } else { String::new() },
                    expires_unix_s: now_unix_s() + u64::from(days) * DAY_S,
                    ..RevertRecord::default()
                };
                self.set_stage(member, new, RevertStage::Prepared).await?;
            }
            revert::keep(&self.pass.engines().await?, &member.volume.name, &plan).await?;
            self.pass.changed("kept", &member.claim);
        }
        Ok(())
    }

    async fn set_stage(&self, member: &Member, old: RevertRecord, stage: RevertStage) -> Result<(), Failure> {
        let new = RevertRecord {
            uid: self.pass.uid.clone(),
            request: self.pass.title.clone(),
            stage: stage.into(),
            ..old
        };
        record(&self.pass.engines().await?, &member.volume.name, new).await?;
        self.pass.changed(stage.as_str_name(), &member.claim);
        Ok(())
    }

    /// Reserves the volumes for this request. A reservation exempts from quotas, so it always follows an admission.
    pub(crate) async fn reserve(&self) -> Result<(), Error> {
        let is_reserved = |member: &Member| {
            member
                .record(self.pass)
                .is_some_and(|own| own.stage() == RevertStage::Reserved)
        };
        if !self.members.iter().all(is_reserved) {
            self.admit().await?;
            for member in &self.members {
                let old: RevertRecord = member.record(self.pass).cloned().unwrap_or_default();
                self.set_stage(member, old, RevertStage::Reserved).await?;
            }
        }
        Ok(())
    }

    /// Ends the reservations, so that clients can attach the volumes again. The undo snapshots of reverts that were
    /// undone are deleted, since they have no data of their own.
    pub(crate) async fn release(&self, stage: RevertStage) -> Result<(), Error> {
        for member in &self.members {
            if let Some(old) = member.record(self.pass).filter(|own| own.stage() != stage) {
                if stage == RevertStage::Prepared {
                    delete_snapshots(
                        &self.pass.engines().await?,
                        &member.volume.name,
                        snapshot_names(&self.pass.uid).into(),
                    )
                    .await?;
                }
                // If the request was deleted too late to abort, the snapshot of the replaced data must not be deleted
                // with it.
                let next: RevertStage = if self.pass.is_deleted {
                    RevertStage::Prepared
                } else {
                    stage
                };
                self.set_stage(member, old.clone(), next).await?;
            }
        }
        Ok(())
    }

    /// Like [`Self::release`], for a request whose snapshots do not expire. Its records end with the reservations.
    pub(crate) async fn release_without_record(&self, stage: RevertStage) -> Result<(), Error> {
        for member in &self.members {
            if let Some(own) = member.record(self.pass) {
                let spare: Vec<String> = match stage {
                    RevertStage::Prepared => snapshot_names(&self.pass.uid).into(),
                    _ => Vec::new(),
                };
                end_record(&self.pass.engines().await?, &member.volume.name, own, spare).await?;
                self.pass.changed("released", &member.claim);
            }
        }
        Ok(())
    }

    /// Ends the attachments of clients that are gone, such as that of a dead node. The engines refuse that for others.
    pub(crate) async fn detach(&self) -> Result<Option<String>, Error> {
        for Member { volume, .. } in &self.members {
            if matches!(volume.attachment(), AttachedTo::User(_)) && volume.shared_with.is_empty() {
                let request = DetachVolumeRequest {
                    name: volume.name.clone(),
                    ..DetachVolumeRequest::default()
                };
                let engines: Engines = self.pass.engines().await?;
                engines
                    .glance(async move |client| client.detach_volume(request.clone()).await)
                    .await;
            }
        }
        Ok(self.attached())
    }

    pub(crate) fn attached(&self) -> Option<String> {
        self.members
            .iter()
            .find_map(|Member { claim, volume, .. }| match volume.attachment() {
                _ if volume.leader.is_empty() => Some(format!("the volume of PVC {claim} has no leader")),
                AttachedTo::Nobody => None,
                _ => Some(format!("PVC {claim} is attached to {}", volume.attached_to)),
            })
    }

    pub(crate) async fn revert(&self) -> Result<Option<String>, Error> {
        let ([undo, _], mut waiting): ([String; 2], Option<String>) = (snapshot_names(&self.pass.uid), None);
        for member in &self.members {
            let progress: RevertProgress = match member.progress(self.pass, &undo).await? {
                Some(progress) => progress,
                None => match member.begin(self.pass, &member.to, &undo).await {
                    // The engines begin only one revert for each undo snapshot.
                    Err(failure)
                        if failure.kind == Kind::Conflict
                            && has_snapshot(&self.pass.engines().await?, &member.volume.name, &undo).await? =>
                    {
                        let what = format!("the revert of PVC {} was cancelled", member.claim);
                        return Err(refusal(Kind::Conflict, what, ""));
                    }
                    begun => begun?,
                },
            };
            waiting = waiting.or_else(|| member.unfinished(&progress));
        }
        Ok(waiting)
    }

    /// Whether no volume has this request's record, so that there is nothing to release.
    pub(crate) fn is_unreserved(&self) -> bool {
        self.members.iter().all(|member| member.record(self.pass).is_none())
    }

    pub(crate) async fn has_begun(&self) -> Result<bool, Error> {
        let [undo, _]: [String; 2] = snapshot_names(&self.pass.uid);
        for member in &self.members {
            if has_snapshot(&self.pass.engines().await?, &member.volume.name, &undo).await? {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Like [`Self::revert`], but fails instead of beginning a revert.
    pub(crate) async fn follow(&self) -> Result<Option<String>, Failure> {
        let ([undo, _], mut waiting): ([String; 2], Option<String>) = (snapshot_names(&self.pass.uid), None);
        for member in &self.members {
            let progress: RevertProgress =
                revert::progress(&self.pass.engines().await?, &member.volume.name, &undo).await?;
            waiting = waiting.or_else(|| member.unfinished(&progress));
        }
        Ok(waiting)
    }

    /// Restores each volume's content from before the revert. A volume that has to wait does not block the others.
    pub(crate) async fn take_back(&self) -> Option<String> {
        let mut waiting: Option<String> = None;
        for member in &self.members {
            waiting = waiting.or(member
                .take_back(self.pass)
                .await
                .unwrap_or_else(|failure| Some(failure.what)));
        }
        waiting
    }
}
