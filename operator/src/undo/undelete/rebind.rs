//! Executes an undeletion: reserves the volumes, binds them to PVCs, and cleans up.
//!
//! The status only says where to look. [`reserve`] checks it against the namespace's own deleted volumes, and marks their
//! PersistentVolumes. The later steps touch only those with the request's mark.

use cairn_api::control::ProtectVolumeRequest;
use cairn_client::Kind;
use serde_json::{Map, Value, json};

use super::choice::{REPLACED, note};
use super::marks::{self, Mark, Origin, handle};
use super::scene::{Scene, is_bound, move_to_bin};
use crate::context::Error;
use crate::crds::DeletedVolume;
use crate::field_managers;
use crate::objects::{Objects, is_terminating, items, name, text, uid, uses};
use crate::undo::request::{Pass, refusal};
use crate::undo::reverts;

/// The manifests of the PersistentVolume and the PVC for a deleted volume.
pub(super) fn objects(pass: &Pass<'_>, own: &DeletedVolume) -> [Value; 2] {
    let [mut volume, mut claim]: [Value; 2] =
        cairn_backup::claims::objects(&note(own), (&pass.namespace, &own.claim), &own.volume, own.size_bytes);
    volume["metadata"]["name"] = json!(own.persistent_volume);
    claim["spec"]["volumeName"] = json!(own.persistent_volume);
    [volume, claim]
}

fn conflict(own: &DeletedVolume, why: &str) -> Error {
    refusal(
        Kind::Conflict,
        format!("PVC {} was not undeleted: {why}", own.claim),
        "repeat the command",
    )
}

/// Gives each volume a PersistentVolume that no PVC can bind yet, and takes the volumes out of the bin.
pub(super) async fn reserve(pass: &Pass<'_>, scene: &Scene, planned: &[DeletedVolume]) -> Result<(), Error> {
    let mut chosen: Vec<DeletedVolume> = Vec::new();
    for own in planned {
        let is_it =
            |found: &&DeletedVolume| found.id == own.id && chosen.iter().all(|other| other.claim != found.claim);
        let found: &DeletedVolume = scene
            .deleted
            .iter()
            .find(is_it)
            .ok_or_else(|| conflict(own, "its volume is no longer in the bin"))?;
        chosen.push(found.clone());
    }
    scene.undelete(pass, &chosen, true).await?;

    for own in &chosen {
        let mark = |volume: &Value, origin: Origin| Mark {
            request: Some(pass.uid.clone()),
            binned_id: (own.expires > 0).then_some(own.id),
            replaces: scene.rival(own).map(|rival| name(rival).to_owned()),
            ..Mark::or_new(volume, origin)
        };
        if scene.volume(&own.persistent_volume).is_null() {
            let [mut volume, _]: [Value; 2] = objects(pass, own);
            volume["spec"]["claimRef"]["uid"] = json!(pass.uid);
            marks::volumes(pass)
                .create(mark(&volume, Origin::Bin).on(volume))
                .await?;
            pass.changed("created", &own.volume);
        }
        let volume: Value = marks::volumes(pass).get(&own.persistent_volume).await?;
        let reference: &Value = &volume["spec"]["claimRef"];
        if handle(&volume) != own.volume || reference["namespace"] != pass.namespace || reference["name"] != own.claim {
            return Err(conflict(own, "another PersistentVolume has the name of its volume"));
        }
        mark(&volume, Origin::Rescued).set(pass, &volume).await?;
        if let Some(rival) = scene.rival(own) {
            Mark {
                origin: Origin::Replaced,
                replaces: None,
                binned_id: None,
                ..mark(rival, Origin::Replaced)
            }
            .set(pass, rival)
            .await?;
        }
    }
    scene.undelete(pass, &chosen, false).await
}

/// A planned volume's current PersistentVolume and PVC.
struct Pair {
    mark: Mark,
    volume: Value,
    claim: Value,
}

impl Pair {
    /// `None` unless the PersistentVolume has the request's mark.
    async fn read(pass: &Pass<'_>, volume: &str) -> Result<Option<Self>, Error> {
        let volume: Value = marks::volumes(pass).get(volume).await?;
        let Some(mark) = Mark::own(pass, &volume) else {
            return Ok(None);
        };
        let claim: Value = Objects::claims(pass.client, &pass.namespace)
            .get(text(&volume["spec"]["claimRef"]["name"]))
            .await?;
        Ok(Some(Self { mark, volume, claim }))
    }

