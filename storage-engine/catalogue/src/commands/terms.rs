//! Commands for a volume's terms (its tenant, zones, locality and tiering), and for a tenant's quota.

use cairn_api::ids::GroupId;
use cairn_api::limits::VolumeLimits;
use cairn_api::quota::{BANDWIDTH, IOPS, RESOURCES, pool_of};
use cairn_core::event::MemberKind;

use crate::accounts::Account;
use crate::catalogue::Catalogue;
use crate::change::{Change, Decision, Outcome, Refusal, invalid};
use crate::commands::settings::edit;
use crate::indices::VolumeKey;
use crate::limits::check_limits;
use crate::names::{DOMAIN_RULE, POOL_RULE, is_domain_name, is_label, is_pool_name};
use crate::policy::VolumePolicy;
use crate::records::VolumeRecord;
use crate::shape::WITNESS_COUNT;
use crate::wire::{Quota, Terms};

const ZONES_MAX: usize = 16;
const QUOTAS_MAX: usize = 10_000;
const ALLOWED_POOLS_MAX: usize = 64;
const LIMITS_MAX: usize = 64;

/// Checks a tenant's name.
pub fn check_tenant(name: &str) -> Result<(), Refusal> {
    is_label(name).then_some(()).ok_or_else(|| {
        invalid(
            "tenant",
            format!("{name:.80}"),
            "a tenant's name is 1 to 63 of a-z, 0-9 and '-'",
        )
    })
}

/// Validates a volume's tenant, zones and tiering settings.
pub fn check(terms: &Terms) -> Result<(), Refusal> {
    if !terms.tenant.is_empty() {
        check_tenant(&terms.tenant)?;
    }
    if terms.zones.len() > ZONES_MAX {
        return Err(invalid(
            "the number of zones",
            terms.zones.len(),
            format!("name at most {ZONES_MAX}"),
        ));
    }
    if let Some(zone) = terms.zones.iter().find(|zone| zone.is_empty() || !is_domain_name(zone)) {
        return Err(invalid("zone", zone, DOMAIN_RULE));
    }
    if !terms.cold_pool.is_empty() && !is_pool_name(&terms.cold_pool) {
        return Err(invalid("the cold pool", &terms.cold_pool, POOL_RULE));
    }
    if terms.sleep_target.len() > 253 || !terms.sleep_target.split('.').all(is_domain_name) {
        return Err(invalid(
            "the sleep target",
            &terms.sleep_target,
            "it must be the name of a backup target",
        ));
    }
    for (what, place, after_s) in [
        ("the cold pool", &terms.cold_pool, terms.cold_after_s),
        ("the sleep target", &terms.sleep_target, terms.sleep_after_s),
    ] {
        if place.is_empty() != (after_s == 0) {
            return Err(invalid(
                what,
                place,
                format!("its idle time is {after_s} s; set both, or neither"),
            ));
        }
    }
    Ok(())
}

/// Gives a newly created volume its policy. An existing volume is left as it is.
pub(crate) fn create(creation: Decision, policy: &VolumePolicy) -> Decision {
    check(&policy.terms)?;
    let (outcome, mut changes) = creation?;
    for change in &mut changes {
        if let Change::Volume(volume) = change {
            volume.policy.clone_from(policy);
            // A clone has already taken its replicas' kinds from its source.
            if policy.replicas.map(|count| count as usize) == Some(WITNESS_COUNT)
                && volume.reads_from().is_none()
                && let [_, _, last] = &mut volume.replicas[..]
            {
                last.kind = MemberKind::Witness;
            }
        }
    }
    Ok((outcome, changes))
}

pub(crate) fn set(catalogue: &Catalogue, group: GroupId, from: &Terms, to: &Terms) -> Decision {
    check(to)?;
    let (_, changes) = edit(catalogue, group, |volume| set_terms(catalogue, volume, from, to))?;
    Ok((Outcome::Done, changes))
}

