//! How the driver answers while some engines still run the previous release.

use cairn_api::features::is_unsupported;
use tonic::Status;

/// Turns an older engine's refusal of an unsupported call into `UNAVAILABLE`, so that the sidecars retry it until all
/// engines are upgraded.
pub(crate) fn after_upgrade(status: Status) -> Status {
    if !is_unsupported(status.code()) {
        return status;
    }
    Status::unavailable(format!(
        "this waits until all engines are upgraded: {}",
        status.message()
    ))
}
