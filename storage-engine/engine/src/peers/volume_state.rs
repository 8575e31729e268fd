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

use super::lookup;
use super::survey::{self, Survey};
use crate::state::Engine;

/// Whether a volume is in a copy, or is being released from one.
fn is_copied(catalogue: &Catalogue, volume: &VolumeRecord) -> bool {
    COPY.is_set(&volume.policy.labels) || catalogue.last_round(volume.group).is_some()
}

/// The content of a volume whose last rewrite has not ended with a round, or that waits for its first, provided that it is still fenced.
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

/// The state, for which the volume's leader has to answer.
pub(crate) async fn current(
    engine: &Arc<Engine>,
    catalogue: &Catalogue,
    volume: &VolumeRecord,
) -> Result<State, Status> {
    let seen: Survey = survey::survey(engine, catalogue, Some(volume)).await;
    leader(volume, &seen).map(|_| of(catalogue, volume, &seen))
}

/// The state by the catalogue, and by the volume's leader if it is in the survey.
pub(crate) fn of(catalogue: &Catalogue, volume: &VolumeRecord, seen: &Survey) -> State {
    let mut state: State = State::from(&survey::describe(catalogue, volume, seen));
    if volume.hidden && !volume.deleting {
        state.life = Life::Retained;
    }
    if state.access == Access::Fenced {
        state.content = rewriting(catalogue, volume).unwrap_or(state.content);
    }
    state
}

/// The volume of this name, if it admits the operation.
pub(crate) async fn admit<'a>(
    engine: &Arc<Engine>,
    catalogue: &'a Catalogue,
    name: &str,
    operation: Operation,
) -> Result<&'a VolumeRecord, Status> {
    let volume: &VolumeRecord = lookup::volume(catalogue, name)?;
    check(engine, catalogue, volume, operation).await.map(|()| volume)
}

/// The same for a volume that may be deleted. Its leader is asked only where that can change the result.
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
        // The volume's log refuses an attachment under a fence or a revert.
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

/// Refuses `more` snapshots if they would take the places that are reserved for a copy.
pub(crate) fn check_reserve(catalogue: &Catalogue, volume: &VolumeRecord, more: usize) -> Result<(), Status> {
    const _: () = assert!(copies::SNAPSHOTS_MAX + 10 <= cairn_core::SNAPSHOTS_MAX);
    if !is_copied(catalogue, volume) {
        return Ok(());
    }
    // Those in the bin yield their places.
    let staying = catalogue.snapshots_of(volume.group).filter(|own| own.binned.is_none());
    let names = staying.map(|own| own.name.as_str());
    copies::check_snapshots(&volume.name, names, more).map_err(Status::failed_precondition)
}

/// On the meta leader: admits snapshots of this name. No round begins until the guard is dropped, so they are committed before that.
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
