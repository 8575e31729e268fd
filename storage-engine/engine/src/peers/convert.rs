//! Converts between the catalogue's records and the control API's messages. Input is validated, and errors name the field.

use std::collections::BTreeMap;

use cairn_api::control as api;
use cairn_api::features::require_supported;
use cairn_api::ids::{DiskId, NodeId, REGIONS_MAX, ReplicaId};
use cairn_api::limits::VolumeLimits;
use cairn_api::notes::SECTOR_SIZE;
use cairn_api::status::{MemberRole, VolumeHealth};
use cairn_catalogue::Terms;
use cairn_catalogue::names::pool_or_default;
use cairn_catalogue::observation::{ReplicaReport, ReplicaRole};
use cairn_catalogue::planner::Findings;
use cairn_catalogue::{
    Catalogue, DiskRecord, Domain, FormerNode, MoveStep, NodeRecord, RebuildProgress, RebuildSettings, Replacement,
    SnapshotKind, SnapshotPhase, SnapshotRecord, VolumePhase, VolumeRecord, WrappedKey, codec,
};
use cairn_core::event::{GroupStatus, Member, Role};
use cairn_core::map::SnapshotSpace;
use cairn_core::membership::generation_of;
use tonic::Status;

use crate::config::address;

/// Converts a message that the control API and the catalogue define with the same fields.
pub(crate) fn recode<To: prost::Message + Default>(from: &impl prost::Message) -> To {
    To::decode(from.encode_to_vec().as_slice()).unwrap_or_default()
}

/// Parses a UUID. The error names `field`.
pub fn parse_id<T: std::str::FromStr>(field: &str, text: &str) -> Result<T, Status> {
    text.parse()
        .map_err(|_| Status::invalid_argument(format!("{field} is '{text}': write a UUID")))
}

/// A node's record as the API shows it.
pub fn node_spec(node: &NodeRecord, meta_member: bool) -> api::NodeSpec {
    api::NodeSpec {
        node_id: node.id.to_string(),
        name: node.name.clone(),
        control_address: node.control_address.clone(),
        data_address: node.data_address.clone(),
        nbd_address: node.nbd_address.clone(),
        disks: node
            .disks
            .iter()
            .map(|disk| api::Disk {
                disk_id: disk.id.to_string(),
                node_id: node.id.to_string(),
                path: disk.path.clone(),
                size_bytes: disk.size_bytes,
                pool: if disk.takes_replicas() {
                    disk.pool.clone()
                } else {
                    String::new()
                },
                ..api::Disk::default()
            })
            .collect(),
        meta_member,
        zone: node.configured.zone.clone(),
        rack: node.configured.rack.clone(),
        rules: node.rules,
    }
}

/// A node's record from the API. Every node enters the catalogue through this, so an engine that is too old is refused here.
pub fn node_record(spec: &api::NodeSpec) -> Result<NodeRecord, Status> {
    require_supported(&spec.name, spec.rules).map_err(Status::failed_precondition)?;
    for (field, address) in [
        ("control_address", &spec.control_address),
        ("data_address", &spec.data_address),
    ] {
        if address::split(address).is_none() {
            return Err(Status::invalid_argument(format!(
                "{field} of node '{}' is '{address}': write an IP address or a host's name, and a port",
                spec.name
            )));
        }
    }
    Ok(NodeRecord {
        id: parse_id("node_id", &spec.node_id)?,
        name: spec.name.clone(),
        control_address: spec.control_address.clone(),
        data_address: spec.data_address.clone(),
        nbd_address: spec.nbd_address.clone(),
        disks: spec
            .disks
            .iter()
            // A disk that could not be opened has no id.
            .filter(|disk| !disk.disk_id.is_empty())
            .map(|disk| {
                Ok(DiskRecord {
                    id: parse_id("disk_id", &disk.disk_id)?,
                    path: disk.path.clone(),
                    size_bytes: disk.size_bytes,
                    pool: pool_or_default(disk.pool.clone()),
                })
            })
            .collect::<Result<_, Status>>()?,
        rules: spec.rules,
        configured: Domain {
            zone: spec.zone.clone(),
            rack: spec.rack.clone(),
        },
        ..NodeRecord::default()
    })
}

pub(crate) fn limits_message(limits: &VolumeLimits) -> api::VolumeLimits {
    api::VolumeLimits {
        iops: limits.iops.unwrap_or_default(),
        bytes_per_s: limits.bytes_per_s.unwrap_or_default(),
        burst_ms: Some(limits.burst_ms),
    }
}

