//! The catalogue's encoding: converts records and commands to and from the messages of `proto/meta.proto`.
//!
//! Decoding checks what the types alone do not guarantee (ids have 16 bytes, a kind is set). Whether a command makes sense is checked
//! by [`crate::decide()`].

mod accounts;
mod commands;
mod delta;
mod maintenance;
mod placement;
mod records;
mod salvage;
mod sharing;
mod snapshots;
mod undo;

use cairn_api::ids::{ClusterId, DiskId, GroupId, NodeId, ReplicaId, RequestId};
use cairn_api::limits::VolumeLimits;
use cairn_core::event::{Member, MemberKind};

use crate::former::Fate;
use crate::member_changes::MoveStep;
use crate::records::{ServiceKind, WrappedKey};
use crate::wire;

pub use accounts::{decode_account, encode_account};
pub use commands::{decode_command, encode_command};
pub use delta::{apply_delta, encode_delta};
pub use records::{
    decode_catalogue, decode_cluster, decode_node, decode_replacement, decode_volume, encode_catalogue, encode_cluster,
    encode_node, encode_replacement, encode_volume,
};
pub use salvage::{decode_remains, encode_remains};
pub use snapshots::{decode_snapshot, encode_snapshot};

/// The longest encoded command in bytes, as the log takes it.
pub const COMMAND_BYTES_MAX: usize = 1 << 20;

/// Why a command or a record cannot be decoded.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum CodecError {
    /// The bytes are not a valid protobuf message of the expected type.
    #[error("{what} does not decode: {source}")]
    Malformed {
        /// The expected message.
        what: &'static str,
        /// The protobuf decoder's error.
        source: prost::DecodeError,
    },
    /// A field is missing or has the wrong length.
    #[error("field {0} is missing or has the wrong length")]
    Field(&'static str),
    /// This release does not know the command's kind.
    #[error("the command's kind is unknown to this version of the engine: upgrade it")]
    UnknownKind,
}

fn decode<M: prost::Message + Default>(what: &'static str, bytes: &[u8]) -> Result<M, CodecError> {
    M::decode(bytes).map_err(|source| CodecError::Malformed { what, source })
}

fn id_bytes(field: &'static str, bytes: &[u8]) -> Result<[u8; 16], CodecError> {
    bytes.try_into().map_err(|_| CodecError::Field(field))
}

fn node_id(bytes: &[u8]) -> Result<NodeId, CodecError> {
    id_bytes("node", bytes).map(NodeId::from_bytes)
}

fn disk_id(bytes: &[u8]) -> Result<DiskId, CodecError> {
    id_bytes("disk", bytes).map(DiskId::from_bytes)
}

fn cluster_id(bytes: &[u8]) -> Result<ClusterId, CodecError> {
    id_bytes("cluster", bytes).map(ClusterId::from_bytes)
}

fn request_to_wire(id: RequestId) -> Vec<u8> {
    id.to_bytes().to_vec()
}

fn request_from_wire(bytes: Option<&[u8]>) -> Result<Option<RequestId>, CodecError> {
    let id = |bytes: &[u8]| id_bytes("client_request", bytes).map(RequestId::from_bytes);
    bytes.map(id).transpose()
}

fn collect<T, U>(items: Vec<T>, convert: impl Fn(T) -> Result<U, CodecError>) -> Result<Vec<U>, CodecError> {
    items.into_iter().map(convert).collect()
}

/// A limit is never 0, so 0 encodes "no limit".
fn some_if_any(value: u64) -> Option<u64> {
    (value > 0).then_some(value)
}

fn limits_to_wire(limits: VolumeLimits) -> Option<wire::Limits> {
    (limits != VolumeLimits::default()).then(|| wire::Limits {
        iops: limits.iops.unwrap_or_default(),
        bytes_per_s: limits.bytes_per_s.unwrap_or_default(),
        burst_ms: limits.burst_ms,
    })
}

