//! Works out a new volume's settings from those that its request names, those of its source, and those that it may inherit.

use cairn_api::control as api;
use cairn_api::ids::GroupId;
use cairn_api::spec::{PLACEMENTS, Setting, VolumeSpec};
use cairn_catalogue::names::{DEFAULT_POOL, pool_or_default};
use cairn_catalogue::observation::{NodeReport, Observation};
use cairn_catalogue::placement::{self, PlacementRequest};
use cairn_catalogue::quota::explicit_limits;
use cairn_catalogue::{Catalogue, NodeRecord, Terms, VolumeRecord};
use tonic::Status;

use super::{spec, terms};
use crate::config::Config;

/// What a clone takes from its source. The other settings follow from the blocks that it shares ([`super::clones`]).
fn inherited_by_clone(catalogue: &Catalogue, source: &VolumeRecord) -> VolumeSpec {
    // A limit that follows the tenant's default belongs to the quota, and changes with it.
    let own = |limit: Option<u64>, is_explicit: Option<bool>| Some(limit.filter(|_| is_explicit != Some(false)));
    let (iops, bandwidth): (Option<bool>, Option<bool>) = explicit_limits(catalogue, source);
    VolumeSpec {
        iops: own(source.limits.iops, iops),
        bandwidth: own(source.limits.bytes_per_s, bandwidth),
        ..spec::of_record(catalogue, source).only(Setting::is_metadata)
    }
}

/// Adds to the `named` settings those of a clone's source, or else those of `inherited` that this cluster can honour.
pub(super) fn resolve(
    config: &Config,
    catalogue: &Catalogue,
    request: &api::CreateVolumeRequest,
    named: VolumeSpec,
    inherited: &VolumeSpec,
) -> Result<VolumeSpec, Status> {
    // A repeated request is compared by what it names: its source may have changed since.
    let base: Option<&VolumeRecord> = catalogue
        .volume_by_name(&request.name)
        .or_else(|| catalogue.volume_or_kept(&request.source_volume));
    Ok(match base {
        Some(base) => named.or(&inherited_by_clone(catalogue, base)),
        None => with_what_fits(config, catalogue, with_pool(catalogue, named, inherited)?, inherited),
    })
}

/// Adds the inherited pool, or refuses. Pools keep tenants and kinds of disks apart, so no other one is chosen for the user. Only a
/// cluster that has no pool but the default one keeps nothing apart, and leaves nothing to choose.
fn with_pool(catalogue: &Catalogue, mut spec: VolumeSpec, inherited: &VolumeSpec) -> Result<VolumeSpec, Status> {
    let pools: Vec<&str> = Vec::from_iter(catalogue.pools());
    let pool: String = pool_or_default(inherited.pool.clone().unwrap_or_default());
    if spec.pool.is_some() || pool == DEFAULT_POOL || pools.iter().all(|own| *own == DEFAULT_POOL) {
        return Ok(spec);
    }
    let trial = VolumeSpec {
        replicas: spec.replicas,
        pool: Some(pool.clone()),
        ..VolumeSpec::default()
    };
    if !is_placeable(catalogue, &trial) {
        let lack: &str = if pools.contains(&pool.as_str()) {
            "has too few nodes in this cluster"
        } else {
            "this cluster does not have"
        };
        return Err(Status::failed_precondition(format!(
            "the original is in pool '{pool}', which {lack}: add disks to it, or choose a pool with --pool (pool in a VolumeCopy). The pools are: {}",
            pools.join(", ")
        )));
    }
    spec.pool = Some(pool);
    Ok(spec)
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

/// An observation of the cluster as if all its nodes were up and all its disks empty.
fn all_up(catalogue: &Catalogue) -> Observation {
    let empty = |node: &NodeRecord| NodeReport {
        node: node.id,
        disks: Ok(node.disks.iter().map(|disk| (disk.id, disk.size_bytes)).collect()),
    };
    Observation {
        nodes: catalogue.present_nodes().map(empty).collect(),
        ..Observation::default()
    }
}

/// Whether the replicas could be placed in their pool and zones, with their spread, if all nodes were up.
fn is_placeable(catalogue: &Catalogue, spec: &VolumeSpec) -> bool {
    let pool: String = pool_or_default(spec.pool.clone().unwrap_or_default());
    let request: PlacementRequest<'_> = PlacementRequest {
        zones: spec.zones.as_deref().unwrap_or_default(),
        is_strict: spec.spread == Some(true),
        ..PlacementRequest::of_volume(spec.replicas.unwrap_or(1) as usize, &pool)
    };
    placement::place(catalogue, &all_up(catalogue), &request).is_ok()
}

