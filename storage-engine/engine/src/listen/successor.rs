//! Hands a stopping engine's local NBD connections to the [relay](crate::relay), if one runs.

use std::net::Shutdown;
use std::os::fd::OwnedFd;
use std::sync::{Arc, Weak};

use cairn_api::ids::GroupId;
use cairn_catalogue::{Catalogue, NodeRecord};
use cairn_core::event::MemberKind;
use cairn_nbd::wire::Agreement;
use cairn_reactor::Successor;

use crate::relay::transfer::{self, Connection, Route};
use crate::state::Engine;

/// How many engines the relay gets to choose from: as many as a volume has replicas at most.
const ENGINES_MAX: usize = 5;

/// The callback that hands a connection to `export` to the relay when the engine stops.
pub(super) fn relay(engine: &Arc<Engine>, group: GroupId, export: String, agreement: Agreement) -> Successor {
    // The volume counts as connected while the disk's thread keeps the callback, which is as long as the connection.
    let connected: Arc<()> = engine.metrics.connect(group);
    let engine: Weak<Engine> = Arc::downgrade(engine);
    Box::new(move |socket: OwnedFd, unread: Vec<u8>| {
        drop(connected);
        let Some(engine) = engine.upgrade() else { return };
        let Some(path) = &engine.config.nbd.socket else { return };
        let route = Route {
            export,
            engines: others(&engine, group),
            agreement,
        };
        let connection = Connection {
            socket: socket.into(),
            route,
            unread,
        };
        match connection.send(&transfer::of_relay(path)) {
            Ok(()) => tracing::info!(export = connection.route.export, "the relay has a connection"),
            Err(error) => {
                tracing::debug!(%error, "no relay takes a connection");
                // If this fails, the connection is already closed.
                let _ = connection.socket.shutdown(Shutdown::Both);
            }
        }
    })
}

/// The control addresses of other engines, best first: those that are not draining, and among them those with a
/// replica.
fn others(engine: &Engine, group: GroupId) -> Vec<String> {
    let view: Arc<Catalogue> = engine.meta.view();
    let replicas = view.volumes.get(&group).map_or(&[][..], |volume| &volume.replicas);
    let mut nodes: Vec<&NodeRecord> = view
        .nodes
        .values()
        .filter(|node| node.id != engine.node() && !view.is_gone(node))
        .collect();
    nodes.sort_by_key(|node| {
        (
            node.drain.is_requested(),
            !replicas
                .iter()
                .any(|replica| replica.node == node.id && replica.kind == MemberKind::Data),
        )
    });
    nodes
        .iter()
        .take(ENGINES_MAX)
        .map(|node| node.control_address.clone())
        .collect()
}
