//! Finds the state of a volume, and admits requests by it ([`cairn_api::state`]).
//!
//! This happens before a command is proposed, since the verdict on a command in the log must be the same in every release.

use std::sync::Arc;

use cairn_api::control as api;
use cairn_api::notes::COPY;
use cairn_api::reserved::Owner;
use cairn_api::state::{Access, Content, Life, Operation, State};
use cairn_catalogue::{Catalogue, Rewrite, SnapshotPhase, VolumeRecord};
use cairn_client::copies;
use tokio::sync::MutexGuard;
use tonic::Status;

use super::survey::{self, Survey};
use super::{lookup, volume_status};
use crate::state::Engine;

/// Whether a volume is replicated to another cluster, or is being released from such a copy.
fn is_copied(catalogue: &Catalogue, volume: &VolumeRecord) -> bool {
    COPY.is_set(&volume.policy.labels) || catalogue.last_round(volume.group).is_some()
}

/// The state of a standby's content while a sync round is incomplete, or before its first. It applies only while the
/// volume is fenced.
fn rewriting(catalogue: &Catalogue, volume: &VolumeRecord) -> Option<Content> {
    let rewrite: Option<&Rewrite> = volume.policy.protection.rewrite.as_ref();
    match catalogue.last_round(volume.group) {
        Some(round) => (round.id.get() < rewrite?.next_snapshot).then_some(Content::ApplyingRound),
        None if rewrite.is_none() && copies::holds_own_writes(&volume.policy.labels) => None,
        None => is_copied(catalogue, volume).then_some(Content::WithoutRound),
    }
}

/// What the volume's leader has reported in a survey.
pub(crate) fn leader<'a>(volume: &VolumeRecord, seen: &'a Survey) -> Result<&'a api::ReplicaStatus, Status> {
    survey::leader_of(volume, seen)
        .map(|(_, status)| status)
        .ok_or_else(|| Status::unavailable(format!("volume '{}' has no leader now", volume.name)))
}

/// The volume's state, with live data. Fails if the volume has no leader.
pub(crate) async fn current(
    engine: &Arc<Engine>,
    catalogue: &Catalogue,
    volume: &VolumeRecord,
) -> Result<State, Status> {
    let seen: Survey = survey::survey(engine, catalogue, Some(volume)).await;
    leader(volume, &seen).map(|_| of(catalogue, volume, &seen))
}

/// The volume's state, from the catalogue and from its leader if the survey has found one.
pub(crate) fn of(catalogue: &Catalogue, volume: &VolumeRecord, seen: &Survey) -> State {
    let mut state: State = State::from(&volume_status::describe(catalogue, volume, seen));
    if volume.hidden && !volume.deleting {
        state.life = Life::Retained;
    }
    if state.access == Access::Fenced {
        state.content = rewriting(catalogue, volume).unwrap_or(state.content);
    }
    state
}

/// Finds a volume by name, and refuses the operation unless the volume's state allows it.
pub(crate) async fn admit<'a>(
    engine: &Arc<Engine>,
    catalogue: &'a Catalogue,
    name: &str,
    operation: Operation,
) -> Result<&'a VolumeRecord, Status> {
    let volume: &VolumeRecord = lookup::volume(catalogue, name)?;
    check(engine, catalogue, volume, operation).await.map(|()| volume)
}

/// Refuses the operation unless the volume's state allows it. The leader is asked only if that can change the result.
pub(crate) async fn check(
    engine: &Arc<Engine>,
    catalogue: &Catalogue,
    volume: &VolumeRecord,
    operation: Operation,
) -> Result<(), Status> {
    use Operation::{
        Attach, Change, Clone, Delete, Demote, DiskExport, Export, JoinCopy, Promote, Release, Repair, Revert, Rewrap,
        Round, Salvage, Share, Sleep, Snapshot, Undelete,
    };
    let state: State = match operation {
        Snapshot | Clone if rewriting(catalogue, volume).is_some() => current(engine, catalogue, volume).await?,
        // These need no survey: the volume's log itself refuses an attachment during a fence or a revert.
        Attach | Share | Snapshot | Clone | Change | Round | Undelete | Rewrap | Repair | Salvage | Release => {
            of(catalogue, volume, &Survey::default())
        }
        Export | Revert | Sleep | JoinCopy | Delete | DiskExport | Demote | Promote => of(
            catalogue,
            volume,
            &survey::survey(engine, catalogue, Some(volume)).await,
        ),
    };
    state.admit(operation, &volume.name)?;
    if matches!(operation, Snapshot | Clone) {
        check_reserve(catalogue, volume, 1)?;
    }
    Ok(())
}

