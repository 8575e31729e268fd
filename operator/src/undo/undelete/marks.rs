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
    /// Its PVC was Terminating.
    Rescued,
    /// It was created for a volume in the bin.
    Bin,
    /// It belongs to a newer PVC, which gives way.
    Replaced,
}

#[derive(Serialize, Deserialize, Clone, PartialEq, Eq, Debug)]
#[serde(rename_all = "camelCase")]
pub(super) struct Mark {
    pub(super) origin: Origin,
    /// The reclaim policy that it gets back.
    pub(super) policy: String,
    /// When it was marked first.
    pub(super) unix_s: u64,
    /// The uid of the request that works on it.
    pub(super) request: Option<String>,
    /// The PersistentVolume that gives way to it.
    pub(super) replaces: Option<String>,
    /// The id of the volume in the bin. Until that is undeleted, another tenant's may have its name.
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

    /// Only if this request has made it.
    pub(super) fn own(pass: &Pass<'_>, volume: &Value) -> Option<Self> {
        Self::of(volume).filter(|mark| mark.request.as_ref() == Some(&pass.uid))
    }

    /// The mark that it has, or else a new one.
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

    /// Whether the volume goes with its PVC.
    pub(super) fn deletes(&self) -> bool {
        self.policy == "Delete"
    }

    /// An object or a patch, with this mark.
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
        let patch: Value = json!({"metadata": {"annotations": {ANNOTATION: null}}, "spec": {POLICY: self.policy}});
        volumes(pass).patch(volume, patch).await?;
        pass.changed("unmarked", handle(volume));
        Ok(())
    }
}
