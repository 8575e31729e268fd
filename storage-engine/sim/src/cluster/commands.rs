//! Constructors of the commands that many simulations and tests send.

use bytes::Bytes;
use cairn_api::history::Point;
use cairn_api::ids::{GroupId, LogIndex, SnapshotId};
use cairn_core::event::{Command, GroupSpec, HistoryStep, MemberChange};

pub const fn create_snapshot(group: GroupId, snapshot: SnapshotId) -> Command {
    Command::CreateSnapshot { group, snapshot }
}

pub const fn delete_snapshot(group: GroupId, snapshot: SnapshotId) -> Command {
    Command::DeleteSnapshot { group, snapshot }
}

pub const fn change_members(group: GroupId, change: MemberChange) -> Command {
    Command::ChangeMembers { group, change }
}

pub fn detach(spec: &GroupSpec, force: bool) -> Command {
    let spec: GroupSpec = spec.clone();
    Command::Detach { spec, force }
}

/// Proposes a command to the meta group.
pub fn propose(data: impl Into<Bytes>) -> Command {
    let (group, data): (GroupId, Bytes) = (GroupId::META, data.into());
    Command::Propose { group, data }
}

/// Has a replica of the meta group deliver the commands after `applied`.
pub const fn start_apply(applied: LogIndex) -> Command {
    let group: GroupId = GroupId::META;
    Command::StartApply { group, applied }
}

/// The step that takes the recovery point of a time.
pub const fn take_point(unix_s: u64) -> HistoryStep {
    HistoryStep::TakePoint {
        point: Point { unix_s, tag: 0 },
        rollouts: Vec::new(),
    }
}
