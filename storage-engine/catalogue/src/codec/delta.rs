//! The difference between two revisions of the catalogue, as it is sent to engines and stored by them.

use std::collections::BTreeSet;

use cairn_api::ids::{GroupId, LogIndex, SnapshotId};
use prost::Message as _;

use super::{CodecError, collect, decode, decode_catalogue, disk_id, encode_catalogue, node_id};
use crate::accounts::Account;
use crate::catalogue::Catalogue;
use crate::change::{Change, all_records, carry_out};
use crate::journal::RecordId;
use crate::wire;

/// Encodes the delta from revision `base` to `catalogue`, which may differ only in the records `ids`.
pub fn encode_delta(catalogue: &Catalogue, base: LogIndex, ids: &BTreeSet<RecordId>) -> Vec<u8> {
    let mut changed = Catalogue {
        applied: catalogue.applied,
        ..Catalogue::default()
    };
    let mut delta = wire::Delta {
        base: base.get(),
        ..wire::Delta::default()
    };
    for id in ids {
        match id {
            RecordId::Cluster => changed.cluster.clone_from(&catalogue.cluster),
            RecordId::Node(id) => match catalogue.nodes.get(id) {
                Some(node) => changed.nodes.insert(*id, node.clone()),
                None => delta.removed_nodes.push(id.to_bytes().to_vec()),
            },
            RecordId::Replacement(disk) => match catalogue.replacements.get(disk) {
                Some(replacement) => _ = changed.replacements.insert(*disk, *replacement),
                None => delta.removed_replacements.push(disk.to_bytes().to_vec()),
            },
            RecordId::Volume(group) => match catalogue.volumes.get(group) {
                Some(volume) => changed.volumes.insert(*group, volume.clone()),
                None => delta.removed_volumes.push(group.get()),
            },
            RecordId::Snapshot(group, id) => match catalogue.snapshots.get(&(*group, *id)) {
                Some(snapshot) => changed.snapshots.insert((*group, *id), snapshot.clone()),
                None => delta.removed_snapshots.extend([group.get(), id.get()]),
            },
            RecordId::Quota(tenant) => match catalogue.accounts.quotas.get(tenant) {
                Some(quota) => _ = changed.accounts.quotas.insert(tenant.clone(), quota.clone()),
                None => delta.removed_quotas.push(tenant.clone()),
            },
        }
    }
    delta.changed = encode_catalogue(&changed);
    delta.encode_to_vec()
}

/// Applies a delta atomically. One for another revision is refused, because a missing volume counts as deleted.
pub fn apply_delta(catalogue: &mut Catalogue, bytes: &[u8]) -> Result<(), CodecError> {
    let delta: wire::Delta = decode("a delta", bytes)?;
    let changed: Catalogue = decode_catalogue(&delta.changed)?;
    if delta.base != catalogue.applied.get() || changed.applied < catalogue.applied {
        return Err(CodecError::Field("base"));
    }
    let mut changes: Vec<Change> = collect(delta.removed_nodes, |id| node_id(&id).map(Change::ForgetNode))?;
    changes.extend(collect(delta.removed_replacements, |id| {
        disk_id(&id).map(Change::KeepDisk)
    })?);
    changes.extend(delta.removed_volumes.into_iter().map(GroupId).map(Change::Forget));
    changes.extend(
        delta
            .removed_snapshots
            .as_chunks::<2>()
            .0
            .iter()
            .map(|&[group, snapshot]| Change::ForgetSnapshot(GroupId(group), SnapshotId(snapshot))),
    );
    changes.extend(
        delta
            .removed_quotas
            .into_iter()
            .map(|tenant| Change::Account(Account::Quota(tenant, None))),
    );
    changes.extend(all_records(&changed));
    carry_out(catalogue, changed.applied, &changes);
    Ok(())
}
