//! Works out a new volume's settings from those that its request names, those of its source, and those that it may inherit.

use cairn_api::control as api;
use cairn_api::ids::GroupId;
use cairn_api::spec::{PLACEMENTS, Setting, VolumeSpec};
use cairn_catalogue::names::pool_or_default;
use cairn_catalogue::observation::{NodeReport, Observation};
use cairn_catalogue::placement::{self, PlacementRequest};
use cairn_catalogue::{Catalogue, NodeRecord, Terms, VolumeRecord};
use tonic::Status;

use super::terms;
use crate::config::Config;
use crate::peers::convert;
use crate::state::Engine;

/// The settings of a creation. Both are empty for a request without `settings`.
#[derive(Default)]
pub(super) struct Resolved {
    pub(super) named: VolumeSpec,
    /// With what is inherited.
    pub(super) all: VolumeSpec,
}

fn spec_of(catalogue: &Catalogue, volume: &VolumeRecord) -> VolumeSpec {
    VolumeSpec::from(&convert::volume(catalogue, volume))
}

/// What a clone takes from its source. The other settings follow from the blocks that it shares ([`super::clones`]).
fn inherited_by_clone(catalogue: &Catalogue, source: &VolumeRecord) -> VolumeSpec {
    let spec: VolumeSpec = spec_of(catalogue, source).only(Setting::is_metadata);
    match catalogue.accounts.quotas.get(&source.policy.terms.tenant) {
        Some(quota) => spec.without_default_limits(quota.default_iops, quota.default_bytes_per_s),
        None => spec,
    }
}

/// Resolves a request's settings, and writes those that have a field into it.
pub(super) async fn resolve(engine: &Engine, request: &mut api::CreateVolumeRequest) -> Result<Resolved, Status> {
    let Some(settings) = request.settings.take() else {
        return Ok(Resolved::default());
    };
    let named: VolumeSpec = VolumeSpec::parse(&settings.named).map_err(Status::invalid_argument)?;
    let inherited: VolumeSpec = VolumeSpec::parse(&settings.inherited).map_err(Status::invalid_argument)?;
    let catalogue = engine.meta.barrier().await?;
    // A repeated request is compared by what it names: its source may have changed since.
    let base: Option<&VolumeRecord> = catalogue
        .volume_by_name(&request.name)
        .or_else(|| catalogue.volume_or_kept(&request.source_volume));
    let all: VolumeSpec = match base {
        Some(base) => named.clone().or(&inherited_by_clone(&catalogue, base)),
        None => with_what_fits(&engine.config, &catalogue, named.clone(), &inherited),
    };
    let fields: api::CreateVolumeRequest = all.creation(&request.name, &VolumeSpec::default());
    let was: api::CreateVolumeRequest = std::mem::take(request);
    *request = api::CreateVolumeRequest {
        source_volume: was.source_volume,
        source_snapshot: was.source_snapshot,
        source_backup: was.source_backup,
        restore_bytes: was.restore_bytes,
        actor: was.actor,
        keep_source: was.keep_source,
        force: was.force,
        near: was.near,
        near_only: was.near_only,
        terms: Some(all.terms()),
        ..fields
    };
    Ok(Resolved { named, all })
}

/// Adds each inherited setting that the cluster could honour if all its nodes were up. An outage must not cost a volume its placement.
fn with_what_fits(config: &Config, catalogue: &Catalogue, mut spec: VolumeSpec, inherited: &VolumeSpec) -> VolumeSpec {
    for names in PLACEMENTS {
        let is_meant = |setting: &Setting| names.contains(&setting.name);
        let more: VolumeSpec = spec.clone().or(&inherited.only(is_meant));
        let is_named: bool = spec.only(is_meant) != spec.only(|_| false);
        if !is_named && more != spec && fits(config, catalogue, &more) {
            spec = more;
        }
    }
    spec
}

fn fits(config: &Config, catalogue: &Catalogue, spec: &VolumeSpec) -> bool {
    let empty = |node: &NodeRecord| NodeReport {
        node: node.id,
        disks: Ok(node.disks.iter().map(|disk| (disk.id, disk.size_bytes)).collect()),
    };
    let ideal: Observation = Observation {
        nodes: catalogue.present_nodes().map(empty).collect(),
        ..Observation::default()
    };
    let (wanted, pool): (Terms, String) = (
        convert::terms(Some(&spec.terms())),
        pool_or_default(spec.pool.clone().unwrap_or_default()),
    );
    let wish: PlacementRequest<'_> = PlacementRequest {
        zones: &wanted.zones,
        is_strict: spec.spread == Some(true),
        ..PlacementRequest::of_volume(spec.replicas.unwrap_or(1) as usize, &pool)
    };
    placement::place(catalogue, &ideal, &wish).is_ok()
        && terms::check_new(config, catalogue, &Terms::default(), &wanted).is_ok()
}

/// Refuses a repeated creation that names other settings than the volume has.
pub(super) fn check_same(catalogue: &Catalogue, group: GroupId, named: &VolumeSpec) -> Result<(), Status> {
    let Some(volume) = catalogue.volumes.get(&group) else {
        return Ok(());
    };
    // Limits were compared with their tenant's defaults, and a strict spread is granted.
    let compared: VolumeSpec = VolumeSpec {
        iops: None,
        bandwidth: None,
        spread: named.spread.filter(|is_strict| !is_strict),
        ..named.only(Setting::is_metadata)
    };
    let differences: VolumeSpec = compared.changes_from(&spec_of(catalogue, volume));
    if differences.is_empty() {
        return Ok(());
    }
    Err(Status::already_exists(format!(
        "volume '{}' exists and differs: it does not have {differences} (`cairn volume set` changes settings)",
        volume.name
    )))
}
