//! The recycle bin: retention times, listing and undeleting, and a volume's protection settings.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use cairn_api::control as api;
use cairn_api::holder::HolderKind;
use cairn_api::ids::{GroupId, SnapshotId};
use cairn_api::limits::BIN_S_DEFAULT;
use cairn_api::notes::{self, COPY, COPY_LEASE};
use cairn_api::reason::Reason;
use cairn_api::state::Operation;
use cairn_catalogue::limits::check_new_name;
use cairn_catalogue::{Binned, Catalogue, Command, Item, Protection, UndoCommand, VolumeKey, VolumeRecord, decide};
use cairn_core::event::AttachmentChange;
use tonic::Status;

use super::admission::Trial;
use super::{attach, overcommit, sharing, update, volumes};
use crate::clock::now_unix_s;
use crate::peers::convert::recode;
use crate::peers::purge::{entry, item};
use crate::peers::survey::{self, Survey};
use crate::peers::{route, standing, volume_state};
use crate::state::Engine;

/// The period that a deleted item stays in the bin, or `None` if the bin cannot take it. An unfinished creation could
/// not be completed there. A restore can: it keeps the pin on its backup, and a worker resumes it after an undeletion.
fn stay_for(catalogue: &Catalogue, volume: &VolumeRecord, is_snapshot: bool, seconds: u64) -> Option<Binned> {
    let now: u64 = now_unix_s();
    // The catalogue undeletes a snapshot with its volume if their times are equal, so separate deletions must differ.
    let others = catalogue
        .bin_of(volume.group)
        .filter(|(_, item)| item.snapshot.is_some() != is_snapshot);
    let taken: BTreeSet<Binned> = others.map(|(binned, _)| binned).collect();
    (now + seconds..)
        .map(|until_unix_s| Binned {
            deleted_unix_s: now,
            until_unix_s,
        })
        .find(|binned| !taken.contains(binned))
        .filter(|_| seconds > 0 && !volume.deleting && volume.has_majority())
}

/// How long the deleted volume and its snapshots stay in the bin. With 0, deletions are permanent.
pub(super) fn retention_s(engine: &Engine, volume: &VolumeRecord) -> u64 {
    volume.policy.protection.bin_s.unwrap_or(engine.config.bin_retention_s)
}

/// The period in the bin of the volume, or of one of its snapshots, if deleted now; `None` if it bypasses the bin.
pub(super) fn stay(engine: &Engine, catalogue: &Catalogue, volume: &VolumeRecord, is_snapshot: bool) -> Option<Binned> {
    stay_for(catalogue, volume, is_snapshot, retention_s(engine, volume))
}

/// Refuses a deletion that the bin cannot take.
pub(super) fn irreversible(why: &str) -> Status {
    Reason::NeedsForce.refusal(format!(
        "{why}, so the deletion could not be undone: add --now to delete it permanently"
    ))
}

/// The bytes that these volumes count towards the overcommit limit of each pool.
fn provisioned<'a>(catalogue: &Catalogue, volumes: impl Iterator<Item = &'a VolumeRecord>) -> BTreeMap<String, u64> {
    let mut pools: BTreeMap<String, u64> = BTreeMap::new();
    for volume in volumes {
        *pools.entry(catalogue.pool_of(volume).to_owned()).or_default() +=
            volume.size_bytes * volume.replicas_wanted() as u64;
    }
    pools
}

/// The period in the bin of a volume that must not be deleted permanently, even if its retention is 0.
pub(super) async fn required_stay(engine: &Engine, volume: &VolumeRecord) -> Result<Binned, Status> {
    let catalogue: Arc<Catalogue> = engine.meta.barrier().await?;
    let choices: [u64; 3] = [
        volume.policy.protection.bin_s.unwrap_or(0),
        engine.config.bin_retention_s,
        BIN_S_DEFAULT,
    ];
    choices
        .into_iter()
        .find_map(|seconds| stay_for(&catalogue, volume, false, seconds))
        .ok_or_else(|| Status::failed_precondition("it cannot go to the bin while it is being created or deleted"))
}

