//! Reads the recorded usage, and takes the workers' reports on backups. All of it runs on the meta leader.

use std::sync::Arc;

use cairn_api::control as api;
use cairn_api::units::BLOCK_BYTES;
use cairn_catalogue::commands::terms::check_tenant;
use cairn_catalogue::names::pool_or_default;
use cairn_catalogue::{Accounts, BackupReport, BackupSpace, Catalogue, Month, TenancyCommand, UsageRow};
use tonic::Status;

use crate::state::Engine;

const PAGE_ROWS: u32 = 500;

#[expect(clippy::cast_precision_loss, reason = "15 digits suffice for a report")]
fn row((key, own): (&String, &UsageRow)) -> api::UsageRow {
    let byte_s = |block_s: u64| block_s as f64 * BLOCK_BYTES as f64;
    let mut parts = key.split('/').map(str::to_owned);
    let [tenant, pool, volume]: [String; 3] = std::array::from_fn(|_| parts.next().unwrap_or_default());
    api::UsageRow {
        volume,
        tenant,
        pool,
        labels: own.labels.clone().into_iter().collect(),
        provisioned_byte_s: byte_s(own.provisioned_block_s),
        stored_byte_s: byte_s(own.stored_block_s),
        snapshot_byte_s: byte_s(own.snapshot_block_s),
        backup_byte_s: byte_s(own.backup_block_s),
        requests: own.requests,
        transferred_bytes: own.bytes,
    }
}

pub(super) async fn get(engine: &Engine, request: api::GetUsageRequest) -> Result<api::UsageReport, Status> {
    let catalogue: Arc<Catalogue> = engine.meta.barrier().await?;
    let accounts: &Accounts = &catalogue.accounts;
    let usage: Arc<Month> = accounts.months.get(&request.month).cloned().unwrap_or_default();
    let idle = catalogue.visible_volumes().filter_map(|volume| {
        let idle_s: u64 = accounts.meters.as_ref()?.volumes.get(&volume.group.get())?.idle_s;
        Some(api::IdleVolume {
            volume: volume.name.clone(),
            idle_s,
        })
    });
    let (skip, next): (usize, u32) = (request.skip as usize, request.skip.saturating_add(PAGE_ROWS));
    Ok(api::UsageReport {
        month: request.month,
        months: accounts.months.keys().copied().collect(),
        is_metering: engine.config.usage_interval_s > 0,
        metered_s: usage.metered_s,
        sampled_unix_s: accounts.sampled_unix_s(),
        rows: usage.rows.iter().skip(skip).take(PAGE_ROWS as usize).map(row).collect(),
        idle: idle.skip(skip).take(PAGE_ROWS as usize).collect(),
        next: if usage.rows.len().max(catalogue.volumes.len()) > next as usize {
            next
        } else {
            0
        },
    })
}

pub(super) async fn report_backups(
    engine: &Arc<Engine>,
    request: api::ReportBackupsRequest,
) -> Result<api::ReportBackupsReply, Status> {
    let space = |own: api::BackupSpace| {
        (
            format!("{}/{}", own.volume, own.volume_id),
            BackupSpace {
                tenant: check_tenant(&own.tenant).map(|()| own.tenant).unwrap_or_default(),
                bytes: own.bytes,
                pool: pool_or_default(own.pool),
                labels: own.labels.into_iter().collect(),
            },
        )
    };
    let report = BackupReport {
        repository: request.repository,
        first: request.first,
        last: request.last,
        volumes: request.volumes.into_iter().map(space).collect(),
    };
    engine
        .meta
        .execute(&TenancyCommand::ReportBackups(report).into())
        .await?;
    Ok(api::ReportBackupsReply {})
}
