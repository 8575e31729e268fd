//! Lists, shows and deletes snapshots. [`super::create_snapshot`] takes them.

use std::borrow::Cow;
use std::sync::Arc;
use std::time::Duration;

use cairn_api::control as api;
use cairn_api::reserved::Owner;
use cairn_api::state::Access;
use cairn_catalogue::{
    Binned, Catalogue, Command, Item, SnapshotCommand, SnapshotPhase, SnapshotRecord, UndoCommand, VolumeRecord,
};
use tokio::time::Instant;
use tonic::Status;

use super::bin;
use crate::peers::convert::{self, Space};
use crate::peers::survey::{self, Survey};
use crate::peers::{lookup, route, snapshot_space, standing, volume_state};
use crate::state::Engine;

/// How long a deletion waits for the snapshot to disappear from the catalogue.
const TIMEOUT: Duration = Duration::from_secs(10);

/// Whether the volume exists, and also its snapshot if `name` is not empty.
fn has(catalogue: &Catalogue, volume: &str, name: &str) -> bool {
    let volume: Option<&VolumeRecord> = catalogue.volume_or_kept(volume);
    volume.is_some_and(|volume| name.is_empty() || catalogue.snapshot_by_name(volume.group, name).is_some())
}

/// Lists the snapshots of one volume or of all, with the space that they use.
pub(super) async fn list(
    engine: &Arc<Engine>,
    request: &api::ListSnapshotsRequest,
) -> Result<Vec<api::Snapshot>, Status> {
    route::require_cluster(engine)?;
    let catalogue = route::catalogue_with(engine, |known| {
        request.volume.is_empty() || has(known, &request.volume, &request.name)
    })
    .await?;
    let only = match request.volume.as_str() {
        "" => None,
        name => Some(lookup::volume_or_kept(&catalogue, name)?),
    };
    let survey = if request.without_space {
        Survey::default()
    } else {
        survey::survey_with_snapshots(engine, &catalogue, only).await
    };
    let is_named = |name: &str| request.name.is_empty() || name == request.name;
    let volumes = catalogue.volumes.values();
    let wanted = volumes.filter(|volume| only.is_none_or(|only| only.group == volume.group));
    Ok(wanted
        .flat_map(|volume| {
            let space = space_of(&catalogue, volume, &survey);
            let snapshots = catalogue.snapshots_of(volume.group).filter(|snapshot| !snapshot.hidden);
            snapshots
                .flat_map(|snapshot| [Some(Cow::Borrowed(snapshot)), snapshot.as_kept().map(Cow::Owned)])
                .flatten()
                .filter(|snapshot| is_named(&snapshot.name))
                .map(|snapshot| convert::snapshot(&catalogue, volume, &snapshot, &space))
                .collect::<Vec<_>>()
        })
        .collect())
}

/// Describes one snapshot, with the space that it uses.
pub(super) async fn get(engine: &Arc<Engine>, request: &api::GetSnapshotRequest) -> Result<api::Snapshot, Status> {
    route::require_cluster(engine)?;
    let catalogue = route::catalogue_with(engine, |known| has(known, &request.volume, &request.name)).await?;
    let volume = lookup::volume_or_kept(&catalogue, &request.volume)?;
    let snapshot = lookup::snapshot(&catalogue, volume, &request.name)?;
    let survey = survey::survey_with_snapshots(engine, &catalogue, Some(volume)).await;
    let kept: Option<SnapshotRecord> = snapshot.as_kept().filter(|kept| kept.name == request.name);
    let (snapshot, space) = (kept.as_ref().unwrap_or(snapshot), space_of(&catalogue, volume, &survey));
    Ok(convert::snapshot(&catalogue, volume, snapshot, &space))
}

