//! Mounts volumes as a kubelet does, through the CSI driver, whose devices outlast an engine's restart.

use std::path::PathBuf;

use anyhow::Result;
use cairn_tests::Node;
use tokio::runtime::{Builder, Runtime};
use tonic::transport::{Channel, Endpoint};

use super::protocol::csi::node_client::NodeClient;
use super::protocol::csi::volume_capability::access_mode::Mode;
use super::protocol::csi::volume_capability::{AccessMode, AccessType, MountVolume};
use super::protocol::csi::{NodeStageVolumeRequest, NodeUnstageVolumeRequest, VolumeCapability};
use crate::bench::profile::testbed::SETUP_LIMIT;

fn path(node: &Node, volume: &str) -> PathBuf {
    node.kubelet_dir().join("staging").join(volume)
}

fn connect(node: &Node) -> Result<(Runtime, NodeClient<Channel>)> {
    let runtime: Runtime = Builder::new_current_thread().enable_all().build()?;
    let endpoint: Endpoint = Endpoint::from_shared(format!("unix:{}", node.socket().display()))?.timeout(SETUP_LIMIT);
    let channel: Channel = runtime.block_on(endpoint.connect())?;
    Ok((runtime, NodeClient::new(channel)))
}

/// Mounts the volume at `staging/VOLUME` in the kubelet's directory. An empty volume gets ext4.
pub(super) fn stage(node: &Node, volume: &str) -> Result<()> {
    let mount: MountVolume = MountVolume {
        fs_type: "ext4".to_owned(),
        ..MountVolume::default()
    };
    let request: NodeStageVolumeRequest = NodeStageVolumeRequest {
        volume_id: volume.to_owned(),
        staging_target_path: path(node, volume).display().to_string(),
        volume_capability: Some(VolumeCapability {
            access_type: Some(AccessType::Mount(mount)),
            access_mode: Some(AccessMode {
                mode: Mode::SingleNodeWriter.into(),
            }),
        }),
        ..NodeStageVolumeRequest::default()
    };
    let (runtime, mut driver): (Runtime, NodeClient<Channel>) = connect(node)?;
    runtime.block_on(driver.node_stage_volume(request))?;
    Ok(())
}

pub(super) fn unstage(node: &Node, volume: &str) -> Result<()> {
    let request: NodeUnstageVolumeRequest = NodeUnstageVolumeRequest {
        volume_id: volume.to_owned(),
        staging_target_path: path(node, volume).display().to_string(),
    };
    let (runtime, mut driver): (Runtime, NodeClient<Channel>) = connect(node)?;
    runtime.block_on(driver.node_unstage_volume(request))?;
    Ok(())
}
