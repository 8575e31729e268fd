//! Plans an undeletion, and finds everything that would refuse it.

use std::collections::BTreeSet;

use cairn_api::claims::PROVISIONED_FOR;
use cairn_api::units::ByteSize;
use cairn_backup::claims::{CLAIM_PARTS, omissions};
use cairn_client::Kind;
use serde_json::{Value, json};

use super::choice::{self, note};
use super::marks::{self, Mark, Origin, handle};
use super::rebind::objects;
use super::resource_quota;
use super::scene::{Scene, is_bound, namespaces, used_bytes};
use crate::claims::is_ephemeral_of;
use crate::context::Error;
use crate::crds::{DeletedVolume, Deletions, VolumeUndeleteSpec, VolumeUndeleteStatus};
use crate::objects::{Objects, is_terminating, items, name, text, uid, uses};
use crate::pool::bytes;
use crate::undo::request::{Pass, refusal};
use crate::undo::reverts;

/// The most of the API server's size limit for an object that the list of volumes in a status may use.
const STATUS_BYTES_MAX: usize = 1_000_000;

/// Marks a PersistentVolume as retained. No PVC can bind one that is itself being deleted, so that is replaced by a new
/// one for the same volume.
async fn retain(pass: &Pass<'_>, volume: &Value) -> Result<(), Error> {
    let mark: Mark = Mark::or_new(volume, Origin::Rescued);
    if !is_terminating(volume) || mark.origin == Origin::Replaced {
        return mark.set(pass, volume).await;
    }
    let metadata = json!({"name": format!("pv-{}", uid(volume)), "annotations": volume["metadata"]["annotations"]});
    let mut next =
        json!({"apiVersion": "v1", "kind": "PersistentVolume", "metadata": metadata, "spec": volume["spec"]});
    next["spec"]["claimRef"]["uid"] = json!(pass.uid);
    marks::volumes(pass).create(mark.on(next)).await?;
    pass.changed("created", handle(volume));
    Mark {
        origin: Origin::Replaced,
        policy: "Retain".to_owned(),
        ..mark
    }
    .set(pass, volume)
    .await
}

/// Retains the volumes of Terminating PVCs. This needs no engine and precedes any refusal, because a volume with a bin
/// retention of 0 would be lost when its pod restarts.
pub(super) async fn retain_terminating(pass: &Pass<'_>, wanted: &Deletions) -> Result<(), Error> {
    let all_go: bool = is_terminating(&namespaces(pass).get(&pass.namespace).await?);
    for claim in Objects::claims(pass.client, &pass.namespace).list().await? {
        let is_of_pod: bool = items(&claim["metadata"]["ownerReferences"])
            .iter()
            .any(|owner| owner["kind"] == "Pod" && is_ephemeral_of(name(&claim), text(&owner["name"])));
        if (all_go || is_terminating(&claim))
            && wanted.includes(name(&claim))
            && !(is_of_pod && wanted.claims.is_empty())
        {
            let volume: Value = marks::volumes(pass).get(text(&claim["spec"]["volumeName"])).await?;
            if is_bound(&volume, &claim) {
                retain(pass, &volume).await?;
            }
        }
    }
    Ok(())
}

/// Whether a PVC of the same name has, or would get, another volume.
fn is_taken(scene: &Scene, own: &DeletedVolume) -> bool {
    let claim: &Value = scene.claim(&own.claim);
    !claim.is_null()
        && claim["spec"]["volumeName"] != own.persistent_volume
        && scene.rival(own).is_none_or(|rival| handle(rival) != own.volume)
}

