//! Fallbacks for engines that have no failure votes and no drain approvals. Until c28028b.
//!
//! That for drains is `drain::compat`, beside the types that it needs.

pub(crate) mod quorums;
pub(crate) mod silences;

use cairn_api::compat::is_unsupported;
use cairn_client::Failure;
use tonic::Code;

/// Whether such an engine has refused `GetHealth`. It allows calls that it does not know to administrators only.
pub(crate) fn lacks_health(failure: &Failure) -> bool {
    failure
        .code
        .is_some_and(|code| is_unsupported(code) || code == Code::PermissionDenied)
}
