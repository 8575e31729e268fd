//! A namespace's observed state: its PVCs, their PersistentVolumes, and the volumes that can be undeleted.

use cairn_api::claims::PROVISIONED_FOR;
use cairn_api::control::{BinEntry, DeleteVolumeRequest, ListBinRequest, UndeleteVolumesRequest, Volume};
use cairn_api::labels::DRIVER;
use cairn_api::notes::CLAIM;
use cairn_backup::{now_unix_s, parse_instant};
use cairn_client::{Engines, Kind};
use serde_json::Value;

use super::choice::note;
use super::marks::{self, Mark, Origin, handle};
use crate::context::Error;
use crate::crds::{DeletedVolume, Deletions};
use crate::objects::{Objects, is_terminating, name, text, uid};
use crate::undo::request::Pass;
use crate::undo::reverts;

/// A retained volume that was released longer ago than this is undeleted only if the request names it or a time. This
/// equals the bin's default retention.
const RECENT_S: u64 = 3 * 86_400;

pub(super) struct Scene {
    /// The Namespace object, or `Null` if it is gone.
    pub(super) namespace: Value,
    claims: Vec<Value>,
    /// Cairn's PersistentVolumes whose `claimRef` names the namespace.
    volumes: Vec<Value>,
    /// The deleted volumes that the request is allowed to see, oldest deletion first.
    pub(super) deleted: Vec<DeletedVolume>,
}

pub(super) fn namespaces(pass: &Pass<'_>) -> Objects {
    Objects::new(pass.client, "", "Namespace", None)
}

pub(super) fn is_bound(volume: &Value, claim: &Value) -> bool {
    !claim.is_null() && volume["spec"]["claimRef"]["uid"] == uid(claim) && volume["spec"]["csi"]["driver"] == DRIVER
}

/// Whether a PersistentVolume was bound to a PVC, and has this reclaim policy. The caller checks that the PVC is gone.
fn is_released(volume: &Value, policy: &str) -> bool {
    volume["spec"]["claimRef"]["uid"].is_string() && volume["spec"]["persistentVolumeReclaimPolicy"] == policy
}

/// Whether somebody has explicitly bound the PVC to another PersistentVolume, as a migration or a repair does, so that
/// its predecessor was not deleted by mistake. A `dataSource` shows no such intent, because a deployment tool applies
/// it again with the rest of the manifest.
fn is_deliberate(claim: &Value, volume: &Value) -> bool {
    let is_chosen: bool = claim["metadata"]["annotations"]["pv.kubernetes.io/bound-by-controller"].is_null();
    let named: &Value = &claim["spec"]["volumeName"];
    *named != volume["metadata"]["name"] && named.is_string() && is_chosen
}

/// NAMESPACE/NAME of a volume's last PVC, by its label, or else by the CSI driver's note.
fn last_user(label: Option<&str>, manifest: &str) -> Option<String> {
    let noted = || {
        Some(
            serde_json::from_str::<Value>(manifest).ok()?[PROVISIONED_FOR]
                .as_str()?
                .to_owned(),
        )
    };
    label
        .filter(|claim| !claim.is_empty())
        .map(str::to_owned)
        .or_else(noted)
}

fn is_last_user(volume: &Volume, namespace: &str, claim: &str) -> bool {
    last_user(CLAIM.text(&volume.labels), &volume.claim_manifest) == Some(format!("{namespace}/{claim}"))
}

pub(super) fn used_bytes(volume: &Volume) -> Option<u64> {
    volume
        .replicas
        .iter()
        .filter_map(|own| Some(own.status.as_ref()?.allocated_bytes))
        .max()
}

/// Moves a volume to the bin, even if its retention of 0 would bypass the bin.
pub(super) async fn move_to_bin(pass: &Pass<'_>, volume: &str) -> Result<(), Error> {
    let request = DeleteVolumeRequest {
        name: volume.to_owned(),
        keep_snapshots: true,
        skip_loss_check: true,
        ..Default::default()
    };
    let engines: Engines = pass.engines().await?;
    engines
        .call("cannot move a volume to the bin yet", async move |client| {
            client.bin_volume(request.clone()).await
        })
        .await?;
    pass.changed("binned", volume);
    Ok(())
}

