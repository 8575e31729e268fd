//! Gives the engines each namespace's `StorageQuota`, and reports its use. The engines enforce it, also without the operator.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::Result;
use cairn_api::labels::DRIVER;
use cairn_api::{control as api, quota};
use cairn_client::{Engines, Failure, diagnosis};
use kube::ResourceExt as _;
use serde_json::Value;

use crate::conditions::{Finding, conditions, transitions};
use crate::context::{Context, Error, RETRY_PAUSE, write_status};
use crate::crds::{Size, StorageQuota, StorageQuotaSpec, StorageQuotaStatus};
use crate::objects::{Objects, name};
use crate::{health, pool, volume};

const MANAGER: &str = "cairn-operator";
const TICK: Duration = Duration::from_millis(250);
const PAUSE: Duration = Duration::from_secs(15);

pub(crate) async fn run(context: &Context) {
    let (store, keep) = volume::follow::<StorageQuota>(context);
    let polls = async {
        let (mut applied, mut polled): (Option<BTreeMap<_, _>>, Instant) = (None, Instant::now());
        // Before the first list, every quota would seem to be deleted.
        while store.wait_until_ready().await.is_ok() {
            let all: Vec<Arc<StorageQuota>> = store.state();
            let specs: BTreeMap<Option<String>, Option<i64>> =
                all.iter().map(|own| (own.uid(), own.metadata.generation)).collect();
            if applied.as_ref() != Some(&specs) || (!all.is_empty() && polled.elapsed() >= PAUSE) {
                let done: Result<()> = reconcile(context, &all)
                    .await
                    .inspect_err(|error| tracing::debug!(%error, "cannot reconcile quotas; retrying"));
                (applied, polled) = (done.is_ok().then_some(specs), Instant::now());
            }
            tokio::time::sleep(if applied.is_some() { TICK } else { RETRY_PAUSE }).await;
        }
    };
    tokio::join!(polls, keep);
}

/// Merges a namespace's quotas by taking the lowest value of each limit.
fn combined(specs: &[&StorageQuotaSpec]) -> api::Quota {
    let bytes = |size: Option<&Size>| pool::bytes(&size?.0).map(i64::unsigned_abs);
    let mut all = api::Quota {
        default_iops: specs.iter().filter_map(|spec| spec.default_iops).min().unwrap_or(0),
        default_bytes_per_s: specs
            .iter()
            .filter_map(|spec| bytes(spec.default_bandwidth.as_ref()))
            .min()
            .unwrap_or(0),
        manager: MANAGER.to_owned(),
        ..api::Quota::default()
    };
    for spec in specs {
        let named: [(&str, Option<u64>); 7] = [
            (quota::VOLUMES, spec.volumes),
            (quota::SNAPSHOTS, spec.snapshots),
            (quota::IOPS, spec.iops),
            (quota::CAPACITY, bytes(spec.capacity.as_ref())),
            (quota::SNAPSHOT_SPACE, bytes(spec.snapshot_space.as_ref())),
            (quota::BACKUP_SPACE, bytes(spec.backup_space.as_ref())),
            (quota::BANDWIDTH, bytes(spec.bandwidth.as_ref())),
        ];
        let pools = spec
            .pools
            .iter()
            .flatten()
            .map(|(name, size)| (quota::capacity_in(name), bytes(Some(size))));
        for (resource, limit) in named
            .into_iter()
            .map(|(resource, limit)| (resource.to_owned(), limit))
            .chain(pools)
        {
            let lowest: Option<u64> = all.limits.get(&resource).copied().into_iter().chain(limit).min();
            all.limits.extend(lowest.map(|lowest| (resource, lowest)));
        }
    }
    all
}

/// The pairs of a Cairn class and a pool that it names. `None` unless a quota restricts classes.
async fn class_pools(context: &Context, all: &[Arc<StorageQuota>]) -> Result<Option<Vec<[String; 2]>>, Error> {
    if !context.args.quota_classes || all.iter().all(|own| own.spec.classes.is_none()) {
        return Ok(None);
    }
    let mut pools: Vec<[String; 2]> = Vec::new();
    for (kind, driver, default) in [
        ("StorageClass", "provisioner", Some("default")),
        ("VolumeAttributesClass", "driverName", None),
    ] {
        let classes: Vec<Value> = match Objects::new(&context.client, "storage.k8s.io", kind, None).list().await {
            Err(Error::Kube(kube::Error::Api(status))) if status.code == 404 => continue,
            listed => listed?,
        };
        for class in classes.iter().filter(|class| class[driver] == DRIVER) {
            let named = [
                class["parameters"]["pool"].as_str().or(default),
                class["parameters"]["coldPool"].as_str(),
            ];
            pools.extend(
                named
                    .into_iter()
                    .flatten()
                    .map(|pool| [name(class), pool].map(str::to_owned)),
            );
        }
    }
    Ok(Some(pools))
}