/// Refuses `more` snapshots if they would take the slots that are reserved for asynchronous replication.
pub(crate) fn check_reserve(catalogue: &Catalogue, volume: &VolumeRecord, more: usize) -> Result<(), Status> {
    const _: () = assert!(copies::SNAPSHOTS_MAX + 10 <= cairn_core::SNAPSHOTS_MAX);
    if !is_copied(catalogue, volume) {
        return Ok(());
    }
    // Snapshots in the bin do not count, since they are purged when their slots are needed.
    let staying = catalogue.snapshots_of(volume.group).filter(|own| own.binned.is_none());
    let names = staying.map(|own| own.name.as_str());
    copies::check_snapshots(&volume.name, names, more).map_err(Status::failed_precondition)
}

/// On the meta leader: checks that these volumes allow a snapshot with this name. No sync round begins until the guard
/// is dropped, so the snapshots are committed first.
pub(crate) async fn admit_snapshots<'a>(
    engine: &'a Arc<Engine>,
    volumes: &[String],
    name: &str,
) -> Result<(Vec<VolumeRecord>, Option<MutexGuard<'a, ()>>), Status> {
    let catalogue: Arc<Catalogue> = engine.meta.barrier().await?;
    let operation: Operation = match Owner::of(name) {
        Owner::User | Owner::Backup => Operation::Snapshot,
        Owner::Round | Owner::PartialRound | Owner::Diverged => Operation::Round,
    };
    let mut admitted: Vec<VolumeRecord> = Vec::new();
    for volume in volumes {
        let found: &VolumeRecord = lookup::volume(&catalogue, volume)?;
        if catalogue
            .snapshot_by_name(found.group, name)
            .is_none_or(|own| own.phase == SnapshotPhase::Deleting)
        {
            admit(engine, &catalogue, volume, operation).await?;
        }
        admitted.push(found.clone());
    }
    if operation == Operation::Round || !admitted.iter().any(|volume| is_copied(&catalogue, volume)) {
        return Ok((admitted, None));
    }
    let turn: MutexGuard<'a, ()> = engine.planning.lock_admission().await;
    let now: Arc<Catalogue> = engine.meta.view();
    for volume in &admitted {
        if lookup::volume(&now, &volume.name)?.policy.protection.rewrite != volume.policy.protection.rewrite {
            return Err(Status::unavailable(format!(
                "a round of volume '{}' has just begun",
                volume.name
            )));
        }
    }
    Ok((admitted, Some(turn)))
}

#[cfg(test)]
mod tests {
    use cairn_api::ids::GroupId;
    use cairn_catalogue::samples::{add_volume, run, sample};
    use cairn_catalogue::{Command, SnapshotCommand};

    use super::*;

    #[test]
    fn only_a_member_of_a_copy_has_snapshots_reserved() {
        let mut catalogue: Catalogue = sample(3);
        let group: GroupId = add_volume(&mut catalogue, "v", 8192, &[1]);
        for number in 1..copies::SNAPSHOTS_MAX {
            let create: SnapshotCommand = SnapshotCommand::Create {
                group,
                name: format!("s{number}"),
                created_unix_s: 0,
            };
            run(&mut catalogue, &Command::Snapshot(create)).unwrap();
        }
        let mut volume: VolumeRecord = catalogue.volumes.get(&group).unwrap().clone();
        assert!(check_reserve(&catalogue, &volume, 2).is_ok());
        volume.policy.labels.extend([COPY.set("shop@1")]);
        assert!(check_reserve(&catalogue, &volume, 1).is_ok());
        assert!(check_reserve(&catalogue, &volume, 2).is_err());
    }
}