pub(super) async fn list(engine: &Arc<Engine>, tenant: &str) -> Result<api::BinEntries, Status> {
    route::require_cluster(engine)?;
    let catalogue: Arc<Catalogue> = route::current_catalogue_or_no_quorum(engine).await?;
    let mut entries: Vec<api::BinEntry> = catalogue
        .bin()
        .into_iter()
        .filter_map(|own| entry(&catalogue, own))
        .collect();
    if !tenant.is_empty() {
        entries.retain(|own| own.tenant == tenant);
        let volume_of = |own: &api::BinEntry| {
            catalogue
                .volumes
                .get(&GroupId(own.volume_id))
                .filter(|_| own.snapshot_id == 0)
        };
        let volumes: Vec<&VolumeRecord> = entries.iter().filter_map(volume_of).collect();
        let seen: Survey = survey::survey_snapshots_of(engine, &catalogue, &volumes).await;
        for own in &mut entries {
            let replicas = volume_of(own).into_iter().flat_map(|volume| &volume.replicas);
            own.allocated_bytes = replicas
                .filter_map(|replica| Some(seen.replicas.get(&replica.id)?.allocated_bytes))
                .max();
        }
    }
    Ok(api::BinEntries { entries })
}

/// Serves `UndeleteVolumes` on the meta leader. A retry after a partial failure skips the volumes that are back
/// already.
pub(super) async fn undelete_all(
    engine: &Arc<Engine>,
    request: api::UndeleteVolumesRequest,
) -> Result<api::UndeleteReply, Status> {
    let catalogue: Arc<Catalogue> = engine.meta.barrier().await?;
    let sum = |ids: &[u64], is_hidden: bool| {
        let volumes = ids.iter().filter_map(|id| catalogue.volumes.get(&GroupId(*id)));
        provisioned(&catalogue, volumes.filter(|volume| volume.hidden == is_hidden))
    };
    let replaced: BTreeMap<String, u64> = sum(&request.replaced_ids, false);
    for (pool, bytes) in sum(&request.volume_ids, true) {
        let more: u64 = bytes.saturating_sub(replaced.get(&pool).copied().unwrap_or(0));
        drop(overcommit::admit(engine, |_| Some((pool, more))).await?);
    }
    let mut volumes: Vec<api::UndeleteRequest> = Vec::new();
    let mut trial = Trial::new(&catalogue);
    for id in request.replaced_ids {
        let binned = Binned {
            deleted_unix_s: 0,
            until_unix_s: 0,
        };
        trial.run(&Command::Undo(UndoCommand::Bin {
            item: item(id, 0),
            binned,
            with_snapshots: Some(false),
        }))?;
    }
    for volume_id in request.volume_ids {
        let name: String = catalogue
            .volumes
            .get(&GroupId(volume_id))
            .map(|own| own.name.clone())
            .unwrap_or_default();
        trial.run(&Command::Undo(UndoCommand::Undelete(item(volume_id, 0), name.clone())))?;
        volumes.push(api::UndeleteRequest {
            volume_id,
            snapshot_id: 0,
            name,
        });
    }
    if !request.dry_run {
        for volume in volumes {
            undelete(engine, volume, api::Actor::Cairn).await?;
        }
    }
    Ok(api::UndeleteReply {})
}

