//! Protobuf encoding of [`PlacementCommand`].

use cairn_api::ids::{GroupId, ReplicaId};

use super::wire::placement::Kind;
use super::{
    CodecError, disk_id, disk_to_wire, fate, fate_to_wire, node_id, place_from_wire, places_from_wire,
    relocation_to_wire, set_to_wire, wire,
};
use crate::command::PlacementCommand;

pub(super) fn command_to_wire(command: PlacementCommand) -> wire::Placement {
    let kind: Kind = match command {
        PlacementCommand::Record {
            group,
            pool,
            replicas,
            restore_bytes,
        } => Kind::Record(wire::RecordPlacement {
            group: group.get(),
            pool,
            replicas,
            restore_bytes,
        }),
        PlacementCommand::SetCount {
            group,
            from,
            to,
            coming,
            going,
        } => Kind::SetCount(wire::SetCount {
            change: Some(set_to_wire(group, coming, going)),
            from,
            to,
        }),
        PlacementCommand::Rebuild { group, replica, place } => Kind::Rebuild(relocation_to_wire(group, replica, place)),
        PlacementCommand::OptionalMove { group, replica, place } => {
            Kind::OptionalMove(relocation_to_wire(group, replica, place))
        }
        PlacementCommand::Regrow { group, coming } => Kind::Regrow(set_to_wire(group, coming, Vec::new())),
        PlacementCommand::CancelMoves { group, joining } => Kind::CancelMoves(wire::CancelMove {
            group: group.get(),
            replica: joining.get(),
        }),
        PlacementCommand::CancelPoolMove(group) => Kind::CancelPoolMove(group.get()),
        PlacementCommand::CancelReplacement { disk, stays_lost } => Kind::CancelReplacement(wire::CancelReplacement {
            disk: disk.to_bytes().to_vec(),
            stays_lost,
        }),
        PlacementCommand::SetFate { node, fate } => Kind::SetFate(wire::SetFate {
            node: node.to_bytes().to_vec(),
            fate: fate_to_wire(fate),
        }),
        PlacementCommand::EmptyDisk(disk) => Kind::EmptyDisk(disk_to_wire(disk)),
        PlacementCommand::CancelEmptying(disk) => Kind::CancelEmptying(disk_to_wire(disk)),
        PlacementCommand::RemoveDisk(disk) => Kind::RemoveDisk(disk_to_wire(disk)),
    };
    wire::Placement { kind: Some(kind) }
}

pub(super) fn command_from_wire(message: wire::Placement) -> Result<PlacementCommand, CodecError> {
    Ok(match message.kind.ok_or(CodecError::UnknownKind)? {
        Kind::Record(record) => PlacementCommand::Record {
            group: GroupId(record.group),
            pool: record.pool,
            replicas: record.replicas,
            restore_bytes: record.restore_bytes,
        },
        Kind::SetCount(set) => {
            let change: wire::SetReplicas = set.change.ok_or(CodecError::Field("change"))?;
            PlacementCommand::SetCount {
                group: GroupId(change.group),
                from: set.from,
                to: set.to,
                coming: places_from_wire(&change.coming)?,
                going: change.going.into_iter().map(ReplicaId).collect(),
            }
        }
        Kind::Rebuild(moved) => PlacementCommand::Rebuild {
            group: GroupId(moved.group),
            replica: ReplicaId(moved.replica),
            place: place_from_wire(&moved.place.ok_or(CodecError::Field("place"))?)?,
        },
        Kind::OptionalMove(moved) => PlacementCommand::OptionalMove {
            group: GroupId(moved.group),
            replica: ReplicaId(moved.replica),
            place: place_from_wire(&moved.place.ok_or(CodecError::Field("place"))?)?,
        },
        Kind::Regrow(change) => PlacementCommand::Regrow {
            group: GroupId(change.group),
            coming: places_from_wire(&change.coming)?,
        },
        Kind::CancelMoves(cancel) => PlacementCommand::CancelMoves {
            group: GroupId(cancel.group),
            joining: ReplicaId(cancel.replica),
        },
        Kind::CancelPoolMove(group) => PlacementCommand::CancelPoolMove(GroupId(group)),
        Kind::CancelReplacement(cancel) => PlacementCommand::CancelReplacement {
            disk: disk_id(&cancel.disk)?,
            stays_lost: cancel.stays_lost,
        },
        Kind::SetFate(set) => PlacementCommand::SetFate {
            node: node_id(&set.node)?,
            fate: fate(set.fate)?,
        },
        Kind::EmptyDisk(named) => PlacementCommand::EmptyDisk(disk_id(&named.disk)?),
        Kind::CancelEmptying(named) => PlacementCommand::CancelEmptying(disk_id(&named.disk)?),
        Kind::RemoveDisk(named) => PlacementCommand::RemoveDisk(disk_id(&named.disk)?),
    })
}
