//! Serves `WatchCatalogue`. [`crate::peers::catalogue_watch`] has the protocol and the caller's end.

use std::collections::BTreeSet;
use std::sync::Arc;

use cairn_api::control as api;
use cairn_api::ids::{LogIndex, NodeId};
use cairn_catalogue::journal::RecordId;
use cairn_catalogue::{Catalogue, codec};
use tokio::sync::OwnedSemaphorePermit;
use tonic::{Request, Status};

use crate::meta::group::Meta;
use crate::peers::catalogue_watch::{WAIT_MAX, cluster_id, without_usage};
use crate::peers::hops;
use crate::peers::route;
use crate::state::Engine;

/// Above this many volumes, only a few engines at a time are sent the whole catalogue.
const SMALL_VOLUMES_MAX: usize = 5000;

const PIECE_BYTES: usize = if cfg!(test) { 256 } else { 1 << 20 };

pub(crate) type Pieces = tokio_stream::Iter<Box<dyn Iterator<Item = Result<api::CataloguePiece, Status>> + Send>>;

/// Streams the catalogue or its changes. A follower waits for a change in its own log, and then asks the leader.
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
        let _ = tokio::time::timeout(WAIT_MAX, until_concerned(&engine.meta, known, node)).await;
    }
    let catalogue: Arc<Catalogue> = route::current_catalogue_after(engine, hops::count(request.metadata())).await?;
    if known < catalogue.applied && engine.meta.counts() {
        // The caller may be ahead of this member's journal, until the next heartbeat.
        let _ = tokio::time::timeout(
            WAIT_MAX / 2,
            engine.meta.watch_view().wait_for(|view| view.applied >= known),
        )
        .await;
    }
    let changed: Option<BTreeSet<RecordId>> = changes(&engine.meta, known, &catalogue);
    let is_large: bool = changed.is_none() && catalogue.volumes.len() > SMALL_VOLUMES_MAX;
    let turn: Option<OwnedSemaphorePermit> = is_large
        .then(|| engine.planning.try_begin_transfer())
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

/// The records that changed after `known`. If a follower's journal ends before the leader's catalogue, the rest is
/// found by comparing the two catalogues.
fn changes(meta: &Meta, known: LogIndex, latest: &Catalogue) -> Option<BTreeSet<RecordId>> {
    meta.changes_between(known, latest.applied).or_else(|| {
        let own: Arc<Catalogue> =
            Some(meta.view()).filter(|own| own.applied <= latest.applied && own.generation() == latest.generation())?;
        Some(&meta.changes_between(known, own.applied)? | &cairn_catalogue::journal::difference(&own, latest))
    })
}

async fn until_concerned(meta: &Meta, mut known: LogIndex, node: NodeId) {
    let mut views = meta.watch_view();
    loop {
        let view: Arc<Catalogue> = Arc::clone(&views.borrow_and_update());
        if view.applied > known
            && meta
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