    fn is_bound(&self) -> bool {
        is_bound(&self.volume, &self.claim) && !is_terminating(&self.claim)
    }
}

/// The planned volumes whose PVC is not bound yet.
async fn unbound<'a>(pass: &Pass<'_>, planned: &'a [DeletedVolume]) -> Result<Vec<(&'a DeletedVolume, Pair)>, Error> {
    let mut open: Vec<(&DeletedVolume, Pair)> = Vec::new();
    for own in planned {
        let found: Option<Pair> = Pair::read(pass, &own.persistent_volume)
            .await?
            .filter(|pair| pair.mark.origin != Origin::Replaced);
        let pair: Pair = found.ok_or_else(|| {
            conflict(
                own,
                "its PersistentVolume was deleted, or another request has taken it over",
            )
        })?;
        let is_displaced: bool = is_terminating(&pair.claim) || own.displaces.as_deref() == Some(uid(&pair.claim));
        if !pair.mark.is_for(&reverts::get(pass, handle(&pair.volume)).await?) {
            return Err(conflict(own, "another volume has the name of its own"));
        } else if !is_displaced && !["", &own.persistent_volume].contains(&text(&pair.claim["spec"]["volumeName"])) {
            return Err(conflict(own, "a new PVC of its name has got another volume"));
        } else if !pair.is_bound() || pair.claim["status"]["phase"] != "Bound" {
            open.push((own, pair));
        }
    }
    Ok(open)
}

/// A finalizer that would keep a deleted PVC after its pods have ended.
fn foreign_finalizer(claim: &Value) -> Option<&str> {
    let mut all = items(&claim["metadata"]["finalizers"]).iter().map(text);
    all.find(|own| *own != "kubernetes.io/pvc-protection" && is_terminating(claim))
}

/// Binds the volumes to their PVCs, and returns what that waits for. Each stage is completed for all PVCs before the
/// next, so that no pod starts with some old and some new volumes.
pub(super) async fn bind(pass: &Pass<'_>, planned: &[DeletedVolume]) -> Result<Option<String>, Error> {
    let (claims, pods): (Objects, Objects) = (
        Objects::claims(pass.client, &pass.namespace),
        Objects::pods(pass.client, &pass.namespace),
    );
    let mut open: Vec<(&DeletedVolume, Pair)> = unbound(pass, planned).await?;
    let waiting: Option<String> = open.first().map(|(own, pair)| match is_terminating(&pair.claim) {
        true => format!("the former PVC {} is still Terminating", own.claim),
        false => format!("PVC {} is not bound yet", own.claim),
    });
    open.retain(|(_, pair)| !pair.is_bound());
    for (own, pair) in &open {
        if pair.volume["spec"]["claimRef"]["uid"].is_string() {
            marks::volumes(pass)
                .patch(
                    &pair.volume,
                    json!({"spec": {"claimRef": {"uid": null, "resourceVersion": null}}}),
                )
                .await?;
            pass.changed("offered", &own.claim);
        }
    }
    for (own, pair) in &open {
        if !is_terminating(&pair.claim) && own.displaces.as_deref() == Some(uid(&pair.claim)) {
            claims.delete(&pair.claim).await?;
            pass.changed("deleted", &own.claim);
        }
    }
    // No pod is deleted while a foreign finalizer keeps its PVC, because the pod would be down for as long.
    if let Some((own, finalizer)) = open
        .iter()
        .find_map(|(own, pair)| Some((own, foreign_finalizer(&pair.claim)?)))
    {
        return Ok(Some(format!(
            "the former PVC {} has the finalizer {finalizer}: wait for its owner, or remove it",
            own.claim
        )));
    }
    for pod in pods.list().await? {
        let holds = |(own, pair): &(&DeletedVolume, Pair)| {
            own.displaces.is_some() && is_terminating(&pair.claim) && uses(&pod, &own.claim)
        };
        if pod["spec"]["nodeName"].is_string() && !is_terminating(&pod) && open.iter().any(holds) {
            pods.delete(&pod).await?;
            pass.changed("deleted", name(&pod));
        }
    }
    for (own, pair) in &open {
        if pair.claim.is_null() {
            let [_, claim]: [Value; 2] = objects(pass, own);
            claims.create(claim).await?;
            pass.changed("created", &own.claim);
        }
    }
    Ok(waiting)
}

