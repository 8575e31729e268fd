//! Bucket credentials: a static key that is stored with the target, or the choice of a workload or instance identity
//! from the cloud platform.

use serde::{Deserialize, Serialize};

use super::provider::Provider;

/// The source of short-lived credentials. Only the one that a target names is used, with no fallback to another.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Identity {
    /// The workload identity of the pod or task.
    Workload,
    /// The identity of the virtual machine, from its metadata service.
    Instance,
}

/// The kinds of credentials. They are serialized without a tag, so that an access key is stored as in every release.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(untagged)]
pub(super) enum Secret {
    AccessKey {
        key_id: String,
        secret: String,
        token: Option<String>,
    },
    ServiceAccount {
        service_account: String,
    },
    AccountKey {
        account_key: String,
    },
    SasToken {
        sas_token: String,
    },
    None {
        identity: Identity,
    },
}

/// A bucket's credentials: a static key, or the choice of a cloud identity.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(transparent)]
pub struct Credentials(pub(super) Secret);

/// Trims a variable's value, and treats a blank one as unset.
pub(super) fn filled(value: Option<String>) -> Option<String> {
    value
        .map(|value| value.trim().to_owned())
        .filter(|value| !value.is_empty())
}

impl Credentials {
    /// A key from the provider's usual variables, which `variable` looks up.
    pub fn find(provider: Provider, variable: impl Fn(&str) -> Option<String>) -> Option<Self> {
        let get = |name: &str| filled(variable(name));
        Some(Self(match provider {
            Provider::S3 => Secret::AccessKey {
                key_id: get("AWS_ACCESS_KEY_ID")?,
                secret: get("AWS_SECRET_ACCESS_KEY")?,
                token: get("AWS_SESSION_TOKEN"),
            },
            Provider::Google => Secret::ServiceAccount {
                service_account: get("GOOGLE_SERVICE_ACCOUNT_KEY")?,
            },
            Provider::Azure => match get("AZURE_STORAGE_KEY") {
                Some(account_key) => Secret::AccountKey { account_key },
                None => Secret::SasToken {
                    sas_token: get("AZURE_STORAGE_SAS_TOKEN")?,
                },
            },
        }))
    }

    /// Whether the credentials name a cloud identity instead of containing a key.
    pub const fn is_identity(&self) -> bool {
        matches!(self.0, Secret::None { .. })
    }
}

impl From<Identity> for Credentials {
    fn from(identity: Identity) -> Self {
        Self(Secret::None { identity })
    }
}