fn limits_from_wire(limits: Option<wire::Limits>) -> VolumeLimits {
    limits.map_or_else(VolumeLimits::default, |limits| VolumeLimits {
        iops: some_if_any(limits.iops),
        bytes_per_s: some_if_any(limits.bytes_per_s),
        burst_ms: limits.burst_ms,
    })
}

fn member_to_wire(member: &Member) -> wire::MetaMember {
    wire::MetaMember {
        replica: member.replica.get(),
        node: member.node.to_bytes().to_vec(),
        disk: member.disk.to_bytes().to_vec(),
        witness: member.is_witness(),
    }
}

const fn member_kind(is_witness: bool) -> MemberKind {
    if is_witness {
        MemberKind::Witness
    } else {
        MemberKind::Data
    }
}

fn member_from_wire(member: &wire::MetaMember) -> Result<Member, CodecError> {
    Ok(Member {
        replica: ReplicaId(member.replica),
        node: node_id(&member.node)?,
        disk: disk_id(&member.disk)?,
        kind: member_kind(member.witness),
    })
}

fn step(code: u32) -> Result<MoveStep, CodecError> {
    MoveStep::from_code(code).ok_or(CodecError::Field("step"))
}

fn fate(code: u32) -> Result<Fate, CodecError> {
    Fate::ALL
        .iter()
        .copied()
        .find(|fate| fate_to_wire(*fate) == code)
        .ok_or(CodecError::Field("fate"))
}

const fn fate_to_wire(fate: Fate) -> u32 {
    match fate {
        Fate::Lost => 1,
        Fate::Removed => 2,
        Fate::Retired => 3,
    }
}

fn members_to_wire(members: &[Member]) -> Vec<wire::MetaMember> {
    members.iter().map(member_to_wire).collect()
}

fn members_from_wire(members: &[wire::MetaMember]) -> Result<Vec<Member>, CodecError> {
    members.iter().map(member_from_wire).collect()
}

fn key_to_wire(key: WrappedKey) -> wire::WrappedKey {
    wire::WrappedKey {
        service: key.service.code(),
        key_name: key.key_name,
        version: key.version,
        bytes: key.bytes,
    }
}

fn key_from_wire(key: wire::WrappedKey) -> Result<WrappedKey, CodecError> {
    Ok(WrappedKey {
        service: ServiceKind::from_code(key.service).ok_or(CodecError::Field("service"))?,
        key_name: key.key_name,
        version: key.version,
        bytes: key.bytes,
    })
}

fn set_to_wire(group: GroupId, coming: Vec<(NodeId, DiskId)>, going: Vec<ReplicaId>) -> wire::SetReplicas {
    wire::SetReplicas {
        group: group.get(),
        coming: coming.into_iter().map(place_to_wire).collect(),
        going: going.into_iter().map(ReplicaId::get).collect(),
    }
}

fn place_to_wire((node, disk): (NodeId, DiskId)) -> wire::Place {
    wire::Place {
        node: node.to_bytes().to_vec(),
        disk: disk.to_bytes().to_vec(),
    }
}

fn relocation_to_wire(group: GroupId, replica: ReplicaId, place: (NodeId, DiskId)) -> wire::MoveReplica {
    wire::MoveReplica {
        group: group.get(),
        replica: replica.get(),
        place: Some(place_to_wire(place)),
    }
}

fn disk_to_wire(disk: DiskId) -> wire::NamedDisk {
    wire::NamedDisk {
        disk: disk.to_bytes().to_vec(),
    }
}

fn places_from_wire(places: &[wire::Place]) -> Result<Vec<(NodeId, DiskId)>, CodecError> {
    places.iter().map(place_from_wire).collect()
}

fn place_from_wire(place: &wire::Place) -> Result<(NodeId, DiskId), CodecError> {
    Ok((node_id(&place.node)?, disk_id(&place.disk)?))
}
