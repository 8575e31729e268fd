//! The catalogue's transition function: a pure function from a state and a command to changes or a rejection.
//!
//! This module only dispatches; [`crate::commands`] implements each command. The function is called twice: before a command is
//! proposed, so that a request that cannot succeed costs no log entry, and when the entry is applied, which gives the result that
//! counts. It is deterministic, because it reads only the catalogue and the command.
//!
//! Engines replay their stored logs, whichever release wrote them. So a command stays even if nothing proposes it any more, and neither
//! its verdict nor its changes may ever differ. New behaviour takes a new command or field.

use crate::catalogue::Catalogue;
use crate::change::{Decision, Outcome};
use crate::command::TenancyCommand;
use crate::command::{Command, MaintenanceCommand, PlacementCommand, SalvageCommand, SnapshotCommand};
use crate::commands::volumes::RequestedVolume;
use crate::commands::{
    bin, cancellation, clones, corrections, deletion, departures, differences, drains, encryption, group_snapshots,
    history, lost_disks, moves, nodes, policy, rebuilds, replacement, replicas, requests, salvage, settings, sharing,
    snapshots, terms, tiers, update, usage, volumes,
};
use crate::quota;
use crate::undo::{SnapshotKind, UndoCommand};

/// Decides on `command` in the state `catalogue`.
pub fn decide(catalogue: &Catalogue, command: &Command) -> Decision {
    let (outcome, mut changes) = dispatch(catalogue, command)?;
    quota::enforce(catalogue, command, &mut changes)?;
    Ok((outcome, changes))
}

fn dispatch(catalogue: &Catalogue, command: &Command) -> Decision {
    match command {
        Command::Tenancy(command) => decide_on_tenancy(catalogue, command),
        Command::Update(change) => update::decide(catalogue, change),
        Command::Exempt(command) => dispatch(catalogue, command),
        Command::Requested(id, command) => requests::identify(catalogue, *id, command, dispatch(catalogue, command)),
        Command::FoundCluster {
            id,
            name,
            nodes,
            members,
        } => nodes::found(catalogue, *id, name, nodes, members),
        Command::RegisterNode(node) => nodes::register(catalogue, node),
        Command::CreateVolume {
            name,
            size_bytes,
            places,
            limits,
            encryption,
            source,
        } => {
            let asked = RequestedVolume {
                name,
                size_bytes: *size_bytes,
                limits: *limits,
            };
            volumes::create(catalogue, asked, places, encryption.as_ref(), source.as_ref())
        }
        Command::ReportWhole { group, replica } => clones::report_whole(catalogue, *group, *replica),
        Command::RewrapVolume { group, replaces, key } => encryption::rewrap(catalogue, *group, replaces, key),
        Command::ReportReplica {
            group,
            replica,
            dropped,
        } => volumes::report(catalogue, *group, *replica, *dropped),
        Command::LimitVolume { group, change } => settings::limit(catalogue, *group, change),
        Command::ResizeVolume { group, size_bytes } => settings::resize(catalogue, *group, *size_bytes),
        Command::SetReplicas { group, coming, going } => replicas::set(catalogue, *group, coming, going),
        Command::DeleteVolume {
            group,
            snapshots,
            keep_snapshots,
        } => deletion::delete(catalogue, *group, *snapshots, *keep_snapshots),
        Command::Snapshot(command) => decide_on_snapshots(catalogue, command),
        Command::Maintenance(command) => decide_on_maintenance(catalogue, command),
        Command::Undo(command) => decide_on_undo(catalogue, command),
        Command::Share(group, change) => sharing::change(catalogue, *group, change),
        Command::Placement(command) => decide_on_placement(catalogue, command),
        Command::Salvage(SalvageCommand::Begin { group, survivor }) => salvage::begin(catalogue, *group, *survivor),
        Command::Salvage(SalvageCommand::Complete {
            group,
            revision,
            snapshots,
        }) => salvage::complete(catalogue, *group, *revision, snapshots),
        Command::Salvage(SalvageCommand::Correct(remains)) => {
            Ok((Outcome::Done, corrections::by_replica(catalogue, remains)))
        }
        Command::SetAside(report) => differences::set_aside(catalogue, report),
        Command::ReplaceDisk { old, new } => replacement::replace(catalogue, *old, *new),
        Command::GiveUpDisk(disk) => lost_disks::declare_lost(catalogue, *disk),
        Command::KeepDisk(disk) => lost_disks::keep(catalogue, *disk),
        Command::MoveReplica { group, replica, place } => moves::relocate(catalogue, *group, *replica, *place),
        Command::AdvanceMove {
            group,
            joining,
            step,
            revision,
        } => replacement::advance(catalogue, *group, *joining, *step, *revision),
    }
}

fn decide_on_snapshots(catalogue: &Catalogue, command: &SnapshotCommand) -> Decision {
    match command {
        SnapshotCommand::Create {
            group,
            name,
            created_unix_s,
        } => snapshots::create(catalogue, *group, name, *created_unix_s, SnapshotKind::Plain),
        SnapshotCommand::Report { group, snapshot, made } => snapshots::report(catalogue, *group, *snapshot, *made),
        SnapshotCommand::Lose { group, snapshot } => Ok((Outcome::Done, salvage::lose(catalogue, *group, *snapshot))),
        SnapshotCommand::Delete { group, snapshot } => snapshots::delete(catalogue, *group, *snapshot),
        SnapshotCommand::CreateTogether {
            groups,
            name,
            created_unix_s,
            token,
        } => group_snapshots::create(catalogue, groups, name, *created_unix_s, *token),
        SnapshotCommand::CompleteTogether { token, made } => group_snapshots::complete(catalogue, *token, made),
        SnapshotCommand::AbortTogether { token, groups } => group_snapshots::abort(catalogue, groups, *token),
    }
}