/// Names every conflict at once, each with the flag that settles it.
fn require_no_conflict(
    pass: &Pass<'_>,
    scene: &Scene,
    spec: &VolumeUndeleteSpec,
    found: &[DeletedVolume],
) -> Result<(), Error> {
    let taken = found.iter().filter(|own| !spec.replace && is_taken(scene, own));
    let is_recreated: bool = scene.namespace["metadata"]["annotations"][choice::CREATED_FOR] == pass.uid;
    let present: &Value = if is_recreated { &Value::Null } else { &scene.namespace };
    let foreign: BTreeSet<&str> = choice::foreign(if spec.from.adopt { &[] } else { found }, present);
    let conflicts: [(BTreeSet<&str>, &str, &str); 3] = [
        (
            choice::ambiguous(found),
            "a PVC was deleted more than once",
            "choose with --before TIME, --since TIME or --volume VOLUME",
        ),
        (
            taken.map(|own| own.claim.as_str()).collect(),
            "there is a new PVC of the same name",
            "add --replace to move the new volumes to the bin",
        ),
        (
            foreign,
            "an earlier namespace of this name had the PVC",
            "add --adopt if the namespace's present users may have that data",
        ),
    ];
    let (what, remedies): (Vec<String>, Vec<&str>) = conflicts
        .into_iter()
        .filter(|(claims, ..)| !claims.is_empty())
        .map(|(claims, what, remedy)| (format!("{what} ({})", Vec::from_iter(claims).join(", ")), remedy))
        .unzip();
    if what.is_empty() {
        return Ok(());
    }
    Err(refusal(
        Kind::Conflict,
        format!("nothing is undeleted: {}", what.join("; ")),
        format!("{}; or name only the other PVCs", remedies.join("; ")),
    ))
}

/// Describes the PVC and pods that have to be deleted before this volume can be undeleted.
async fn describe(pass: &Pass<'_>, scene: &Scene, own: &DeletedVolume, pods: &[Value]) -> Result<String, Error> {
    let claim: &Value = scene.claim(&own.claim);
    let state: String = match scene.rival(own).filter(|_| is_taken(scene, own)) {
        Some(rival) => format!(
            "was created again at {}, and holds {} in volume {}",
            text(&claim["metadata"]["creationTimestamp"]),
            used_bytes(&reverts::get(pass, handle(rival)).await?)
                .map_or_else(|| "data".to_owned(), |used| ByteSize(used).to_string()),
            handle(rival)
        ),
        None if is_terminating(claim) => "is Terminating".to_owned(),
        None => "was created again".to_owned(),
    };
    let title = |pod: &Value| match items(&pod["metadata"]["ownerReferences"]) {
        [] => format!("{} (which nothing creates again)", name(pod)),
        _ => name(pod).to_owned(),
    };
    Ok(
        match &Vec::from_iter(pods.iter().filter(|pod| uses(pod, &own.claim)).map(title))[..] {
            [] => format!("PVC {} {state}", own.claim),
            users => format!(
                "PVC {} {state}. Undeleting it deletes the pods {}",
                own.claim,
                users.join(", ")
            ),
        },
    )
}

fn check(scene: &Scene, own: &DeletedVolume) -> Result<(), Error> {
    let (claim, volume): (&Value, &Value) = (scene.claim(&own.claim), scene.volume(&own.persistent_volume));
    let refuse = |kind: Kind, why: &str, remedy: &str| {
        Err(refusal(
            kind,
            format!("PVC {} cannot be undeleted: {why}", own.claim),
            remedy,
        ))
    };
    // While the PVC exists, the operator will soon record its full settings, so the request only has to wait.
    if !note(own).is_object() || note(own)[PROVISIONED_FOR].is_string() && is_bound(volume, claim) {
        let kind: Kind = if is_bound(volume, claim) {
            Kind::Unavailable
        } else {
            Kind::Precondition
        };
        let remedy = format!(
            "run `kubectl cairn volume undelete {}`, and write a PersistentVolume for it",
            own.volume
        );
        return refuse(kind, "the operator had not yet noted its settings", &remedy);
    }
    if is_taken(scene, own) && claim["spec"]["volumeName"].is_string() && scene.rival(own).is_none() {
        return refuse(
            Kind::Conflict,
            "the new PVC of its name has no Cairn volume, and so no bin",
            "delete that PVC",
        );
    }
    Ok(())
}

