//! Error handling that the driver's idempotent operations share.

use std::io;
use std::path::Path;

use tonic::{Code, Status};

/// Converts an I/O error to `INTERNAL`, with the path that it concerns.
pub(crate) fn failed(path: &Path) -> impl FnOnce(io::Error) -> Status {
    move |error| Status::internal(format!("{}: {error}", path.display()))
}

/// Lets the removal of a file or directory succeed if that does not exist.
pub(crate) fn ignore_missing(removed: io::Result<()>) -> io::Result<()> {
    match removed {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        removed => removed,
    }
}

/// Lets a deletion or detachment succeed if the engines do not know its object.
pub(crate) fn ignore_not_found<T>(answer: Result<T, Status>) -> Result<(), Status> {
    match answer {
        Err(status) if status.code() != Code::NotFound => Err(status),
        _ => Ok(()),
    }
}
