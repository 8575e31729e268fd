//! The rule for text that administrators choose freely, such as a cluster's name or a disk's path.

use tonic::Status;

/// Refuses control characters, which would reach terminals and other programs' logs.
pub(crate) fn require_plain(what: &str, text: &str) -> Result<(), Status> {
    if text.contains(char::is_control) {
        return Err(Status::invalid_argument(format!(
            "{what} is {text:?}: it must not contain control characters"
        )));
    }
    Ok(())
}