pub(super) async fn undelete(
    engine: &Arc<Engine>,
    request: api::UndeleteRequest,
    actor: api::Actor,
) -> Result<api::UndeleteReply, Status> {
    let catalogue: Arc<Catalogue> = engine.meta.barrier().await?;
    let found: Option<&VolumeRecord> = catalogue.volumes.get(&GroupId(request.volume_id));
    if let Some(volume) = found {
        // A volume that was purged is reported as not found.
        let admitted: Result<(), Status> = volume_state::check(engine, &catalogue, volume, Operation::Undelete).await;
        admitted.map_err(|status| Status::not_found(status.message()))?;
    }
    let former: Option<&String> = match request.snapshot_id {
        0 => found.map(|volume| &volume.name),
        id => catalogue
            .snapshots
            .get(&(GroupId(request.volume_id), SnapshotId(id)))
            .map(|own| &own.name),
    };
    if former.is_some_and(|name| *name != request.name) {
        check_new_name("name", &request.name).map_err(route::refuse)?;
    }
    // The deletion has ended an export or a shared attachment only in the catalogue. Without a quorum, the next attachment does this.
    if let Some(volume) = found.filter(|own| own.binned.is_some())
        && let Err(status) = sharing::require_unshared(engine, volume).await
    {
        tracing::info!(volume = volume.name, %status, "a volume may be undeleted with its former attachment");
    }
    let item: Item = item(request.volume_id, request.snapshot_id);
    if let Some(volume) = found.filter(|_| item.snapshot.is_some()) {
        let is_binned: bool = catalogue.bin_of(item.group).any(|(_, own)| own == item);
        volume_state::check_reserve(&catalogue, volume, usize::from(is_binned))?;
    }
    // Volumes that are undeleted together have already passed the overcommit limit together.
    let returning = found.filter(|own| own.binned.is_some() && item.snapshot.is_none() && actor != api::Actor::Cairn);
    let _admitted = overcommit::admit(engine, |view| provisioned(view, returning.into_iter()).pop_first()).await?;
    let mut command = Command::Undo(UndoCommand::Undelete(item, request.name.clone()));
    if actor == api::Actor::Cairn {
        command = Command::Exempt(command.into());
    }
    if let Some(volume) = found.filter(|own| own.binned.is_some() && item.snapshot.is_none())
        && let Some(copy) = COPY.text(&volume.policy.labels)
    {
        decide(&catalogue, &command).map_err(route::refuse)?;
        if volume.name != request.name {
            // A copy knows its members by name, and would take a renamed one for another member.
            update::label(engine, volume.group, notes::leaving(copy)).await?;
        } else if let Some(lease) = COPY_LEASE.text(&volume.policy.labels) {
            return undelete_leased(engine, &catalogue, volume, &command, lease).await;
        }
    }
    engine.meta.execute(&command).await?;
    engine.signals.wake();
    // Snapshots that were kept follow their volume to its new name.
    standing::record_change(engine, &catalogue, item.group).await;
    Ok(api::UndeleteReply {})
}

/// Undeletes a copy's primary that had a lease. The command drops the lease, although the other cluster may have been
/// promoted. So the volume is first fenced, unless it has no quorum, and gets its lease back afterwards. If this
/// cluster is still the primary, its worker renews the lease and lifts the fence.
async fn undelete_leased(
    engine: &Arc<Engine>,
    catalogue: &Catalogue,
    volume: &VolumeRecord,
    command: &Command,
    lease: &str,
) -> Result<api::UndeleteReply, Status> {
    if volume_state::current(engine, catalogue, volume).await.is_ok() {
        attach::hand(engine, volume, AttachmentChange::take(HolderKind::ExpiredLease, true)).await?;
    }
    engine.meta.execute(command).await?;
    engine.signals.wake();
    update::label(
        engine,
        volume.group,
        [(COPY_LEASE.key().to_owned(), lease.to_owned())].into(),
    )
    .await?;
    Ok(api::UndeleteReply {})
}

pub(super) async fn leave_copy(engine: &Engine, request: api::LeaveCopyRequest) -> Result<api::LeaveCopyReply, Status> {
    let catalogue: Arc<Catalogue> = engine.meta.barrier().await?;
    let named = catalogue.volumes.with(VolumeKey::Named(request.name.as_str().into()));
    let is_member =
        |own: &&VolumeRecord| own.binned.is_some() && COPY.text(&own.policy.labels) == Some(request.copy.as_str());
    for volume in Vec::from_iter(named.filter(is_member)) {
        update::label(engine, volume.group, notes::leaving(&request.copy)).await?;
    }
    Ok(api::LeaveCopyReply {})
}

pub(super) async fn protect(engine: &Arc<Engine>, request: api::ProtectVolumeRequest) -> Result<api::Volume, Status> {
    let catalogue: Arc<Catalogue> = engine.meta.barrier().await?;
    let group: GroupId = volume_state::admit(engine, &catalogue, &request.name, Operation::Change)
        .await?
        .group;
    let change = Protection {
        bin_s: request.bin_s,
        points: request.recovery_points,
        claim: request.claim_manifest,
        revision_changes: request.revision_changes.iter().map(recode).collect(),
        reverts: request.revert.iter().map(recode).collect(),
        temporary: request.temporary,
        ..Protection::default()
    };
    engine
        .meta
        .execute(&Command::Undo(UndoCommand::Protect(group, change)))
        .await?;
    volumes::after_change(engine, group).await
}
