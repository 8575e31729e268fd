//! Protobuf encoding of the catalogue's records, and of a complete catalogue.

use std::num::NonZeroU64;

use cairn_api::ids::{DiskId, GroupId, LogIndex, ReplicaId, SnapshotId};
use prost::Message;

use super::maintenance::{domain_from_wire, domain_to_wire, policy_from_wire, policy_to_wire};
use super::{
    CodecError, cluster_id, collect, decode, disk_id, fate, fate_to_wire, key_from_wire, key_to_wire, limits_from_wire,
    limits_to_wire, member_from_wire, member_to_wire, members_from_wire, members_to_wire, node_id, snapshots, step,
    wire,
};
use crate::catalogue::Catalogue;
use crate::former::FormerNode;
use crate::member_changes::{MemberChanges, Replacement, ReplicaMove};
use crate::names::{DEFAULT_POOL, pool_or_default};
use crate::policy::Drain;
use crate::rebuilds::RebuildSettings;
use crate::records::{CloneOrigin, Cluster, DiskRecord, NodeRecord, ReplicaRecord, VolumeRecord};

fn origin_to_wire(origin: CloneOrigin) -> wire::Origin {
    wire::Origin {
        group: origin.group.get(),
        snapshot: origin.snapshot.get(),
        size_bytes: origin.size_bytes,
        name: origin.name,
        backup: origin.backup,
        whole: origin.whole.into_iter().map(ReplicaId::get).collect(),
        released: origin.is_released,
        lost: origin.is_lost,
        key_owner: origin.key_owner.map_or(0, GroupId::get),
    }
}

fn origin_from_wire(origin: wire::Origin) -> CloneOrigin {
    CloneOrigin {
        group: GroupId(origin.group),
        snapshot: SnapshotId(origin.snapshot),
        size_bytes: origin.size_bytes,
        name: origin.name,
        backup: origin.backup,
        whole: origin.whole.into_iter().map(ReplicaId).collect(),
        is_released: origin.released,
        is_lost: origin.lost,
        key_owner: (origin.key_owner != 0).then_some(GroupId(origin.key_owner)),
    }
}

fn member_changes_to_wire(member_changes: &MemberChanges) -> Option<wire::Succession> {
    // Encode nothing for a group whose members never changed, which is true of most groups.
    (*member_changes != MemberChanges::default()).then(|| wire::Succession {
        founders: members_to_wire(&member_changes.initial),
        swaps: member_changes.moves.iter().map(move_to_wire).collect(),
        retired: members_to_wire(&member_changes.removed),
        revision: member_changes.revision.get(),
        departing: members_to_wire(&member_changes.departing),
        fenced: member_changes.fenced.get(),
        set_aside: member_changes.set_aside.iter().map(|replica| replica.get()).collect(),
        versions_snapshot: member_changes.versions_snapshot.map(SnapshotId::get),
    })
}

fn member_changes_from_wire(member_changes: Option<wire::Succession>) -> Result<MemberChanges, CodecError> {
    let member_changes = member_changes.unwrap_or_default();
    Ok(MemberChanges {
        initial: members_from_wire(&member_changes.founders)?,
        moves: collect(member_changes.swaps, |replica_move| move_from_wire(&replica_move))?,
        removed: members_from_wire(&member_changes.retired)?,
        revision: LogIndex(member_changes.revision),
        departing: members_from_wire(&member_changes.departing)?,
        fenced: ReplicaId(member_changes.fenced),
        set_aside: member_changes.set_aside.into_iter().map(ReplicaId).collect(),
        versions_snapshot: member_changes.versions_snapshot.map(SnapshotId),
    })
}

fn move_to_wire(replica_move: &ReplicaMove) -> wire::Swap {
    wire::Swap {
        leaving: members_to_wire(&replica_move.leaving),
        joining: Some(member_to_wire(&replica_move.joining)),
        step: replica_move.step.code(),
        is_optional: replica_move.is_optional,
    }
}