/// The pools that all of these quotas allow. `None` if none of them restricts pools.
fn allowed_pools(specs: &[&StorageQuotaSpec], class_pools: Option<&[[String; 2]]>) -> Option<api::PoolNames> {
    let of_classes = |names: &Vec<String>| {
        Some(
            class_pools?
                .iter()
                .filter(|[class, _]| names.contains(class))
                .map(|[_, pool]| pool.clone())
                .collect(),
        )
    };
    let each = specs.iter().filter_map(|spec| {
        spec.allowed_pools
            .clone()
            .or_else(|| of_classes(spec.classes.as_ref()?))
    });
    let common: BTreeSet<String> = each.map(BTreeSet::from_iter).reduce(|one, other| &one & &other)?;
    Some(api::PoolNames {
        names: common.into_iter().collect(),
    })
}

async fn set(engines: &Engines, tenant: &api::Tenant, quota: Option<api::Quota>) -> Result<(), Failure> {
    if tenant.quota == quota {
        return Ok(());
    }
    let request = api::SetQuotaRequest {
        tenant: tenant.name.clone(),
        quota,
    };
    engines
        .renewed()
        .call("the engines have not taken it", async |client| {
            client.set_quota(request.clone()).await
        })
        .await
        .map(drop)
}

/// Sets a quota's limits before its first list of allowed pools, so that they apply even if the engines refuse that
/// list.
async fn set_in_steps(engines: &Engines, tenant: &api::Tenant, wanted: api::Quota) -> Result<(), Failure> {
    if wanted.allowed_pools.is_some() && tenant.quota.as_ref().is_none_or(|own| own.allowed_pools.is_none()) {
        let limits = api::Quota {
            allowed_pools: None,
            ..wanted.clone()
        };
        set(engines, tenant, Some(limits)).await?;
    }
    set(engines, tenant, Some(wanted)).await
}

/// The cluster's pools, if a quota names any.
async fn pools(engines: &Engines, all: &[Arc<StorageQuota>]) -> Option<Vec<api::Pool>> {
    all.iter()
        .find(|own| own.spec.pools.is_some() || own.spec.allowed_pools.is_some())?;
    let listed = engines.call("cannot list pools", async |client| {
        client.list_pools(api::ListPoolsRequest::default()).await
    });
    Some(listed.await.ok()?.into_inner().pools)
}

async fn reconcile(context: &Context, all: &[Arc<StorageQuota>]) -> Result<()> {
    let engines: Engines = health::engines(context).await?;
    let request = api::ListTenantsRequest {
        name: String::new(),
        without_space: all.iter().all(|own| own.spec.snapshot_space.is_none()),
    };
    let listed: api::ListTenantsReply = match engines
        .call("the engines have not taken it", async |client| {
            client.list_tenants(request.clone()).await
        })
        .await
    {
        Ok(reply) => reply.into_inner(),
        Err(failure) => {
            for object in all.iter().filter(|own| own.status.is_none()) {
                let tenant = api::Tenant {
                    name: object.namespace().unwrap_or_default(),
                    ..api::Tenant::default()
                };
                report(context, object, &tenant, Some(&failure.what)).await?;
            }
            return Err(failure.into());
        }
    };
    let mut tenants: BTreeMap<String, api::Tenant> =
        listed.tenants.into_iter().map(|own| (own.name.clone(), own)).collect();
    let mut by_namespace: BTreeMap<String, Vec<&StorageQuota>> = BTreeMap::new();
    all.iter().for_each(|own| {
        by_namespace
            .entry(own.namespace().unwrap_or_default())
            .or_default()
            .push(own);
    });
    let pools: Option<Vec<api::Pool>> = pools(&engines, all).await;
    let classes: Option<Vec<[String; 2]>> = class_pools(context, all).await?;
    let mut result: Result<()> = Ok(());
    for (name, objects) in by_namespace {
        let tenant: api::Tenant = tenants.remove(&name).unwrap_or(api::Tenant {
            name,
            ..api::Tenant::default()
        });
        let specs: Vec<&StorageQuotaSpec> = objects.iter().map(|own| &own.spec).collect();
        let mut wanted: api::Quota = combined(&specs);
        wanted.allowed_pools = allowed_pools(&specs, classes.as_deref());
        let typo: Option<String> = pools.as_ref().and_then(|pools| quota::unknown_pool(&wanted, pools));
        let refusal: Option<String> = set_in_steps(&engines, &tenant, wanted)
            .await
            .err()
            .map(|failure| failure.what)
            .or(typo);
        for object in objects {
            result = result.and(report(context, object, &tenant, refusal.as_deref()).await);
        }
    }
    for tenant in tenants
        .values()
        .filter(|own| own.quota.as_ref().is_some_and(|quota| quota.manager == MANAGER))
    {
        set(&engines, tenant, None).await?;
    }
    result
}