fn decide_on_maintenance(catalogue: &Catalogue, command: &MaintenanceCommand) -> Decision {
    match command {
        MaintenanceCommand::CancelMove { group, joining } => moves::cancel(catalogue, *group, *joining),
        MaintenanceCommand::SetDrain { node, holder, request } => drains::set(catalogue, *node, holder, *request),
        MaintenanceCommand::GrantPermit { node, beside } => drains::grant(catalogue, *node, beside),
        MaintenanceCommand::LocateNode { node, domain } => nodes::locate(catalogue, *node, domain),
        MaintenanceCommand::SetPolicy { group, change } => policy::set(catalogue, *group, change),
        MaintenanceCommand::EndPoolMove { group, pool } => policy::end_pool_move(catalogue, *group, pool),
        MaintenanceCommand::SetRebuilds { bytes_per_s, is_paused } => {
            rebuilds::set(catalogue, *bytes_per_s, *is_paused)
        }
        MaintenanceCommand::SetMetaMembers { coming, going } => replicas::set_meta(catalogue, coming, going),
    }
}

fn decide_on_placement(catalogue: &Catalogue, command: &PlacementCommand) -> Decision {
    match command {
        PlacementCommand::Record {
            group,
            pool,
            replicas,
            restore_bytes,
        } => policy::record(catalogue, *group, pool, *replicas, *restore_bytes),
        PlacementCommand::SetCount {
            group,
            from,
            to,
            coming,
            going,
        } => replicas::set_count(catalogue, *group, (*from, *to), coming, going),
        PlacementCommand::OptionalMove { group, replica, place } => {
            moves::relocate_optionally(catalogue, *group, *replica, *place)
        }
        PlacementCommand::Rebuild { group, replica, place } => moves::rebuild(catalogue, *group, *replica, *place),
        PlacementCommand::Regrow { group, coming } => replicas::regrow(catalogue, *group, coming),
        PlacementCommand::CancelMoves { group, joining } => cancellation::of_moves(catalogue, *group, *joining),
        PlacementCommand::CancelPoolMove(group) => cancellation::of_pool_move(catalogue, *group),
        PlacementCommand::CancelReplacement { disk, stays_lost } => {
            cancellation::of_replacement(catalogue, *disk, *stays_lost)
        }
        PlacementCommand::SetFate { node, fate } => departures::set_fate(catalogue, *node, *fate),
        PlacementCommand::EmptyDisk(disk) => departures::empty_disk(catalogue, *disk),
        PlacementCommand::CancelEmptying(disk) => departures::cancel_emptying(catalogue, *disk),
        PlacementCommand::RemoveDisk(disk) => departures::remove_disk(catalogue, *disk),
    }
}

fn decide_on_undo(catalogue: &Catalogue, command: &UndoCommand) -> Decision {
    match command {
        UndoCommand::Bin {
            item,
            binned,
            with_snapshots,
        } => match item.snapshot {
            None => bin::put_volume(catalogue, item.group, *binned, *with_snapshots),
            Some(id) => bin::put_snapshot(catalogue, item.group, id, *binned),
        },
        UndoCommand::Undelete(item, name) => match item.snapshot {
            None => bin::undelete_volume(catalogue, item.group, name),
            Some(id) => bin::undelete_snapshot(catalogue, item.group, id, name),
        },
        UndoCommand::Purge(item, deleted_unix_s) => bin::purge(catalogue, *item, *deleted_unix_s),
        UndoCommand::Shed(group, replica) => bin::shed(catalogue, *group, *replica),
        UndoCommand::Protect(group, change) => history::protect(catalogue, *group, change),
        UndoCommand::Keep(group, point) => history::keep(catalogue, *group, *point),
        UndoCommand::Frozen(group, id) => Ok((Outcome::Done, snapshots::mark_frozen(catalogue, *group, *id))),
        UndoCommand::Cancel(group, undo) => Ok((Outcome::Done, history::cancel(catalogue, *group, *undo))),
        UndoCommand::Revert {
            group,
            target,
            name,
            unix_s,
            reverted_epoch,
        } => history::revert(catalogue, *group, *target, name, *unix_s, *reverted_epoch),
        UndoCommand::Disown(group, id) => history::disown(catalogue, *group, *id),
        UndoCommand::SetKept(group, id, is_kept) => history::set_kept(catalogue, *group, *id, *is_kept),
    }
}

fn decide_on_tenancy(catalogue: &Catalogue, command: &TenancyCommand) -> Decision {
    match command {
        TenancyCommand::Create(create, policy) => terms::create(dispatch(catalogue, create), policy),
        TenancyCommand::SetTerms(group, from, to) => terms::set(catalogue, *group, from, to),
        TenancyCommand::SetQuota(tenant, quota) => terms::set_quota(catalogue, tenant, quota.as_ref()),
        TenancyCommand::Sample(sample) => usage::sample(catalogue, sample),
        TenancyCommand::ReportBackups(report) => Ok((Outcome::Done, usage::report_backups(catalogue, report))),
        TenancyCommand::SetCold(group, is_cold) => tiers::set_cold(catalogue, *group, *is_cold),
        TenancyCommand::BeginSleep(group, attempt) => tiers::begin_sleep(catalogue, *group, *attempt),
        TenancyCommand::Sleep(group, sleep) => tiers::sleep(catalogue, *group, sleep),
        TenancyCommand::Wake(group) => tiers::wake(catalogue, *group),
    }
}
