//! What an undeletion records on PersistentVolumes, which no tenant can write. A marked volume is retained.

use cairn_api::control::Volume;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use crate::context::Error;
use crate::objects::{Objects, text};
use crate::undo::request::Pass;

const ANNOTATION: &str = "cairn.storage/undelete";
const POLICY: &str = "persistentVolumeReclaimPolicy";

#[derive(Serialize, Deserialize, Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Origin {
    /// The PersistentVolume's PVC was Terminating.
    Rescued,
    /// The PersistentVolume was created for a volume in the bin.
    Bin,
    /// The PersistentVolume belongs to a newer PVC, which the undeletion replaces.
    Replaced,
}

#[derive(Serialize, Deserialize, Clone, PartialEq, Eq, Debug)]
#[serde(rename_all = "camelCase")]
pub(super) struct Mark {
    pub(super) origin: Origin,
    /// The reclaim policy to restore when the mark is removed.
    pub(super) policy: String,
    /// When the PersistentVolume was first marked.
    pub(super) unix_s: u64,
    /// The uid of the request that is working on the PersistentVolume.
    pub(super) request: Option<String>,
    /// The name of the PersistentVolume that this one replaces.
    pub(super) replaces: Option<String>,
    /// The id of the volume in the bin. Until that is undeleted, another tenant's volume may have its name.
    pub(super) binned_id: Option<u64>,
}

pub(super) fn volumes(pass: &Pass<'_>) -> Objects {
    Objects::new(pass.client, "", "PersistentVolume", None)
}

pub(super) fn handle(volume: &Value) -> &str {
    text(&volume["spec"]["csi"]["volumeHandle"])
}

impl Mark {
    pub(super) fn of(volume: &Value) -> Option<Self> {
        serde_json::from_str(text(&volume["metadata"]["annotations"][ANNOTATION])).ok()
    }

    /// The PersistentVolume's mark, if this request has set it.
    pub(super) fn own(pass: &Pass<'_>, volume: &Value) -> Option<Self> {
        Self::of(volume).filter(|mark| mark.request.as_ref() == Some(&pass.uid))
    }

    /// The PersistentVolume's existing mark, or else a new one.
    pub(super) fn or_new(volume: &Value, origin: Origin) -> Self {
        Self::of(volume).unwrap_or_else(|| Self {
            origin,
            policy: text(&volume["spec"][POLICY]).to_owned(),
            unix_s: cairn_backup::now_unix_s(),
            request: None,
            replaces: None,
            binned_id: None,
        })
    }

    pub(super) fn is_for(&self, volume: &Volume) -> bool {
        self.binned_id.is_none_or(|id| id == volume.volume_id)
    }

    /// Whether the original reclaim policy deletes the volume with its PVC.
    pub(super) fn deletes(&self) -> bool {
        self.policy == "Delete"
    }

    /// Adds this mark and the reclaim policy `Retain` to a PersistentVolume, or to a patch for one.
    pub(super) fn on(&self, mut volume: Value) -> Value {
        volume["metadata"]["annotations"][ANNOTATION] = json!(json!(self).to_string());
        volume["spec"][POLICY] = json!("Retain");
        volume
    }

    pub(super) async fn set(&self, pass: &Pass<'_>, volume: &Value) -> Result<(), Error> {
        if Self::of(volume).as_ref() != Some(self) {
            volumes(pass).patch(volume, self.on(json!({}))).await?;
            pass.changed("marked", handle(volume));
        }
        Ok(())
    }

    pub(super) async fn remove(&self, pass: &Pass<'_>, volume: &Value) -> Result<(), Error> {
        let patch = json!({"metadata": {"annotations": {ANNOTATION: null}}, "spec": {POLICY: self.policy}});
        volumes(pass).patch(volume, patch).await?;
        pass.changed("unmarked", handle(volume));
        Ok(())
    }
}
