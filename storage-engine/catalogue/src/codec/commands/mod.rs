//! Protobuf encoding of the commands in the meta group's log.

mod tenancy;

use cairn_api::ids::{DiskId, GroupId, LogIndex, ReplicaId, SnapshotId};
use prost::Message;

use super::records::{node_from_wire, node_to_wire};
use super::wire::command::Kind;
use super::{
    CodecError, cluster_id, collect, decode, disk_id, disk_to_wire, key_from_wire, key_to_wire, limits_from_wire,
    limits_to_wire, maintenance, members_to_wire, place_from_wire, place_to_wire, placement, places_from_wire,
    relocation_to_wire, set_to_wire, snapshots, some_if_any, step, wire,
};
use crate::command::{Command, LimitChange, PlannedEncryption, Source, Update};
use crate::member_changes::MoveStep;
use crate::records::WrappedKey;

/// Encodes a command for the log.
pub fn encode_command(request: u64, command: &Command) -> Vec<u8> {
    let message = wire::Command {
        request,
        ..message_to_wire(command.clone())
    };
    message.encode_to_vec()
}

pub(super) fn command_to_wire(command: Command) -> Kind {
    match command {
        Command::FoundCluster {
            id,
            name,
            nodes,
            members,
        } => Kind::FoundCluster(wire::FoundCluster {
            cluster: id.to_bytes().to_vec(),
            name,
            nodes: nodes.into_iter().map(node_to_wire).collect(),
            members: members_to_wire(&members),
        }),
        Command::RegisterNode(node) => Kind::RegisterNode(wire::RegisterNode {
            node: Some(node_to_wire(node)),
        }),
        Command::CreateVolume {
            name,
            size_bytes,
            places,
            limits,
            encryption,
            source,
        } => Kind::CreateVolume(wire::CreateVolume {
            source: source.as_ref().map(source_to_wire),
            limits: limits_to_wire(limits),
            name,
            size_bytes,
            places: places.into_iter().map(place_to_wire).collect(),
            encryption: encryption.map(planned_to_wire),
        }),
        Command::ReportWhole { group, replica } => Kind::ReportWhole(whole_to_wire(group, replica)),
        Command::RewrapVolume { group, replaces, key } => Kind::RewrapVolume(rewrap_to_wire(group, replaces, key)),
        Command::ReportReplica {
            group,
            replica,
            dropped,
        } => Kind::ReportReplica(report_to_wire(group, replica, dropped)),
        Command::LimitVolume { group, change } => Kind::LimitVolume(limit_to_wire(group, change)),
        Command::ResizeVolume { group, size_bytes } => Kind::ResizeVolume(resize_to_wire(group, size_bytes)),
        Command::SetReplicas { group, coming, going } => Kind::SetReplicas(set_to_wire(group, coming, going)),
        Command::DeleteVolume {
            group,
            snapshots,
            keep_snapshots,
        } => Kind::DeleteVolume(delete_to_wire(group, snapshots, keep_snapshots)),
        Command::Snapshot(command) => snapshots::command_to_wire(command),
        Command::Maintenance(command) => Kind::Maintenance(maintenance::command_to_wire(command)),
        Command::SetAside(report) => Kind::SetAside(super::salvage::set_aside_to_wire(&report)),
        Command::Salvage(command) => Kind::Salvage(super::salvage::command_to_wire(command)),
        Command::Tenancy(command) => Kind::Tenancy(tenancy::command_to_wire(*command)),
        Command::Update(update) => Kind::Update(update_to_wire(*update)),
        Command::Exempt(command) => Kind::Exempt(message_to_wire(*command).into()),
        Command::Requested(_, command) => command_to_wire(*command),
        Command::Undo(command) => Kind::Undo(super::undo::command_to_wire(command)),
        Command::Share(group, change) => Kind::Share(super::sharing::command_to_wire(group, change)),
        Command::Placement(command) => Kind::Placement(placement::command_to_wire(command)),
        Command::ReplaceDisk { old, new } => Kind::ReplaceDisk(replace_to_wire(old, new)),
        Command::GiveUpDisk(disk) => Kind::GiveUpDisk(disk_to_wire(disk)),
        Command::KeepDisk(disk) => Kind::KeepDisk(disk_to_wire(disk)),
        Command::MoveReplica { group, replica, place } => Kind::MoveReplica(relocation_to_wire(group, replica, place)),
        Command::AdvanceMove {
            group,
            joining,
            step,
            revision,
        } => Kind::AdvanceSwap(advance_to_wire(group, joining, step, revision)),
    }
}

/// Decodes a command of the log, with the id that its proposer gave it.
pub fn decode_command(data: &[u8]) -> Result<(u64, Command), CodecError> {
    let message: wire::Command = decode("a command", data)?;
    Ok((message.request, message_from_wire(message)?))
}

fn message_from_wire(message: wire::Command) -> Result<Command, CodecError> {
    let command: Command = command_from_wire(message.kind.ok_or(CodecError::UnknownKind)?)?;
    Ok(match super::request_from_wire(message.client_request.as_deref())? {
        Some(id) => Command::Requested(id, command.into()),
        None => command,
    })
}

