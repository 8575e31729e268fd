//! Calls the driver's controller as the sidecars do.

use std::collections::HashMap;

use anyhow::{Context as _, Result};
use cairn_tests::{Cluster, Controller};
use tokio::runtime::{Builder, Runtime};
use tonic::transport::{Channel, Endpoint};

use crate::protocol::csi;
use crate::protocol::csi::controller_client::ControllerClient;
use crate::protocol::csi::volume_capability::access_mode::Mode;
use crate::protocol::csi::volume_capability::{AccessMode, AccessType, BlockVolume};

fn connect(controller: &Controller) -> Result<(Runtime, ControllerClient<Channel>)> {
    let endpoint = Endpoint::from_shared(format!("unix:{}", controller.socket().display()))?;
    let runtime: Runtime = Builder::new_current_thread().enable_all().build()?;
    let channel: Channel = runtime.block_on(endpoint.connect())?;
    Ok((runtime, ControllerClient::new(channel)))
}

/// Starts a controller that asks the first engine, and connects to it.
pub(crate) fn start(cluster: &Cluster) -> Result<(Controller, Runtime, ControllerClient<Channel>)> {
    let controller = Controller::start(cluster.binaries(), &cluster.engines[0], cluster.dir(), &[])?;
    let (runtime, client) = connect(&controller)?;
    Ok((controller, runtime, client))
}

pub(crate) fn block_device(mode: Mode) -> csi::VolumeCapability {
    csi::VolumeCapability {
        access_mode: Some(AccessMode { mode: mode.into() }),
        access_type: Some(AccessType::Block(BlockVolume {})),
    }
}

pub(crate) fn at_least(bytes: i64) -> csi::CapacityRange {
    csi::CapacityRange {
        required_bytes: bytes,
        limit_bytes: 0,
    }
}

/// The request for a volume whose StorageClass has the parameters `class`.
pub(crate) fn volume(
    name: &str,
    bytes: i64,
    capability: csi::VolumeCapability,
    class: &[(&str, &str)],
) -> csi::CreateVolumeRequest {
    csi::CreateVolumeRequest {
        name: name.to_owned(),
        capacity_range: Some(at_least(bytes)),
        volume_capabilities: vec![capability],
        parameters: class.iter().map(|&(key, value)| (key.into(), value.into())).collect(),
        ..csi::CreateVolumeRequest::default()
    }
}

/// Creates a volume, and returns its context.
pub(crate) fn create(controller: &Controller, request: csi::CreateVolumeRequest) -> Result<HashMap<String, String>> {
    let (runtime, mut client) = connect(controller)?;
    let made = runtime.block_on(client.create_volume(request))?.into_inner();
    Ok(made.volume.context("no volume")?.volume_context)
}
