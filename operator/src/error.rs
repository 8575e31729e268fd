//! The errors that make a reconciliation fail.

use std::time::Duration;

/// How long a controller waits after an error before it tries again.
pub(crate) const RETRY_PAUSE: Duration = Duration::from_secs(3);

/// Why a reconciliation has failed. It is retried after any of these.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Error {
    #[error("the Kubernetes API: {0}")]
    Kube(#[from] kube::Error),
    #[error("{0}")]
    Engine(#[from] cairn_client::Failure),
    #[error("{0}")]
    Json(#[from] serde_json::Error),
    #[error("{0}")]
    Authority(#[from] cairn_tls::AuthorityError),
    #[error("{0}")]
    Credentials(#[from] cairn_tls::CredentialsError),
    #[error("{0}")]
    Secret(String),
    #[error("the chart is being uninstalled: none of its objects is left to own the engines")]
    Uninstalled,
    #[error("invalid PVC selector: {0}")]
    Selector(String),
}

/// Discards the API server's reply, and treats a failure with one of these HTTP status codes as a success.
pub(crate) fn ignoring<T>(codes: &[u16], result: kube::Result<T>) -> Result<(), Error> {
    match result {
        Err(kube::Error::Api(status)) if codes.contains(&status.code) => Ok(()),
        other => Ok(other.map(drop)?),
    }
}
