//! Protobuf encoding of [`Sharing`] and [`SharingChange`].

use cairn_api::ids::GroupId;
use cairn_api::iscsi::{Credential, Export, Portal};

use super::wire::share::Kind;
use super::{CodecError, collect, wire};
use crate::command::Command;
use crate::sharing::{Sharer, Sharing, SharingChange};

fn sharer_to_wire(Sharer { name, generation }: Sharer) -> wire::Sharer {
    wire::Sharer { name, generation }
}

fn sharer_from_wire(wire::Sharer { name, generation }: wire::Sharer) -> Sharer {
    Sharer { name, generation }
}

fn export_to_wire(export: Export) -> wire::IscsiExport {
    let credential = |Credential { user, secret }| wire::Credential { user, secret };
    let portal = |Portal { port, node, address }| wire::Portal {
        port: port.into(),
        node,
        address,
    };
    wire::IscsiExport {
        id: export.id,
        target: export.target,
        initiators: export.initiators,
        chap: export.chap.map(credential),
        mutual_chap: export.mutual_chap.map(credential),
        portals: export.portals.into_iter().map(portal).collect(),
        has_naa6: export.has_naa6,
    }
}

fn export_from_wire(export: wire::IscsiExport) -> Result<Box<Export>, CodecError> {
    let credential = |wire::Credential { user, secret }| Credential { user, secret };
    Ok(Box::new(Export {
        id: export.id,
        target: export.target,
        initiators: export.initiators,
        chap: export.chap.map(credential),
        mutual_chap: export.mutual_chap.map(credential),
        portals: collect(export.portals, |wire::Portal { port, node, address }| {
            let port: u8 = port.try_into().map_err(|_| CodecError::Field("port"))?;
            Ok(Portal { port, node, address })
        })?,
        has_naa6: export.has_naa6,
    }))
}

pub(super) fn to_wire(sharing: Sharing) -> Option<wire::Sharing> {
    (sharing != Sharing::default()).then(|| wire::Sharing {
        term: sharing.term,
        writer: sharing.writer.map(sharer_to_wire),
        other: sharing.other.map(sharer_to_wire),
        readers: sharing.readers.into_iter().map(sharer_to_wire).collect(),
        mounts: sharing.mounts.into_iter().map(sharer_to_wire).collect(),
        has_successor: sharing.has_successor,
        writer_returns: sharing.writer_returns,
        iscsi: sharing.iscsi.map(|export| export_to_wire(*export)),
        fences: sharing.fences,
        had_naa6: sharing.had_naa6,
    })
}

pub(super) fn from_wire(sharing: wire::Sharing) -> Result<Sharing, CodecError> {
    Ok(Sharing {
        term: sharing.term,
        writer: sharing.writer.map(sharer_from_wire),
        other: sharing.other.map(sharer_from_wire),
        readers: sharing.readers.into_iter().map(sharer_from_wire).collect(),
        mounts: sharing.mounts.into_iter().map(sharer_from_wire).collect(),
        has_successor: sharing.has_successor,
        writer_returns: sharing.writer_returns,
        iscsi: sharing.iscsi.map(export_from_wire).transpose()?,
        fences: sharing.fences,
        had_naa6: sharing.had_naa6,
    })
}

pub(super) fn command_to_wire(group: GroupId, change: SharingChange) -> wire::Share {
    let (kind, client): (Kind, Option<Sharer>) = match change {
        SharingChange::Attach { client, instead_of } => (Kind::AttachInsteadOf(instead_of), Some(client)),
        SharingChange::Read(client) => (Kind::Read(true), Some(client)),
        SharingChange::Detach(client) => (Kind::Detach(true), client),
        SharingChange::TakeOver(client) => (Kind::TakeOver(true), Some(client)),
        SharingChange::Export(Some(export)) => (Kind::Export(export_to_wire(*export)), None),
        SharingChange::Export(None) => (Kind::Unexport(true), None),
        SharingChange::Serve { engine, term } => (Kind::ServeAfterTerm(term), Some(engine)),
        SharingChange::Mount(fence) => (Kind::Mount(fence), None),
        SharingChange::RecordMount { node, is_writable } => (Kind::RecordMount(is_writable), Some(node)),
        SharingChange::MovePortal { node, address } => {
            (Kind::MovePortal(wire::Portal { port: 0, node, address }), None)
        }
    };
    wire::Share {
        group: group.get(),
        client: client.map(sharer_to_wire),
        kind: Some(kind),
    }
}

pub(super) fn command_from_wire(message: wire::Share) -> Result<Command, CodecError> {
    let client: Result<Sharer, CodecError> = message.client.map(sharer_from_wire).ok_or(CodecError::Field("client"));
    let change: SharingChange = match message.kind.ok_or(CodecError::UnknownKind)? {
        Kind::AttachInsteadOf(instead_of) => SharingChange::Attach {
            client: client?,
            instead_of,
        },
        Kind::Read(_) => SharingChange::Read(client?),
        Kind::Detach(_) => SharingChange::Detach(client.ok()),
        Kind::TakeOver(_) => SharingChange::TakeOver(client?),
        Kind::Export(export) => SharingChange::Export(Some(export_from_wire(export)?)),
        Kind::Unexport(_) => SharingChange::Export(None),
        Kind::ServeAfterTerm(term) => SharingChange::Serve { engine: client?, term },
        Kind::Mount(fence) => SharingChange::Mount(fence),
        Kind::RecordMount(is_writable) => SharingChange::RecordMount {
            node: client?,
            is_writable,
        },
        Kind::MovePortal(wire::Portal { node, address, .. }) => SharingChange::MovePortal { node, address },
    };
    Ok(Command::Share(GroupId(message.group), change))
}
