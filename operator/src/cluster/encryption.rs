//! The engines' configuration for key services, and the mounts of the Secrets that contain their keys.

use serde_json::{Value, json};

use crate::crds::Encryption;

const KEYS_DIR: &str = "/etc/cairn-keys";
const VAULT_DIR: &str = "/etc/cairn-vault";
const KMS_DIR: &str = "/etc/cairn-kms";
/// The file mode of master keys. Files from Secrets are world-readable by default.
const MODE: u32 = 0o400;

/// The `[encryption]` section of the engines' configuration; empty without encryption.
pub(super) fn configuration(encryption: Option<&Encryption>) -> String {
    let Some(encryption) = encryption else {
        return String::new();
    };
    let service = if encryption.kms.is_some() {
        "kms"
    } else if encryption.vault.is_some() {
        "vault"
    } else {
        "file"
    };
    let mut text = format!(
        "\n[encryption]\nkey_name = {}\nservice = \"{service}\"\n",
        quoted(&encryption.key_name)
    );
    if encryption.secret_name.is_some() {
        text += &format!("\n[encryption.file]\npath = \"{KEYS_DIR}/keys\"\n");
    }
    if let Some(kms) = &encryption.kms {
        let credentials: String = kms
            .secret_name
            .as_ref()
            .map_or_else(|| "instance".to_owned(), |_| format!("{KMS_DIR}/credentials"));
        text += &format!(
            "\n[encryption.kms]\nregion = {}\ncredentials = \"{credentials}\"\n",
            quoted(&kms.region)
        );
        text.extend(
            kms.endpoint
                .iter()
                .map(|endpoint| format!("endpoint = {}\n", quoted(endpoint))),
        );
    }
    if let Some(vault) = &encryption.vault {
        text += &format!(
            "\n[encryption.vault]\naddress = {}\ntoken_file = \"{VAULT_DIR}/token\"\nca = \"{VAULT_DIR}/ca.pem\"\n",
            quoted(&vault.address)
        );
        for (key, value) in [("mount", &vault.mount), ("namespace", &vault.namespace)] {
            if let Some(value) = value {
                text += &format!("{key} = {}\n", quoted(value));
            }
        }
    }
    text
}

/// Quotes text as a TOML string, which uses the same escapes as JSON.
fn quoted(text: &str) -> String {
    Value::from(text).to_string()
}

/// The pod's volumes and the container's mounts for the key Secrets. They are optional, because unencrypted volumes
/// must work without keys.
pub(super) fn volumes(encryption: Option<&Encryption>) -> (Vec<Value>, Vec<Value>) {
    let vault = encryption.and_then(|encryption| encryption.vault.as_ref());
    let keys = encryption.and_then(|encryption| encryption.secret_name.as_ref());
    let wanted = [
        ("keys", KEYS_DIR, keys),
        ("vault", VAULT_DIR, vault.map(|vault| &vault.secret_name)),
        (
            "kms",
            KMS_DIR,
            encryption.and_then(|encryption| encryption.kms.as_ref()?.secret_name.as_ref()),
        ),
    ];
    let wanted = wanted
        .into_iter()
        .filter_map(|(name, dir, secret)| Some((name, dir, secret?)));
    wanted
        .map(|(name, dir, secret)| {
            let source = json!({"secretName": secret, "defaultMode": MODE, "optional": true});
            (
                json!({"name": name, "secret": source}),
                json!({"name": name, "mountPath": dir, "readOnly": true}),
            )
        })
        .unzip()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::crds::Vault;

    #[test]
    fn engines_are_told_of_both_services_and_users_text_stays_text() {
        assert_eq!(configuration(None), "");
        assert_eq!(volumes(None), (Vec::new(), Vec::new()));
        let encryption = Encryption {
            kms: None,
            key_name: "main".to_owned(),
            secret_name: Some("cairn-keys".to_owned()),
            vault: Some(Vault {
                address: "https://vault:8200\"\nevil = \"".to_owned(),
                namespace: Some("team".to_owned()),
                secret_name: "vault".to_owned(),
                ..Vault::default()
            }),
        };
        let text = configuration(Some(&encryption));
        assert!(
            text.contains("service = \"vault\"") && text.contains("[encryption.file]"),
            "{text}"
        );
        assert!(
            text.contains(r#"address = "https://vault:8200\"\nevil = \"""#),
            "{text}"
        );
        let (volumes, mounts) = volumes(Some(&encryption));
        assert_eq!((volumes.len(), mounts.len()), (2, 2));
        assert_eq!(volumes[0]["secret"]["defaultMode"], 256, "for its owner alone");
    }
}
