//! Fallbacks for engines that do not list lost blocks, or that ignore a request's `settings` and need one call for each kind of
//! setting. Until abdf5d7.

use cairn_api::control::control_client::ControlClient;
use cairn_api::control::{self as api, Volume};
use cairn_api::spec::VolumeSpec;
use tonic::{Response, Status};

/// How long a loss counts as a problem if the engine reports only when it last met one.
const LOST_WITHIN_S: u64 = 3600;

/// The age of a recent loss on a disk that does not list its lost blocks.
pub(crate) fn unlisted_loss_s_ago(disk: &api::DiskActivity) -> Option<u64> {
    disk.lost_s_ago
        .filter(|ago| *ago < LOST_WITHIN_S && !disk.lists_lost_blocks)
}

/// Gives a volume those of its creation's settings that have no field in the request, unless the engines have applied them.
///
/// # Errors
/// The engine's refusal. The volume exists all the same.
pub async fn complete(
    client: &mut ControlClient,
    volume: &Volume,
    named: &VolumeSpec,
) -> Result<Response<Volume>, Status> {
    let lacking: VolumeSpec = VolumeSpec {
        bin_s: named.bin_s.filter(Option::is_some),
        points: named.points,
        spread: named.spread,
        ..named.only(|setting| setting.label().is_some())
    };
    let lacking: VolumeSpec = lacking.changes_from(&volume.into());
    update(client, volume.clone(), &lacking).await
}

/// The labels come first, because they are refused most often.
pub(crate) async fn update(
    client: &mut ControlClient,
    mut volume: Volume,
    change: &VolumeSpec,
) -> Result<Response<Volume>, Status> {
    let name: String = volume.name.clone();
    if change.bin_s == Some(None) && volume.bin_s.is_some() {
        return Err(Status::unimplemented(
            "an engine of an earlier release cannot return to the default time in the bin: name a time",
        ));
    }
    let labels = change.stored_labels();
    if !labels.is_empty() || change.spread.is_some() {
        let request: api::UpdateVolumeRequest = api::UpdateVolumeRequest {
            name: name.clone(),
            labels: labels.into_iter().collect(),
            strict_spread: change.spread,
            ..Default::default()
        };
        volume = client.update_volume(request).await?.into_inner();
    }
    let parts: Vec<String> = parts(change);
    if !parts.is_empty() {
        let request: api::SetTermsRequest = api::SetTermsRequest {
            name: name.clone(),
            terms: Some(change.clone().or(&(&volume).into()).terms()),
            parts,
        };
        volume = client.set_terms(request).await?.into_inner();
    }
    if change.limits().is_some() {
        let request: api::LimitVolumeRequest = api::LimitVolumeRequest {
            name: name.clone(),
            iops: change.iops.map(Option::unwrap_or_default),
            bytes_per_s: change.bandwidth.map(Option::unwrap_or_default),
            burst_ms: change.burst_ms,
        };
        volume = client.limit_volume(request).await?.into_inner();
    }
    if change.bin_s.flatten().is_some() || change.points.is_some() {
        let request: api::ProtectVolumeRequest = api::ProtectVolumeRequest {
            name,
            bin_s: change.bin_s.flatten(),
            recovery_points: change.points,
            ..api::ProtectVolumeRequest::default()
        };
        volume = client.protect_volume(request).await?.into_inner();
    }
    Ok(Response::new(volume))
}

fn parts(change: &VolumeSpec) -> Vec<String> {
    let all: [(&str, bool); 5] = [
        ("tenant", change.tenant.is_some()),
        ("zones", change.zones.is_some()),
        ("follows", change.locality.is_some()),
        ("cold", change.cold_pool.is_some() || change.cold_after_s.is_some()),
        ("sleep", change.sleep_target.is_some() || change.sleep_after_s.is_some()),
    ];
    let named = all.into_iter().filter(|(_, is_named)| *is_named);
    named.map(|(part, _)| part.to_owned()).collect()
}
