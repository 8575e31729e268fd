//! Short forms of the commands and checks that many tests need.

use std::fmt::{Debug, Display};

use cairn_api::ids::{GroupId, LogIndex, ReplicaId, SnapshotId};
use cairn_api::limits::VolumeLimits;

use crate::samples::{disk, node, record, run};
use crate::{
    Binned, Catalogue, Command, DiskRecord, Item, MoveStep, NodeRecord, Outcome, SnapshotCommand, Source, UndoCommand,
    codec, decide,
};

pub(crate) const FIRST: GroupId = GroupId::FIRST_VOLUME;

/// A node's record with a second disk, whose number is ten more than the node's.
pub(crate) fn with_two_disks(number: u8) -> NodeRecord {
    let mut own = record(number);
    own.disks.push(DiskRecord {
        id: disk(number + 10),
        ..own.disks[0].clone()
    });
    own
}

pub(crate) fn create_volume(name: &str, size_bytes: u64, nodes: &[u8], source: Option<Source>) -> Command {
    Command::CreateVolume {
        name: name.to_owned(),
        size_bytes,
        places: nodes.iter().map(|number| (node(*number), disk(*number))).collect(),
        limits: VolumeLimits::default(),
        encryption: None,
        source,
    }
}

pub(crate) fn delete_volume(group: GroupId) -> Command {
    Command::DeleteVolume {
        group,
        snapshots: false,
        keep_snapshots: false,
    }
}

pub(crate) fn replica_created(group: GroupId, replica: ReplicaId) -> Command {
    Command::ReportReplica {
        group,
        replica,
        dropped: false,
    }
}

pub(crate) fn replica_dropped(group: GroupId, replica: ReplicaId) -> Command {
    Command::ReportReplica {
        group,
        replica,
        dropped: true,
    }
}

pub(crate) fn replace_disk(old: u8, new: u8) -> Command {
    Command::ReplaceDisk {
        old: disk(old),
        new: disk(new),
    }
}

pub(crate) fn move_replica(group: GroupId, replica: ReplicaId, to: u8) -> Command {
    let place = (node(to), disk(to));
    Command::MoveReplica { group, replica, place }
}

pub(crate) fn advance_move(group: GroupId, joining: ReplicaId, step: MoveStep, revision: LogIndex) -> Command {
    Command::AdvanceMove {
        group,
        joining,
        step,
        revision,
    }
}

pub(crate) fn create_snapshot(group: GroupId, name: &str) -> Command {
    Command::Snapshot(SnapshotCommand::Create {
        group,
        name: name.to_owned(),
        created_unix_s: 1,
    })
}

/// The report that a snapshot of a volume of 8 KiB was taken by the log entry at `index`.
pub(crate) fn snapshot_taken(group: GroupId, snapshot: SnapshotId, index: u64) -> Command {
    let made = Some((LogIndex(index), 8192));
    Command::Snapshot(SnapshotCommand::Report { group, snapshot, made })
}

pub(crate) fn snapshot_gone(group: GroupId, snapshot: SnapshotId) -> Command {
    let made = None;
    Command::Snapshot(SnapshotCommand::Report { group, snapshot, made })
}

pub(crate) fn delete_snapshot(group: GroupId, snapshot: SnapshotId) -> Command {
    Command::Snapshot(SnapshotCommand::Delete { group, snapshot })
}

/// Requests a snapshot, and reports it as taken.
pub(crate) fn add_snapshot(catalogue: &mut Catalogue, group: GroupId, name: &str) -> SnapshotId {
    let Ok(Outcome::Snapshot(id)) = run(catalogue, &create_snapshot(group, name)) else {
        panic!("no snapshot")
    };
    run(catalogue, &snapshot_taken(group, id, id.get())).unwrap();
    id
}

pub(crate) fn put_in_bin(
    group: GroupId,
    snapshot: Option<SnapshotId>,
    deleted_unix_s: u64,
    until_unix_s: u64,
) -> Command {
    Command::Undo(UndoCommand::Bin {
        item: Item { group, snapshot },
        binned: Binned {
            deleted_unix_s,
            until_unix_s,
        },
        with_snapshots: None,
    })
}

/// The command after it was encoded for the log and decoded again.
pub(crate) fn via_log(command: &Command) -> Command {
    codec::decode_command(&codec::encode_command(1, command)).unwrap().1
}

/// The catalogue after it was encoded and decoded again.
pub(crate) fn reloaded(catalogue: &Catalogue) -> Catalogue {
    codec::decode_catalogue(&codec::encode_catalogue(catalogue)).unwrap()
}

/// The message with which the catalogue refuses a command.
pub(crate) fn refusal(catalogue: &Catalogue, command: &Command) -> String {
    decide(catalogue, command).unwrap_err().to_string()
}

#[track_caller]
pub(crate) fn assert_refused(result: Result<impl Debug, impl Display>, words: &str) {
    let message = result.unwrap_err().to_string();
    assert!(message.contains(words), "'{words}' not in: {message}");
}