pub(crate) fn rebuild_settings(settings: RebuildSettings) -> api::RebuildSettings {
    api::RebuildSettings {
        bytes_per_s: settings.bytes_per_s.map_or(0, u64::from),
        paused: settings.is_paused,
    }
}

pub(crate) fn obstacles(findings: &Findings) -> api::ReplicaIds {
    api::ReplicaIds {
        ids: findings.obstacles.iter().map(|replica| replica.get()).collect(),
    }
}

/// The nodes whose replicas of the volume differ from the version that its clients use.
pub(crate) fn set_aside_nodes(catalogue: &Catalogue, volume: &VolumeRecord) -> Vec<String> {
    let members = volume.set_aside().into_iter();
    let mut nodes: Vec<String> = members.map(|member| catalogue.node_name(member.node)).collect();
    nodes.sort_unstable();
    nodes
}

fn versions_snapshot(catalogue: &Catalogue, volume: &VolumeRecord) -> String {
    let snapshot = catalogue.versions_snapshot(volume);
    snapshot.map(|own| own.name.clone()).unwrap_or_default()
}

fn iscsi_portals(volume: &VolumeRecord) -> Vec<api::IscsiPortal> {
    let portals = volume.sharing.iscsi.iter().flat_map(|export| &export.portals);
    let message = |portal: &cairn_api::iscsi::Portal| api::IscsiPortal {
        port: portal.port.into(),
        node: portal.node.clone(),
        address: portal.address.clone(),
        state: api::PortalState::Unspecified.into(),
    };
    portals.map(message).collect()
}

/// A volume as the catalogue has it; the live fields are left empty.
pub fn volume(catalogue: &Catalogue, volume: &VolumeRecord) -> api::Volume {
    let (state, health) = match volume.phase() {
        VolumePhase::Creating if !volume.has_majority() => (api::VolumeState::Creating, VolumeHealth::Creating),
        VolumePhase::Creating | VolumePhase::Ready => (api::VolumeState::Ready, VolumeHealth::Unavailable),
        VolumePhase::Deleting => (api::VolumeState::Deleting, VolumeHealth::Deleting),
    };
    let (iops_explicit, bandwidth_explicit) = cairn_catalogue::quota::explicit_limits(catalogue, volume);
    api::Volume {
        name: volume.name.clone(),
        volume_id: volume.group.get(),
        size_bytes: volume.size_bytes,
        state: state.into(),
        replicas: volume
            .replicas
            .iter()
            .map(|record| replica(catalogue, record.member(), record.created))
            .collect(),
        joining: volume
            .member_changes
            .moves
            .iter()
            .map(|replica_move| replica(catalogue, replica_move.joining, replica_move.step > MoveStep::Make))
            .collect(),
        departing_replica_ids: volume
            .member_changes
            .departing
            .iter()
            .map(|member| member.replica.get())
            .collect(),
        set_aside_nodes: set_aside_nodes(catalogue, volume),
        versions_snapshot: versions_snapshot(catalogue, volume),
        replicas_wanted: u32::try_from(volume.replicas_wanted()).unwrap_or(u32::MAX),
        health: health.name().to_owned(),
        limits: Some(limits_message(&volume.limits)),
        iops_explicit,
        bandwidth_explicit,
        encryption: volume.encryption.as_ref().map(encryption),
        origin: volume.origin.as_ref().map(|origin| api::VolumeOrigin {
            name: origin.name.clone(),
            backup: origin.backup.clone(),
            whole: origin.is_whole(),
            lost: origin.lacks_base(),
            still_needed: !origin.is_released,
            size_bytes: origin.size_bytes,
            filled_bytes: if origin.is_whole() { origin.size_bytes } else { 0 },
        }),
        pool: catalogue.pool_of(volume).to_owned(),
        moving_to_pool: volume.policy.pool.clone().unwrap_or_default(),
        shared_with: volume.sharing.clients().map(|client| client.name.clone()).collect(),
        shared_read_only: !volume.sharing.readers.is_empty(),
        iscsi_target: volume.sharing.iscsi.iter().map(|own| own.target.as_str()).collect(),
        iscsi_portals: iscsi_portals(volume),
        mount_fences: volume.sharing.fences.iter().map(recode).collect(),
        mounted_by: volume.sharing.mounts.iter().map(|node| node.name.clone()).collect(),
        strict_spread: volume.policy.is_strict,
        terms: terms_message(&volume.policy.terms),
        warm_pool: volume.policy.tier.warm_pool.clone().unwrap_or_default(),
        asleep: volume.policy.tier.is_asleep,
        generation: volume.member_changes.generation().into(),
        first_volume_id: volume.policy.tier.first_group.unwrap_or(0),
        bin_s: volume.policy.protection.bin_s,
        recovery_points: volume.policy.protection.points == Some(true),
        claim_manifest: volume.policy.protection.claim.clone().unwrap_or_default(),
        revision_changes: volume.policy.protection.revision_changes.iter().map(recode).collect(),
        reverts: volume.policy.protection.reverts.iter().map(recode).collect(),
        temporary: volume.policy.protection.temporary == Some(true),
        labels: volume.policy.labels.clone().into_iter().collect(),
        ..api::Volume::default()
    }
}