fn move_from_wire(replica_move: &wire::Swap) -> Result<ReplicaMove, CodecError> {
    Ok(ReplicaMove {
        leaving: members_from_wire(&replica_move.leaving)?,
        joining: member_from_wire(replica_move.joining.as_ref().ok_or(CodecError::Field("joining"))?)?,
        step: step(replica_move.step)?,
        is_optional: replica_move.is_optional,
    })
}

fn replacement_to_wire(replacement: &Replacement) -> wire::Replacement {
    wire::Replacement {
        old: replacement.old.to_bytes().to_vec(),
        old_node: replacement.old_node.to_bytes().to_vec(),
        new: replacement.new.to_bytes().to_vec(),
        new_node: replacement.new_node.to_bytes().to_vec(),
        groups: replacement.groups,
        left: replacement.left,
        was_lost: replacement.was_lost,
    }
}

fn replacement_from_wire(replacement: &wire::Replacement) -> Result<Replacement, CodecError> {
    Ok(Replacement {
        old: disk_id(&replacement.old)?,
        old_node: node_id(&replacement.old_node)?,
        new: disk_id(&replacement.new)?,
        new_node: node_id(&replacement.new_node)?,
        groups: replacement.groups,
        left: replacement.left,
        was_lost: replacement.was_lost,
    })
}

pub(super) fn node_to_wire(node: NodeRecord) -> wire::Node {
    let requests = node.drain.requests.into_iter();
    wire::Node {
        node: node.id.to_bytes().to_vec(),
        name: node.name,
        control_address: node.control_address,
        data_address: node.data_address,
        nbd_address: node.nbd_address,
        rules: node.rules,
        configured: domain_to_wire(node.configured),
        located: domain_to_wire(node.located),
        drains: requests.map(|(holder, request)| (holder, request.into())).collect(),
        permitted: node.drain.is_permitted,
        disks: node
            .disks
            .into_iter()
            .map(|disk| wire::Disk {
                disk: disk.id.to_bytes().to_vec(),
                path: disk.path,
                size_bytes: disk.size_bytes,
                pool: if disk.pool == DEFAULT_POOL {
                    String::new()
                } else {
                    disk.pool
                },
            })
            .collect(),
    }
}

pub(super) fn node_from_wire(node: wire::Node) -> Result<NodeRecord, CodecError> {
    let requests = node.drains.into_iter();
    Ok(NodeRecord {
        id: node_id(&node.node)?,
        name: node.name,
        control_address: node.control_address,
        data_address: node.data_address,
        nbd_address: node.nbd_address,
        rules: node.rules,
        configured: domain_from_wire(node.configured),
        located: domain_from_wire(node.located),
        drain: Drain {
            requests: requests.map(|(holder, request)| (holder, request.into())).collect(),
            is_permitted: node.permitted,
        },
        disks: collect(node.disks, |disk| {
            Ok(DiskRecord {
                id: disk_id(&disk.disk)?,
                path: disk.path,
                size_bytes: disk.size_bytes,
                pool: pool_or_default(disk.pool),
            })
        })?,
    })
}

fn volume_to_wire(volume: VolumeRecord) -> wire::Volume {
    wire::Volume {
        limits: limits_to_wire(volume.limits),
        succession: member_changes_to_wire(&volume.member_changes),
        group: volume.group.get(),
        name: volume.name,
        size_bytes: volume.size_bytes,
        replicas: volume
            .replicas
            .into_iter()
            .map(|replica| wire::Replica {
                replica: replica.id.get(),
                node: replica.node.to_bytes().to_vec(),
                disk: replica.disk.to_bytes().to_vec(),
                created: replica.created,
                dropped: replica.dropped,
                witness: replica.member().is_witness(),
            })
            .collect(),
        deleting: volume.deleting,
        created_bytes: if volume.created_bytes == volume.size_bytes {
            0
        } else {
            volume.created_bytes
        },
        encryption: volume.encryption.map(key_to_wire),
        origin: volume.origin.map(origin_to_wire),
        policy: policy_to_wire(volume.policy),
        sharing: super::sharing::to_wire(volume.sharing),
        binned: volume.binned.map(super::undo::binned_to_wire),
        hidden: volume.hidden,
        client_request: volume.request.map(super::request_to_wire),
    }
}

