//! Takes a recovery point before a pod starts, to which `kubectl cairn undo` can revert after a rollout.

use std::time::Duration;

use cairn_api::control::CreatePointRequest;
use tokio::time::timeout;
use tonic::{Code, Status};

use crate::engine::{Client, Engines};
use crate::protocol::csi::NodePublishVolumeRequest;
use crate::protocol::csi::volume_capability::access_mode::Mode;

/// The StorageClass parameter, and the key in the volume context, that enables recovery points.
pub(crate) const RECOVERY_POINTS: &str = "recoveryPoints";
const POD_UID: &str = "csi.storage.k8s.io/pod.uid";
/// The timeout for a volume that was created without recovery points. Only the engine knows whether they were enabled
/// since.
const OPTIONAL_TIMEOUT: Duration = Duration::from_secs(3);

pub(crate) async fn before_pod(
    engines: &Engines,
    publish: &NodePublishVolumeRequest,
    is_share: bool,
) -> Result<(), Status> {
    let mode: Option<Mode> = publish
        .volume_capability
        .as_ref()
        .and_then(|own| Some(own.access_mode?.mode()));
    let only_reads: bool =
        publish.readonly || matches!(mode, Some(Mode::SingleNodeReaderOnly | Mode::MultiNodeReaderOnly));
    let Some(pod) = publish.volume_context.get(POD_UID).filter(|_| !only_reads) else {
        return Ok(());
    };
    let request = CreatePointRequest {
        volume: publish.volume_id.clone(),
        pod: pod.clone(),
    };
    let take = engines.call(request, Client::create_point);
    if publish.volume_context.contains_key(RECOVERY_POINTS) {
        return take.await.map(drop).or_else(|status| excuse(status, is_share));
    }
    let _ = timeout(OPTIONAL_TIMEOUT, take).await;
    Ok(())
}

/// Lets a shared filesystem's pod start without a recovery point if permission was denied. An NFS client has not
/// attached the volume, so a node with its own certificate can never take one.
fn excuse(status: Status, is_share: bool) -> Result<(), Status> {
    if is_share && status.code() == Code::PermissionDenied {
        tracing::warn!(reason = status.message(), "a pod starts without a recovery point");
        return Ok(());
    }
    Err(status)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_an_nfs_client_starts_without_a_point_and_only_if_it_may_take_none() {
        let starts = |(code, is_share): (Code, bool)| excuse(Status::new(code, ""), is_share).is_ok();
        let cases: [(Code, bool); 3] = [
            (Code::PermissionDenied, true),
            (Code::PermissionDenied, false),
            (Code::Unavailable, true),
        ];
        assert_eq!(cases.map(starts), [true, false, false]);
    }
}
