//! The caller's end of `WatchCatalogue`, by which engines keep their copies of the catalogue current (`docs/internals/scale.md`).
//!
//! It is a long poll. The meta leader answers as soon as a change concerns the caller, and otherwise after a second, with all records
//! that have changed. So every copy stays complete, and a volume that it lacks is indeed deleted.

use std::sync::Arc;
use std::time::Duration;

use cairn_api::control as api;
use cairn_catalogue::{Accounts, Catalogue, codec};
use tonic::{Status, Streaming};

use super::{convert, hops};
use crate::state::Engine;

/// How long the long poll waits for a change.
pub(crate) const WAIT_MAX: Duration = Duration::from_secs(1);
/// The catalogue without its usage records, which are large and are only read on the meta leader.
pub(crate) fn without_usage(catalogue: &Catalogue) -> Catalogue {
    Catalogue {
        accounts: Accounts {
            quotas: catalogue.accounts.quotas.clone(),
            ..Accounts::default()
        },
        ..catalogue.clone()
    }
}

pub(crate) fn cluster_id(engine: &Engine) -> String {
    engine.cluster().map(|cluster| cluster.to_string()).unwrap_or_default()
}

/// Fetches the meta leader's catalogue through the engine at `address`. Also returns the leader's address if that
/// engine is not the leader. With `waits`, it long-polls for a change.
pub(super) async fn ask(
    engine: &Engine,
    address: &str,
    hops: u32,
    waits: bool,
) -> Result<(Arc<Catalogue>, String), Status> {
    let base: Arc<Catalogue> = engine.meta.delta_base().unwrap_or_default();
    // A catalogue fetched for another purpose may be newer than the view, and then there is no need to wait.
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
        .watch_catalogue(hops::request(request, hops))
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
        // A truncated catalogue would decode too, so the last piece must have arrived.
        None => return Err(Status::unavailable("the catalogue that was sent is incomplete")),
        Some(true) => codec::apply_delta(&mut catalogue, &bytes).map(|()| catalogue),
        Some(false) => codec::decode_catalogue(&bytes),
    };
    Ok((Arc::new(convert::check_received(read)?), leader))
}
