//! Lets a schedule exceed its tenant's snapshot quota briefly, if retention then deletes as many snapshots as it takes.
//!
//! A tenant can forge what retention counts. So the limit is passed only from below or at it, and by one snapshot for each PVC. Snapshots
//! grow after they are taken, so their space may be above its limit already, by less than one snapshot of each volume can keep.

use anyhow::Result;
use cairn_api::control::{Actor, ListTenantsRequest, Tenant};
use cairn_api::quota::{CAPACITY, SNAPSHOT_SPACE, SNAPSHOTS};
use cairn_client::Engines;

use crate::context::Context;
use crate::health;

/// The actor as which to take `count` snapshots that replace old ones at the quota's limit. `None` if they fit anyway.
pub(super) async fn actor(context: &Context, namespace: &str, count: u64) -> Result<Option<Actor>> {
    let engines: Engines = health::engines(context).await?;
    let mut tenant: Tenant = read(&engines, namespace, true).await?;
    if limit(&tenant, SNAPSHOT_SPACE).is_some() {
        tenant = read(&engines, namespace, false).await?;
    }
    Ok(decide(&tenant, count))
}

async fn read(engines: &Engines, name: &str, without_space: bool) -> Result<Tenant> {
    let request = ListTenantsRequest {
        name: name.to_owned(),
        without_space,
    };
    let listed = engines.call("cannot read the quota", async move |client| {
        client.list_tenants(request.clone()).await
    });
    Ok(listed.await?.into_inner().tenants.pop().unwrap_or_default())
}

fn limit(tenant: &Tenant, resource: &str) -> Option<u64> {
    tenant.quota.as_ref()?.limits.get(resource).copied()
}

fn decide(tenant: &Tenant, count: u64) -> Option<Actor> {
    let used = |resource: &str| tenant.used.get(resource).copied().unwrap_or(0);
    let exceeds = |resource: &str, more: u64| {
        limit(tenant, resource).is_some_and(|limit| used(resource).saturating_add(more) > limit)
    };
    let space_max: Option<u64> = limit(tenant, SNAPSHOT_SPACE).map(|limit| limit.saturating_add(used(CAPACITY)));
    if exceeds(SNAPSHOTS, 0) || space_max.is_some_and(|max| used(SNAPSHOT_SPACE) >= max) {
        return Some(Actor::Unspecified);
    }
    (exceeds(SNAPSHOTS, count) || exceeds(SNAPSHOT_SPACE, 1)).then_some(Actor::Cairn)
}

#[cfg(test)]
mod tests {
    use cairn_api::control::Quota;

    use super::*;

    fn tenant(resource: &str, limit: u64, used: &[(&str, u64)]) -> Tenant {
        let quota = Quota {
            limits: [(resource.to_owned(), limit)].into(),
            ..Quota::default()
        };
        Tenant {
            quota: Some(quota),
            used: used.iter().map(|own| (own.0.to_owned(), own.1)).collect(),
            ..Tenant::default()
        }
    }

    #[test]
    fn snapshot_space_is_passed_by_less_than_the_volumes_hold() {
        let at = |used: u64| {
            decide(
                &tenant(SNAPSHOT_SPACE, 100, &[(SNAPSHOT_SPACE, used), (CAPACITY, 30)]),
                1,
            )
        };
        assert_eq!(
            [99, 100, 129, 130].map(at),
            [None, Some(Actor::Cairn), Some(Actor::Cairn), Some(Actor::Unspecified)]
        );
    }

    #[test]
    fn a_limit_is_passed_only_once() {
        let at = |used: u64| decide(&tenant(SNAPSHOTS, 4, &[(SNAPSHOTS, used)]), 2);
        assert_eq!(
            [2, 3, 4, 5].map(at),
            [None, Some(Actor::Cairn), Some(Actor::Cairn), Some(Actor::Unspecified)]
        );
    }
}
