//! Refuses to copy an encrypted volume into one that is not.
//!
//! Kubernetes has no field for encryption. So this looks at the parameters of the old class and volume, which every driver names
//! differently, and at the device. Cairn's own engines are asked. A wrong suspicion costs a flag, and a missed one exposes data.

use std::process::Output;

use cairn_api::spec::syntax::{Switch, Syntax as _};
use serde_json::Value;

use super::session::Session;
use crate::error::{CliError, Kind};
use crate::kubernetes::kubectl::{DRIVER, cannot_run, name, text};
use crate::kubernetes::plugin::pod::Pod;

/// The flag of `cairn copy` that prints whether the source's device encrypts.
pub(super) const QUESTION: &str = "--is-encrypted";
/// Substrings of the parameter names by which CSI drivers turn encryption on, or name a key.
const SIGNS: [&str; 4] = ["encrypt", "kms", "luks", "keyname"];
/// The parameter by which Portworx turns encryption on.
const SECURE: &str = "secure";

/// The name of a parameter that indicates encryption at rest, if there is one.
fn sign(parameters: &Value) -> Option<&str> {
    let shows = |(key, value): &(&String, &Value)| {
        let key: String = key.to_lowercase();
        let is_off: bool = ["", "none"].contains(&text(value)) || Switch::parse(text(value)) == Ok(false);
        // Encryption in transit says nothing of what is stored.
        !is_off && !key.contains("transit") && (key == SECURE || SIGNS.iter().any(|sign| key.contains(sign)))
    };
    parameters.as_object()?.iter().find(shows).map(|(key, _)| key.as_str())
}

fn encrypts(class: &Value) -> bool {
    Switch::parse(text(&class["parameters"]["encrypted"])) == Ok(true)
}

/// Describes the encryption or master key that the volume would lose in the new `class`, if any.
fn loss(old_class: &Value, volume: &Value, class: &Value) -> Option<String> {
    let key = |class: &Value| Some(text(&class["parameters"]["keyName"]).to_owned()).filter(|key| !key.is_empty());
    if encrypts(class) {
        let old: String = key(old_class).filter(|_| old_class["provisioner"] == DRIVER && key(class).is_none())?;
        return Some(format!(
            "has the master key '{old}', and class '{}' names none",
            name(class)
        ));
    }
    let parameter: &str =
        sign(&old_class["parameters"]).or_else(|| sign(&volume["spec"]["csi"]["volumeAttributes"]))?;
    Some(unencrypted(&format!("its parameter {parameter}"), class))
}

fn unencrypted(witness: &str, class: &Value) -> String {
    format!("is encrypted, as {witness} shows, and class '{}' is not", name(class))
}

fn refuse(session: &Session, loss: Option<String>) -> Result<(), CliError> {
    loss.map_or(Ok(()), |loss| {
        Err(CliError::new(
            Kind::Refused,
            format!("PVC '{}' {loss}", session.claim),
            "give --class a class that keeps the encryption, or pass --ignore-encryption",
        ))
    })
}

/// Refuses a migration that would lose encryption, as far as that is known before any pod starts.
pub(super) fn check(session: &Session, claim: &Value, class: &Value) -> Result<(), CliError> {
    if session.args.ignore_encryption {
        return Ok(());
    }
    let volume: Value = session.require("pv", text(&claim["spec"]["volumeName"]))?;
    let old_class: Value = match text(&claim["spec"]["storageClassName"]) {
        "" => Value::Null,
        old => session.kubectl.get(&["storageclass", old])?,
    };
    refuse(session, loss(&old_class, &volume, class))?;
    let source: &Value = &volume["spec"]["csi"];
    if source["driver"] != DRIVER || encrypts(class) {
        return Ok(());
    }
    // A Cairn clone or restored volume can be encrypted whatever its class says, so ask an engine.
    let shown: Output = Pod::find(&session.kubectl, "engine", false)?
        .cairn(false)
        .args(["volume", "show", "--output=json", text(&source["volumeHandle"])])
        .output()
        .map_err(|error| cannot_run(&error))?;
    let shown: Value = serde_json::from_slice(&shown.stdout)
        .ok()
        .filter(|_| shown.status.success())
        .ok_or_else(|| {
            CliError::failed(
                format!("no engine says whether PVC '{}' is encrypted", session.claim),
                "kubectl cairn status",
            )
        })?;
    let is_encrypted: bool = !shown["encryption"].is_null();
    refuse(session, is_encrypted.then(|| unencrypted("`cairn volume show`", class)))
}

/// Refuses an unencrypted class if the answer to [`QUESTION`] says that the old volume's device is encrypted.
pub(super) fn check_device(session: &Session, class: &str, is_encrypted: Option<bool>) -> Result<(), CliError> {
    if session.args.ignore_encryption || is_encrypted != Some(true) {
        return Ok(());
    }
    let class: Value = session.require("storageclass", class)?;
    refuse(session, (!encrypts(&class)).then(|| unencrypted("its device", &class)))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn class(parameters: &Value) -> Value {
        json!({"provisioner": DRIVER, "parameters": parameters})
    }

    #[test]
    fn every_driver_s_way_to_ask_for_encryption_needs_an_encrypted_class() {
        let (plain, encrypted) = (class(&Value::Null), class(&json!({"encrypted": "true"})));
        for (key, value, expected) in [
            ("encrypted", "true", true),
            ("kmsKeyId", "arn:aws:kms:k", true),
            ("disk-encryption-kms-key", "projects/p", true),
            ("diskEncryptionSetID", "/subscriptions/s", true),
            ("secure", "true", true),
            ("encrypted", "false", false),
            ("encryptInTransit", "true", false),
            ("type", "gp3", false),
        ] {
            let parameters = json!({key: value});
            let volume = json!({"spec": {"csi": {"volumeAttributes": parameters}}});
            assert_eq!(
                loss(&class(&parameters), &Value::Null, &plain).is_some(),
                expected,
                "{key}"
            );
            assert_eq!(loss(&Value::Null, &volume, &plain).is_some(), expected, "{key}");
            assert_eq!(loss(&class(&parameters), &volume, &encrypted), None, "{key}");
        }
    }

    #[test]
    fn a_tenant_s_master_key_does_not_become_the_default_one() {
        let keyed = |key: &str| class(&json!({"encrypted": "true", "keyName": key}));
        assert!(loss(&keyed("shop"), &Value::Null, &keyed("")).is_some());
        assert_eq!(loss(&keyed("shop"), &Value::Null, &keyed("other")), None);
    }
}
