//! How the driver answers while some engines still run the previous release.

use cairn_api::features::is_unsupported;
use tonic::Status;

/// Has the sidecars ask again for what the engines can do once all are upgraded. Every release needs it.
pub(crate) fn after_upgrade(status: Status) -> Status {
    if !is_unsupported(status.code()) {
        return status;
    }
    Status::unavailable(format!(
        "this waits until all engines are upgraded: {}",
        status.message()
    ))
}
