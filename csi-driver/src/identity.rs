//! The CSI identity service: the driver's name, capabilities and readiness.

use cairn_api::control::{GetNodeRequest, NodeState};
use tonic::{Request, Response, Status};

use crate::engine::{Client, Engines};
use crate::protocol::csi::identity_server::Identity;
use crate::protocol::csi::plugin_capability::{Service, Type, VolumeExpansion, service, volume_expansion};
use crate::protocol::csi::{
    GetPluginCapabilitiesRequest, GetPluginCapabilitiesResponse, GetPluginInfoRequest, GetPluginInfoResponse,
    PluginCapability, ProbeRequest, ProbeResponse,
};

/// The driver's name, as in a StorageClass's `provisioner` and in the kubelet's plugin directory.
pub(crate) const NAME: &str = "csi.cairn.storage";

/// The CSI identity service, which both the controller and the node plugin serve.
#[derive(Debug)]
pub(crate) struct IdentityService {
    engines: Engines,
}

impl IdentityService {
    pub(crate) fn new(engines: &Engines) -> Self {
        // A probe should fail fast, since its caller repeats it.
        let engines = engines.without_retries();
        Self { engines }
    }
}

/// Checks that an engine is reachable and ready. The error is a message for users.
pub(crate) async fn ready(engines: &Engines) -> Result<(), String> {
    let asked = engines.call(GetNodeRequest {}, Client::get_node);
    let node = asked.await.map_err(|status| status.message().to_owned())?;
    match node.state() {
        NodeState::Ready => Ok(()),
        NodeState::Uninitialised => Err(format!("engine {} belongs to no cluster yet", node.name)),
        NodeState::Recovering => Err(format!("engine {} is reading its disks", node.name)),
        NodeState::Draining => Err(format!("engine {} is about to stop", node.name)),
        NodeState::Unspecified => Err(format!("engine {} does not report its state", node.name)),
    }
}

#[tonic::async_trait]
impl Identity for IdentityService {
    async fn get_plugin_info(
        &self,
        _: Request<GetPluginInfoRequest>,
    ) -> Result<Response<GetPluginInfoResponse>, Status> {
        Ok(Response::new(GetPluginInfoResponse {
            name: NAME.to_owned(),
            vendor_version: env!("CARGO_PKG_VERSION").to_owned(),
            manifest: Default::default(),
        }))
    }

    async fn get_plugin_capabilities(
        &self,
        _: Request<GetPluginCapabilitiesRequest>,
    ) -> Result<Response<GetPluginCapabilitiesResponse>, Status> {
        let service = |kind: service::Type| Type::Service(Service { r#type: kind.into() });
        let controller = service(service::Type::ControllerService);
        let groups = service(service::Type::GroupControllerService);
        let metadata = service(service::Type::SnapshotMetadataService);
        let topology = service(service::Type::VolumeAccessibilityConstraints);
        let expansion = Type::VolumeExpansion(VolumeExpansion {
            r#type: volume_expansion::Type::Online.into(),
        });
        let capabilities = [controller, groups, metadata, topology, expansion];
        let capabilities = capabilities.map(|kind| PluginCapability { r#type: Some(kind) });
        Ok(Response::new(GetPluginCapabilitiesResponse {
            capabilities: capabilities.into(),
        }))
    }

    async fn probe(&self, _: Request<ProbeRequest>) -> Result<Response<ProbeResponse>, Status> {
        let is_ready = match ready(&self.engines).await {
            Ok(()) => true,
            Err(reason) => {
                tracing::info!(%reason, "not ready");
                false
            }
        };
        Ok(Response::new(ProbeResponse { ready: Some(is_ready) }))
    }
}
