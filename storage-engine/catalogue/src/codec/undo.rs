//! Protobuf encoding of [`UndoCommand`] and its records.

use cairn_api::ids::{GroupId, ReplicaId, SnapshotId};

use super::wire::undo::Kind;
use super::{CodecError, wire};
use crate::undo::{Binned, Item, Protection, UndoCommand};

pub(super) const fn binned_to_wire(binned: Binned) -> wire::Binned {
    wire::Binned {
        deleted_unix_s: binned.deleted_unix_s,
        until_unix_s: binned.until_unix_s,
    }
}

pub(super) const fn binned_from_wire(binned: wire::Binned) -> Binned {
    Binned {
        deleted_unix_s: binned.deleted_unix_s,
        until_unix_s: binned.until_unix_s,
    }
}

pub(super) fn protection_to_wire(protection: Protection) -> Option<wire::Protection> {
    (protection != Protection::default()).then_some(wire::Protection {
        bin_s: protection.bin_s,
        points: protection.points,
        claim: protection.claim,
        rewrite: protection.rewrite,
        revision_changes: protection.revision_changes,
        reverts: protection.reverts,
        temporary: protection.temporary,
    })
}

pub(super) fn protection_from_wire(message: Option<wire::Protection>) -> Protection {
    let protection: wire::Protection = message.unwrap_or_default();
    Protection {
        bin_s: protection.bin_s,
        points: protection.points,
        claim: protection.claim,
        rewrite: protection.rewrite,
        revision_changes: protection.revision_changes,
        reverts: protection.reverts,
        temporary: protection.temporary,
    }
}

pub(super) fn command_to_wire(command: UndoCommand) -> wire::Undo {
    let of = |kind: Kind, group: GroupId, snapshot: Option<SnapshotId>| wire::Undo {
        kind: kind.into(),
        group: group.get(),
        snapshot: snapshot.map(SnapshotId::get),
        ..wire::Undo::default()
    };
    match command {
        UndoCommand::Bin {
            item,
            binned,
            with_snapshots,
        } => wire::Undo {
            unix_s: binned.deleted_unix_s,
            until_unix_s: binned.until_unix_s,
            with_snapshots,
            ..of(Kind::Bin, item.group, item.snapshot)
        },
        UndoCommand::Undelete(item, name) => wire::Undo {
            name,
            ..of(Kind::Undelete, item.group, item.snapshot)
        },
        UndoCommand::Purge(item, unix_s) => wire::Undo {
            unix_s,
            ..of(Kind::Purge, item.group, item.snapshot)
        },
        UndoCommand::Shed(group, replica) => wire::Undo {
            replica: replica.get(),
            ..of(Kind::Shed, group, None)
        },
        UndoCommand::Protect(group, change) => wire::Undo {
            protection: protection_to_wire(change),
            ..of(Kind::Protect, group, None)
        },
        UndoCommand::Keep(group, point) => of(Kind::Keep, group, Some(point)),
        UndoCommand::Frozen(group, snapshot) => of(Kind::Frozen, group, Some(snapshot)),
        UndoCommand::SetKept(group, snapshot, is_kept) => wire::Undo {
            is_kept,
            ..of(Kind::SetKept, group, Some(snapshot))
        },
        UndoCommand::Disown(group, snapshot) => of(Kind::Disown, group, Some(snapshot)),
        UndoCommand::Cancel(group, undo) => of(Kind::Cancel, group, Some(undo)),
        UndoCommand::Revert {
            group,
            target,
            name,
            unix_s,
            reverted_epoch,
        } => wire::Undo {
            name,
            unix_s,
            reverted_epoch,
            ..of(Kind::Revert, group, Some(target))
        },
    }
}

pub(super) fn command_from_wire(message: wire::Undo) -> Result<UndoCommand, CodecError> {
    let item = Item {
        group: GroupId(message.group),
        snapshot: message.snapshot.map(SnapshotId),
    };
    let snapshot: Result<SnapshotId, CodecError> = item.snapshot.ok_or(CodecError::Field("snapshot"));
    Ok(match message.kind() {
        Kind::Unspecified => return Err(CodecError::Field("kind")),
        Kind::Bin => UndoCommand::Bin {
            item,
            binned: Binned {
                deleted_unix_s: message.unix_s,
                until_unix_s: message.until_unix_s,
            },
            with_snapshots: message.with_snapshots,
        },
        Kind::Undelete => UndoCommand::Undelete(item, message.name),
        Kind::Shed => UndoCommand::Shed(item.group, ReplicaId(message.replica)),
        Kind::Purge => UndoCommand::Purge(item, message.unix_s),
        Kind::Protect => UndoCommand::Protect(item.group, protection_from_wire(message.protection)),
        Kind::Keep => UndoCommand::Keep(item.group, snapshot?),
        Kind::Frozen => UndoCommand::Frozen(item.group, snapshot?),
        Kind::SetKept => UndoCommand::SetKept(item.group, snapshot?, message.is_kept),
        Kind::Disown => UndoCommand::Disown(item.group, snapshot?),
        Kind::Cancel => UndoCommand::Cancel(item.group, snapshot?),
        Kind::Revert => UndoCommand::Revert {
            group: item.group,
            target: snapshot?,
            name: message.name,
            unix_s: message.unix_s,
            reverted_epoch: message.reverted_epoch,
        },
    })
}
