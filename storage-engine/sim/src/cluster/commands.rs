//! Constructors of the commands that many simulations and tests send.

use bytes::Bytes;
use cairn_api::history::Point;
use cairn_api::ids::{GroupId, LogIndex, ReplicaId, SnapshotId};
use cairn_core::event::{
    AttachmentChange, Command, GroupSpec, HistoryStep, Member, MemberChange, Salvage, ScrubRequest,
};

pub const fn create_snapshot(group: GroupId, snapshot: SnapshotId) -> Command {
    Command::CreateSnapshot { group, snapshot }
}

pub const fn delete_snapshot(group: GroupId, snapshot: SnapshotId) -> Command {
    Command::DeleteSnapshot { group, snapshot }
}

pub const fn change_members(group: GroupId, change: MemberChange) -> Command {
    Command::ChangeMembers { group, change }
}

/// The first salvage of a group, whose replica numbers were given out up to `replica_last`.
pub const fn salvage(group: GroupId, survivor: Member, replica_last: ReplicaId) -> Command {
    let salvage: Salvage = Salvage {
        survivor,
        replica_last,
        generation: 1,
    };
    change_members(group, MemberChange::Salvage(salvage))
}

pub fn attach(spec: &GroupSpec, change: AttachmentChange) -> Command {
    let spec: GroupSpec = spec.clone();
    Command::Attach { spec, change }
}

/// Begins a scrub at this rate.
pub const fn scrub(bytes_per_s: Option<u64>) -> Command {
    Command::Scrub(ScrubRequest::Begin { bytes_per_s })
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