fn binned(entry: BinEntry, namespace: &str) -> Option<DeletedVolume> {
    let user: String = last_user(Some(&entry.claim), &entry.claim_manifest)?;
    let claim: &str = user
        .strip_prefix(namespace)?
        .strip_prefix('/')
        .filter(|_| entry.snapshot_id == 0)?;
    Some(DeletedVolume {
        claim: claim.to_owned(),
        persistent_volume: entry.volume.clone(),
        volume: entry.volume,
        id: entry.volume_id,
        size_bytes: entry.size_bytes,
        used_bytes: entry.allocated_bytes,
        deleted: entry.deleted_unix_s,
        expires: entry.until_unix_s,
        manifest: entry.claim_manifest,
        displaces: None,
    })
}

impl Scene {
    /// Reads the namespace's state. An untrusted request sees only volumes that were recorded with this namespace's
    /// uid.
    pub(super) async fn read(pass: &Pass<'_>, wanted: &Deletions, is_trusted: bool) -> Result<Self, Error> {
        let is_own = |own: &Value| {
            own["spec"]["csi"]["driver"] == DRIVER && own["spec"]["claimRef"]["namespace"] == pass.namespace
        };
        // Objects are read in the order of their deletion, so that a volume on its way to the bin is seen at least
        // once.
        let scene = Self {
            namespace: namespaces(pass).get(&pass.namespace).await?,
            claims: Objects::claims(pass.client, &pass.namespace).list().await?,
            volumes: marks::volumes(pass).list_where(is_own).await?,
            deleted: Vec::new(),
        };

        let mut deleted: Vec<DeletedVolume> = Vec::new();
        for volume in &scene.volumes {
            deleted.extend(scene.rescuable(pass, volume, wanted).await?);
        }
        let engines: Engines = pass.engines().await?;
        let request = ListBinRequest {
            tenant: pass.namespace.clone(),
        };
        let bin = engines
            .call("cannot list the bin", async move |client| {
                client.list_bin(request.clone()).await
            })
            .await?;
        deleted.extend(
            bin.into_inner()
                .entries
                .into_iter()
                .filter_map(|own| binned(own, &pass.namespace)),
        );
        deleted.retain(|own| {
            is_trusted
                || note(own)["namespaceUid"] == uid(&scene.namespace)
                || is_bound(scene.volume(&own.persistent_volume), scene.claim(&own.claim)) && own.expires == 0
        });
        deleted.sort_by_key(|own| (own.deleted, own.id));
        Ok(Self { deleted, ..scene })
    }

    /// When a PersistentVolume's PVC was deleted, if that PVC is Terminating or the volume is retained.
    fn deleted_at(&self, object: &Value, wanted: &Deletions, now: u64) -> Option<u64> {
        let claim_name: &str = text(&object["spec"]["claimRef"]["name"]);
        let (claim, time) = (self.claim(claim_name), |time: &Value| {
            parse_instant(text(time)).unwrap_or(now)
        });
        let has_successor = |other: &Value| {
            handle(other) == handle(object) && is_bound(other, self.claim(text(&other["spec"]["claimRef"]["name"])))
        };
        let is_named: bool =
            wanted.claims.iter().any(|own| own == claim_name) || wanted.volumes.iter().any(|own| own == handle(object));
        let released: u64 = match Mark::of(object) {
            Some(mark) if mark.origin == Origin::Replaced => return None,
            _ if is_bound(object, claim) => {
                return is_terminating(claim).then(|| time(&claim["metadata"]["deletionTimestamp"]));
            }
            Some(mark) if mark.request.is_some() => return Some(mark.unix_s),
            Some(mark) => mark
                .unix_s
                .max(time(&object["status"]["lastPhaseTransitionTime"]).min(now)),
            None if !is_released(object, "Retain")
                || is_terminating(object)
                || self.volumes.iter().any(has_successor) =>
            {
                return None;
            }
            None if is_deliberate(claim, object) && !is_named => return None,
            None if object["status"]["phase"] == "Bound" => now,
            None => time(&object["status"]["lastPhaseTransitionTime"]),
        };
        let has_time: bool = wanted.since.is_some() || wanted.before.is_some();
        (is_named || has_time || released + RECENT_S > now)
            .then(|| Mark::of(object).map_or(released, |mark| mark.unix_s))
    }

