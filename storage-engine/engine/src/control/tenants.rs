//! Tenants' quotas, and what they use now. All of it runs on the meta leader.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use cairn_api::control as api;
use cairn_api::quota::{BACKUP_SPACE, SNAPSHOT_SPACE, exceeded};
use cairn_api::reason::Reason;
use cairn_api::reserved::Owner;
use cairn_catalogue::limits::TOGETHER_MAX;
use cairn_catalogue::quota::{self, Use};
use cairn_catalogue::{Catalogue, Quota, TenancyCommand, VolumeKey, VolumeRecord};
use tonic::Status;

use crate::peers::convert::recode;
use crate::peers::snapshot_space;
use crate::peers::survey::{self, Survey};
use crate::state::Engine;

pub(super) async fn set_quota(
    engine: &Arc<Engine>,
    request: api::SetQuotaRequest,
) -> Result<api::SetQuotaReply, Status> {
    let quota: Option<Quota> = request.quota.map(|own| Quota {
        allowed_pools: own.allowed_pools.as_ref().map(recode),
        limits: own.limits.into_iter().collect(),
        default_iops: own.default_iops,
        default_bytes_per_s: own.default_bytes_per_s,
        manager: own.manager,
    });
    engine
        .meta
        .execute(&TenancyCommand::SetQuota(request.tenant, quota).into())
        .await?;
    engine.signals.wake();
    Ok(api::SetQuotaReply {})
}

fn has_snapshots(catalogue: &Catalogue, volume: &VolumeRecord) -> bool {
    !volume.deleting && catalogue.snapshots_of(volume.group).any(|own| own.is_users())
}

/// Surveys the volumes whose snapshots count for a tenant, or for any.
async fn survey_snapshots(engine: &Arc<Engine>, catalogue: &Catalogue, only: Option<&str>) -> Survey {
    let volumes: Vec<&VolumeRecord> = catalogue
        .volumes
        .starting_with(VolumeKey::OfTenant(only.unwrap_or_default().into()))
        .take_while(|(key, _)| matches!(key, VolumeKey::OfTenant(name) if only.is_none_or(|only| only == &**name)))
        .map(|(_, volume)| volume)
        .filter(|volume| has_snapshots(catalogue, volume))
        .collect();
    survey::survey_snapshots_of(engine, catalogue, &volumes).await
}

/// The bytes that only the tenant's snapshots keep on one replica, from the leader's report or else from the last usage
/// sample.
fn snapshot_bytes(catalogue: &Catalogue, volume: &VolumeRecord, seen: Option<&Survey>) -> Option<u64> {
    has_snapshots(catalogue, volume).then_some(())?;
    let (stored, kept): (u64, u64) = match seen.and_then(|seen| survey::leader_of(volume, seen)) {
        Some((_, status)) => (
            status.allocated_bytes,
            snapshot_space::for_quota(catalogue, volume.group, status),
        ),
        None => catalogue
            .accounts
            .meters
            .as_ref()?
            .volumes
            .get(&volume.group.get())?
            .reading
            .as_ref()
            .map(|last| (last.stored_bytes(), last.quota_bytes))?,
    };
    Some(if volume.hidden { stored + kept } else { kept })
}

pub(crate) fn describe(catalogue: &Catalogue, only: Option<&str>, seen: Option<&Survey>) -> Vec<api::Tenant> {
    let mut all: BTreeMap<&str, Use> = quota::used(catalogue, only);
    let snapshots = catalogue.volumes.values().filter_map(|volume| {
        Some((
            volume.policy.terms.tenant.as_str(),
            SNAPSHOT_SPACE,
            snapshot_bytes(catalogue, volume, seen)? * volume.replicas_wanted() as u64,
        ))
    });
    let backups = catalogue
        .backup_space()
        .map(|(tenant, _, _, space)| (tenant, BACKUP_SPACE, space.bytes));
    let limited = catalogue
        .accounts
        .quotas
        .keys()
        .map(|tenant| (tenant.as_str(), SNAPSHOT_SPACE, 0));
    for (tenant, resource, bytes) in snapshots.chain(backups).chain(limited) {
        if only.map_or(!tenant.is_empty(), |only| only == tenant) {
            let sum: &mut u64 = all.entry(tenant).or_default().entry(resource.to_owned()).or_default();
            *sum = sum.saturating_add(bytes);
        }
    }
    let message = |own: &Arc<Quota>| api::Quota {
        limits: own.limits.clone().into_iter().collect(),
        default_iops: own.default_iops,
        default_bytes_per_s: own.default_bytes_per_s,
        manager: own.manager.clone(),
        allowed_pools: own.allowed_pools.as_ref().map(recode),
    };
    all.into_iter()
        .map(|(name, used)| api::Tenant {
            name: name.to_owned(),
            quota: catalogue.accounts.quotas.get(name).map(message),
            used: used.into_iter().collect(),
        })
        .collect()
}

pub(super) async fn list(
    engine: &Arc<Engine>,
    request: api::ListTenantsRequest,
) -> Result<api::ListTenantsReply, Status> {
    let catalogue: Arc<Catalogue> = engine.meta.barrier().await?;
    let only: Option<&str> = Some(request.name.as_str()).filter(|name| !name.is_empty());
    let seen: Option<Survey> = if request.without_space {
        None
    } else {
        Some(survey_snapshots(engine, &catalogue, only).await)
    };
    Ok(api::ListTenantsReply {
        tenants: describe(&catalogue, only, seen.as_ref()),
    })
}

/// Refuses new snapshots for a tenant that has reached its quota of snapshot space.
pub(super) async fn admit_snapshots(engine: &Arc<Engine>, volumes: &[String], name: &str) -> Result<(), Status> {
    let view: Arc<Catalogue> = engine.meta.view();
    if view.accounts.quotas.is_empty() || Owner::of(name).is_worker() {
        return Ok(());
    }
    let new = volumes
        .iter()
        .take(TOGETHER_MAX)
        .filter_map(|volume| view.volume_by_name(volume))
        .filter(|volume| view.snapshot_by_name(volume.group, name).is_none());
    let limits: BTreeSet<(&String, u64)> = new
        .map(|volume| &volume.policy.terms.tenant)
        .filter_map(|tenant| Some((tenant, *view.accounts.quotas.get(tenant)?.limits.get(SNAPSHOT_SPACE)?)))
        .collect();
    for (tenant, limit) in limits {
        let seen: Survey = survey_snapshots(engine, &view, Some(tenant)).await;
        let used: u64 = describe(&view, Some(tenant), Some(&seen))
            .iter()
            .filter_map(|own| own.used.get(SNAPSHOT_SPACE))
            .sum();
        if used >= limit {
            return Err(Reason::QuotaExceeded.refusal(exceeded(tenant, SNAPSHOT_SPACE, used, None, limit)));
        }
    }
    Ok(())
}
