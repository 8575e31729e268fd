//! The catalogue of a cluster: its nodes, disks, volumes and snapshots, and what each command does to them.
//!
//! Engines replicate it by the meta group's log. Each applies the same commands in the same order and must come to the same catalogue, and a
//! later version to the same as an earlier one. So nothing here knows more than the catalogue and the command: no clock, thread, socket or
//! file, no random number, and no table without an order.
//!
//! | module | what it has |
//! |---|---|
//! | `records`, `policy`, `member_changes`, `group` | a record for each thing there is, and how the replicas of a group become others |
//! | `catalogue` | all records together: the state |
//! | `command`, `change` | what is asked, and what comes of it |
//! | [`names`], [`limits`] | what things may be called, and how many there may be |
//! | [`codec`] | the bytes of records and commands |
//! | [`cut`] | the whole catalogue as entries of its log, so that older ones can go |
//! | [`commands`], `decide` | what each command does, and which one is asked for |
//! | [`vote`], [`observation`] | who is silent; what engines say of their disks and replicas |
//! | `layout`, [`placement`] | which disk is best for a replica; where those of a new volume go |
//! | `quorum` | whether a group keeps its majority without some nodes |
//! | [`planner`] | what the meta leader does by itself: repair, drains, balance |
//! | [`steps`], [`duties`] | what the leader of a group does for that, and each disk |
//!
//! The last five rows decide what is proposed, not what comes of it: they are handed the time, and may change from one version to the next.
#![forbid(unsafe_code)]

mod catalogue;
mod change;
pub mod codec;
mod command;
pub mod commands;
pub mod cut;
mod decide;
pub mod duties;
mod group;
mod layout;
pub mod limits;
mod member_changes;
pub mod mutation;
pub mod names;
pub mod observation;
pub mod placement;
pub mod planner;
mod policy;
mod quorum;
mod records;
#[cfg(any(test, feature = "samples"))]
pub mod samples;
pub mod steps;
pub mod vote;

pub use catalogue::Catalogue;
pub use change::{Change, Decision, Outcome, Refusal, carry_out};
pub use command::{Command, LimitChange, Made, MaintenanceCommand, PlannedEncryption, SnapshotCommand, Source};
pub use decide::decide;
pub use group::Group;
pub use member_changes::{MemberChanges, MoveStep, Replacement, ReplicaMove};
pub use policy::{Domain, Drain, DrainRequest, PolicyChange, VolumePolicy};
pub use records::{
    CloneOrigin, Cluster, DiskRecord, NodeRecord, ReplicaRecord, ServiceKind, SnapshotPhase, SnapshotRecord, Together,
    VolumePhase, VolumeRecord, WrappedKey,
};

#[cfg(test)]
mod tests;
