//! Fallbacks for engines of earlier releases. The modules are for those without failure votes and drain approvals. Until c28028b.

pub(crate) mod drains;
pub(crate) mod quorums;
pub(crate) mod silences;

use cairn_api::compat::is_unsupported;
use cairn_client::Failure;
use tonic::Code;

/// Whether an engine has refused `GetHealth`. It allows calls that it does not know to administrators only. Until c28028b.
pub(crate) fn lacks_health(failure: &Failure) -> bool {
    failure
        .code
        .is_some_and(|code| is_unsupported(code) || code == Code::PermissionDenied)
}

/// Ignores that the engines cannot store a volume's tenant or labels yet. A later poll sets them. Until abdf5d7.
pub(crate) fn unless_upgrading(result: Result<(), Failure>) -> Result<(), Failure> {
    match result {
        Err(failure) if failure.code.is_some_and(is_unsupported) => Ok(()),
        result => result,
    }
}

/// Whether an engine knows neither `AdmitReverts` nor `UndeleteVolumes`. Until abdf5d7.
pub(crate) fn lacks_group_undo(failure: &Failure) -> bool {
    lacks_health(failure)
}
