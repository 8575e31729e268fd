//! Expands a filesystem that is staged on a larger device, as after a restore into a larger PVC.
//!
//! A pod can work without that, so a failure leaves the mount alone. The kubelet will not ask again, so the reason is kept in the
//! volume's folder, where it outlives the driver. While it is there, the volume's health shows it and the expansion is retried.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use tonic::Status;

use super::{NodeService, filesystem};
use crate::device::Devices;
use crate::mounts::{self, Mount};

const FILE: &str = "unexpanded";
const PAUSE: Duration = Duration::from_secs(10);

/// Why the volume's filesystem is still smaller than its device.
pub(super) fn failure(devices: &Devices, volume: &str) -> Option<String> {
    fs::read_to_string(devices.folder(volume).join(FILE)).ok()
}

/// Tries once to expand the filesystem to its device's size, and records the outcome.
pub(super) async fn attempt(devices: &Devices, volume: &str, device: &Path, path: &Path, filesystem: &str) {
    let file: PathBuf = devices.folder(volume).join(FILE);
    let recorded: io::Result<()> = match (
        filesystem::fill(device, path, filesystem).await,
        failure(devices, volume),
    ) {
        (Ok(()), None) => Ok(()),
        (Ok(()), Some(_)) => {
            tracing::info!(volume, "the filesystem is expanded now");
            fs::remove_file(file)
        }
        (Err(status), Some(known)) if status.message() == known => Ok(()),
        (Err(status), _) => {
            tracing::warn!(
                volume,
                reason = status.message(),
                "the filesystem will be expanded later"
            );
            fs::write(file, status.message())
        }
    };
    if let Err(error) = recorded {
        tracing::warn!(volume, %error, "cannot record whether the expansion is to be retried");
    }
}

async fn retry(devices: Arc<Devices>, volume: String) -> Result<(), Status> {
    let table: Vec<Mount> = mounts::all()?;
    if let Some(device) = devices.serving(&volume).await
        && let Some(path) = mounts::writable(&table, &device)
        && let Some(mount) = mounts::at(&path)?
    {
        attempt(&devices, &volume, &device, &path, &mount.filesystem).await;
    }
    Ok(())
}

impl NodeService {
    /// Retries the expansions that have failed on this node, for ever.
    pub(crate) async fn retry_expansions(self) {
        loop {
            tokio::time::sleep(PAUSE).await;
            for volume in self.devices.volumes() {
                if failure(&self.devices, &volume).is_none() {
                    continue;
                }
                let work = retry(Arc::clone(&self.devices), volume.clone());
                if let Err(status) = self.locks.run_housekeeping(&volume, work).await {
                    tracing::debug!(volume, reason = status.message(), "the expansion waits");
                }
            }
        }
    }
}
