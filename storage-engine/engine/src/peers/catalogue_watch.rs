//! Both ends of `WatchCatalogue`, by which engines keep their copies of the catalogue current (RFC 0015).
//!
//! It is a long poll. The meta leader answers as soon as a change concerns the caller, and otherwise after a second, with all records
//! that have changed. So every copy stays complete, and a volume that it lacks is indeed deleted.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use cairn_api::control as api;
use cairn_api::ids::{LogIndex, NodeId};
use cairn_catalogue::journal::RecordId;
use cairn_catalogue::{Accounts, Catalogue, codec};
use tokio::sync::OwnedSemaphorePermit;
use tonic::{Request, Status, Streaming};

use super::route;
use crate::state::Engine;

/// How long an answer waits for a change.
pub(crate) const WAIT_MAX: Duration = Duration::from_secs(1);
/// With more volumes, only a few engines at a time are sent the whole catalogue.
const SMALL_VOLUMES_MAX: usize = 5000;
const PIECE_BYTES: usize = if cfg!(test) { 256 } else { 1 << 20 };

pub(crate) type Pieces = tokio_stream::Iter<Box<dyn Iterator<Item = Result<api::CataloguePiece, Status>> + Send>>;

/// Usage is large, and only the meta leader is asked for it.
pub(super) fn without_usage(catalogue: &Catalogue) -> Catalogue {
    Catalogue {
        accounts: Accounts {
            quotas: catalogue.accounts.quotas.clone(),
            ..Accounts::default()
        },
        ..catalogue.clone()
    }
}

fn cluster_id(engine: &Engine) -> String {
    engine.cluster().map(|cluster| cluster.to_string()).unwrap_or_default()
}

/// A member that does not lead waits by its own log, and then asks the leader.
pub(crate) async fn serve(
    engine: &Arc<Engine>,
    request: &Request<api::WatchCatalogueRequest>,
) -> Result<Pieces, Status> {
    let asked: &api::WatchCatalogueRequest = request.get_ref();
    let known: LogIndex = LogIndex(if asked.cluster_id == cluster_id(engine) {
        asked.revision
    } else {
        0
    });
    if let Ok(node) = asked.node_id.parse() {
        let _ = tokio::time::timeout(WAIT_MAX, until_concerned(engine, known, node)).await;
    }
    let catalogue: Arc<Catalogue> = route::current_catalogue_after(engine, route::hops(request.metadata())).await?;
    if known < catalogue.applied && engine.meta.counts() {
        // The caller may be ahead of this member's journal, until the next heartbeat.
        let _ = tokio::time::timeout(
            WAIT_MAX / 2,
            engine.meta.watch_view().wait_for(|view| view.applied >= known),
        )
        .await;
    }
    let changed: Option<BTreeSet<RecordId>> = changes(engine, known, &catalogue);
    let is_large: bool = changed.is_none() && catalogue.volumes.len() > SMALL_VOLUMES_MAX;
    let turn: Option<OwnedSemaphorePermit> = is_large
        .then(|| Arc::clone(&engine.planning.transfers).try_acquire_owned())
        .transpose()
        .map_err(|_| Status::unavailable("other engines are being sent the catalogue: ask again"))?;
    let bytes: Vec<u8> = match &changed {
        Some(ids) => codec::encode_delta(&catalogue, known, ids),
        None => codec::encode_catalogue(&without_usage(&catalogue)),
    };
    let leader: String = if engine.meta.is_leader() {
        String::new()
    } else {
        engine.meta.guide()
    };
    let starts = (0..bytes.len()).step_by(PIECE_BYTES);
    let piece = move |start: usize| {
        let (end, _held) = (bytes.len().min(start + PIECE_BYTES), &turn);
        Ok(api::CataloguePiece {
            bytes: bytes[start..end].to_vec(),
            is_delta: changed.is_some(),
            is_last: end == bytes.len(),
            leader: leader.clone(),
        })
    };
    Ok(tokio_stream::iter(
        Box::new(starts.map(piece)) as Box<dyn Iterator<Item = _> + Send>
    ))
}

/// A follower's journal may end before the leader's catalogue. From there on, the two are compared.
fn changes(engine: &Engine, known: LogIndex, latest: &Catalogue) -> Option<BTreeSet<RecordId>> {
    engine.meta.changes_between(known, latest.applied).or_else(|| {
        let own: Arc<Catalogue> = Some(engine.meta.view())
            .filter(|own| own.applied <= latest.applied && own.generation() == latest.generation())?;
        Some(&engine.meta.changes_between(known, own.applied)? | &cairn_catalogue::journal::difference(&own, latest))
    })
}

async fn until_concerned(engine: &Engine, mut known: LogIndex, node: NodeId) {
    let mut views = engine.meta.watch_view();
    loop {
        let view: Arc<Catalogue> = Arc::clone(&views.borrow_and_update());
        if view.applied > known
            && engine
                .meta
                .changes_between(known, view.applied)
                .is_none_or(|ids| ids.iter().any(|id| id.concerns(&view, node)))
        {
            return;
        }
        known = known.max(view.applied);
        if views.changed().await.is_err() {
            return;
        }
    }
}

/// The meta leader's catalogue, by way of an engine, and the leader's address if that is another one. With `waits`, once there is news.
pub(super) async fn ask(
    engine: &Engine,
    address: &str,
    hops: u32,
    waits: bool,
) -> Result<(Arc<Catalogue>, String), Status> {
    let base: Arc<Catalogue> = engine.meta.delta_base().unwrap_or_default();
    // A catalogue that was fetched for another purpose is news, too.
    let waits: bool = waits && base.applied <= engine.meta.view().applied;
    let request = api::WatchCatalogueRequest {
        revision: base.applied.get(),
        node_id: if waits {
            engine.node().to_string()
        } else {
            String::new()
        },
        cluster_id: cluster_id(engine),
    };
    let mut pieces: Streaming<api::CataloguePiece> = engine
        .channels
        .client(address)?
        .watch_catalogue(route::with_hops(request, hops))
        .await?
        .into_inner();
    let (mut bytes, mut is_delta, mut leader): (Vec<u8>, Option<bool>, String) = Default::default();
    while let Some(piece) = pieces.message().await? {
        is_delta = piece.is_last.then_some(piece.is_delta);
        leader = piece.leader;
        bytes.extend(piece.bytes);
    }
    let mut catalogue: Catalogue = Catalogue::clone(&base);
    let read: Result<Catalogue, codec::CodecError> = match is_delta {
        // A part of a catalogue would decode, too.
        None => return Err(Status::unavailable("the catalogue that was sent is incomplete")),
        Some(true) => codec::apply_delta(&mut catalogue, &bytes).map(|()| catalogue),
        Some(false) => codec::decode_catalogue(&bytes),
    };
    match read {
        Ok(catalogue) if catalogue.cluster.is_some() => Ok((Arc::new(catalogue), leader)),
        Ok(_) => Err(Status::internal("the catalogue that was sent is of no cluster")),
        Err(error) => Err(Status::internal(format!(
            "the catalogue that was sent cannot be read: {error}"
        ))),
    }
}
