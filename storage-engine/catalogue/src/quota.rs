//! Exact quotas. They are checked on the changes of every command, so no command has to know of them.
//!
//! A command is refused if it raises a tenant's use of a resource and leaves it above the limit. Use follows only from
//! what was asked for: the stored count, and the pools that a volume belongs in. So repairs never raise it. A volume
//! that is sent to another pool counts in both until it has arrived, and a cold or sleeping one counts as it did
//! before. So no quota can block its return.
//!
//! A volume without a QoS limit gets its tenant's default written into its record. A limit that was asked for is marked as explicit,
//! and only the others change and end with the default. The command says whether to mark, and says so only once every engine has
//! version 14 of the rules. So older entries replay as they were decided: their limits follow the default if they equal it.

use std::collections::{BTreeMap, BTreeSet};

use cairn_api::ids::{GroupId, SnapshotId};
use cairn_api::limits::VolumeLimits;
use cairn_api::quota::{BANDWIDTH, CAPACITY, IOPS, SNAPSHOTS, VOLUMES, capacity_in, exceeded};

use crate::catalogue::Catalogue;
use crate::change::{Change, Refusal};
use crate::command::{Command, TenancyCommand};
use crate::indices::VolumeKey;
use crate::policy::VolumePolicy;
use crate::records::{SnapshotPhase, SnapshotRecord, VolumeRecord};
use crate::wire::{ExplicitLimits, Quota};

/// Amounts by resource.
pub type Use = BTreeMap<String, u64>;

fn add<'a>(sum: &mut Use, volume: &VolumeRecord, snapshots: impl Iterator<Item = &'a SnapshotRecord>) {
    let mut count = |resource: &str, more: u64| {
        let own: &mut u64 = sum.entry(resource.to_owned()).or_default();
        *own = own.saturating_add(more);
    };
    if volume.deleting {
        return;
    }
    count(
        SNAPSHOTS,
        snapshots
            .filter(|own| own.phase != SnapshotPhase::Deleting && own.is_users())
            .count() as u64,
    );
    if volume.hidden {
        return;
    }
    let (policy, bytes): (&VolumePolicy, u64) = (&volume.policy, volume.size_bytes * volume.replicas_wanted() as u64);
    let pools: BTreeSet<&String> = match &policy.tier.warm_pool {
        Some(warm) => [warm].into(),
        None => policy.pool.iter().chain(&policy.settled_pool).collect(),
    };
    pools.into_iter().for_each(|pool| count(&capacity_in(pool), bytes));
    count(CAPACITY, bytes);
    count(VOLUMES, 1);
    count(IOPS, volume.limits.iops.unwrap_or(0));
    count(BANDWIDTH, volume.limits.bytes_per_s.unwrap_or(0));
}

/// The use of the resources with exact quotas, by tenant: of the tenant `only`, or of all.
pub fn used<'a>(catalogue: &'a Catalogue, only: Option<&str>) -> BTreeMap<&'a str, Use> {
    let mut all: BTreeMap<&str, Use> = BTreeMap::new();
    let volumes: Vec<&VolumeRecord> = match only {
        None | Some("") => catalogue.volumes.values().collect(),
        Some(tenant) => catalogue.volumes.with(VolumeKey::OfTenant(tenant.into())).collect(),
    };
    for volume in volumes {
        let tenant: &str = &volume.policy.terms.tenant;
        if only.map_or(!tenant.is_empty(), |only| only == tenant) {
            add(
                all.entry(tenant).or_default(),
                volume,
                catalogue.snapshots_of(volume.group),
            );
        }
    }
    all
}

impl Quota {
    /// These limits, with the defaults for those that are missing.
    #[must_use]
    pub fn complete(&self, limits: VolumeLimits) -> VolumeLimits {
        let some = |value: u64| (value > 0).then_some(value);
        VolumeLimits {
            iops: limits.iops.or(some(self.default_iops)),
            bytes_per_s: limits.bytes_per_s.or(some(self.default_bytes_per_s)),
            ..limits
        }
    }

    /// A volume's limits, without those that follow the defaults.
    pub(crate) fn strip(&self, volume: &VolumeRecord) -> VolumeLimits {
        let (limits, explicit): (VolumeLimits, ExplicitLimits) = (volume.limits, volume.policy.explicit);
        VolumeLimits {
            iops: limits.iops.filter(|own| explicit.iops || *own != self.default_iops),
            bytes_per_s: limits
                .bytes_per_s
                .filter(|own| explicit.bytes_per_s || *own != self.default_bytes_per_s),
            ..limits
        }
    }
}

/// For a volume's IOPS and bandwidth limits: true if it is marked as explicit, false if it follows the default, and
/// otherwise `None`.
pub fn explicit_limits(catalogue: &Catalogue, volume: &VolumeRecord) -> (Option<bool>, Option<bool>) {
    let (all, explicit): (VolumeLimits, ExplicitLimits) = (volume.limits, volume.policy.explicit);
    let quota = catalogue.accounts.quotas.get(&volume.policy.terms.tenant);
    let own: VolumeLimits = quota.map_or(all, |quota| quota.strip(volume));
    (
        (explicit.iops || own.iops != all.iops).then_some(explicit.iops),
        (explicit.bytes_per_s || own.bytes_per_s != all.bytes_per_s).then_some(explicit.bytes_per_s),
    )
}

/// The pools that the volume is in, is moving to, or may move to by tiering.
fn pools_of(volume: &VolumeRecord) -> impl Iterator<Item = &String> {
    let policy: &VolumePolicy = &volume.policy;
    let named = [&policy.pool, &policy.settled_pool, &policy.tier.warm_pool]
        .into_iter()
        .flatten();
    named.chain([&policy.terms.cold_pool]).filter(|pool| !pool.is_empty())
}

