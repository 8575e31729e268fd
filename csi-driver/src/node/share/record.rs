//! Tells the engines whether pods of this node can write to a shared filesystem, so that the operator can fence a mount whose pods
//! Kubernetes has forgotten.
//!
//! The record is made before the first such pod gets the mount, and removed after the unmount. One that outlasts its mount, as after a
//! power loss, costs at most one needless fence.

use std::sync::atomic::Ordering;
use std::time::Duration;

use cairn_api::control::RecordMountRequest;
use cairn_api::features::is_unsupported;
use tokio::time::{sleep, timeout};
use tonic::Status;

use super::client::Clients;
use super::forwarder::Forwarder;
use crate::attach::next_generation;
use crate::engine::{Client, Engines};

/// The timeout of recording a mount, which allows for an election in the meta group.
const TIMEOUT: Duration = Duration::from_secs(10);
/// The pause between searches for writable mounts that are not recorded.
const PAUSE: Duration = Duration::from_secs(30);

#[derive(Debug)]
pub(super) struct Recorder {
    pub(super) node: String,
    pub(super) engines: Engines,
}

impl Recorder {
    async fn record(&self, volume: &str, writable: bool) -> Result<(), Status> {
        let request = RecordMountRequest {
            name: volume.to_owned(),
            node: self.node.clone(),
            writable,
            sequence: next_generation(0),
        };
        timeout(TIMEOUT, Box::pin(self.engines.call(request, Client::record_mount)))
            .await
            .map_err(|_| {
                Status::unavailable(format!(
                    "the engines have not recorded the mount of volume {volume} in time"
                ))
            })?
            .map(drop)
    }

    /// Records that pods can write to this mount. Engines of 0.1.0 do not support that, which does not fail the pod's
    /// start.
    pub(super) async fn record_writer(&self, volume: &str, forwarder: &Forwarder) -> Result<(), Status> {
        if forwarder.is_recorded.load(Ordering::Relaxed) {
            return Ok(());
        }
        match self.record(volume, true).await {
            Ok(()) => forwarder.is_recorded.store(true, Ordering::Relaxed),
            Err(status) if is_unsupported(status.code()) => {}
            Err(status) => return Err(status),
        }
        Ok(())
    }

    pub(super) async fn record_unmount(&self, volume: &str) {
        if let Err(status) = self.record(volume, false).await {
            tracing::debug!(volume, %status, "the engines have not recorded an unmount");
        }
    }

    /// Periodically records the writable mounts that were published under a plugin or engines of 0.1.0.
    pub(super) async fn record_earlier_writers(&self, clients: &Clients) {
        loop {
            for (volume, forwarder) in clients.unrecorded_writers() {
                if let Err(status) = self.record_writer(&volume, &forwarder).await {
                    tracing::warn!(volume, %status, "cannot record a writable mount; retrying");
                }
            }
            sleep(PAUSE).await;
        }
    }
}
