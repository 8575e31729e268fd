//! The cutover: replaces a PVC with one of the same name on the new volume. Every step is idempotent, and both volumes are retained.

use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::plan;
use super::session::Session;
use crate::error::CliError;
use crate::kubernetes::kubectl::{Kubectl, name, text};

const RECLAIM: &str = "persistentVolumeReclaimPolicy";

/// The cutover record: all that is needed to finish the migration once the old PVC is deleted.
#[derive(Serialize, Deserialize)]
pub(super) struct Switch {
    pub(super) old_volume: String,
    pub(super) owners: Vec<String>,
    temporary: String,
    successor: Value,
    /// The new volume's final reclaim policy. It is `Retain`, because a forced apply of the old manifest deletes the
    /// PVC. An earlier release may have recorded `Delete`.
    reclaim: String,
}

impl Switch {
    pub(super) fn prepare(session: &Session, claim: &Value, owners: Vec<String>) -> Result<Self, CliError> {
        let temporary: Value = session.require("pvc", &plan::temporary_name(claim))?;
        Ok(Self {
            old_volume: text(&claim["spec"]["volumeName"]).to_owned(),
            owners,
            temporary: name(&temporary).to_owned(),
            successor: plan::successor(claim, &temporary),
            reclaim: "Retain".to_owned(),
        })
    }

    pub(super) fn carry_out(&self, session: &Session) -> Result<(), CliError> {
        let (kubectl, new): (&Kubectl, &str) = (&session.kubectl, text(&self.successor["spec"]["volumeName"]));
        let claim = || kubectl.get(&["pvc", &session.claim]);
        session.say("switching to the new volume");
        if claim()?["spec"]["volumeName"] != new {
            for volume in [&self.old_volume, new] {
                kubectl.patch("pv", volume, &json!({"spec": {RECLAIM: "Retain"}}))?;
            }
            session.remove("pod", &self.temporary)?;
            session.remove("pvc", &self.temporary)?;
            session.remove("pvc", &session.claim)?;
            kubectl.patch(
                "pv",
                new,
                &json!({"spec": {"claimRef": {"name": session.claim, "uid": null, "resourceVersion": null}}}),
            )?;
        }
        session.until("the PVC is bound to the new volume", || match claim()? {
            // The creation is retried, since a ResourceQuota may still count the old PVC.
            Value::Null => kubectl.send(&["create"], &self.successor).map(|_| false),
            claim => Ok(claim["status"]["phase"] == "Bound" && claim["spec"]["volumeName"] == new),
        })?;
        kubectl.patch("pv", new, &json!({"spec": {RECLAIM: self.reclaim}}))
    }
}
