//! Checks a volume's terms (tenant, zones, locality and idle policies), and finds those of a new volume. All of it runs
//! on the meta leader.

use cairn_api::ids::GroupId;
use cairn_api::spec::VolumeSpec;
use cairn_catalogue::commands::terms::check;
use cairn_catalogue::{Catalogue, Terms, VolumeRecord};
use tonic::Status;

use super::spec;
use crate::config::Config;
use crate::peers::pools;
use crate::peers::route::refuse;

pub(super) fn check_new(config: &Config, catalogue: &Catalogue, old: &Terms, new: &Terms) -> Result<(), Status> {
    check(new).map_err(refuse)?;
    if config.usage_interval_s == 0 && (new.cold_after_s > old.cold_after_s || new.sleep_after_s > old.sleep_after_s) {
        return Err(Status::failed_precondition(
            "idle volumes are found by metering, which is off: set usage_interval_s of the engines, or usageIntervalSeconds of the StorageCluster, to 3600",
        ));
    }
    if !new.cold_pool.is_empty() && new.cold_pool != old.cold_pool {
        pools::check(catalogue, &new.cold_pool)?;
    }
    Ok(())
}

/// The checked terms of a new volume. A clone has those of its `source`, except for the ones that `spec` names.
pub(super) fn of_creation(
    config: &Config,
    catalogue: &Catalogue,
    spec: &VolumeSpec,
    source: Option<&VolumeRecord>,
) -> Result<Terms, Status> {
    let inherited: Terms = source.map(|source| source.policy.terms.clone()).unwrap_or_default();
    let terms: Terms = spec::terms(spec, &inherited);
    check_new(config, catalogue, &inherited, &terms)?;
    let mut nodes = source
        .iter()
        .flat_map(|source| &source.replicas)
        .filter_map(|replica| catalogue.nodes.get(&replica.node));
    if let Some(node) = nodes.find(|node| !terms.zones.is_empty() && terms.zones.iter().all(|zone| zone != node.zone()))
    {
        return Err(Status::failed_precondition(format!(
            "a clone is created where its source is, and node {} is not in {}: restore a backup instead",
            node.name,
            terms.zones.join(" or ")
        )));
    }
    Ok(terms)
}

/// Refuses a repeated creation whose existing volume has other terms. A volume without any is accepted, since an older
/// build may have stored it.
pub(super) fn check_same(catalogue: &Catalogue, group: GroupId, asked: &Terms) -> Result<(), Status> {
    match catalogue.volumes.get(&group) {
        Some(volume)
            if volume.policy.terms != *asked && ![asked, &volume.policy.terms].contains(&&Terms::default()) =>
        {
            Err(Status::already_exists(format!(
                "volume '{}' exists with another tenant, other zones or another policy (`cairn volume set` changes them)",
                volume.name
            )))
        }
        _ => Ok(()),
    }
}