fn volume_from_wire(volume: wire::Volume) -> Result<VolumeRecord, CodecError> {
    Ok(VolumeRecord {
        limits: limits_from_wire(volume.limits),
        member_changes: member_changes_from_wire(volume.succession)?,
        group: GroupId(volume.group),
        name: volume.name,
        size_bytes: volume.size_bytes,
        created_bytes: match volume.created_bytes {
            0 => volume.size_bytes,
            created_bytes => created_bytes,
        },
        replicas: collect(volume.replicas, |replica| {
            Ok(ReplicaRecord {
                id: ReplicaId(replica.replica),
                node: node_id(&replica.node)?,
                disk: disk_id(&replica.disk)?,
                kind: super::member_kind(replica.witness),
                created: replica.created,
                dropped: replica.dropped,
            })
        })?,
        deleting: volume.deleting,
        encryption: volume.encryption.map(key_from_wire).transpose()?,
        origin: volume.origin.map(origin_from_wire),
        policy: policy_from_wire(volume.policy)?,
        sharing: super::sharing::from_wire(volume.sharing.unwrap_or_default())?,
        binned: volume.binned.map(super::undo::binned_from_wire),
        hidden: volume.hidden,
        request: super::request_from_wire(volume.client_request.as_deref())?,
    })
}

fn former_to_wire(former: &FormerNode) -> wire::FormerNode {
    let disk = |(id, path): (&DiskId, &String)| wire::Disk {
        disk: id.to_bytes().to_vec(),
        path: path.clone(),
        ..wire::Disk::default()
    };
    wire::FormerNode {
        node: former.id.to_bytes().to_vec(),
        name: former.name.clone(),
        fate: fate_to_wire(former.fate),
        disks: former.disks.iter().map(disk).collect(),
        retired_by: former.retired_by.clone(),
    }
}

fn former_from_wire(former: wire::FormerNode) -> Result<FormerNode, CodecError> {
    let disks: Vec<(DiskId, String)> = collect(former.disks, |disk| Ok((disk_id(&disk.disk)?, disk.path)))?;
    Ok(FormerNode {
        id: node_id(&former.node)?,
        name: former.name,
        fate: fate(former.fate)?,
        disks: disks.into_iter().collect(),
        retired_by: former.retired_by,
    })
}

fn cluster_to_wire(cluster: &Cluster) -> wire::Cluster {
    wire::Cluster {
        cluster: cluster.id.to_bytes().to_vec(),
        name: cluster.name.clone(),
        members: cluster.members.iter().map(member_to_wire).collect(),
        next_group: cluster.next_group.get(),
        next_replica: cluster.next_replica.get(),
        next_snapshot: cluster.next_snapshot.get(),
        salvages: cluster.salvages,
        rebuild_bytes_per_s: cluster.rebuilds.bytes_per_s.map_or(0, NonZeroU64::get),
        are_rebuilds_paused: cluster.rebuilds.is_paused,
        unaccounted: cluster.unaccounted.iter().map(|group| group.get()).collect(),
        former_nodes: cluster.former_nodes.iter().map(former_to_wire).collect(),
        leaving_disks: cluster
            .leaving_disks
            .iter()
            .map(|disk| disk.to_bytes().to_vec())
            .collect(),
        succession: member_changes_to_wire(&cluster.member_changes),
    }
}

