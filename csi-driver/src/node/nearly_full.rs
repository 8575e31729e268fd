//! Reports a nearly full filesystem in a label of its volume, from which the operator may expand the PVC.
//!
//! The label contains the volume's size. It is written only if the filesystem is still nearly full after it was expanded to that size. So a
//! filesystem that cannot expand never drives its volume up to the limit, and one that can is expanded here, a minute before the kubelet
//! would request it. Engines are queried only about volumes that are nearly full or may still have the label.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use cairn_api::control::Volume;
use cairn_api::notes::{Change, NEARLY_FULL};
use tonic::Status;

use super::{NodeService, volume};
use crate::mounts;
use crate::protocol::csi::VolumeUsage;

/// A filesystem is nearly full if less than `1 / PARTS` of its bytes, its inodes or its btrfs metadata space is free.
const PARTS: i64 = 5;
/// The pause between polls of the filesystems' usage.
const PAUSE: Duration = Duration::from_secs(5);

impl NodeService {
    /// Polls the usage of all filesystems on this node, and labels the volumes of those that are nearly full.
    pub(crate) async fn watch_free_space(self) {
        let mut unlabelled: BTreeSet<String> = BTreeSet::new();
        loop {
            tokio::time::sleep(PAUSE).await;
            let before: BTreeSet<String> = std::mem::take(&mut unlabelled);
            let table: Vec<mounts::Mount> = mounts::all().unwrap_or_default();
            for name in self.devices.volumes() {
                let device: Option<PathBuf> = self.devices.serving(&name).await;
                let Some((path, device)) = device.and_then(|device| Some((mounts::writable(&table, &device)?, device)))
                else {
                    continue;
                };
                match self
                    .report_free_space(&name, &device, &path, before.contains(&name))
                    .await
                {
                    Ok(true) => {}
                    Ok(false) => _ = unlabelled.insert(name),
                    Err(status) => tracing::info!(
                        volume = name,
                        reason = status.message(),
                        "the volume's available space is not reported"
                    ),
                }
            }
        }
    }

    /// Updates the volume's nearly-full label, and returns whether its filesystem is nearly full.
    async fn report_free_space(
        &self,
        name: &str,
        device: &Path,
        path: &Path,
        is_unlabelled: bool,
    ) -> Result<bool, Status> {
        let mut is_full: bool = is_nearly_full(device, &volume::usage(path.to_owned()).await?);
        if !is_full && is_unlabelled {
            return Ok(false);
        }
        let there: Volume = self.engines.volume(name).await?;
        if is_full && !NEARLY_FULL.has(&there.labels, &there.size_bytes) {
            let (devices, engines) = (Arc::clone(&self.devices), self.engines.clone());
            let (id, path) = (name.to_owned(), path.to_owned());
            let grow = async move {
                volume::expand(&devices, &engines, &id, &path).await?;
                volume::usage(path).await
            };
            is_full = is_nearly_full(device, &self.locks.run_housekeeping(name, grow).await?);
        }
        let change: Option<Change> = NEARLY_FULL.update(&there.labels, is_full.then_some(&there.size_bytes));
        self.engines.label(&there.name, change).await?;
        Ok(is_full)
    }
}

fn is_nearly_full(device: &Path, usage: &[VolumeUsage]) -> bool {
    let metadata: Option<(i64, i64)> = usage
        .first()
        .and_then(|bytes| crate::btrfs::metadata_space(device, bytes.total));
    usage
        .iter()
        .map(|of| (of.available, of.total))
        .chain(metadata)
        .any(|(available, total)| available < total / PARTS)
}