    /// The volume of a deleted PVC that has not gone to the bin.
    async fn rescuable(
        &self,
        pass: &Pass<'_>,
        object: &Value,
        wanted: &Deletions,
    ) -> Result<Option<DeletedVolume>, Error> {
        let claim_name: &str = text(&object["spec"]["claimRef"]["name"]);
        let Some(deleted) = self.deleted_at(object, wanted, now_unix_s()) else {
            return Ok(None);
        };
        let volume: Volume = match reverts::get(pass, handle(object)).await {
            Err(failure) if failure.kind == Kind::NotFound => return Ok(None),
            found => found?,
        };
        // An administrator may have given a retained volume to another PVC, and left its former PersistentVolume.
        if Mark::of(object).is_none()
            && !is_bound(object, self.claim(claim_name))
            && !is_last_user(&volume, &pass.namespace, claim_name)
        {
            return Ok(None);
        }
        Ok(Some(DeletedVolume {
            claim: claim_name.to_owned(),
            persistent_volume: name(object).to_owned(),
            used_bytes: used_bytes(&volume),
            volume: volume.name,
            id: volume.volume_id,
            size_bytes: volume.size_bytes,
            deleted,
            expires: 0,
            manifest: volume.claim_manifest,
            displaces: None,
        }))
    }

    pub(super) fn claim(&self, wanted: &str) -> &Value {
        self.claims
            .iter()
            .find(|own| name(own) == wanted)
            .unwrap_or(&Value::Null)
    }

    pub(super) fn volume(&self, wanted: &str) -> &Value {
        self.volumes
            .iter()
            .find(|own| name(own) == wanted)
            .unwrap_or(&Value::Null)
    }

    /// The PersistentVolume of a newer PVC of the same name.
    pub(super) fn rival(&self, own: &DeletedVolume) -> Option<&Value> {
        let claim: &Value = self.claim(&own.claim);
        self.volumes
            .iter()
            .find(|volume| is_bound(volume, claim) && name(volume) != own.persistent_volume)
    }

    /// A message if a deletion is still in progress. The provisioner would delete an undeleted volume again while its
    /// old PersistentVolume exists.
    pub(super) fn unsettled(&self, wanted: &Deletions) -> Option<String> {
        if is_terminating(&self.namespace) {
            return Some(format!("namespace {} is still being deleted", name(&self.namespace)));
        }
        let claim: &str = text(&self.going(wanted).next()?["spec"]["claimRef"]["name"]);
        Some(format!("the volume of PVC {claim} has not reached the bin yet"))
    }

    /// The PersistentVolumes that the provisioner is about to delete.
    fn going(&self, wanted: &Deletions) -> impl Iterator<Item = &Value> {
        self.volumes.iter().filter(|volume| {
            let claim: &str = text(&volume["spec"]["claimRef"]["name"]);
            is_released(volume, "Delete") && !is_bound(volume, self.claim(claim)) && wanted.includes(claim)
        })
    }

    /// Moves the volumes that the provisioner is about to delete to the bin, which a retention of 0 would bypass. The
    /// engines decide the race with the provisioner.
    pub(super) async fn intercept(&self, pass: &Pass<'_>, wanted: &Deletions, is_trusted: bool) {
        for object in self.going(wanted) {
            let Ok(volume) = reverts::get(pass, handle(object)).await else {
                continue;
            };
            let noted: Value = serde_json::from_str(&volume.claim_manifest).unwrap_or_default();
            if is_last_user(&volume, &pass.namespace, text(&object["spec"]["claimRef"]["name"]))
                && (noted["temporary"] != true || !wanted.claims.is_empty())
                && (is_trusted || noted["namespaceUid"] == uid(&self.namespace))
                && let Err(error) = move_to_bin(pass, &volume.name).await
            {
                tracing::debug!(volume = volume.name, %error, "not in the bin yet; retrying");
            }
        }
    }

