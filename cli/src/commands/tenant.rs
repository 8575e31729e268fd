//! `cairn tenant`.

use cairn_api::{control as api, quota};

use crate::args::{Ceiling, QuotaArgs, TenantCommand};
use crate::context::Context;
use crate::error::{CliError, Kind};
use crate::output::remark;
use crate::views::TenantListView;

async fn list(context: &Context, name: &str) -> Result<Vec<api::Tenant>, CliError> {
    let request: api::ListTenantsRequest = api::ListTenantsRequest {
        name: name.to_owned(),
        without_space: false,
    };
    let listed = context.call("cannot list tenants", async |client| {
        client.list_tenants(request.clone()).await
    });
    Ok(listed.await?.tenants)
}

fn changed(mut own: api::Quota, args: &QuotaArgs) -> api::Quota {
    let named: [(&str, Option<Ceiling>); 6] = [
        (quota::VOLUMES, args.volumes),
        (quota::SNAPSHOTS, args.snapshots),
        (quota::SNAPSHOT_SPACE, args.snapshot_space),
        (quota::BACKUP_SPACE, args.backup_space),
        (quota::IOPS, args.iops),
        (quota::BANDWIDTH, args.bandwidth),
    ];
    for (resource, Ceiling(limit)) in named
        .into_iter()
        .filter_map(|(resource, limit)| Some((resource.to_owned(), limit?)))
        .chain(args.capacity.clone())
    {
        match limit {
            Some(limit) => own.limits.insert(resource, limit),
            None => own.limits.remove(&resource),
        };
    }
    if args.all_pools || !args.allowed_pools.is_empty() {
        own.allowed_pools = (!args.all_pools).then(|| api::PoolNames {
            names: args.allowed_pools.clone(),
        });
    }
    own.default_iops = args.default_iops.map_or(own.default_iops, |new| new.0.unwrap_or(0));
    own.default_bytes_per_s = args
        .default_bandwidth
        .map_or(own.default_bytes_per_s, |new| new.0.unwrap_or(0));
    own
}

async fn set(context: &Context, name: &str, args: Option<&QuotaArgs>) -> Result<(), CliError> {
    let before: Vec<api::Tenant> = list(context, name).await?;
    let known: Option<api::Quota> = before
        .iter()
        .find(|own| own.name == name)
        .and_then(|own| own.quota.clone());
    match (&known, args) {
        (None, None) => {
            return Err(CliError::new(
                Kind::NotFound,
                format!("tenant '{name}' has no quota"),
                "`cairn tenant list` shows the quotas",
            ));
        }
        (Some(known), Some(_)) if !known.manager.is_empty() => {
            return Err(CliError::new(
                Kind::Refused,
                format!("the quota of tenant '{name}' is kept by {}", known.manager),
                "change the StorageQuota in that namespace",
            ));
        }
        _ => {}
    }
    let request: api::SetQuotaRequest = api::SetQuotaRequest {
        tenant: name.to_owned(),
        quota: args.map(|args| changed(known.unwrap_or_default(), args)),
    };
    context
        .call(&format!("cannot change the quota of tenant '{name}'"), async |client| {
            client.set_quota(request.clone()).await
        })
        .await?;
    if args.is_none() {
        let removed: String = crate::views::View::table(&TenantListView::new(before));
        remark(&format!(
            "Removed this quota, which `cairn tenant set` can set again:\n{removed}"
        ));
    }
    if let Some(own) = &request.quota
        && (own.allowed_pools.is_some() || own.limits.keys().any(|resource| quota::pool_of(resource).is_some()))
        && let Ok(listed) = context
            .call("cannot list pools", async |client| {
                client.list_pools(api::ListPoolsRequest::default()).await
            })
            .await
        && let Some(warning) = quota::unknown_pool(own, &listed.pools)
    {
        remark(&format!("warning: {warning}"));
    }
    context.output.show(&TenantListView::new(list(context, name).await?))
}

pub(crate) async fn run(context: &Context, command: &TenantCommand) -> Result<(), CliError> {
    match command {
        TenantCommand::Set(args) => set(context, &args.name, Some(args)).await,
        TenantCommand::Delete { name } => set(context, name, None).await,
        TenantCommand::List { name } => {
            let found: Vec<api::Tenant> = list(
                context,
                name.as_deref().or(context.claims_in.as_deref()).unwrap_or_default(),
            )
            .await?;
            match name.as_ref().filter(|_| found.is_empty()) {
                Some(name) => Err(CliError::new(
                    Kind::NotFound,
                    format!("there is no tenant '{name}'"),
                    "`cairn tenant list` shows the tenants",
                )),
                None => context.output.show(&TenantListView::new(found)),
            }
        }
    }
}
