//! The recovery point before a pod's start, from which `kubectl cairn undo` takes a rollout back.

use std::time::Duration;

use cairn_api::control::CreatePointRequest;
use tokio::time::timeout;
use tonic::Status;

use crate::engine::{Client, Engines};
use crate::protocol::csi::NodePublishVolumeRequest;
use crate::protocol::csi::volume_capability::access_mode::Mode;

/// The class parameter, and the key in a volume's context.
pub(crate) const RECOVERY_POINTS: &str = "recoveryPoints";
const POD_UID: &str = "csi.storage.k8s.io/pod.uid";
/// For a volume that was created without points. Only the engine knows whether it has them now.
const OPTIONAL_TIMEOUT: Duration = Duration::from_secs(3);

pub(crate) async fn before_pod(engines: &Engines, publish: &NodePublishVolumeRequest) -> Result<(), Status> {
    let mode: Option<Mode> = publish
        .volume_capability
        .as_ref()
        .and_then(|own| Some(own.access_mode?.mode()));
    let only_reads: bool =
        publish.readonly || matches!(mode, Some(Mode::SingleNodeReaderOnly | Mode::MultiNodeReaderOnly));
    let Some(pod) = publish.volume_context.get(POD_UID).filter(|_| !only_reads) else {
        return Ok(());
    };
    let request: CreatePointRequest = CreatePointRequest {
        volume: publish.volume_id.clone(),
        pod: pod.clone(),
    };
    let take = engines.call(request, |mut client: Client, request| async move {
        client.create_point(request).await
    });
    if publish.volume_context.contains_key(RECOVERY_POINTS) {
        return take.await.map(drop);
    }
    let _ = timeout(OPTIONAL_TIMEOUT, take).await;
    Ok(())
}