async fn report(context: &Context, object: &StorageQuota, tenant: &api::Tenant, refusal: Option<&str>) -> Result<()> {
    let limits: BTreeMap<String, u64> = combined(&[&object.spec]).limits.into_iter().collect();
    let used = |resource: &str| tenant.used.get(resource).copied().unwrap_or(0);
    let high: Vec<String> = diagnosis::nearly_used(tenant, &limits);
    let unenforced: Option<&str> = (object.spec.classes.is_some() && !context.args.quota_classes)
        .then_some("classes needs the Helm value quotas.enforceClasses=true");
    let findings: [Finding; 2] = [
        match refusal.or(unenforced) {
            Some(why) => Finding::bad("Ready", "QuotaNotEnforced", why),
            None => Finding::good("Ready", "Enforced", ""),
        },
        match high.is_empty() {
            true => Finding::good("Headroom", "BelowLimits", ""),
            false => Finding::bad("Headroom", "QuotaNearlyUsed", high.join(", ")),
        },
    ];
    let generation: i64 = object.metadata.generation.unwrap_or_default();
    let old: StorageQuotaStatus = object.status.clone().unwrap_or_default();
    let shown = limits
        .keys()
        .map(String::as_str)
        .chain([quota::VOLUMES, quota::CAPACITY]);
    let new = StorageQuotaStatus {
        used: shown
            .map(|resource| (resource.to_owned(), quota::amount(resource, used(resource))))
            .collect(),
        conditions: conditions(&old.conditions, &findings, generation),
    };
    write_status(&context.client, MANAGER, object, &new).await?;
    context
        .emit_events(object, &transitions(&old.conditions, &findings))
        .await;
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn classes_confine_a_tenant_to_their_pools() {
        let classes: [[String; 2]; 2] = [["slow", "hdd"], ["fast", "nvme"]].map(|own| own.map(str::to_owned));
        let [free, slow, named]: [StorageQuotaSpec; 3] = [
            "{}",
            r#"{"classes": ["slow", "nfs"]}"#,
            r#"{"classes": [], "allowedPools": ["nvme"]}"#,
        ]
        .map(|text| serde_json::from_str(text).unwrap());
        let found = [[&free, &free], [&free, &slow], [&free, &named], [&slow, &named]]
            .map(|specs| allowed_pools(&specs, Some(&classes)).map(|own| own.names.concat()));
        assert_eq!(
            found.each_ref().map(Option::as_deref),
            [None, Some("hdd"), Some("nvme"), Some("")]
        );
    }

    #[test]
    fn of_several_quotas_the_lowest_limit_counts() {
        let [one, other]: [StorageQuotaSpec; 2] = [
            r#"{"volumes": 0, "pools": {"fast": "1T"}}"#,
            r#"{"volumes": 4, "capacity": "2Ki", "pools": {"fast": "3k"}}"#,
        ]
        .map(|text| serde_json::from_str(text).unwrap());
        assert_eq!(
            combined(&[&one, &other]).limits,
            [("volumes", 0), ("capacity", 2048), ("capacity/fast", 3000)]
                .map(|(name, limit)| (name.to_owned(), limit))
                .into()
        );
    }
}