/// The ids of the nodes with these names. An unknown name is an error.
pub(crate) fn nodes_named<'a>(
    catalogue: &Catalogue,
    names: impl IntoIterator<Item = &'a String>,
) -> Result<Vec<NodeId>, Status> {
    let node = |name: &String| {
        let node = catalogue.node_by_name(name).map(|node| node.id);
        node.ok_or_else(|| Status::not_found(format!("the cluster has no node '{name}'")))
    };
    names.into_iter().map(node).collect()
}

fn replica(catalogue: &Catalogue, member: Member, created: bool) -> api::Replica {
    api::Replica {
        node: catalogue.node_name(member.node),
        replica_id: member.replica.get(),
        node_id: member.node.to_string(),
        disk_id: member.disk.whole().to_string(),
        created,
        witness: member.is_witness(),
        status: None,
    }
}

/// A volume's cipher and master key as the API shows them, without the wrapped key.
pub fn encryption(key: &WrappedKey) -> api::VolumeEncryption {
    api::VolumeEncryption {
        cipher: "aes-256-xts".to_owned(),
        service: key.service.name().to_owned(),
        key_name: key.key_name.clone(),
        key_version: key.version,
        erased: key.is_erased(),
    }
}

/// The catalogue as the API shows it to clients.
pub fn catalogue(catalogue: &Catalogue) -> api::Catalogue {
    let cluster = catalogue.cluster.as_ref();
    api::Catalogue {
        cluster_id: cluster.map(|cluster| cluster.id.to_string()).unwrap_or_default(),
        cluster_name: cluster.map(|cluster| cluster.name.clone()).unwrap_or_default(),
        revision: catalogue.applied.get(),
        nodes: catalogue
            .nodes
            .values()
            .map(|node| node_spec(node, catalogue.is_meta_member(node.id)))
            .collect(),
        volumes: catalogue.visible_volumes().map(|one| volume(catalogue, one)).collect(),
        record: Vec::new(),
    }
}

/// The whole catalogue for another engine, which needs all of it.
pub fn catalogue_record(catalogue: &Catalogue) -> api::Catalogue {
    api::Catalogue {
        revision: catalogue.applied.get(),
        record: codec::encode_catalogue(catalogue),
        ..api::Catalogue::default()
    }
}

/// Decodes a catalogue that another engine has sent.
pub fn catalogue_from(message: &api::Catalogue) -> Result<Catalogue, Status> {
    check_received(codec::decode_catalogue(&message.record))
}

/// Refuses a catalogue from another engine that did not decode, or that has no cluster.
pub(super) fn check_received(decoded: Result<Catalogue, codec::CodecError>) -> Result<Catalogue, Status> {
    let catalogue: Catalogue =
        decoded.map_err(|error| Status::internal(format!("the catalogue that was sent cannot be read: {error}")))?;
    if catalogue.cluster.is_none() {
        return Err(Status::internal("the catalogue that was sent is of no cluster"));
    }
    Ok(catalogue)
}

