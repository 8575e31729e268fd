//! Extends a disk while it serves.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use cairn_api::ids::DiskId;
use cairn_core::event::Command;

use super::{DiskError, DiskSet, DiskThread, ask};

/// The timeout of the expansion, which is one read and two writes. The command is safe to repeat.
const TIMEOUT: Duration = Duration::from_secs(10);

/// Expands a disk with one region to `size_bytes`. A device must already be that large; a file is extended.
pub(crate) async fn grow(disks: &DiskSet, disk: DiskId, path: PathBuf, size_bytes: u64) -> Result<(), DiskError> {
    let refuse = |error: &dyn std::fmt::Display| DiskError(error.to_string());
    let thread: Arc<dyn DiskThread> = disks.thread_of(disk).ok_or_else(|| refuse(&"it is not online"))?;
    let prepare = move || cairn_reactor::disk::prepare_growth(&path, disk, size_bytes);
    let prepared = tokio::task::spawn_blocking(prepare)
        .await
        .map_err(|error| refuse(&error))?;
    prepared.map_err(|error| refuse(&error))?;
    ask(&thread, Command::Grow(size_bytes), TIMEOUT)
        .await
        .map_err(|error| refuse(&error))?;
    tracing::info!(%disk, size_bytes, "the disk has grown");
    disks.update(disk, |slot| {
        slot.grown_to_bytes = None;
        if let Some(label) = &mut slot.label {
            label.size_bytes = label.size_bytes.max(size_bytes);
        }
    });
    Ok(())
}