fn command_from_wire(kind: Kind) -> Result<Command, CodecError> {
    Ok(match kind {
        Kind::FoundCluster(found) => Command::FoundCluster {
            id: cluster_id(&found.cluster)?,
            name: found.name,
            nodes: collect(found.nodes, node_from_wire)?,
            members: super::members_from_wire(&found.members)?,
        },
        Kind::RegisterNode(register) => {
            Command::RegisterNode(node_from_wire(register.node.ok_or(CodecError::Field("node"))?)?)
        }
        Kind::CreateVolume(create) => create_from_wire(create)?,
        Kind::ReportWhole(report) => Command::ReportWhole {
            group: GroupId(report.group),
            replica: ReplicaId(report.replica),
        },
        Kind::RewrapVolume(rewrap) => Command::RewrapVolume {
            group: GroupId(rewrap.group),
            replaces: rewrap.replaces,
            key: key_from_wire(rewrap.key.ok_or(CodecError::Field("key"))?)?,
        },
        Kind::ReportReplica(report) => Command::ReportReplica {
            group: GroupId(report.group),
            replica: ReplicaId(report.replica),
            dropped: report.dropped,
        },
        Kind::LimitVolume(limit) => Command::LimitVolume {
            group: GroupId(limit.group),
            change: limit_from_wire(limit),
        },
        Kind::ResizeVolume(resize) => Command::ResizeVolume {
            group: GroupId(resize.group),
            size_bytes: resize.size_bytes,
        },
        Kind::SetReplicas(set) => set_from_wire(set)?,
        Kind::DeleteVolume(delete) => Command::DeleteVolume {
            group: GroupId(delete.group),
            snapshots: delete.snapshots,
            keep_snapshots: delete.keep_snapshots,
        },
        Kind::CreateSnapshot(create) => Command::Snapshot(create.into()),
        Kind::ReportSnapshot(report) => Command::Snapshot(report.into()),
        Kind::LoseSnapshot(lost) => Command::Snapshot(snapshots::loss_from_wire(lost)),
        Kind::DeleteSnapshot(delete) => Command::Snapshot(delete.into()),
        Kind::CreateTogether(create) => Command::Snapshot(create.into()),
        Kind::CompleteTogether(complete) => Command::Snapshot(complete.into()),
        Kind::AbortTogether(abort) => Command::Snapshot(abort.into()),
        Kind::ReplaceDisk(replace) => Command::ReplaceDisk {
            old: disk_id(&replace.old)?,
            new: disk_id(&replace.new)?,
        },
        Kind::Maintenance(message) => maintenance::command_from_wire(message)?.into(),
        Kind::SetAside(message) => super::salvage::set_aside_from_wire(message)?,
        Kind::Salvage(message) => Command::Salvage(super::salvage::command_from_wire(message)?),
        Kind::Tenancy(message) => tenancy::command_from_wire(message)?.into(),
        Kind::Update(message) => update_from_wire(message).into(),
        Kind::Exempt(message) => Command::Exempt(message_from_wire(*message)?.into()),
        Kind::Undo(message) => Command::Undo(super::undo::command_from_wire(message)?),
        Kind::Share(message) => super::sharing::command_from_wire(message)?,
        Kind::Placement(message) => placement::command_from_wire(message)?.into(),
        Kind::GiveUpDisk(named) => Command::GiveUpDisk(disk_id(&named.disk)?),
        Kind::KeepDisk(named) => Command::KeepDisk(disk_id(&named.disk)?),
        Kind::MoveReplica(moved) => relocation_from_wire(moved)?,
        Kind::AdvanceSwap(advance) => advance_from_wire(&advance)?,
    })
}

fn set_from_wire(set: wire::SetReplicas) -> Result<Command, CodecError> {
    Ok(Command::SetReplicas {
        group: GroupId(set.group),
        coming: places_from_wire(&set.coming)?,
        going: set.going.into_iter().map(ReplicaId).collect(),
    })
}

fn delete_to_wire(group: GroupId, snapshots: bool, keep_snapshots: bool) -> wire::DeleteVolume {
    wire::DeleteVolume {
        group: group.get(),
        snapshots,
        keep_snapshots,
    }
}

fn relocation_from_wire(moved: wire::MoveReplica) -> Result<Command, CodecError> {
    Ok(Command::MoveReplica {
        group: GroupId(moved.group),
        replica: ReplicaId(moved.replica),
        place: place_from_wire(&moved.place.ok_or(CodecError::Field("place"))?)?,
    })
}

fn advance_to_wire(group: GroupId, joining: ReplicaId, step: MoveStep, revision: LogIndex) -> wire::AdvanceSwap {
    wire::AdvanceSwap {
        group: group.get(),
        replica: joining.get(),
        step: step.code(),
        revision: revision.get(),
    }
}

