//! The object storage providers (S3, Google Cloud Storage and Azure Blob Storage), and their differences in URLs,
//! variables and headers.

use serde::{Deserialize, Serialize};
use url::Url;

/// The host name suffixes of storage accounts in each of Azure's clouds.
const AZURE_DOMAINS: [&str; 3] = [
    ".blob.core.windows.net",
    ".blob.core.chinacloudapi.cn",
    ".blob.core.usgovcloudapi.net",
];

/// The object storage API that a bucket uses.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Provider {
    /// Amazon S3, and the stores that imitate it.
    #[default]
    S3,
    /// Google Cloud Storage, by its XML API.
    Google,
    /// Azure Blob Storage, whose buckets are called containers.
    Azure,
}

impl Provider {
    /// Infers the provider from a bucket's URL: S3, unless the scheme or host says otherwise.
    pub fn of(url: &str) -> Self {
        let is_azure = |host: &str| AZURE_DOMAINS.iter().any(|domain| host.ends_with(domain));
        match Url::parse(url) {
            Ok(url) if url.scheme() == "gs" => Self::Google,
            Ok(url) if url.scheme() != "s3" && url.host_str().is_some_and(is_azure) => Self::Azure,
            _ => Self::S3,
        }
    }

    /// The names of the environment variables with the provider's credentials, for messages.
    pub const fn variables(self) -> &'static str {
        match self {
            Self::S3 => "AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY",
            Self::Google => "GOOGLE_SERVICE_ACCOUNT_KEY",
            Self::Azure => "AZURE_STORAGE_KEY or AZURE_STORAGE_SAS_TOKEN",
        }
    }

    pub(super) fn is_s3(&self) -> bool {
        *self == Self::S3
    }

    /// The name of the provider's API, for messages.
    pub(super) const fn api(self) -> &'static str {
        match self {
            Self::S3 => "an S3 API",
            Self::Google => "Google Cloud Storage",
            Self::Azure => "Azure Blob Storage",
        }
    }

    /// The syntax of the provider's bucket URLs, for messages.
    pub(super) const fn forms(self) -> &'static str {
        match self {
            Self::S3 => "https://HOST/BUCKET[/PREFIX] or s3://BUCKET[/PREFIX]",
            Self::Google => "gs://BUCKET[/PREFIX]",
            Self::Azure => "https://ACCOUNT.blob.core.windows.net/CONTAINER[/PREFIX]",
        }
    }

    /// The header that makes a write fail if the object exists. Google honours `If-None-Match` for reads only.
    pub(super) const fn condition(self) -> (&'static str, &'static str) {
        match self {
            Self::S3 | Self::Azure => ("if-none-match", "*"),
            Self::Google => ("x-goog-if-generation-match", "0"),
        }
    }
}
