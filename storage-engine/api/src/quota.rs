//! The resources that a quota limits, by their names in the control API.

use crate::units::ByteSize;

/// The number of volumes.
pub const VOLUMES: &str = "volumes";
/// The number of snapshots.
pub const SNAPSHOTS: &str = "snapshots";
/// Size times replicas, in all pools.
pub const CAPACITY: &str = "capacity";
/// Bytes that only snapshots keep, times replicas.
pub const SNAPSHOT_SPACE: &str = "snapshot-space";
/// Bytes in backup targets.
pub const BACKUP_SPACE: &str = "backup-space";
/// The sum of the volumes' IOPS limits.
pub const IOPS: &str = "iops";
/// The sum of the volumes' bandwidth limits.
pub const BANDWIDTH: &str = "bandwidth";
/// All resources except the capacities of single pools.
pub const RESOURCES: [&str; 7] = [
    VOLUMES,
    SNAPSHOTS,
    CAPACITY,
    SNAPSHOT_SPACE,
    BACKUP_SPACE,
    IOPS,
    BANDWIDTH,
];

/// The name of the resource that counts size times replicas in one pool.
pub fn capacity_in(pool: &str) -> String {
    format!("{CAPACITY}/{pool}")
}

/// The pool in a resource name from [`capacity_in`].
pub fn pool_of(resource: &str) -> Option<&str> {
    resource.strip_prefix(CAPACITY)?.strip_prefix('/')
}

/// An amount of a resource, for people.
pub fn amount(resource: &str, value: u64) -> String {
    match resource {
        VOLUMES | SNAPSHOTS | IOPS => value.to_string(),
        BANDWIDTH => format!("{}/s", ByteSize(value)),
        _ => ByteSize(value).to_string(),
    }
}

/// The text of a refusal. `requested` is unknown for what is only measured afterwards.
pub fn exceeded(tenant: &str, resource: &str, used: u64, requested: Option<u64>, limit: u64) -> String {
    let requested: String = requested
        .map(|more| format!(", requested {}", amount(resource, more)))
        .unwrap_or_default();
    format!(
        "tenant '{tenant}' has reached its quota for {resource} (used {}{requested}, limit {}): release some, or have the quota raised",
        amount(resource, used),
        amount(resource, limit)
    )
}

/// A message about the first pool that a quota names and that is not among `pools`.
#[cfg(feature = "grpc")]
pub fn unknown_pool(quota: &crate::control::Quota, pools: &[crate::control::Pool]) -> Option<String> {
    let names: Vec<&str> = pools.iter().map(|pool| pool.name.as_str()).collect();
    let mut allowed = quota.allowed_pools.iter().flat_map(|own| &own.names);
    if let Some(unknown) = allowed.find(|pool| !names.contains(&pool.as_str())) {
        return Some(format!(
            "no disk is in the allowed pool '{unknown}'; the pools are: {}",
            names.join(", ")
        ));
    }
    let unknown: &str = quota
        .limits
        .keys()
        .filter_map(|resource| pool_of(resource))
        .filter(|pool| !names.contains(pool))
        .min()?;
    Some(format!(
        "the limit for pool '{unknown}' has no effect, since no disk is in it; the pools are: {}",
        names.join(", ")
    ))
}