fn fits(config: &Config, catalogue: &Catalogue, spec: &VolumeSpec) -> bool {
    let wanted: Terms = spec::terms(spec, &Terms::default());
    is_placeable(catalogue, spec) && terms::check_new(config, catalogue, &Terms::default(), &wanted).is_ok()
}

/// Refuses to give a standby zones or a strict spread that it would not have inherited at its creation. Its rebuilds would wait for ever.
pub(super) fn check_standby(
    config: &Config,
    catalogue: &Catalogue,
    volume: &VolumeRecord,
    change: &VolumeSpec,
) -> Result<(), Status> {
    let narrows: bool = change.spread == Some(true) || change.zones.as_ref().is_some_and(|zones| !zones.is_empty());
    if narrows
        && !fits(
            config,
            catalogue,
            &change.clone().or(&spec::of_record(catalogue, volume)),
        )
    {
        return Err(Status::failed_precondition(format!(
            "this cluster cannot place volume '{}' with {change}",
            volume.name
        )));
    }
    Ok(())
}

/// Refuses a repeated creation that names other settings than the volume has.
pub(super) fn check_same(catalogue: &Catalogue, group: GroupId, named: &VolumeSpec) -> Result<(), Status> {
    let Some(volume) = catalogue.volumes.get(&group) else {
        return Ok(());
    };
    // The limits were already compared, with the tenant's defaults filled in.
    let compared = VolumeSpec {
        iops: None,
        bandwidth: None,
        ..named.only(Setting::is_metadata)
    };
    let differences: VolumeSpec = compared.changes_from(&spec::of_record(catalogue, volume));
    if differences.is_empty() {
        return Ok(());
    }
    Err(Status::already_exists(format!(
        "volume '{}' exists and differs: it does not have {differences} (`cairn volume set` changes settings)",
        volume.name
    )))
}

#[cfg(test)]
mod tests {
    use cairn_catalogue::samples::{node, sample};

    use super::*;

    #[test]
    fn a_pool_is_kept_or_refused_unless_the_cluster_has_only_the_default_one() {
        let chosen = |catalogue: &Catalogue, named: Option<&str>, original: &str, replicas: u32| {
            let spec = |pool: Option<&str>| VolumeSpec {
                pool: pool.map(str::to_owned),
                replicas: Some(replicas),
                ..VolumeSpec::default()
            };
            with_pool(catalogue, spec(named), &spec(Some(original)))
                .map(|own| pool_or_default(own.pool.unwrap_or_default()))
                .map_err(|status| status.message().to_owned())
        };
        let mut catalogue: Catalogue = sample(4);
        assert_eq!(chosen(&catalogue, None, "shop", 3).unwrap(), DEFAULT_POOL);

        let assign = |own: &mut NodeRecord| "shop".clone_into(&mut own.disks[0].pool);
        catalogue.nodes.update(node(4), assign).unwrap();
        assert_eq!(chosen(&catalogue, None, "shop", 1).unwrap(), "shop");
        for (original, lack) in [("shop", "too few nodes"), ("bank", "does not have")] {
            let refusal: String = chosen(&catalogue, None, original, 3).unwrap_err();
            assert!(refusal.contains(lack) && refusal.contains("--pool"), "{refusal}");
            assert_eq!(
                chosen(&catalogue, Some(DEFAULT_POOL), original, 3).unwrap(),
                DEFAULT_POOL
            );
        }
    }
}
