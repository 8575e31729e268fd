//! Volumes by the names that requests give.

use cairn_catalogue::{Catalogue, VolumeRecord};
use tonic::Status;

/// The volume of this name.
pub(crate) fn volume<'a>(catalogue: &'a Catalogue, name: &str) -> Result<&'a VolumeRecord, Status> {
    catalogue.volume_by_name(name).ok_or_else(|| unknown(name))
}

/// A volume whose snapshots are asked for: it may be deleted, and they not.
pub(crate) fn volume_or_kept<'a>(catalogue: &'a Catalogue, name: &str) -> Result<&'a VolumeRecord, Status> {
    catalogue.volume_or_kept(name).ok_or_else(|| unknown(name))
}

fn unknown(name: &str) -> Status {
    Status::not_found(format!("there is no volume '{name}'"))
}