/// Refuses a volume that enters a pool which its tenant may not use. One that is already there can still be expanded,
/// sleep, be undeleted, and leave.
fn check_pools(catalogue: &Catalogue, volume: &VolumeRecord) -> Result<(), Refusal> {
    let (tenant, before): (&String, Option<&VolumeRecord>) =
        (&volume.policy.terms.tenant, catalogue.volumes.get(&volume.group));
    // A volume gets a new id when it sleeps, and one from an early release has its pool recorded late. Neither enters a
    // pool.
    let was_there: bool = before.map_or(volume.policy.tier.is_asleep, |own| own.policy.settled_pool.is_none());
    let Some(allowed) = catalogue
        .accounts
        .quotas
        .get(tenant)
        .and_then(|own| own.allowed_pools.as_ref())
        .filter(|_| !was_there)
    else {
        return Ok(());
    };
    let is_new = |pool: &&String| {
        before
            .into_iter()
            .flat_map(pools_of)
            .chain(&allowed.names)
            .all(|known| known != *pool)
    };
    pools_of(volume).find(is_new).map_or(Ok(()), |pool| {
        Err(Refusal::Quota(format!(
            "the quota of tenant '{tenant}' does not allow the pool '{pool}': choose from [{}]",
            allowed.names.join(", ")
        )))
    })
}

/// For each tenant with a quota: what the changed volumes use before and after.
fn effect<'a>(catalogue: &'a Catalogue, changes: &'a [Change]) -> BTreeMap<&'a String, [Use; 2]> {
    let mut volumes: BTreeMap<GroupId, Option<&VolumeRecord>> = BTreeMap::new();
    let mut snapshots: BTreeMap<GroupId, BTreeMap<SnapshotId, &SnapshotRecord>> = BTreeMap::new();
    for change in changes {
        match change {
            Change::Volume(volume) => _ = volumes.insert(volume.group, Some(volume)),
            Change::Forget(group) => _ = volumes.insert(*group, None),
            Change::Snapshot(own) => {
                volumes.entry(own.group).or_insert(catalogue.volumes.get(&own.group));
                snapshots.entry(own.group).or_default().insert(own.id, own);
            }
            _ => {}
        }
    }
    let is_limited = |volume: &&VolumeRecord| catalogue.accounts.quotas.contains_key(&volume.policy.terms.tenant);
    let mut sums: BTreeMap<&String, [Use; 2]> = BTreeMap::new();
    for (group, after) in volumes {
        if let Some(before) = catalogue.volumes.get(&group).filter(is_limited) {
            add(
                &mut sums.entry(&before.policy.terms.tenant).or_default()[0],
                before,
                catalogue.snapshots_of(group),
            );
        }
        if let Some(after) = after.filter(is_limited) {
            let changed: BTreeMap<SnapshotId, &SnapshotRecord> = snapshots.remove(&group).unwrap_or_default();
            let kept = catalogue
                .snapshots_of(group)
                .filter(|own| !changed.contains_key(&own.id));
            add(
                &mut sums.entry(&after.policy.terms.tenant).or_default()[1],
                after,
                kept.chain(changed.values().copied()),
            );
        }
    }
    sums
}

/// Gives changed volumes their tenants' default limits, and refuses what exceeds a quota.
pub(crate) fn enforce(catalogue: &Catalogue, command: &Command, changes: &mut [Change]) -> Result<(), Refusal> {
    let quotas = &catalogue.accounts.quotas;
    let tenancy: Option<&TenancyCommand> = match command {
        Command::Tenancy(own) => Some(&**own),
        _ => None,
    };
    let next: Option<&Quota> = match tenancy {
        _ if quotas.is_empty() => return Ok(()),
        Some(TenancyCommand::SetQuota(_, None)) => return Ok(()),
        Some(TenancyCommand::SetQuota(_, next)) => next.as_ref(),
        _ => None,
    };
    for change in changes.iter_mut().filter(|_| next.is_none()) {
        if let Change::Volume(volume) = change
            && let Some(quota) = quotas.get(&volume.policy.terms.tenant)
        {
            volume.limits = quota.complete(volume.limits);
        }
    }
    // A salvage and a change of tenant only record existing data. Nor may a quota prevent recording differing replicas.
    let is_exempt: bool = match command {
        Command::Salvage(_) | Command::SetAside(_) | Command::Exempt(_) => true,
        Command::Update(update) => update.terms.as_ref().is_some_and(|(from, to)| from.tenant != to.tenant),
        _ => matches!(tenancy, Some(TenancyCommand::SetTerms(..))),
    };
    if is_exempt {
        return Ok(());
    }
    for change in changes.iter() {
        if let Change::Volume(volume) = change {
            check_pools(catalogue, volume)?;
        }
    }
    let of = |sum: &Use, resource: &str| sum.get(resource).copied().unwrap_or(0);
    for (tenant, [before, after]) in effect(catalogue, changes) {
        let mut total: Option<Use> = None;
        for (resource, limit) in quotas.get(tenant).into_iter().flat_map(|quota| &quota.limits) {
            let more: u64 = of(&after, resource).saturating_sub(of(&before, resource));
            // Raised default limits are checked against the new quota. A newly added limit must accept existing use.
            if more > 0
                && let Some(limit) = next.map_or(Some(limit), |next| next.limits.get(resource))
            {
                let now: u64 = of(
                    total.get_or_insert_with(|| used(catalogue, Some(tenant)).into_values().next().unwrap_or_default()),
                    resource,
                );
                if now.saturating_add(more) > *limit {
                    return Err(Refusal::Quota(exceeded(tenant, resource, now, Some(more), *limit)));
                }
            }
        }
    }
    Ok(())
}
