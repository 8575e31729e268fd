//! Protobuf encoding of salvage commands, and of the state that surviving replicas report.

use cairn_api::ids::{GroupId, LogIndex, ReplicaId, SnapshotId, Term};
use cairn_core::event::{Base, Difference, GroupSpec, Member};
use prost::Message as _;

use super::{CodecError, decode, member_from_wire, member_to_wire, members_from_wire, members_to_wire, wire};
use crate::command::{Command, DifferenceReport, SalvageCommand};
use crate::remains::Remains;

fn member(message: Option<&wire::MetaMember>) -> Result<Member, CodecError> {
    member_from_wire(message.ok_or(CodecError::Field("member"))?)
}

pub(super) fn command_to_wire(command: SalvageCommand) -> wire::Salvage {
    match command {
        SalvageCommand::Begin { group, survivor } => wire::Salvage {
            group: group.get(),
            survivor: Some(member_to_wire(&survivor)),
            ..wire::Salvage::default()
        },
        SalvageCommand::Complete {
            group,
            revision,
            snapshots,
        } => wire::Salvage {
            group: group.get(),
            revision: revision.get(),
            snapshots: snapshots.into_iter().map(SnapshotId::get).collect(),
            ..wire::Salvage::default()
        },
        SalvageCommand::Correct(remains) => wire::Salvage {
            witness: encode_remains(&remains),
            ..wire::Salvage::default()
        },
    }
}

pub(super) fn command_from_wire(message: wire::Salvage) -> Result<SalvageCommand, CodecError> {
    let group = GroupId(message.group);
    Ok(match &message.survivor {
        None if !message.witness.is_empty() => SalvageCommand::Correct(Box::new(decode_remains(&message.witness)?)),
        Some(survivor) => SalvageCommand::Begin {
            group,
            survivor: member_from_wire(survivor)?,
        },
        None => SalvageCommand::Complete {
            group,
            revision: LogIndex(message.revision),
            snapshots: message.snapshots.into_iter().map(SnapshotId).collect(),
        },
    })
}

pub(super) fn set_aside_to_wire(report: &DifferenceReport) -> wire::SetAside {
    wire::SetAside {
        group: report.group.get(),
        leader: report.by.get(),
        generation: report.difference.generation.into(),
        replicas: report
            .difference
            .set_aside
            .iter()
            .map(|replica| replica.get())
            .collect(),
        found_unix_s: report.found_unix_s,
    }
}

pub(super) fn set_aside_from_wire(message: wire::SetAside) -> Result<Command, CodecError> {
    Ok(Command::SetAside(DifferenceReport {
        group: GroupId(message.group),
        by: ReplicaId(message.leader),
        difference: Difference {
            generation: u8::try_from(message.generation).map_err(|_| CodecError::Field("generation"))?,
            set_aside: message.replicas.into_iter().map(ReplicaId).collect(),
        },
        found_unix_s: message.found_unix_s,
    }))
}

/// Encodes the state that a surviving replica reports.
pub fn encode_remains(remains: &Remains) -> Vec<u8> {
    let snapshot = |(id, index, size_blocks): &(SnapshotId, LogIndex, u64)| wire::RemainingSnapshot {
        group: remains.spec.group.get(),
        id: id.get(),
        index: index.get(),
        size_blocks: *size_blocks,
    };
    let base = |base: Base| wire::RemainingSnapshot {
        group: base.group.get(),
        id: base.snapshot.get(),
        index: 0,
        size_blocks: base.blocks,
    };
    let message = wire::Remains {
        group: remains.spec.group.get(),
        created_blocks: remains.spec.size_blocks,
        created_base: remains.spec.base.map(base),
        founders: members_to_wire(&remains.spec.members),
        member: Some(member_to_wire(&remains.member)),
        voters: members_to_wire(&remains.voters),
        learners: members_to_wire(&remains.learners),
        revision: remains.revision.get(),
        last_term: remains.last.0.get(),
        last_index: remains.last.1.get(),
        size_blocks: remains.size_blocks,
        has_base: remains.has_base,
        discarded: remains.is_discarded,
        snapshots: remains.snapshots.iter().map(snapshot).collect(),
    };
    message.encode_to_vec()
}

/// Decodes the state that a surviving replica reports.
pub fn decode_remains(bytes: &[u8]) -> Result<Remains, CodecError> {
    let message: wire::Remains = decode("a replica's description", bytes)?;
    let snapshots = message.snapshots.iter();
    Ok(Remains {
        spec: GroupSpec {
            group: GroupId(message.group),
            size_blocks: message.created_blocks,
            base: message.created_base.map(|base| Base {
                group: GroupId(base.group),
                snapshot: SnapshotId(base.id),
                blocks: base.size_blocks,
            }),
            members: members_from_wire(&message.founders)?,
        },
        member: member(message.member.as_ref())?,
        voters: members_from_wire(&message.voters)?,
        learners: members_from_wire(&message.learners)?,
        revision: LogIndex(message.revision),
        last: (Term(message.last_term), LogIndex(message.last_index)),
        size_blocks: message.size_blocks,
        has_base: message.has_base,
        is_discarded: message.discarded,
        snapshots: snapshots
            .map(|one| (SnapshotId(one.id), LogIndex(one.index), one.size_blocks))
            .collect(),
    })
}