fn cluster_from_wire(cluster: wire::Cluster) -> Result<Cluster, CodecError> {
    Ok(Cluster {
        id: cluster_id(&cluster.cluster)?,
        name: cluster.name,
        members: cluster.members.iter().map(member_from_wire).collect::<Result<_, _>>()?,
        next_group: GroupId(cluster.next_group),
        next_replica: ReplicaId(cluster.next_replica),
        next_snapshot: SnapshotId(cluster.next_snapshot),
        salvages: cluster.salvages,
        rebuilds: RebuildSettings {
            bytes_per_s: NonZeroU64::new(cluster.rebuild_bytes_per_s),
            is_paused: cluster.are_rebuilds_paused,
        },
        unaccounted: cluster.unaccounted.into_iter().map(GroupId).collect(),
        former_nodes: collect(cluster.former_nodes, former_from_wire)?,
        leaving_disks: collect(cluster.leaving_disks, |disk| disk_id(&disk))?
            .into_iter()
            .collect(),
        member_changes: member_changes_from_wire(cluster.succession)?,
    })
}

/// Encodes the cluster's record.
pub fn encode_cluster(cluster: &Cluster) -> Vec<u8> {
    cluster_to_wire(cluster).encode_to_vec()
}

/// Decodes the cluster's record.
pub fn decode_cluster(bytes: &[u8]) -> Result<Cluster, CodecError> {
    cluster_from_wire(decode("the cluster's record", bytes)?)
}

/// Encodes a node's record.
pub fn encode_node(node: &NodeRecord) -> Vec<u8> {
    node_to_wire(node.clone()).encode_to_vec()
}

/// Decodes a node's record.
pub fn decode_node(bytes: &[u8]) -> Result<NodeRecord, CodecError> {
    node_from_wire(decode("a node's record", bytes)?)
}

/// Encodes a volume's record.
pub fn encode_volume(volume: &VolumeRecord) -> Vec<u8> {
    volume_to_wire(volume.clone()).encode_to_vec()
}

/// Decodes a volume's record.
pub fn decode_volume(bytes: &[u8]) -> Result<VolumeRecord, CodecError> {
    volume_from_wire(decode("a volume's record", bytes)?)
}

/// Encodes a disk's replacement.
pub fn encode_replacement(replacement: &Replacement) -> Vec<u8> {
    replacement_to_wire(replacement).encode_to_vec()
}

/// Decodes a disk's replacement.
pub fn decode_replacement(bytes: &[u8]) -> Result<Replacement, CodecError> {
    replacement_from_wire(&decode("a disk's replacement", bytes)?)
}

/// Encodes a whole catalogue.
pub fn encode_catalogue(catalogue: &Catalogue) -> Vec<u8> {
    wire::Snapshot {
        cluster: catalogue.cluster.as_ref().map(cluster_to_wire),
        nodes: catalogue.nodes.values().cloned().map(node_to_wire).collect(),
        volumes: catalogue.volumes.values().cloned().map(volume_to_wire).collect(),
        applied: catalogue.applied.get(),
        accounts: catalogue
            .accounts
            .records()
            .filter_map(super::accounts::account_to_wire)
            .collect(),
        replacements: catalogue.replacements.values().map(replacement_to_wire).collect(),
        snapshots: catalogue.snapshots.values().map(snapshots::to_wire).collect(),
    }
    .encode_to_vec()
}

/// Decodes a whole catalogue.
pub fn decode_catalogue(bytes: &[u8]) -> Result<Catalogue, CodecError> {
    let message: wire::Snapshot = decode("a catalogue", bytes)?;
    Ok(Catalogue {
        applied: LogIndex(message.applied),
        accounts: super::accounts::accounts_from_wire(message.accounts)?,
        cluster: message.cluster.map(cluster_from_wire).transpose()?,
        nodes: collect(message.nodes, node_from_wire)?
            .into_iter()
            .map(|node| (node.id, node))
            .collect(),
        volumes: collect(message.volumes, volume_from_wire)?
            .into_iter()
            .map(|volume| (volume.group, volume))
            .collect(),
        replacements: collect(message.replacements, |replacement| replacement_from_wire(&replacement))?
            .into_iter()
            .map(|replacement| (replacement.old, replacement))
            .collect(),
        snapshots: collect(message.snapshots, snapshots::from_wire)?
            .into_iter()
            .map(|snapshot| ((snapshot.group, snapshot.id), snapshot))
            .collect(),
    })
}
