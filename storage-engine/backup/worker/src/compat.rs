//! Fallbacks for engines of earlier releases. Each item names the last release that needs it.

use cairn_api::compat::is_unsupported;
use tonic::{Response, Status};

/// An empty answer from engines that have no tenants and no sleeping volumes. Until 551ba86.
pub(crate) fn if_known<T: Default>(answer: Result<Response<T>, Status>) -> Result<Response<T>, Status> {
    match answer {
        Err(status) if is_unsupported(status.code()) => Ok(Response::new(T::default())),
        answer => answer,
    }
}

/// Names the remedy where an engine cannot mark lost blocks. Until abdf5d7.
pub(crate) fn after_upgrade(status: Status) -> Status {
    match is_unsupported(status.code()) {
        true => Status::failed_precondition("an engine of an earlier release cannot: upgrade all engines"),
        false => status,
    }
}
