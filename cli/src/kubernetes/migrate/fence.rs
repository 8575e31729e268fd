//! Fences a PVC with a `ValidatingAdmissionPolicy`, which rejects new pods that use it, and any PVC of its name except the migrated one.
//!
//! Without the second rule, a StatefulSet would create an empty PVC in the moment when none exists.

use std::collections::BTreeSet;

use serde_json::{Value, json};

use super::plan;
use super::session::Session;
use super::switch::Switch;
use crate::error::CliError;
use crate::kubernetes::kubectl::name;

const POLICY: &str = "ValidatingAdmissionPolicy";
const BINDING: &str = "ValidatingAdmissionPolicyBinding";
const RECORD: &str = "cairn.storage/switch";

fn title(session: &Session) -> String {
    format!("cairn-migrate.{}.{}", session.namespace, session.claim)
}

/// Creates the admission policy that fences the PVC, and returns it once it is enforced.
pub(super) fn raise(session: &Session, claim: &Value) -> Result<Value, CliError> {
    let (title, own, origin): (String, String, &str) = (title(session), plan::temporary_name(claim), plan::ORIGIN);
    let (quoted, volume): (&Value, &Value) = (&claim["metadata"]["name"], &claim["spec"]["volumeName"]);
    let admits: String = format!(
        "request.resource.resource == 'pods' \
         ? object.metadata.name == '{own}' || \
           !object.spec.?volumes.orValue([]).exists(v, v.?persistentVolumeClaim.claimName.orValue('') == {quoted}) \
         : object.metadata.name != {quoted} || object.metadata.?annotations[?'{origin}'].orValue('') == {volume}"
    );
    let message: String = format!("PVC {quoted} is being migrated; if that was interrupted, run `cairn migrate` again");
    let policy: Value = json!({
        "matchConstraints": {
            "namespaceSelector": {"matchLabels": {"kubernetes.io/metadata.name": session.namespace}},
            "resourceRules": [{
                "apiGroups": [""], "apiVersions": ["v1"], "operations": ["CREATE"],
                "resources": ["pods", "persistentvolumeclaims"],
            }],
        },
        "validations": [{"expression": admits, "message": message}],
    });
    for (kind, spec) in [
        (POLICY, policy),
        (BINDING, json!({"policyName": title, "validationActions": ["Deny"]})),
    ] {
        let object: Value = json!({
            "apiVersion": "admissionregistration.k8s.io/v1", "kind": kind, "metadata": {"name": title}, "spec": spec,
        });
        session.kubectl.send(&["create"], &object)?;
    }
    let mut intruder: Value = plan::temporary(claim, &session.args.class, &session.args);
    intruder["metadata"]["name"] = quoted.clone();
    session.until("new pods are blocked from using the PVC", || {
        Ok(session
            .kubectl
            .send(&["create", "--dry-run=server"], &intruder)
            .is_err_and(|error| error.what.contains(&message)))
    })?;
    session.require(POLICY, &title)
}

/// Evicts the PVC's pods, honouring their PodDisruptionBudgets, and returns their controllers.
pub(super) fn evict(session: &Session, claim: &Value) -> Result<Vec<String>, CliError> {
    let users: Vec<Value> = session.users(claim)?;
    let owners: BTreeSet<String> = users.iter().map(plan::owner).collect::<Result<_, _>>()?;
    for pod in users.iter().map(name) {
        session.say(&format!("evicting pod {pod}"));
        let path: String = format!("/api/v1/namespaces/{}/pods/{pod}/eviction", session.namespace);
        let eviction: Value = json!({"apiVersion": "policy/v1", "kind": "Eviction", "metadata": {"name": pod}});
        session.kubectl.send(&["create", "--raw", &path], &eviction)?;
    }
    session.until("its pods have ended", || Ok(session.users(claim)?.is_empty()))?;
    Ok(owners.into_iter().collect())
}

/// Records the cutover in the policy, which commits the migration. The patch includes the immutable UID, so it fails if
/// the policy was deleted or recreated meanwhile.
pub(super) fn commit(session: &Session, policy: &Value, switch: &Switch) -> Result<(), CliError> {
    session.require(BINDING, name(policy))?;
    let record: String = json!(switch).to_string();
    session.kubectl.patch(
        POLICY,
        name(policy),
        &json!({"metadata": {"uid": policy["metadata"]["uid"], "annotations": {RECORD: record}}}),
    )
}

pub(super) fn committed(session: &Session) -> Result<Option<Switch>, CliError> {
    let policy: Value = session.kubectl.get(&[POLICY, &title(session)])?;
    let record: Option<&str> = policy["metadata"]["annotations"][RECORD].as_str();
    record.map(serde_json::from_str).transpose().map_err(|error| {
        CliError::failed(
            format!("{POLICY} {} has a record that cannot be read: {error}", title(session)),
            "use the release that began this migration",
        )
    })
}

/// Deletes the policy and its binding. The policy goes first, because it has the cutover record.
pub(super) fn lift(session: &Session) -> Result<(), CliError> {
    [POLICY, BINDING]
        .iter()
        .try_for_each(|kind| session.kubectl.delete(kind, &title(session)))
}

/// Touches the pods' controllers, which otherwise back off after their pods were refused.
pub(super) fn wake(session: &Session, owners: &[String]) {
    for change in ["cairn.storage/migrated=true", "cairn.storage/migrated-"] {
        // API servers reload their admission policies once a second.
        std::thread::sleep(std::time::Duration::from_secs(1));
        for owner in owners {
            // Errors are ignored, since this only speeds up the restart.
            let _ = session.kubectl.run(&["annotate", "--overwrite", owner, change]);
        }
    }
}
