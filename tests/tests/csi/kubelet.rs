//! What a kubelet asks of the driver for a pod with a volume.

use std::collections::HashMap;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, anyhow};
use tokio::runtime::{Builder, Runtime};
use tonic::transport::{Channel, Endpoint};
use tonic::{Response, Status};

use crate::protocol::csi;
use crate::protocol::csi::node_client::NodeClient;
use crate::protocol::csi::volume_capability::access_mode::Mode;
use crate::protocol::csi::volume_capability::{AccessMode, AccessType, BlockVolume, MountVolume};

/// The kubelet of a node, and the one volume of its one pod.
pub(crate) struct Kubelet {
    /// Where the driver is: `unix:PATH` or `http://HOST:PORT`.
    driver: String,
    dir: PathBuf,
    volume: String,
    /// Empty for a raw device.
    filesystem: &'static str,
    /// What the volume's class lets the driver know.
    pub(crate) secrets: HashMap<String, String>,
    /// How the volume may be used.
    pub(crate) mode: Mode,
    /// How it is to be mounted.
    pub(crate) flags: Vec<String>,
    /// What the driver has let the kubelet know of the volume, or a pod's specification says.
    pub(crate) context: HashMap<String, String>,
    /// Whether the pod only reads.
    pub(crate) reads: bool,
    runtime: Runtime,
}

impl Kubelet {
    /// One whose folder is `dir` on its node.
    pub(crate) fn new(driver: String, dir: &Path, volume: &str, filesystem: &'static str) -> Result<Self> {
        Ok(Self {
            driver,
            dir: dir.to_owned(),
            volume: volume.to_owned(),
            filesystem,
            secrets: HashMap::new(),
            mode: Mode::SingleNodeWriter,
            flags: Vec::new(),
            context: HashMap::new(),
            reads: false,
            // With a thread of its own, it closes its connections between calls: a driver that stops waits for that.
            runtime: Builder::new_multi_thread().worker_threads(1).enable_all().build()?,
        })
    }

    fn staging(&self) -> PathBuf {
        self.dir.join("staging").join(&self.volume)
    }

    /// Where the pod has the volume, as the node sees it.
    pub(crate) fn target(&self) -> PathBuf {
        self.dir.join("pods/1/volumes").join(&self.volume)
    }

    pub(crate) fn capability(&self) -> csi::VolumeCapability {
        let mount = MountVolume {
            fs_type: self.filesystem.to_owned(),
            mount_flags: self.flags.clone(),
            ..MountVolume::default()
        };
        let is_block = self.filesystem.is_empty();
        csi::VolumeCapability {
            access_type: Some(if is_block {
                AccessType::Block(BlockVolume {})
            } else {
                AccessType::Mount(mount)
            }),
            access_mode: Some(AccessMode { mode: self.mode.into() }),
        }
    }

    /// Asks the driver, and asks again, as a kubelet does, while that finds no engine to serve it.
    pub(crate) fn ask<T, F>(&self, request: impl Fn(NodeClient<Channel>) -> F) -> Result<T>
    where
        F: Future<Output = Result<Response<T>, Status>>,
    {
        let deadline: Instant = Instant::now() + Duration::from_secs(60);
        loop {
            let answer = self.runtime.block_on(async {
                let channel = Endpoint::from_shared(self.driver.clone())?.connect().await?;
                anyhow::Ok(request(NodeClient::new(channel)).await)
            })?;
            match answer {
                Err(status) if status.message().contains("no engine can") && Instant::now() < deadline => {}
                _ => return Ok(answer.map_err(|status| told(&status))?.into_inner()),
            }
        }
    }

    pub(crate) fn stage(&self) -> csi::NodeStageVolumeRequest {
        csi::NodeStageVolumeRequest {
            volume_id: self.volume.clone(),
            staging_target_path: self.staging().display().to_string(),
            volume_capability: Some(self.capability()),
            secrets: self.secrets.clone(),
            volume_context: self.context.clone(),
            ..csi::NodeStageVolumeRequest::default()
        }
    }

    pub(crate) fn publish(&self) -> csi::NodePublishVolumeRequest {
        csi::NodePublishVolumeRequest {
            volume_id: self.volume.clone(),
            staging_target_path: self.staging().display().to_string(),
            target_path: self.target().display().to_string(),
            volume_capability: Some(self.capability()),
            readonly: self.reads,
            secrets: self.secrets.clone(),
            volume_context: self.context.clone(),
            ..csi::NodePublishVolumeRequest::default()
        }
    }

    pub(crate) fn unpublish(&self) -> csi::NodeUnpublishVolumeRequest {
        csi::NodeUnpublishVolumeRequest {
            volume_id: self.volume.clone(),
            target_path: self.target().display().to_string(),
        }
    }

    pub(crate) fn unstage(&self) -> csi::NodeUnstageVolumeRequest {
        csi::NodeUnstageVolumeRequest {
            volume_id: self.volume.clone(),
            staging_target_path: self.staging().display().to_string(),
        }
    }

    /// Whether the pod's specification describes the volume, which is not staged then.
    fn is_own(&self) -> bool {
        self.context.contains_key("csi.storage.k8s.io/ephemeral")
    }

    /// Stages and publishes the volume, each twice, as a kubelet may.
    pub(crate) fn start(&self) -> Result<()> {
        for _ in 0..if self.is_own() { 0 } else { 2 } {
            self.ask(|mut driver| async move { driver.node_stage_volume(self.stage()).await })
                .context("staging")?;
        }
        for _ in 0..2 {
            self.ask(|mut driver| async move { driver.node_publish_volume(self.publish()).await })
                .context("publishing")?;
        }
        Ok(())
    }

    /// Ends the pod, and leaves the volume staged.
    pub(crate) fn end_pod(&self) -> Result<()> {
        for _ in 0..2 {
            self.ask(|mut driver| async move { driver.node_unpublish_volume(self.unpublish()).await })
                .context("unpublishing")?;
        }
        Ok(())
    }

    /// The way back, each step twice, too.
    pub(crate) fn stop(&self) -> Result<()> {
        self.end_pod()?;
        for _ in 0..if self.is_own() { 0 } else { 2 } {
            self.ask(|mut driver| async move { driver.node_unstage_volume(self.unstage()).await })
                .context("unstaging")?;
        }
        Ok(())
    }

    /// Lets the pod have the volume's new size, and returns that.
    pub(crate) fn expand(&self) -> Result<i64> {
        let request = &csi::NodeExpandVolumeRequest {
            volume_id: self.volume.clone(),
            volume_path: self.target().display().to_string(),
            ..csi::NodeExpandVolumeRequest::default()
        };
        let answer = self.ask(|mut driver| async move { driver.node_expand_volume(request.clone()).await })?;
        Ok(answer.capacity_bytes)
    }

    /// How large the volume is, and how much of that is free, as the kubelet is told.
    pub(crate) fn usage(&self) -> Result<(i64, i64)> {
        let request = &csi::NodeGetVolumeStatsRequest {
            volume_id: self.volume.clone(),
            volume_path: self.target().display().to_string(),
            ..csi::NodeGetVolumeStatsRequest::default()
        };
        let answer = self.ask(|mut driver| async move { driver.node_get_volume_stats(request.clone()).await })?;
        let bytes = answer.usage.first().context("no usage")?;
        Ok((bytes.total, bytes.available))
    }
}

/// A refusal as an error.
pub(crate) fn told(status: &Status) -> anyhow::Error {
    anyhow!("{:?}: {}", status.code(), status.message())
}
