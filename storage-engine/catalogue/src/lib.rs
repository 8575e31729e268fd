//! The catalogue: a cluster's metadata (nodes, disks, volumes and snapshots) as a replicated state machine.
//!
//! Engines replicate it through the meta group's Raft log. Every engine applies the same commands in the same order and must reach the
//! same state, whichever version it runs. Applying a command therefore depends only on the catalogue and the command: it uses no clock,
//! thread, socket, file, random number or unordered collection.
//!
//! | module | contents |
//! |---|---|
//! | `records`, `policy`, `sharing`, `undo`, `holders`, `member_changes`, `former`, `group` | the record types, and the planned membership changes of a Raft group |
//! | `accounts`, [`quota`], [`tiering`] | what tenants may use and have used; when a volume may sleep |
//! | `catalogue` | the state: all records |
//! | `command`, `change` | commands and their results |
//! | [`names`], [`limits`] | valid names, and limits on counts and sizes |
//! | [`codec`] | the encoding of records and commands |
//! | `pages`, `table`, `indices`, [`journal`] | copies that share their pages; lookups without walks; which records changed when |
//! | [`compaction`] | log compaction: the whole catalogue stored as entries of its own log |
//! | [`commands`], `decide` | the implementation of each command, and the dispatch to it |
//! | [`vote`], [`observation`] | failure detection; what engines report about their disks and replicas |
//! | `layout`, [`placement`] | the ranking of disks for a replica; the placement of a new volume |
//! | `quorum` | whether a group keeps its quorum without a given set of nodes |
//! | [`salvage`], `remains`, [`generation`], `divergence` | how a volume or the meta group goes on after losing its quorum for good |
//! | [`planner`], [`bin`] | what the meta leader does automatically: rebuilds, drains, rebalancing, purging |
//! | [`steps`], [`duties`], [`donors`] | how a group's leader and each disk carry out the plan; when a former replica is dropped |
//!
//! The last six rows decide which commands are proposed, not what a command does. They may be given the time as an argument, and their
//! behaviour may change between versions. The exceptions are `remains`, `generation` and `divergence`, which commands use.
#![forbid(unsafe_code)]

mod accounts;
pub mod bin;
mod catalogue;
mod change;
pub mod codec;
mod command;
pub mod commands;
pub mod compaction;
mod decide;
mod divergence;
pub mod donors;
pub mod duties;
mod former;
pub mod generation;
mod group;
mod holders;
mod indices;
pub mod journal;
mod layout;
pub mod limits;
mod member_changes;
pub mod mutation;
pub mod names;
pub mod observation;
mod pages;
pub mod placement;
pub mod planner;
mod policy;
mod quorum;
pub mod quota;
mod rebuilds;
mod records;
pub mod redundancy;
mod remains;
pub mod salvage;
#[cfg(any(test, feature = "samples"))]
pub mod samples;
pub mod shape;
mod sharing;
pub mod steps;
mod table;
pub mod tiering;
mod undo;
pub mod vote;
mod wire;
pub mod withdrawal;

pub use accounts::{Account, Accounts};
pub use catalogue::Catalogue;
pub use change::{Change, Decision, Outcome, Refusal, all_records, carry_out};
pub use command::{
    Command, DifferenceReport, LimitChange, Made, MaintenanceCommand, PlacementCommand, PlannedEncryption,
    SalvageCommand, Sleep, SnapshotCommand, Source, TenancyCommand, Update,
};
pub use commands::policy::LABELS_MAX;
pub use decide::decide;
pub use former::{Fate, FormerNode};
pub use group::Group;
pub use indices::{DiskLoad, SnapshotKey, VolumeKey};
pub use member_changes::{MemberChanges, MoveStep, Replacement, ReplicaMove};
pub use pages::Pages;
pub use policy::{Domain, Drain, DrainRequest, PolicyChange, VolumePolicy};
pub use rebuilds::{RebuildProgress, RebuildSettings};
pub use records::{
    CloneOrigin, Cluster, DiskRecord, NodeRecord, ReplicaRecord, ServiceKind, SnapshotPhase, SnapshotRecord, Together,
    VolumePhase, VolumeRecord, WrappedKey,
};
pub use remains::Remains;
pub use sharing::{Sharer, Sharing, SharingChange};
pub use table::{Record, Table};
pub use undo::{Binned, Item, Protection, SnapshotKind, UndoCommand};
pub use wire::{
    BackupReport, BackupSpace, Backups, Counter, ExplicitLimits, FenceStage, Gap, Meter, Meters, Month, MountFence,
    PoolNames, Quota, Reading, RevertRecord, RevertStage, RevisionChange, Rewrite, Sample, Terms, Tier, UsageRow,
};

#[cfg(test)]
mod tests;
