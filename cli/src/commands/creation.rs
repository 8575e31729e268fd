//! What the commands that create a volume or snapshot share: a name in use is a conflict, unless they have `--keep-existing`.

use cairn_api::control::{GetSnapshotRequest, GetVolumeRequest, SnapshotState, Volume, VolumeState};
use cairn_api::features::Feature;
use cairn_api::ids::RequestId;
use cairn_api::spec::VolumeSpec;
use cairn_client::Client;
use tonic::{Code, Status};

use crate::context::Context;
use crate::error::{CliError, Kind};
use crate::output::remark;

/// The idempotency key (`request_id`) for all attempts to create a volume of this name.
pub(super) async fn volume_request(context: &Context, name: &str, keep_existing: bool) -> Result<String, CliError> {
    let request: GetVolumeRequest = GetVolumeRequest { name: name.to_owned() };
    let exists = async |client: &mut Client| {
        Ok(client.get_volume(request.clone()).await?.get_ref().state() != VolumeState::Deleting)
    };
    request_id(context, &format!("volume '{name}'"), keep_existing, exists).await
}

/// The idempotency key for creating a snapshot. A group snapshot is atomic, so checking its first volume is enough.
pub(super) async fn snapshot_request(
    context: &Context,
    volume: &str,
    name: &str,
    keep_existing: bool,
) -> Result<String, CliError> {
    let request: GetSnapshotRequest = GetSnapshotRequest {
        volume: volume.to_owned(),
        name: name.to_owned(),
    };
    let exists = async |client: &mut Client| {
        Ok(client.get_snapshot(request.clone()).await?.get_ref().state() != SnapshotState::Deleting)
    };
    request_id(
        context,
        &format!("snapshot '{name}' of volume '{volume}'"),
        keep_existing,
        exists,
    )
    .await
}

/// Returns a new request ID, or an empty one with `keep_existing`.
///
/// Engines detect a name conflict by the ID. If some are too old for that, the name must be free before the first
/// attempt. That check waits for an engine's answer, because elections are frequent during an upgrade.
async fn request_id(
    context: &Context,
    what: &str,
    keep_existing: bool,
    exists: impl AsyncFn(&mut Client) -> Result<bool, Status>,
) -> Result<String, CliError> {
    let is_taken = async |client: &mut Client| match exists(client).await {
        Err(status) if status.code() == Code::NotFound => Ok(false),
        answer => answer,
    };
    let seen: Option<bool> = context.engines.glance(&is_taken).await;
    if keep_existing {
        if seen == Some(true) {
            remark(&format!("The {what} already exists."));
        }
        return Ok(String::new());
    }
    let doing: String = format!("cannot create {what}");
    if seen != Some(false)
        && context.engine_without(Feature::Requests, &doing).await?.is_some()
        && context.engines.call(&doing, &is_taken).await?
    {
        return Err(CliError::new(
            Kind::Conflict,
            format!("{doing}: it already exists"),
            REMEDY,
        ));
    }
    Ok(RequestId::random().to_string())
}

const REMEDY: &str = "choose another name, or accept the existing one with --keep-existing";

/// Suggests `--keep-existing` after a name conflict, unless the request was made with it.
pub(super) fn explained(error: CliError, request_id: &str) -> CliError {
    if error.kind == Kind::Conflict && !request_id.is_empty() {
        error.with_remedy(REMEDY)
    } else {
        error
    }
}

/// Refuses an existing volume that has its own I/O limit where `named` asks for none. The engines cannot check this: to
/// them, a request without limits accepts any.
pub(super) async fn refuse_own_limits(context: &Context, name: &str, named: &VolumeSpec) -> Result<(), CliError> {
    let unlimited: VolumeSpec = VolumeSpec {
        iops: named.iops.filter(Option::is_none),
        bandwidth: named.bandwidth.filter(Option::is_none),
        ..VolumeSpec::default()
    };
    if unlimited.is_empty() {
        return Ok(());
    }
    let lacking: VolumeSpec = match context.volume(name).await {
        Ok(volume) => unlimited.changes_from(&VolumeSpec::without_default_limits(&volume, 0, 0)),
        Err(error) if error.kind == Kind::NotFound => return Ok(()),
        Err(error) => return Err(error),
    };
    if lacking.is_empty() {
        return Ok(());
    }
    Err(CliError::new(
        Kind::Conflict,
        format!("volume '{name}' exists and differs: it does not have {lacking}"),
        "`cairn volume limit` changes its limits",
    ))
}

/// Whether the volume has ever been attached for writing.
pub(super) fn was_attached(volume: &Volume) -> bool {
    let mut replicas = volume.replicas.iter().flat_map(|replica| &replica.status);
    replicas.any(|status| status.epoch > 0)
}