/// On the meta leader: deletes the snapshot or moves it to the bin, and waits briefly for it to disappear.
pub(super) async fn delete(
    engine: &Arc<Engine>,
    request: api::DeleteSnapshotRequest,
) -> Result<api::DeleteSnapshotReply, Status> {
    let catalogue = engine.meta.barrier().await?;
    let volume = lookup::volume_or_kept(&catalogue, &request.volume)?;
    let record: &SnapshotRecord = lookup::snapshot(&catalogue, volume, &request.name)?;
    lookup::refuse_namesake(&request.name, record.id.0, request.snapshot_id)?;
    let key = (volume.group, record.id);
    let (group, snapshot) = key;
    let is_second_name: bool = record.name != request.name;
    // Workers always bypass the bin.
    if !(request.now || is_second_name || volume.hidden)
        && catalogue.last_round(group) == Some(record)
        && volume_state::current(engine, &catalogue, volume).await?.access == Access::Fenced
    {
        return Err(Status::failed_precondition(format!(
            "snapshot '{}' has the last complete round of standby volume '{}', which a promotion or a release needs: leave it to the copy, or delete it with --now",
            record.name, volume.name
        )));
    }
    let binned: Option<Binned> = bin::stay(engine, &catalogue, volume, true).filter(|_| !request.now);
    // A member of a copy needs its last complete round when it is undeleted, and that need not be its newest.
    let binned: Option<Binned> = volume.binned.filter(|_| record.owner() == Owner::Round).or(binned);
    if request.check_loss && !request.now && bin::retention_s(engine, volume) > 0 {
        refuse_loss(record, is_second_name, binned)?;
    }
    let command: Command = match binned {
        _ if is_second_name => Command::Undo(UndoCommand::SetKept(group, snapshot, false)),
        _ if record.is_kept => Command::Undo(UndoCommand::Disown(group, snapshot)),
        Some(binned) => Command::Undo(UndoCommand::Bin {
            item: Item {
                group,
                snapshot: Some(snapshot),
            },
            binned,
            with_snapshots: None,
        }),
        None => Command::Snapshot(SnapshotCommand::Delete { group, snapshot }),
    };
    engine.meta.execute(&command).await?;
    let deadline = Instant::now() + TIMEOUT;
    standing::record_change(engine, &catalogue, group).await;
    // A snapshot that clones need is only hidden, and is dropped once they are flattened.
    let is_there = |view: &Catalogue| {
        view.snapshot_by_name(group, &request.name)
            .is_some_and(|own| own.id == snapshot)
    };
    let mut view: Arc<Catalogue> = engine.meta.view();
    while is_there(&view) && Instant::now() < deadline {
        engine.meta.wait_for_change(&view, deadline).await;
        view = engine.meta.view();
    }
    Ok(api::DeleteSnapshotReply {
        warning: warning(&catalogue, volume, record),
        binned_until_unix_s: engine
            .meta
            .view()
            .snapshots
            .get(&key)
            .and_then(|own| own.binned)
            .map_or(0, |binned| binned.until_unix_s),
    })
}

/// Refuses a deletion that could not be undone. An unfinished snapshot has nothing to lose, and one that only loses its
/// worker's name stays under its other name.
fn refuse_loss(record: &SnapshotRecord, is_second_name: bool, binned: Option<Binned>) -> Result<(), Status> {
    if is_second_name {
        return Err(bin::irreversible(&format!(
            "it is a second name of snapshot '{}', and the bin takes no names",
            record.name
        )));
    }
    if binned.is_none() && !record.is_kept && record.phase == SnapshotPhase::Ready {
        return Err(bin::irreversible(
            "the bin cannot take it while its volume is being created or deleted",
        ));
    }
    Ok(())
}

/// The warning for deleting the snapshot that preserves the versions of differing replicas; empty for any other.
fn warning(catalogue: &Catalogue, volume: &VolumeRecord, record: &SnapshotRecord) -> String {
    if catalogue.versions_snapshot(volume) != Some(record) {
        return String::new();
    }
    format!(
        "the replicas of volume '{}' differ, and snapshot '{}' kept the version of each from later writes. Without it, you can neither compare those versions nor return to one",
        volume.name, record.name
    )
}

/// The space of each snapshot, as the volume's leader reports it. The last snapshot of a deleted volume is charged with
/// all of the volume's data, which its deletion frees.
fn space_of(catalogue: &Catalogue, volume: &VolumeRecord, survey: &Survey) -> Space {
    let Some((_, leader)) = survey::leader_of(volume, survey) else {
        return Space::new();
    };
    let mut spaces: Space = snapshot_space::without_bin(catalogue, volume.group, leader)
        .into_iter()
        .map(|space| (space.snapshot_id, space))
        .collect();
    let mut visible = catalogue.snapshots_of(volume.group).filter(|snapshot| !snapshot.hidden);
    if let (true, Some(last), None) = (volume.hidden, visible.next(), visible.next()) {
        let held_bytes = leader.allocated_bytes + leader.snapshot_bytes;
        let snapshot_id = last.id.get();
        let all = api::SnapshotSpace {
            snapshot_id,
            kept_bytes: held_bytes,
            exclusive_bytes: held_bytes,
        };
        spaces.insert(snapshot_id, all);
    }
    spaces
}