/// Adds to a volume's PVC note what a later undeletion has to know. Returns whether the volume exists.
async fn amend_note(pass: &Pass<'_>, pair: &Pair) -> Result<bool, Error> {
    let name: &str = handle(&pair.volume);
    let text: String = match reverts::get(pass, name).await {
        Err(failure) if failure.kind == Kind::NotFound => return Ok(false),
        Ok(other) if !pair.mark.is_for(&other) => return Ok(false),
        found => found?.claim_manifest,
    };
    if let Ok(Value::Object(mut noted)) = serde_json::from_str(&text) {
        if pair.mark.origin == Origin::Replaced {
            noted.insert(REPLACED.to_owned(), json!(true));
        }
        if let Some(Value::Object(spec)) = noted.get_mut("spec") {
            spec.insert("persistentVolumeReclaimPolicy".to_owned(), json!(pair.mark.policy));
        }
        let request = ProtectVolumeRequest {
            name: name.to_owned(),
            claim_manifest: crate::volume::bin::fitted(noted),
            ..Default::default()
        };
        reverts::protect(&pass.engines().await?, request).await?;
    }
    Ok(true)
}

/// Moves a volume to the bin, and deletes its PersistentVolume.
async fn discard(pass: &Pass<'_>, pair: &Pair) -> Result<(), Error> {
    if amend_note(pass, pair).await? {
        move_to_bin(pass, handle(&pair.volume)).await?;
    }
    marks::volumes(pass).delete(&pair.volume).await
}

/// Restores missing labels and annotations, which a PVC that its workload has recreated lacks if they were added later.
async fn complete_metadata(pass: &Pass<'_>, own: &DeletedVolume, claim: &Value) -> Result<(), Error> {
    let [labels, annotations]: [Map<String, Value>; 2] = ["labels", "annotations"].map(|map| {
        let mut missing: Map<String, Value> = note(own)[map].as_object().cloned().unwrap_or_default();
        missing.retain(|key, _| claim["metadata"][map][key].is_null());
        missing
    });
    let claims: Objects = Objects::claims(pass.client, &pass.namespace);
    claims
        .patch(
            claim,
            json!({"metadata": {"labels": labels, "annotations": annotations}}),
        )
        .await?;
    field_managers::release(&claims, name(claim)).await
}

/// Completes the undeletion of bound volumes, and undoes it for the rest. One failure does not block the others.
pub(super) async fn finish(pass: &Pass<'_>, planned: &[DeletedVolume]) -> Result<(), Error> {
    let mut result: Result<(), Error> = Ok(());
    for own in planned {
        result = result.and(finish_one(pass, own).await);
    }
    result
}

/// Completes or undoes one volume's undeletion. A volume that has never been in the bin stays retained for another
/// request.
async fn finish_one(pass: &Pass<'_>, own: &DeletedVolume) -> Result<(), Error> {
    let Some(mut pair) = Pair::read(pass, &own.persistent_volume)
        .await?
        .filter(|pair| pair.mark.origin != Origin::Replaced)
    else {
        return Ok(());
    };
    if !pair.volume["spec"]["claimRef"]["uid"].is_string() {
        // The `claimRef` gets a uid, so that no later PVC or namespace of the same name can bind the volume.
        pair.volume = marks::volumes(pass)
            .patch(&pair.volume, json!({"spec": {"claimRef": {"uid": pass.uid}}}))
            .await?;
    }
    match Pair::read(pass, pair.mark.replaces.as_deref().unwrap_or_default()).await? {
        None => {}
        Some(rival) if rival.is_bound() || !rival.mark.deletes() => {
            if pair.is_bound() && handle(&rival.volume) != handle(&pair.volume) {
                amend_note(pass, &rival).await?;
            }
            rival.mark.remove(pass, &rival.volume).await?;
        }
        Some(rival) if pair.is_bound() => discard(pass, &rival).await?,
        Some(rival) => {
            Mark {
                origin: Origin::Rescued,
                request: None,
                ..rival.mark
            }
            .set(pass, &rival.volume)
            .await?;
        }
    }
    if pair.is_bound() {
        complete_metadata(pass, own, &pair.claim).await?;
        pair.mark.remove(pass, &pair.volume).await?;
    } else if pair.mark.origin == Origin::Bin && !is_bound(&pair.volume, &pair.claim) {
        // The volume returns to the bin. A PVC that waits for it by name is bound by the next request.
        discard(pass, &pair).await?;
    } else {
        Mark {
            request: None,
            replaces: None,
            ..pair.mark
        }
        .set(pass, &pair.volume)
        .await?;
    }
    Ok(())
}
