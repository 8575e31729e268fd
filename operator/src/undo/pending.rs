//! The progress of a `VolumeRevert`, for its own controller and for the requests that it could conflict with.

use crate::crds::{Phase, VolumeRevert};

/// The first of the reasons that a `VolumeRevert`'s condition `Ready` can have.
pub(crate) const REVERTING: &str = "Reverting";
pub(crate) const REVERTED: &str = "Reverted";
pub(crate) const FAILED: &str = "RevertFailed";

pub(crate) fn has_reason(object: &VolumeRevert, reasons: &[&str]) -> bool {
    object
        .status
        .iter()
        .flat_map(|status| &status.conditions)
        .any(|own| reasons.contains(&own.reason.as_str()))
}

/// Whether the revert is a [request](super::request) with phases, which reserves its volumes.
pub(crate) fn has_phases(object: &VolumeRevert) -> bool {
    !object.spec.other_claims.is_empty() || object.spec.keep_days.is_some()
}

/// Whether the `VolumeRevert` may still revert this PVC. One that is being planned checks for conflicts itself.
pub(super) fn is_pending(object: &VolumeRevert, claim: &str) -> bool {
    let is_open: bool = if has_phases(object) {
        let phase: Option<Phase> = object
            .status
            .as_ref()
            .and_then(|status| Some(status.progress.as_ref()?.phase));
        phase.is_some_and(|phase| phase != Phase::Planning && !phase.is_final())
    } else {
        !has_reason(object, &[REVERTED, FAILED]) && object.metadata.deletion_timestamp.is_none()
    };
    is_open && (object.spec.claim == claim || object.spec.other_claims.iter().any(|own| own == claim))
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    #[test]
    fn a_revert_is_pending_for_its_pvcs_until_it_has_ended() {
        let condition = |reason: &str| json!({"conditions": [{"type": "Ready", "status": "False", "reason": reason, "message": "", "lastTransitionTime": "2026-01-01T00:00:00Z"}]});
        let phase = |phase: &str| json!({"progress": {"phase": phase, "since": 0}});
        let (one, two): (Value, Value) = (
            json!({"claim": "wal"}),
            json!({"claim": "data", "otherClaims": ["wal"]}),
        );
        for (spec, status, expected) in [
            (&one, Value::Null, true),
            (&one, condition("Waiting"), true),
            (&one, condition(FAILED), false),
            (&one, condition(REVERTED), false),
            (&two, Value::Null, false),
            (&two, phase("Planned"), true),
            (&two, phase("Failed"), false),
        ] {
            let mut object: Value = crate::fakes::resource("VolumeRevert", "shop", "it", spec);
            object["status"] = status;
            let object: VolumeRevert = serde_json::from_value(object).unwrap();
            assert_eq!(
                ["wal", "log"].map(|claim| is_pending(&object, claim)),
                [expected, false],
                "{object:?}"
            );
        }
    }
}
