//! `[encryption]`: where the keys of encrypted volumes are wrapped.

use std::time::Duration;

use cairn_catalogue::ServiceKind;

use super::ConfigError;
use super::file::FileKms;
use super::file::{FileEncryption, FileVault};
use super::value::invalid;
use crate::keys::Kms;
use crate::keys::{EncryptionConfig, Endpoint, VaultConfig, is_key_name};

const KEY_NAME: &str = "main";
const MOUNT: &str = "transit";
const TIMEOUT_MS: u64 = 3000;
/// The upper bound for one request to Vault. There are three attempts, and an NBD client waits only half a minute for a
/// volume to open.
const TIMEOUT_MS_MAX: u64 = 8000;

pub(super) fn check(file: FileEncryption) -> Result<EncryptionConfig, ConfigError> {
    let key_name = file.key_name.unwrap_or_else(|| KEY_NAME.to_owned());
    if !is_key_name(&key_name) {
        let rule = "a key's name is 1 to 63 of letters, digits, '-', '_' and '.'";
        return Err(invalid("encryption.key_name", key_name, rule));
    }
    let all: [(ServiceKind, bool); 3] = [
        (ServiceKind::File, file.file.is_some()),
        (ServiceKind::Vault, file.vault.is_some()),
        (ServiceKind::Kms, file.kms.is_some()),
    ];
    let meant: Vec<ServiceKind> = all
        .into_iter()
        .filter(|(kind, is_there)| *is_there && file.service.as_ref().is_none_or(|name| name == kind.name()))
        .map(|(kind, _)| kind)
        .collect();
    let service = match (file.service.as_deref(), &meant[..]) {
        (_, [only]) => *only,
        (None, []) => {
            return Err(ConfigError::Missing {
                key: "encryption.file",
                remedy: "write [encryption.file] with path = \"...\", [encryption.vault] or [encryption.kms]",
            });
        }
        (None, _) => {
            return Err(ConfigError::Missing {
                key: "encryption.service",
                remedy: "several services are configured: write service = \"file\", \"vault\" or \"kms\" for the one that wraps",
            });
        }
        (Some(name), ..) => {
            let rule = "it is \"file\", \"vault\" or \"kms\", and needs the section of that name";
            return Err(invalid("encryption.service", name, rule));
        }
    };
    Ok(EncryptionConfig {
        key_name,
        service,
        file: file.file.map(|file| file.path),
        vault: file.vault.map(vault).transpose()?,
        kms: file.kms.map(kms).transpose()?,
    })
}

fn kms(
    FileKms {
        region,
        endpoint,
        credentials,
    }: FileKms,
) -> Result<Kms, ConfigError> {
    if region.is_empty() || !region.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'-') {
        return Err(invalid("encryption.kms.region", region, "write it like eu-west-1"));
    }
    let endpoint: String =
        endpoint.unwrap_or_else(|| format!("https://kms.{region}.{}", cairn_backup_store::aws_domain(&region)));
    Endpoint::parse(&endpoint).map_err(|rule| invalid("encryption.kms.endpoint", &endpoint, rule))?;
    if !["instance", "workload"].contains(&credentials.as_str()) && !credentials.starts_with('/') {
        // The value is left out of the message, because it may be a secret.
        return Err(invalid(
            "encryption.kms.credentials",
            "...",
            "write \"instance\", \"workload\", or the absolute path of a file",
        ));
    }
    Ok(Kms {
        region,
        endpoint,
        credentials,
    })
}

fn vault(file: FileVault) -> Result<VaultConfig, ConfigError> {
    let endpoint =
        Endpoint::parse(&file.address).map_err(|rule| invalid("encryption.vault.address", &file.address, rule))?;
    if endpoint.is_tls && file.ca.is_none() {
        return Err(ConfigError::Missing {
            key: "encryption.vault.ca",
            remedy: "write ca = \"...\" with the PEM file of the CA of Vault's certificate",
        });
    }
    let mount = file.mount.unwrap_or_else(|| MOUNT.to_owned());
    let is_path_byte = |byte: u8| byte.is_ascii_alphanumeric() || matches!(byte, b'-' | b'_' | b'.' | b'/');
    if mount.is_empty() || mount.starts_with('/') || mount.ends_with('/') || !mount.bytes().all(is_path_byte) {
        let rule = "it is a path of letters, digits, '-', '_' and '.', without a slash at its ends";
        return Err(invalid("encryption.vault.mount", mount, rule));
    }
    let timeout_ms = file.timeout_ms.unwrap_or(TIMEOUT_MS);
    if !(1..=TIMEOUT_MS_MAX).contains(&timeout_ms) {
        let rule = format!("it must be 1 to {TIMEOUT_MS_MAX}");
        return Err(invalid("encryption.vault.timeout_ms", timeout_ms, rule));
    }
    Ok(VaultConfig {
        endpoint,
        mount,
        namespace: file.namespace,
        token_file: file.token_file,
        ca: file.ca,
        timeout: Duration::from_millis(timeout_ms),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(text: &str) -> Result<EncryptionConfig, String> {
        let file: FileEncryption = toml::from_str(text).map_err(|error| error.to_string())?;
        check(file).map_err(|error| error.to_string())
    }

    const FILE: &str = "[file]\npath = \"/k\"\n";
    const VAULT: &str = "[vault]\naddress = \"https://v:8200\"\ntoken_file = \"/t\"\nca = \"/ca.pem\"\n";

    #[test]
    fn the_service_that_is_configured_wraps_and_of_two_the_one_that_is_named() {
        assert_eq!(parse(FILE).map(|config| config.service), Ok(ServiceKind::File));
        let vault = parse(VAULT).unwrap();
        assert_eq!((vault.service, vault.key_name.as_str()), (ServiceKind::Vault, "main"));
        let both = parse(&format!("service = \"vault\"\nkey_name = \"k\"\n{FILE}{VAULT}")).unwrap();
        assert_eq!((both.service, both.key_name.as_str()), (ServiceKind::Vault, "k"));
        assert!(both.file.is_some());
    }

    #[test]
    fn what_breaks_a_rule_is_named() {
        for (text, part) in [
            (String::new(), "`encryption.file`"),
            (format!("{FILE}{VAULT}"), "`encryption.service`"),
            (
                format!("service = \"vault\"\n{FILE}"),
                "`encryption.service` is 'vault'",
            ),
            (format!("service = \"kms\"\n{FILE}"), "`encryption.service` is 'kms'"),
            (format!("key_name = \"a b\"\n{FILE}"), "`encryption.key_name`"),
            (format!("{FILE}mode = 1\n"), "unknown field `mode`"),
            (VAULT.replace("https", "http"), "`encryption.vault.address`"),
            (VAULT.replace("ca = \"/ca.pem\"\n", ""), "`encryption.vault.ca`"),
            (format!("{VAULT}mount = \"/transit\"\n"), "`encryption.vault.mount`"),
            (format!("{VAULT}timeout_ms = 0\n"), "`encryption.vault.timeout_ms`"),
            (format!("{VAULT}timeout_ms = 9000\n"), "`encryption.vault.timeout_ms`"),
        ] {
            let message = parse(&text).unwrap_err();
            assert!(message.contains(part), "{part} not in: {message}");
        }
    }
}
