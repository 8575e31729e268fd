//! `/metrics`, `/healthz` and `/readyz` over HTTP, with or without TLS.
//!
//! Every scraper gets a response, but only an authorised one gets the names of volumes, tenants and PVCs: one that has
//! the token of `metrics.token_file`, or that would be admitted without a certificate.

mod collect;
mod health;
mod per_volume;
mod scraper;
mod values;

use std::collections::BTreeMap;
use std::sync::Arc;

use axum::extract::State;
use axum::http::{HeaderMap, StatusCode, header};
use axum::response::{IntoResponse, Response};
use axum::routing::get;
use axum::{Extension, Router};
use cairn_api::ids::{DiskId, GroupId, ReplicaId};
use cairn_catalogue::redundancy::{self, Presence};
use cairn_catalogue::{Catalogue, VolumeRecord};
use cairn_core::event::{GroupStatus, Role};
use cairn_listener::http;
use cairn_tls::scrape;
use prometheus_client::encoding::text::encode;
use prometheus_client::registry::Registry;

use self::collect::EngineCollector;
use self::scraper::Scraper;
use crate::clock::now_unix_s;
use crate::metrics::VolumeSpace;
use crate::peers::survey::local_groups;
use crate::state::Engine;

const OPENMETRICS: &str = "application/openmetrics-text; version=1.0.0; charset=utf-8";

#[derive(Clone)]
struct Shared {
    engine: Arc<Engine>,
    registry: Arc<Registry>,
}

/// Serves HTTP until it is dropped.
pub(crate) async fn serve(engine: Arc<Engine>, listener: tokio::net::TcpListener) {
    let router: Router = router(&engine);
    cairn_listener::serve(listener, http::limits("metrics"), move |(stream, _), slot| {
        let scraper = Scraper::of(&stream, &engine.config);
        let (greeting, router) = (scrape::greet(stream, engine.credentials.clone()), router.clone());
        async move {
            if let Ok(connection) = greeting.await {
                http::answer(connection, slot, router.layer(Extension(scraper))).await;
            }
        }
    })
    .await;
}

fn router(engine: &Arc<Engine>) -> Router {
    let mut registry = Registry::default();
    registry.register_collector(Box::new(EngineCollector(Arc::downgrade(engine))));
    let shared = Shared {
        engine: Arc::clone(engine),
        registry: Arc::new(registry),
    };
    Router::new()
        .route("/metrics", get(metrics))
        .route("/healthz", get(|| async { "ok\n" }))
        .route("/readyz", get(ready))
        .with_state(shared)
}

async fn metrics(State(shared): State<Shared>, Extension(scraper): Extension<Scraper>, headers: HeaderMap) -> Response {
    ask_volumes(&shared.engine).await;
    let mut text = String::new();
    match encode(&mut text, &shared.registry) {
        Ok(()) => {
            if !scraper.has_authority(&shared.engine.config, &headers) {
                let view: Arc<Catalogue> = shared.engine.meta.view();
                text = cairn_telemetry::without_names(&text, |name| {
                    view.volume_or_kept(name).map(|volume| volume.group.get())
                });
            }
            ([(header::CONTENT_TYPE, OPENMETRICS)], text).into_response()
        }
        Err(error) => (StatusCode::INTERNAL_SERVER_ERROR, format!("{error}\n")).into_response(),
    }
}

/// Refreshes the space metrics of the volumes whose leader is on this engine, so that only one engine reports each
/// volume.
async fn ask_volumes(engine: &Engine) {
    type Groups = Vec<(DiskId, GroupStatus)>;
    let (witnesses, groups): (Groups, Groups) =
        (local_groups(engine, None).await.into_iter()).partition(|(_, status)| status.mirrored.is_some());
    let mut stored: BTreeMap<DiskId, u64> = BTreeMap::new();
    for (disk, status) in witnesses {
        *stored.entry(disk.whole()).or_default() += status.space.stored() + status.witness_index_blocks;
    }
    engine.metrics.set_witness_blocks(stored);
    let led =
        (groups.into_iter()).filter(|(_, status)| status.role == Role::Leader && status.spec.group != GroupId::META);
    let view: Arc<Catalogue> = engine.meta.view();
    let space = |(_, status): (DiskId, GroupStatus)| {
        let record: Option<&VolumeRecord> = view.volumes.get(&status.spec.group);
        let space = VolumeSpace {
            size_blocks: status.size_blocks,
            space: status.space,
            is_witness_full: status.is_witness_full,
            has_one_copy: record.is_some_and(|volume| has_one_copy(&view, volume, &status)),
            replicas_set_aside: record.map_or(0, |own| own.member_changes.set_aside.len()),
            lost_blocks: status.lost.blocks().max(status.lost.is_truncated.into()),
            recovery_window_s: status
                .history
                .oldest_point_unix_s
                .map_or(0, |oldest| now_unix_s().saturating_sub(oldest)),
            is_losing_points: status.history.is_losing_points
                && record.is_some_and(|own| own.policy.protection.points == Some(true) && !own.hidden),
            replicas_away: status.silent.len()
                + status
                    .behind
                    .iter()
                    .filter(|late| !status.silent.contains(late))
                    .count(),
        };
        (status.spec.group, space)
    };
    engine.metrics.set_volumes(led.map(space).collect());
}

fn has_one_copy(view: &Catalogue, volume: &VolumeRecord, leader: &GroupStatus) -> bool {
    let presence = |replica: ReplicaId| match leader.membership.is_voter(replica) && !leader.silent.contains(&replica) {
        true => Presence::Present,
        false => Presence::Absent,
    };
    (leader.has_one_copy() && volume.relies_on_witness()) || redundancy::has_one_copy(view, volume, presence)
}

async fn ready(State(shared): State<Shared>) -> Response {
    match shared.engine.readiness() {
        Ok(()) => "ready\n".into_response(),
        Err(reason) => (StatusCode::SERVICE_UNAVAILABLE, format!("{reason}\n")).into_response(),
    }
}
