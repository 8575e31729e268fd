//! Which key services an engine has.

use std::path::PathBuf;

use cairn_catalogue::ServiceKind;

use super::VaultConfig;

/// The key services of an engine.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct EncryptionConfig {
    /// The master key of volumes that name none.
    pub key_name: String,
    /// The service that wraps new keys. The others only unwrap the keys that they have wrapped.
    pub service: ServiceKind,
    /// Master keys in a file.
    pub file: Option<PathBuf>,
    /// The Transit engine of Vault.
    pub vault: Option<VaultConfig>,
    /// AWS KMS.
    pub kms: Option<super::Kms>,
}
