//! Asks other engines about their iSCSI listeners.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use cairn_api::control as api;
use cairn_api::ids::GroupId;
use cairn_catalogue::Catalogue;
use futures::future::join_all;

use crate::state::Engine;
use crate::state::channels::Channels;

/// An engine that does not answer within this time is taken to have stopped serving its exports.
const PROBE_TIMEOUT: Duration = Duration::from_secs(2);

/// Asks an engine for its listener, and whether it serves the volume.
pub(crate) async fn probe(channels: &Channels, control_address: &str, group: GroupId) -> Option<api::GetPortalReply> {
    let mut client = channels.client(control_address).ok()?;
    let call = client.get_portal(api::GetPortalRequest { volume_id: group.get() });
    Some(tokio::time::timeout(PROBE_TIMEOUT, call).await.ok()?.ok()?.into_inner())
}

/// Like [`probe`], by the node's name. A node that has left the cluster has no listener.
pub(crate) async fn ask(
    engine: &Engine,
    catalogue: &Catalogue,
    node: &str,
    group: GroupId,
) -> Option<api::GetPortalReply> {
    match catalogue.node_by_name(node) {
        Some(node) => probe(&engine.channels, &node.control_address, group).await,
        None => Some(api::GetPortalReply::default()),
    }
}

/// The iSCSI addresses of those nodes that answer, by name. That of a node without a listener is empty.
pub(crate) async fn addresses(
    engine: &Engine,
    catalogue: &Catalogue,
    nodes: BTreeSet<&str>,
) -> BTreeMap<String, String> {
    let mut questions = Vec::new();
    for node in nodes {
        questions.push(async move { Some((node.to_owned(), ask(engine, catalogue, node, GroupId(0)).await?.address)) });
    }
    join_all(questions).await.into_iter().flatten().collect()
}