    /// Takes the volumes out of the bin, if the quota allows all of them once the volumes that they replace are gone.
    pub(super) async fn undelete(&self, pass: &Pass<'_>, chosen: &[DeletedVolume], dry_run: bool) -> Result<(), Error> {
        let mut request = UndeleteVolumesRequest {
            volume_ids: chosen.iter().filter(|own| own.expires > 0).map(|own| own.id).collect(),
            replaced_ids: Vec::new(),
            dry_run,
        };
        if request.volume_ids.is_empty() {
            return Ok(());
        }
        for own in chosen {
            let Some(rival) = self.rival(own) else { continue };
            let mark: Mark = Mark::or_new(rival, Origin::Replaced);
            // A replaced volume frees quota for only one request.
            if mark.deletes() && mark.request.is_none_or(|request| request == pass.uid) {
                request
                    .replaced_ids
                    .push(reverts::get(pass, handle(rival)).await?.volume_id);
            }
        }
        let engines: Engines = pass.engines().await?;
        engines
            .call("nothing is undeleted", async move |client| {
                client.undelete_volumes(request.clone()).await
            })
            .await?;
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_pvc_that_only_the_driver_has_noted_is_found() {
        let entry = BinEntry {
            claim_manifest: json!({PROVISIONED_FOR: "shop/data"}).to_string(),
            ..BinEntry::default()
        };
        assert_eq!(binned(entry.clone(), "shop").unwrap().claim, "data");
        assert!(binned(entry, "other").is_none());
    }

    #[test]
    fn a_retained_volume_comes_back_if_it_was_released_recently_or_is_named() {
        let [claim, mut volume]: [Value; 2] = crate::fakes::bound_claim("shop", "data", "orders");
        volume["status"] = json!({"phase": "Released", "lastPhaseTransitionTime": "1970-01-01T00:00:10Z"});
        let deleted_at = |policy: &str, claims: &[Value], wanted: Value, now: u64| {
            let mut volume: Value = volume.clone();
            volume["spec"]["persistentVolumeReclaimPolicy"] = json!(policy);
            let scene = Scene {
                namespace: Value::Null,
                claims: claims.to_vec(),
                volumes: vec![volume],
                deleted: Vec::new(),
            };
            scene.deleted_at(&scene.volumes[0], &serde_json::from_value(wanted).unwrap(), now)
        };
        let later: u64 = 10 + RECENT_S;
        assert_eq!(deleted_at("Retain", &[], json!({}), 20), Some(10));
        assert_eq!(deleted_at("Retain", &[claim], json!({}), 20), None);
        let mut next = json!({"metadata": {"name": "data", "uid": "new"}, "spec": {"volumeName": "repaired"}});
        assert_eq!(deleted_at("Retain", &[next.clone()], json!({}), 20), None);
        assert_eq!(
            deleted_at("Retain", &[next.clone()], json!({"claims": ["data"]}), 20),
            Some(10)
        );
        let mut reapplied: Value = next.clone();
        reapplied["spec"]["volumeName"] = volume["metadata"]["name"].clone();
        assert_eq!(deleted_at("Retain", &[reapplied], json!({}), 20), Some(10));
        next["metadata"]["annotations"] = json!({"pv.kubernetes.io/bound-by-controller": "yes"});
        assert_eq!(deleted_at("Retain", &[next.clone()], json!({}), 20), Some(10));
        next["spec"]["dataSource"] = json!({"kind": "PersistentVolumeClaim", "name": "template"});
        assert_eq!(deleted_at("Retain", &[next], json!({}), 20), Some(10));
        assert_eq!(deleted_at("Delete", &[], json!({}), 20), None);
        assert_eq!(deleted_at("Retain", &[], json!({}), later), None);
        assert_eq!(deleted_at("Retain", &[], json!({"claims": ["data"]}), later), Some(10));
    }
}
