//! Whether the catalogue has this node as it is.

use cairn_catalogue::{Catalogue, DiskRecord, NodeRecord};

use crate::state::Engine;

/// Whether the catalogue has this node as it is.
pub(super) fn is_registered(engine: &Engine) -> bool {
    let (view, own) = (engine.meta.view(), engine.own_record());
    view.nodes.get(&own.id).is_some_and(|known| covers(&view, known, &own))
}

/// Whether the catalogue's record says all that the node itself says, and nothing of a disk that was replaced and is gone.
fn covers(view: &Catalogue, known: &NodeRecord, own: &NodeRecord) -> bool {
    // Its pool aside, of which the copy here may be wrong although the leader's is right.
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