/// Whether Kubernetes would bind a PVC with this spec to the PersistentVolume that is reserved for its name.
fn fits(claim: &Value, volume: &Value) -> bool {
    bytes(text(&claim["resources"]["requests"]["storage"])) <= bytes(text(&volume["capacity"]["storage"]))
        && (claim["volumeMode"] == "Block") == (volume["volumeMode"] == "Block")
        && text(&claim["volumeAttributesClassName"]) == text(&volume["volumeAttributesClassName"])
        && items(&claim["accessModes"])
            .iter()
            .all(|mode| items(&volume["accessModes"]).contains(mode))
}

/// Refuses to delete a pod whose successor could start with an empty PVC beside an undeleted one.
async fn check_restart(pass: &Pass<'_>, scene: &Scene, chosen: &[DeletedVolume], pod: &Value) -> Result<(), Error> {
    let owner: Option<&Value> = items(&pod["metadata"]["ownerReferences"])
        .iter()
        .find(|own| own["kind"] == "StatefulSet");
    let sets = Objects::new(pass.client, "apps", "StatefulSet", Some(&pass.namespace));
    let set: Value = sets.get(owner.map_or("", |own| text(&own["name"]))).await?;
    for claim in items(&pod["spec"]["volumes"])
        .iter()
        .filter_map(|own| own["persistentVolumeClaim"]["claimName"].as_str())
    {
        let template: Option<&Value> = items(&set["spec"]["volumeClaimTemplates"])
            .iter()
            .find(|own| format!("{}-{}", name(own), name(pod)) == claim);
        match chosen.iter().find(|own| own.claim == claim) {
            None if is_terminating(scene.claim(claim)) => {
                let what = format!(
                    "nothing is undeleted: PVC {claim} is Terminating, too, and would go with pod {}",
                    name(pod)
                );
                return Err(refusal(
                    Kind::Conflict,
                    what,
                    "undelete both, or delete that pod yourself",
                ));
            }
            Some(own) if template.is_some_and(|next| !fits(&next["spec"], &objects(pass, own)[0]["spec"])) => {
                let what = format!(
                    "nothing is undeleted: statefulset/{} would create PVC {claim} with settings that its volume lacks",
                    name(&set)
                );
                return Err(refusal(
                    Kind::Conflict,
                    what,
                    "run the command without --dry-run, scale that to zero, and run it again",
                ));
            }
            _ => {}
        }
    }
    Ok(())
}

/// Checks by dry runs that the API server and the engines would accept every change.
async fn admit(pass: &Pass<'_>, scene: &Scene, chosen: &[DeletedVolume]) -> Result<(), Error> {
    let claims: Objects = Objects::claims(pass.client, &pass.namespace).dry_run();
    let quotas: Vec<Value> = Objects::new(pass.client, "", "ResourceQuota", Some(&pass.namespace))
        .list()
        .await?;
    let (mut added, mut removed): (Vec<Value>, Vec<Value>) = Default::default();
    for own in chosen {
        let [volume, claim]: [Value; 2] = objects(pass, own);
        marks::volumes(pass).dry_run().create(volume).await?;
        // The API server's dry run is skipped at the quota's limit, because it would still count the PVC that is
        // deleted first.
        let is_over = |quota: &Value| resource_quota::exceeded(quota, std::slice::from_ref(&claim), &[]).is_some();
        if !scene.namespace.is_null() && !quotas.iter().any(is_over) {
            claims.create(claim.clone()).await?;
        }
        if let present @ Value::Object(_) = scene.claim(&own.claim) {
            claims.delete(present).await?;
            removed.push(present.clone());
        }
        added.push(claim);
    }

    if let Some(why) = quotas
        .iter()
        .find_map(|quota| resource_quota::exceeded(quota, &added, &removed))
    {
        return Err(refusal(
            Kind::Precondition,
            format!("nothing is undeleted: {why}"),
            "have it raised, or name fewer PVCs",
        ));
    }
    scene.undelete(pass, chosen, true).await
}

