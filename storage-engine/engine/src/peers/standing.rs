//! Lets a volume's own group decide what a copy of the catalogue cannot: whether a name still means this volume or snapshot, and how
//! large the volume is.
//!
//! The meta leader's catalogue is current, and needs no second opinion. Any other may have missed a change. So nothing is opened or
//! changed by such a copy until the volume's leader has confirmed it. That takes the volume's quorum, and none of the meta group.
//!
//! The group knows, because a deletion is recorded in its log before the command returns. If the group has no quorum then, the engines
//! of its replicas record it as soon as it has ([`crate::reconcile`]). Until one of them has heard of the deletion, nobody there can
//! know. So a copy is not used while the meta group is only electing a leader.

use std::sync::Arc;
use std::time::Duration;

use cairn_api::features::Feature;
use cairn_api::ids::{GroupId, SnapshotId};
use cairn_api::units::BLOCK_BYTES;
use cairn_catalogue::{Catalogue, VolumeRecord, withdrawal};
use cairn_core::event::{Account, Command, CommandReply, Inquiry, Standing};
use tokio::time::Instant;
use tonic::Status;

use super::route::{self, Known};
use super::{attachment, feature_gates, quorum};
use crate::disks::ask;
use crate::state::Engine;

/// The timeout of an inquiry to a volume's leader: enough for an election and a commit.
const TIMEOUT: Duration = Duration::from_secs(5);
/// How long a meta group that has a quorum is waited for: an election takes 1 to 3 s.
const ELECTION_TIMEOUT: Duration = Duration::from_secs(4);
/// The pause between two checks whether the meta group has a leader.
const PAUSE: Duration = Duration::from_millis(100);

/// Whether every engine supports standings, the deletion records in a volume's log. Until then none is recorded or
/// read.
pub(crate) fn is_kept(engine: &Engine, catalogue: &Catalogue) -> bool {
    feature_gates::are_known(engine, catalogue, Feature::Standing)
}

async fn inquire(engine: &Engine, volume: &VolumeRecord, inquiry: Inquiry) -> Result<CommandReply, Status> {
    let thread = attachment::gateway_thread(engine, volume)?;
    let command: Command = Command::Inquire {
        spec: volume.present_spec(),
        inquiry,
        timeout: TIMEOUT,
    };
    ask(&thread, command, TIMEOUT)
        .await
        .map_err(|_| Status::unavailable(format!("volume '{}' has no leader that answers", volume.name)))
}

/// Asks the volume's leader for its epoch, size and recorded deletions, and whether it has the snapshot.
pub(crate) async fn account(
    engine: &Engine,
    volume: &VolumeRecord,
    snapshot: Option<SnapshotId>,
) -> Result<Account, Status> {
    match inquire(engine, volume, Inquiry::Account(snapshot)).await? {
        CommandReply::Account(account) => Ok(account),
        _ => Err(Status::internal("the disk's thread answered something else")),
    }
}

/// Raises the deletion bounds in the volume's log. Bounds that exclude nothing only ensure that it has such a record.
pub(crate) async fn record(engine: &Engine, volume: &VolumeRecord, bounds: Standing) -> Result<(), Status> {
    inquire(engine, volume, Inquiry::Record(bounds)).await.map(drop)
}

/// On the meta leader, after a command: records in the volume's log the deletions since `before`. Returns `false` if
/// that has to wait.
pub(crate) async fn record_change(engine: &Engine, before: &Catalogue, group: GroupId) -> bool {
    let after: Arc<Catalogue> = engine.meta.barrier().await.unwrap_or_else(|_| engine.meta.view());
    // No client can have opened a volume whose first replicas are not created yet.
    let volume: Option<&VolumeRecord> = after.volumes.get(&group).filter(|volume| volume.has_majority());
    let bounds: Option<Standing> = withdrawal::between(before, &after, group).filter(|_| is_kept(engine, &after));
    let Some((volume, bounds)) = volume.zip(bounds) else {
        return true;
    };
    let recorded: Result<(), Status> = record(engine, volume, bounds).await;
    if let Err(status) = &recorded {
        tracing::warn!(volume = volume.name, %status, "a deletion is recorded in the volume's log once it has a quorum");
    }
    recorded.is_ok()
}

/// The meta leader's catalogue. If no leader is to be expected soon, the local copy, provided that it `has` the object
/// in question.
pub(crate) async fn find(engine: &Arc<Engine>, has: impl Fn(&Catalogue) -> bool) -> Result<Known, Status> {
    let deadline: Instant = Instant::now() + ELECTION_TIMEOUT;
    loop {
        let known: Known = route::known_with(engine, &has).await?;
        if matches!(known, Known::Current(_)) || Instant::now() >= deadline || quorum::missing(engine).await.is_some() {
            return Ok(known);
        }
        tokio::time::sleep(PAUSE).await;
    }
}

/// A catalogue that is current about the named volume, its size and these snapshots. Fails with `UNAVAILABLE` for a
/// local copy that the volume's leader contradicts or does not confirm.
pub(crate) async fn confirm(
    engine: &Engine,
    known: Known,
    name: &str,
    snapshots: &[&str],
) -> Result<Arc<Catalogue>, Status> {
    let copy: Arc<Catalogue> = match known {
        Known::Copy(copy) if is_kept(engine, &copy) => copy,
        Known::Copy(catalogue) | Known::Current(catalogue) => return Ok(catalogue),
    };
    let Some(volume) = copy.volume_or_kept(name) else {
        return Ok(copy);
    };
    let doubt = |why: &str| {
        Status::unavailable(format!(
            "engine '{}' reaches no leader of the meta group, and {why}",
            engine.config.name
        ))
    };
    let named = snapshots
        .iter()
        .filter_map(|own| copy.snapshot_by_name(volume.group, own));
    let mut asked: Vec<Option<SnapshotId>> = named.map(|own| Some(own.id)).collect();
    asked.extend(asked.is_empty().then_some(None));
    let mut confirmed: Catalogue = (*copy).clone();
    for snapshot in asked {
        let told: Account = account(engine, volume, snapshot)
            .await
            .map_err(|status| doubt(&format!("may have missed a deletion: {}", status.message())))?;
        let standing: Standing = told.standing.unwrap_or_default();
        if copy.applied < standing.deleted_at {
            return Err(doubt(&format!("has missed the deletion of volume '{name}'")));
        }
        if snapshot.is_some() && (copy.applied < standing.snapshot_unnamed_at || !told.has_snapshot) {
            return Err(doubt(&format!(
                "has missed the deletion of a snapshot of volume '{name}'"
            )));
        }
        confirmed.volumes.update(volume.group, |own| {
            own.size_bytes = own.size_bytes.max(told.size_blocks * BLOCK_BYTES);
        });
    }
    Ok(Arc::new(confirmed))
}

/// The catalogue by which the volume of this name may be used or changed.
pub(crate) async fn catalogue_for(engine: &Arc<Engine>, name: &str) -> Result<Arc<Catalogue>, Status> {
    let known: Known = find(engine, |known| known.volume_by_name(name).is_some()).await?;
    confirm(engine, known, name, &[]).await
}
