//! What there is of a namespace: its PVCs, their PersistentVolumes, and the volumes that it can get back.

use cairn_api::control::{BinEntry, ListBinRequest, UndeleteVolumesRequest, Volume};
use cairn_api::labels::DRIVER;
use cairn_backup::{now_unix_s, parse_instant};
use cairn_client::{Engines, Kind};
use serde_json::Value;

use super::choice::note;
use super::marks::{self, Mark, Origin, handle};
use crate::compat;
use crate::context::Error;
use crate::crds::{DeletedVolume, Deletions};
use crate::objects::{Objects, is_terminating, name, text, uid};
use crate::undo::request::{Pass, refusal};
use crate::undo::reverts;

pub(super) struct Scene {
    /// `Null` if it is gone.
    pub(super) namespace: Value,
    claims: Vec<Value>,
    /// Cairn's PersistentVolumes whose `claimRef` names the namespace.
    volumes: Vec<Value>,
    /// Those that the request may know of, the oldest deletion first.
    pub(super) deleted: Vec<DeletedVolume>,
}

pub(super) fn namespaces(pass: &Pass<'_>) -> Objects {
    Objects::new(pass.client, "", "Namespace", None)
}

pub(super) fn is_bound(volume: &Value, claim: &Value) -> bool {
    !claim.is_null() && volume["spec"]["claimRef"]["uid"] == uid(claim) && volume["spec"]["csi"]["driver"] == DRIVER
}

pub(super) fn used_bytes(volume: &Volume) -> Option<u64> {
    volume
        .replicas
        .iter()
        .filter_map(|own| Some(own.status.as_ref()?.allocated_bytes))
        .max()
}

fn binned(entry: BinEntry, namespace: &str) -> Option<DeletedVolume> {
    let claim: &str = entry
        .claim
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
    /// A request that is not trusted sees only volumes that were noted for this very namespace.
    pub(super) async fn read(pass: &Pass<'_>, is_trusted: bool) -> Result<Self, Error> {
        let is_own = |own: &Value| {
            own["spec"]["csi"]["driver"] == DRIVER && own["spec"]["claimRef"]["namespace"] == pass.namespace
        };
        // In the order of a deletion, so that a volume on its way to the bin is seen at least once.
        let scene: Self = Self {
            namespace: namespaces(pass).get(&pass.namespace).await?,
            claims: Objects::claims(pass.client, &pass.namespace).list().await?,
            volumes: marks::volumes(pass).list_where(is_own).await?,
            deleted: Vec::new(),
        };

        let mut deleted: Vec<DeletedVolume> = Vec::new();
        for volume in &scene.volumes {
            deleted.extend(scene.rescuable(pass, volume).await?);
        }
        let (engines, request): (Engines, ListBinRequest) = (
            pass.engines().await?,
            ListBinRequest {
                tenant: pass.namespace.clone(),
            },
        );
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

    /// The volume of a PVC that is Terminating, or that an earlier request has retained.
    async fn rescuable(&self, pass: &Pass<'_>, object: &Value) -> Result<Option<DeletedVolume>, Error> {
        let claim_name: &str = text(&object["spec"]["claimRef"]["name"]);
        let claim: &Value = self.claim(claim_name);
        let deleted: u64 = match Mark::of(object) {
            Some(mark) if mark.origin == Origin::Replaced => return Ok(None),
            _ if is_bound(object, claim) && !is_terminating(claim) => return Ok(None),
            _ if is_bound(object, claim) => {
                parse_instant(text(&claim["metadata"]["deletionTimestamp"])).unwrap_or_else(|_| now_unix_s())
            }
            Some(mark) => mark.unix_s,
            None => return Ok(None),
        };
        let volume: Volume = match reverts::get(pass, handle(object)).await {
            Err(failure) if failure.kind == Kind::NotFound => return Ok(None),
            found => found?,
        };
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

    /// `Null` if there is none.
    pub(super) fn claim(&self, wanted: &str) -> &Value {
        self.claims
            .iter()
            .find(|own| name(own) == wanted)
            .unwrap_or(&Value::Null)
    }

    /// `Null` if there is none.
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

    /// What is still on its way to the bin. The provisioner would delete a volume once more while its old PersistentVolume is there.
    pub(super) fn unsettled(&self, wanted: &Deletions) -> Option<String> {
        if is_terminating(&self.namespace) {
            return Some(format!("namespace {} is still being deleted", name(&self.namespace)));
        }
        self.volumes.iter().find_map(|volume| {
            let reference: &Value = &volume["spec"]["claimRef"];
            let claim: &str = text(&reference["name"]);
            let is_going: bool = volume["spec"]["persistentVolumeReclaimPolicy"] == "Delete"
                && reference["uid"].is_string()
                && !is_bound(volume, self.claim(claim));
            (is_going && wanted.includes(claim))
                .then(|| format!("the volume of PVC {claim} has not reached the bin yet"))
        })
    }

    /// Takes the volumes out of the bin, if the quota allows all of them once their rivals are gone.
    pub(super) async fn undelete(&self, pass: &Pass<'_>, chosen: &[DeletedVolume], dry_run: bool) -> Result<(), Error> {
        let mut request: UndeleteVolumesRequest = UndeleteVolumesRequest {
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
            // It makes space only once.
            if mark.deletes() && mark.request.is_none_or(|request| request == pass.uid) {
                request
                    .replaced_ids
                    .push(reverts::get(pass, handle(rival)).await?.volume_id);
            }
        }
        let engines: Engines = pass.engines().await?;
        match engines
            .call("nothing is undeleted", async move |client| {
                client.undelete_volumes(request.clone()).await
            })
            .await
        {
            Err(failure) if compat::lacks_group_undo(&failure) => Err(refusal(
                Kind::Precondition,
                "the engines are of an earlier release, which lets no operator undelete",
                "wait for their upgrade, or use the plugin of that release",
            )),
            result => Ok(result.map(drop)?),
        }
    }
}