/// Warnings about the settings that did not fit into a PVC's note. The namespace's matter only if that is recreated.
fn omission_warnings(noted: &Value, claim: &str, recreated_namespace: Option<&str>) -> Vec<String> {
    let warning = |kind: &str, object: &str, parts: &[(&str, &str)]| {
        omissions(noted, parts).map(|lacking| {
            format!("{kind} {object} comes back without {lacking}, which did not fit into the operator's note: apply its manifest again")
        })
    };
    let parts: [(&str, &str); 2] = [
        ("namespaceLabels", "labels"),
        ("namespaceAnnotations", "OpenShift annotations"),
    ];
    let of_namespace: Option<String> = recreated_namespace.and_then(|own| warning("namespace", own, &parts));
    warning("PVC", claim, &CLAIM_PARTS)
        .into_iter()
        .chain(of_namespace)
        .collect()
}

/// Plans an undeletion into `status`, which lists the volumes even if the plan is refused.
pub(super) async fn make(
    pass: &Pass<'_>,
    scene: &Scene,
    spec: &VolumeUndeleteSpec,
    status: &mut VolumeUndeleteStatus,
) -> Result<(), Error> {
    let mut found: Vec<DeletedVolume> = choice::matching(&scene.deleted, &spec.from, &pass.namespace)?;
    if serde_json::to_vec(&found)?.len() > STATUS_BYTES_MAX {
        let what = format!(
            "{} deleted PVCs match, whose settings exceed {STATUS_BYTES_MAX} bytes",
            found.len()
        );
        return Err(refusal(
            Kind::Usage,
            what,
            "name some of them, or choose with --since TIME",
        ));
    }
    let pods: Vec<Value> = Objects::pods(pass.client, &pass.namespace).list().await?;
    let mut warnings: BTreeSet<String> = BTreeSet::new();
    let recreated_namespace: Option<&str> = scene.namespace.is_null().then_some(&*pass.namespace);
    for own in &mut found {
        warnings.extend(omission_warnings(&note(own), &own.claim, recreated_namespace));
        let claim: &Value = scene.claim(&own.claim);
        if is_taken(scene, own) || is_terminating(claim) {
            own.displaces = Some(uid(claim).to_owned());
            warnings.insert(describe(pass, scene, own, &pods).await?);
        }
        if note(own)[PROVISIONED_FOR].is_string() {
            warnings.insert(format!(
                "PVC {} comes back without its StorageClass, labels and annotations, which the operator had not noted",
                own.claim
            ));
        }
    }
    if scene.namespace.is_null() {
        warnings.insert(format!(
            "namespace {} comes back with its labels only: apply its quotas, network policies and role bindings again",
            pass.namespace
        ));
    }
    (status.volumes, status.warnings) = (found, warnings.into_iter().collect());
    require_no_conflict(pass, scene, spec, &status.volumes)?;
    status.volumes.iter().try_for_each(|own| check(scene, own))?;
    for pod in &pods {
        if status
            .volumes
            .iter()
            .any(|own| own.displaces.is_some() && uses(pod, &own.claim))
        {
            check_restart(pass, scene, &status.volumes, pod).await?;
        }
    }
    admit(pass, scene, &status.volumes).await
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_plan_names_what_the_note_lacks() {
        let noted = json!({"omitted": {"annotations": 2, "namespaceLabels": 1}});
        let warnings: Vec<String> = omission_warnings(&noted, "data", Some("shop"));
        assert!(warnings[0].starts_with("PVC data comes back without 2 of its annotations,"));
        assert!(warnings[1].starts_with("namespace shop comes back without 1 of its labels,"));
        assert_eq!(omission_warnings(&noted, "data", None), warnings[..1]);
        assert_eq!(omission_warnings(&json!({}), "data", Some("shop")).len(), 0);
    }

    #[test]
    fn a_claim_template_must_not_ask_for_anything_else() {
        let volume =
            json!({"capacity": {"storage": "1024Ki"}, "accessModes": ["ReadWriteOnce"], "volumeMode": "Filesystem"});
        let size = |text: &str| json!({"resources": {"requests": {"storage": text}}});
        assert!(fits(&size("1Mi"), &volume));
        for other in [
            size("2Mi"),
            json!({"volumeMode": "Block"}),
            json!({"volumeAttributesClassName": "fast"}),
            json!({"accessModes": ["ReadWriteMany"]}),
        ] {
            assert!(!fits(&other, &volume), "{other}");
        }
    }
}