/// A disk's replacement as the API shows it, without the details of each move.
pub fn replacement(catalogue: &Catalogue, replacement: &Replacement) -> api::Replacement {
    let is_spread = replacement.is_spread();
    let left = match is_spread {
        true => u32::try_from(catalogue.groups_on(replacement.old).count()).unwrap_or(u32::MAX),
        false => replacement.left,
    };
    let if_one = |text: String| {
        if is_spread || replacement.is_taken_out() {
            String::new()
        } else {
            text
        }
    };
    api::Replacement {
        old_disk_id: replacement.old.to_string(),
        new_disk_id: if_one(replacement.new.to_string()),
        old_node: catalogue.node_name(replacement.old_node),
        new_node: if_one(catalogue.node_name(replacement.new_node)),
        // A disk must not be unplugged while another of its regions is still in use.
        done: replacement.is_done()
            && regions_of(catalogue, replacement.old)
                .iter()
                .all(|region| catalogue.is_lost_or_replaced(*region)),
        groups: replacement.groups,
        groups_done: replacement.groups.saturating_sub(left),
        items: Vec::new(),
        last_copies: Vec::new(),
    }
}

/// The nodes that have left, the latest first.
pub(crate) fn former_nodes(catalogue: &Catalogue) -> Vec<api::FormerNode> {
    let message = |former: &FormerNode| api::FormerNode {
        node_id: former.id.to_string(),
        name: former.name.clone(),
        fate: former.fate.name().to_owned(),
        retired_by: former.retired_by.clone(),
        disks: former
            .disks
            .iter()
            .map(|(id, path)| (id.to_string(), path.clone()))
            .collect(),
    };
    catalogue.former_nodes().rev().map(message).collect()
}

/// A replica's role in its Raft group, by its own view of the membership.
fn role(status: &GroupStatus) -> MemberRole {
    let members = &status.membership;
    if members.is_voter(status.replica) {
        return match status.role {
            Role::Leader => MemberRole::Leader,
            Role::Follower => MemberRole::Follower,
            Role::Candidate => MemberRole::Candidate,
        };
    }
    if members.member(status.replica).is_some() {
        MemberRole::Learner
    } else if members.was_removed(status.replica) {
        MemberRole::Removed
    } else {
        MemberRole::Joining
    }
}

/// A snapshot's space usage as the API shows it.
pub fn snapshot_space(space: &SnapshotSpace) -> api::SnapshotSpace {
    let bytes = |blocks: u64| blocks.saturating_mul(cairn_api::units::BLOCK_BYTES);
    api::SnapshotSpace {
        snapshot_id: space.id.get(),
        kept_bytes: bytes(space.kept),
        exclusive_bytes: bytes(space.exclusive),
    }
}

/// A local replica's status as the API shows it.
pub fn replica_status(status: &GroupStatus) -> api::ReplicaStatus {
    let bytes = |blocks: u64| blocks.saturating_mul(cairn_api::units::BLOCK_BYTES);
    let report: ReplicaReport = ReplicaReport::of(status);
    api::ReplicaStatus {
        role: role(status).name().to_owned(),
        term: status.term.get(),
        committed: status.committed.get(),
        applied: status.applied.get(),
        last: status.last.get(),
        epoch: status.epoch.get(),
        holder: status.holder.to_api(),
        allocated_bytes: bytes(status.space.allocated + status.witness_index_blocks),
        shared_bytes: bytes(status.space.shared),
        snapshot_bytes: bytes(status.space.snapshots + status.space.merging),
        snapshots: status.snapshots as u64,
        holder_name: String::new(),
        disk_unresponsive: false,
        snapshot_space: Vec::new(),
        has_base: status.base.is_some(),
        filled_bytes: bytes(status.filled_blocks),
        leader_replica_id: status.leader.map_or(0, ReplicaId::get),
        members_revision: status.durable_revision.get(),
        size_bytes: status.size_blocks.saturating_mul(cairn_api::units::BLOCK_BYTES),
        catch_up: status.catch_up.map(|catch_up| api::CatchUp {
            bytes: catch_up.bytes,
            estimated_blocks: catch_up.blocks,
            staged_blocks: catch_up.staged_blocks,
        }),
        lacking_bytes: bytes(status.lacking_blocks),
        disk_idle: !status.is_disk_busy,
        latest_start_point: status.history.latest_start.map_or(0, |point| point.id().get()),
        reverted_bytes: status.history.reverted_to.map_or(0, |lba| bytes(lba.0)),
        revert_obstacle: status.history.obstacle.unwrap_or_default().to_owned(),
        backlogs: report
            .backlogs
            .iter()
            .map(|(replica, log)| api::Backlog {
                replica_id: replica.get(),
                bytes_per_s: log.bytes_per_s,
                log_bytes: log.left_bytes,
            })
            .collect(),
        slowing_writes: report.is_slowing_writes,
        witness_full: status.is_witness_full,
        one_copy: status.has_one_copy(),
        losing_points: status.history.is_losing_points,
        lost: super::lost::message(&status.lost),
        lagging_replica_ids: report.lagging.into_iter().map(ReplicaId::get).collect(),
        behind_replica_ids: status.behind.iter().map(|replica| replica.get()).collect(),
    }
}