pub(super) fn set_terms(
    catalogue: &Catalogue,
    volume: &mut VolumeRecord,
    from: &Terms,
    to: &Terms,
) -> Result<(), Refusal> {
    if volume.policy.terms == *to {
        return Ok(());
    }
    if volume.policy.terms != *from || volume.policy.settled_pool.is_none() || volume.policy.replicas.is_none() {
        return Err(Refusal::Precondition(format!(
            "volume '{}' was changed meanwhile: retry",
            volume.name
        )));
    }
    if let Some(former) = catalogue
        .accounts
        .quotas
        .get(&from.tenant)
        .filter(|_| from.tenant != to.tenant)
    {
        volume.limits = former.strip(volume);
    }
    volume.policy.terms.clone_from(to);
    Ok(())
}

fn check_quota(quota: &Quota) -> Result<(), Refusal> {
    if quota.limits.len() > LIMITS_MAX {
        return Err(invalid(
            "the number of limits",
            quota.limits.len(),
            format!("a quota has at most {LIMITS_MAX}"),
        ));
    }
    if !is_domain_name(&quota.manager) {
        return Err(invalid(
            "manager",
            &quota.manager,
            "it is a word of at most 63 characters",
        ));
    }
    if let Some(unknown) = quota
        .limits
        .keys()
        .find(|name| !RESOURCES.contains(&name.as_str()) && !pool_of(name).is_some_and(is_pool_name))
    {
        return Err(invalid(
            "a quota's resource",
            unknown,
            format!("choose from {} and capacity/POOL", RESOURCES.join(", ")),
        ));
    }
    let allowed: &[String] = quota.allowed_pools.as_ref().map_or(&[], |own| &own.names);
    if let Some(wrong) = allowed
        .get(ALLOWED_POOLS_MAX)
        .or_else(|| allowed.iter().find(|name| !is_pool_name(name)))
    {
        return Err(invalid(
            "an allowed pool",
            wrong,
            format!("list the names of at most {ALLOWED_POOLS_MAX} pools"),
        ));
    }
    for (resource, default) in [(IOPS, quota.default_iops), (BANDWIDTH, quota.default_bytes_per_s)] {
        if let Some(limit) = quota.limits.get(resource).filter(|_| default == 0) {
            return Err(invalid(
                resource,
                limit,
                format!(
                    "it is the sum of the volumes' limits, so set the default {resource} of volumes without one, too"
                ),
            ));
        }
    }
    check_limits(&quota.complete(VolumeLimits::default()))
}

pub(crate) fn set_quota(catalogue: &Catalogue, tenant: &str, quota: Option<&Quota>) -> Decision {
    check_tenant(tenant)?;
    quota.map_or(Ok(()), check_quota)?;
    let known: Option<&Quota> = catalogue.accounts.quotas.get(tenant).map(|own| &**own);
    if known == quota {
        return Ok((Outcome::Done, Vec::new()));
    }
    if known.is_none() && catalogue.accounts.quotas.len() >= QUOTAS_MAX {
        return Err(Refusal::Precondition(format!(
            "the cluster has {QUOTAS_MAX} quotas, the maximum: remove one"
        )));
    }
    // A limit that came from the old default follows the new one, so that a default can be taken back.
    let volumes = catalogue
        .volumes
        .with(VolumeKey::OfTenant(tenant.into()))
        .filter_map(|volume| {
            let limits: VolumeLimits = known.map_or(volume.limits, |known| known.strip(volume));
            let limits: VolumeLimits = quota.map_or(limits, |quota| quota.complete(limits));
            (limits != volume.limits).then(|| {
                Change::Volume(VolumeRecord {
                    limits,
                    ..volume.clone()
                })
            })
        });
    let record: Account = Account::Quota(tenant.to_owned(), quota.cloned().map(Into::into));
    Ok((Outcome::Done, volumes.chain([Change::Account(record)]).collect()))
}
