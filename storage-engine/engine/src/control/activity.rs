//! The engines' recent metrics and audit log entries. They are available without Prometheus, and without a quorum.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use cairn_api::control as api;
use cairn_api::ids::{DiskId, GroupId};
use tonic::{Request, Status};

use crate::audit;
use crate::clock::now_unix_s;
use crate::disks::DiskStats;
use crate::metrics::Harm;
use crate::peers::gather;
use crate::state::Engine;

/// How long another engine may take to report its metrics, and to read its audit log.
const ACTIVITY_TIMEOUT: Duration = Duration::from_secs(1);
const CHANGES_TIMEOUT: Duration = Duration::from_secs(5);
const CHANGES_DEFAULT: u32 = 100;
const CHANGES_MAX: u32 = 1000;

/// Serves `GetActivity` with the metrics of every engine that answers.
pub(super) async fn get(engine: &Arc<Engine>, request: &Request<api::GetActivityRequest>) -> api::Activity {
    let others = gather::others(engine, request, ACTIVITY_TIMEOUT, |mut client, request| {
        Box::pin(async move { client.get_activity(request).await })
    });
    let told = others.await.into_iter().filter_map(|(_, told)| told);
    let engines = told
        .flat_map(|told| told.engines)
        .chain([own(engine, *request.get_ref())]);
    api::Activity {
        engines: engines.collect(),
    }
}

fn own(engine: &Engine, request: api::GetActivityRequest) -> api::EngineActivity {
    let now_s: u64 = now_unix_s();
    let mut regions: BTreeMap<DiskId, Vec<DiskStats>> = BTreeMap::new();
    for (region, thread) in engine.disks.threads() {
        regions.entry(region.whole()).or_default().push(thread.stats());
    }
    let (recent, space) = (engine.metrics.recent(), engine.metrics.space());
    let disk = |(disk, stats): (DiskId, Vec<DiskStats>)| {
        let harm: Harm = engine.metrics.disk(disk).harm();
        let ago = |at: Instant| at.elapsed().as_secs();
        api::DiskActivity {
            disk_id: disk.to_string(),
            write_seconds: recent.write_seconds(disk),
            replicas_without_room: stats.iter().map(|region| region.starved).sum(),
            map_shortfall_bytes: stats.iter().map(DiskStats::map_shortfall_bytes).sum(),
            damaged_s_ago: harm.last_found.map(ago),
            lost_s_ago: harm.last_lost.map(ago),
            lists_lost_blocks: true,
            pinned_bytes: stats.iter().map(|region| region.pinned_bytes).sum(),
            growth_bytes_per_s: space.growth(disk, now_s),
            space: if request.with_space {
                space.samples(disk, now_s)
            } else {
                Vec::new()
            },
        }
    };
    let from_now = |unix_s: i64| unix_s.saturating_sub_unsigned(now_s);
    api::EngineActivity {
        node: engine.config.name.clone(),
        volumes: recent.loads().collect(),
        recent: recent.loads_of(GroupId(request.volume_id)),
        total: if request.with_total {
            recent.totals()
        } else {
            Vec::new()
        },
        disks: regions.into_iter().map(disk).collect(),
        certificate_ends_in_s: engine
            .credentials
            .as_ref()
            .map(|own| from_now(own.current().ends_unix_s)),
        nbd_certificate_ends_in_s: engine.nbd_tls.get().and_then(|tls| tls.ends_unix_s().map(from_now)),
        key_token_ends_in_s: engine
            .keys
            .token_end()
            .filter(|end| end.life(now_s).is_ending())
            .map(|end| from_now(end.unix_s.cast_signed())),
        key_requests_fail: recent.has_key_failures(),
        writes_slow: recent.are_writes_slow(),
        catalogue_unwritten: !engine.meta.is_written(),
        rival: engine.rivals.recent().unwrap_or_default(),
    }
}

/// Serves `ListChanges` with the newest audit log entries of every engine that answers. Each entry's age is measured by
/// its own engine's clock.
pub(super) async fn changes(
    engine: &Arc<Engine>,
    request: &Request<api::ListChangesRequest>,
) -> Result<api::ListChangesReply, Status> {
    let mut wanted: api::ListChangesRequest = request.get_ref().clone();
    wanted.entries_max = match wanted.entries_max {
        0 => CHANGES_DEFAULT,
        count @ ..=CHANGES_MAX => count,
        count => {
            return Err(Status::invalid_argument(format!(
                "{count} changes are more than the {CHANGES_MAX} that can be listed at once: name a volume, or read the engines' audit.log"
            )));
        }
    };
    let (config, length): (_, usize) = (engine.config.audit.clone(), wanted.entries_max as usize);
    let own = tokio::task::spawn_blocking(move || config.map(|config| audit::newest(&config, &wanted)).transpose());
    let others = gather::others(engine, request, CHANGES_TIMEOUT, |mut client, request| {
        Box::pin(async move { client.list_changes(request).await })
    });
    let (others, mut reply) = (others.await, api::ListChangesReply::default());
    // An audit log on a hung filesystem is treated as missing.
    let own = tokio::time::timeout(CHANGES_TIMEOUT, own).await.unwrap_or(Ok(Ok(None)));
    match own.map_err(|error| Status::internal(error.to_string()))? {
        Ok(Some(changes)) => reply.changes = changes,
        Ok(None) => reply.silent.push(engine.config.name.clone()),
        Err(error) => {
            tracing::warn!(%error, "the audit log cannot be read");
            reply.silent.push(engine.config.name.clone());
        }
    }
    for change in &mut reply.changes {
        change.node.clone_from(&engine.config.name);
    }
    for (node, told) in others {
        let told: api::ListChangesReply = told.unwrap_or(api::ListChangesReply {
            changes: Vec::new(),
            silent: vec![node],
        });
        reply.changes.extend(told.changes);
        reply.silent.extend(told.silent);
    }
    reply.changes.sort_by_key(|change| change.ms_ago);
    reply.changes.truncate(length);
    Ok(reply)
}