/// What the planner needs of a replica's state.
pub(crate) fn replica_report(status: &api::ReplicaStatus) -> ReplicaReport {
    let backlog = |own: &api::Backlog| {
        (
            ReplicaId(own.replica_id),
            RebuildProgress {
                bytes_per_s: own.bytes_per_s,
                left_bytes: own.log_bytes,
            },
        )
    };
    ReplicaReport {
        role: match MemberRole::parse(&status.role) {
            Some(MemberRole::Leader) => ReplicaRole::Leader(status.term),
            Some(MemberRole::Follower | MemberRole::Candidate) => ReplicaRole::Voter,
            Some(MemberRole::Removed | MemberRole::Damaged) => ReplicaRole::Void,
            _ => ReplicaRole::Learner,
        },
        stored_bytes: status.allocated_bytes + status.snapshot_bytes,
        allocated_bytes: status.allocated_bytes,
        snapshotted_bytes: status.shared_bytes + status.snapshot_bytes,
        lacks_room: status.lacking_bytes > 0,
        is_candidate: status.role == MemberRole::Candidate,
        progress: ReplicaReport::progress(status.last, status.catch_up.map(|catch_up| catch_up.staged_blocks)),
        filled_bytes: status.filled_bytes,
        holder: status.holder.parse().ok(),
        backlogs: status.backlogs.iter().map(backlog).collect(),
        is_slowing_writes: status.slowing_writes,
        has_lost_blocks: status.lost.is_some(),
        generation: generation_of(status.members_revision),
        state_left_bytes: status
            .catch_up
            .map(|own| own.estimated_blocks.saturating_sub(own.staged_blocks) * cairn_api::units::BLOCK_BYTES),
        // The earliest releases send only the second list.
        lagging: status
            .lagging_replica_ids
            .iter()
            .chain(&status.behind_replica_ids)
            .copied()
            .map(ReplicaId)
            .collect(),
    }
}

/// The space usage of a volume's snapshots, by snapshot id.
pub(crate) type Space = BTreeMap<u64, api::SnapshotSpace>;

/// A snapshot as the API shows it.
pub(crate) fn snapshot(
    catalogue: &Catalogue,
    volume: &VolumeRecord,
    snapshot: &SnapshotRecord,
    space: &Space,
) -> api::Snapshot {
    let state = match snapshot.phase {
        SnapshotPhase::Creating => api::SnapshotState::Creating,
        SnapshotPhase::Ready => api::SnapshotState::Ready,
        SnapshotPhase::Deleting => api::SnapshotState::Deleting,
    };
    let space = space.get(&snapshot.id.get());
    api::Snapshot {
        volume: volume.name.clone(),
        name: snapshot.name.clone(),
        volume_id: volume.group.get(),
        snapshot_id: snapshot.id.get(),
        state: state.into(),
        created_unix_s: snapshot.created_unix_s,
        size_bytes: snapshot.size_bytes,
        index: snapshot.index.get(),
        of_revert: snapshot.kind != SnapshotKind::Plain,
        frozen: snapshot.frozen,
        sector_size: SECTOR_SIZE
            .read(&volume.policy.labels)
            .unwrap_or(cairn_api::units::BLOCK_SIZE),
        kept_bytes: space.map(|space| space.kept_bytes),
        exclusive_bytes: space.map(|space| space.exclusive_bytes),
        together_id: snapshot.together.map_or(0, |together| together.first.get()),
        nodes: volume
            .replicas
            .iter()
            .map(|replica| catalogue.node_name(replica.node))
            .collect(),
    }
}

/// The regions of a disk that the catalogue knows of, or the id itself if it knows none.
pub(crate) fn regions_of(catalogue: &Catalogue, disk: DiskId) -> Vec<DiskId> {
    let is_known = |region: &DiskId| {
        *region == disk || catalogue.is_lost_or_replaced(*region) || catalogue.node_of(*region).is_some()
    };
    (0..REGIONS_MAX)
        .map(|number| disk.region(number))
        .filter(is_known)
        .collect()
}

fn terms_message(terms: &Terms) -> Option<api::VolumeTerms> {
    (*terms != Terms::default()).then(|| recode(terms))
}
