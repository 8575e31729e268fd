//! Compares this node with its record in the catalogue.

use cairn_catalogue::{Catalogue, DiskRecord, NodeRecord};

use crate::state::Engine;

/// Whether the catalogue has this node's current name, addresses and disks.
pub(super) fn is_registered(engine: &Engine) -> bool {
    let (view, own) = (engine.meta.view(), engine.own_record());
    view.nodes.get(&own.id).is_some_and(|known| covers(&view, known, &own))
}

/// Whether the `known` record has everything in the node's `own`, and lists no disk that was replaced and is gone.
fn covers(view: &Catalogue, known: &NodeRecord, own: &NodeRecord) -> bool {
    // The pool is not compared, because the local copy may have it wrong although the leader's is right.
    let place = |disk: &DiskRecord| (disk.id, disk.path.clone(), disk.size_bytes);
    let is_known = |disk: &DiskRecord| known.disks.iter().any(|other| place(other) == place(disk));
    let is_own = |disk: &DiskRecord| own.disks.iter().any(|other| other.id == disk.id);
    (
        &known.name,
        &known.control_address,
        &known.data_address,
        &known.nbd_address,
    ) == (&own.name, &own.control_address, &own.data_address, &own.nbd_address)
        && own.disks.iter().all(is_known)
        && known.disks.iter().all(|disk| is_own(disk) || !view.is_removed(disk.id))
}