fn advance_from_wire(advance: &wire::AdvanceSwap) -> Result<Command, CodecError> {
    Ok(Command::AdvanceMove {
        group: GroupId(advance.group),
        joining: ReplicaId(advance.replica),
        step: step(advance.step)?,
        revision: LogIndex(advance.revision),
    })
}

fn replace_to_wire(old: DiskId, new: DiskId) -> wire::ReplaceDisk {
    wire::ReplaceDisk {
        old: old.to_bytes().to_vec(),
        new: new.to_bytes().to_vec(),
    }
}

fn limit_to_wire(group: GroupId, change: LimitChange) -> wire::LimitVolume {
    wire::LimitVolume {
        group: group.get(),
        iops: change.iops.map(Option::unwrap_or_default),
        bytes_per_s: change.bytes_per_s.map(Option::unwrap_or_default),
        burst_ms: change.burst_ms,
        explicit: change.is_explicit,
    }
}

/// The client's request id is a field beside the command's kind, so that earlier releases can ignore it.
fn message_to_wire(command: Command) -> wire::Command {
    wire::Command {
        request: 0,
        client_request: match &command {
            Command::Requested(id, _) => Some(super::request_to_wire(*id)),
            _ => None,
        },
        kind: Some(command_to_wire(command)),
    }
}

fn rewrap_to_wire(group: GroupId, replaces: Vec<u8>, key: WrappedKey) -> wire::RewrapVolume {
    wire::RewrapVolume {
        group: group.get(),
        replaces,
        key: Some(key_to_wire(key)),
    }
}

fn limit_from_wire(limit: wire::LimitVolume) -> LimitChange {
    LimitChange {
        iops: limit.iops.map(some_if_any),
        bytes_per_s: limit.bytes_per_s.map(some_if_any),
        burst_ms: limit.burst_ms,
        is_explicit: limit.explicit,
    }
}

fn update_to_wire(update: Update) -> wire::Update {
    wire::Update {
        group: update.group.get(),
        terms: update.terms.map(|(from, to)| wire::TermsChange {
            from: Some(from),
            to: Some(to),
        }),
        limits: Some(limit_to_wire(update.group, update.limits)),
        bin_s: update.bin_s.flatten(),
        resets_bin: update.bin_s == Some(None),
        points: update.points,
        strict: update.is_strict,
        labels: update.labels,
    }
}

fn update_from_wire(update: wire::Update) -> Update {
    Update {
        group: GroupId(update.group),
        terms: update
            .terms
            .map(|change| (change.from.unwrap_or_default(), change.to.unwrap_or_default())),
        limits: limit_from_wire(update.limits.unwrap_or_default()),
        bin_s: (update.resets_bin || update.bin_s.is_some()).then_some(update.bin_s),
        points: update.points,
        is_strict: update.strict,
        labels: update.labels,
    }
}

fn whole_to_wire(group: GroupId, replica: ReplicaId) -> wire::ReportWhole {
    wire::ReportWhole {
        group: group.get(),
        replica: replica.get(),
    }
}

fn report_to_wire(group: GroupId, replica: ReplicaId, dropped: bool) -> wire::ReportReplica {
    wire::ReportReplica {
        group: group.get(),
        replica: replica.get(),
        dropped,
    }
}

pub(super) fn create_from_wire(create: wire::CreateVolume) -> Result<Command, CodecError> {
    Ok(Command::CreateVolume {
        name: create.name,
        size_bytes: create.size_bytes,
        limits: limits_from_wire(create.limits),
        places: places_from_wire(&create.places)?,
        encryption: create.encryption.map(planned_from_wire).transpose()?,
        source: create.source.map(|source| source_from_wire(&source)),
    })
}

fn source_to_wire(source: &Source) -> wire::Source {
    let (backup_name, backup): (String, String) = source.backup.clone().unwrap_or_default();
    wire::Source {
        backup_name,
        backup,
        group: source.group.get(),
        snapshot: source.snapshot.unwrap_or_default().get(),
        created_unix_s: source.created_unix_s,
    }
}

fn source_from_wire(source: &wire::Source) -> Source {
    Source {
        backup: (!source.backup.is_empty()).then(|| (source.backup_name.clone(), source.backup.clone())),
        group: GroupId(source.group),
        snapshot: some_if_any(source.snapshot).map(SnapshotId),
        created_unix_s: source.created_unix_s,
    }
}

pub(super) fn planned_to_wire(planned: PlannedEncryption) -> wire::PlannedEncryption {
    wire::PlannedEncryption {
        volume: planned.volume.get(),
        key: Some(key_to_wire(planned.key)),
    }
}

pub(super) fn planned_from_wire(planned: wire::PlannedEncryption) -> Result<PlannedEncryption, CodecError> {
    Ok(PlannedEncryption {
        volume: GroupId(planned.volume),
        key: key_from_wire(planned.key.ok_or(CodecError::Field("key"))?)?,
    })
}

fn resize_to_wire(group: GroupId, size_bytes: u64) -> wire::ResizeVolume {
    wire::ResizeVolume {
        group: group.get(),
        size_bytes,
    }
}
