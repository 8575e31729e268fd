//! The transition by which a copy begins to replace a volume's content. It runs on the meta leader.
//!
//! Workers of every release take a partial snapshot before they write, in a round and in a release. That request gets here first.
//! Snapshots are taken in the order of their ids. So one that was admitted before the transition precedes the partial one, and has none
//! of the writes. One that is asked for later waits until the round's own snapshot has an id, which is after the last write.

use std::sync::Arc;

use cairn_api::features::Feature;
use cairn_api::history::POINTS_S;
use cairn_api::state::Access;
use cairn_catalogue::{Catalogue, Command, Protection, Rewrite, SharingChange, UndoCommand, VolumeRecord};
use tonic::Status;

use super::sharing;
use crate::clock::now_unix_s;
use crate::peers::{lookup, rules, volume_state};
use crate::state::Engine;

/// Ends the volume's export or shared attachments, whose clients would return with stale caches. Then records the rewrite.
pub(super) async fn begin(engine: &Arc<Engine>, name: &str) -> Result<(), Status> {
    let catalogue: Arc<Catalogue> = engine.meta.barrier().await?;
    let volume: &VolumeRecord = lookup::volume(&catalogue, name)?;
    // A worker that was paused may ask after a promotion, and cannot write then.
    if volume_state::current(engine, &catalogue, volume).await?.access != Access::Fenced {
        return Ok(());
    }
    if volume.sharing.iscsi.is_some() {
        sharing::commit(engine, volume.group, SharingChange::Export(None)).await?;
        tracing::warn!(
            volume = name,
            "an iSCSI export has ended, because a copy replaces the volume's content"
        );
    } else if volume.sharing.is_active() {
        sharing::commit(engine, volume.group, SharingChange::Detach(None)).await?;
    }
    if rules::are_known(engine, &catalogue, Feature::History) {
        let change: Protection = Protection {
            rewrite: Some(record(&catalogue, volume, now_unix_s())),
            ..Protection::default()
        };
        let _turn = engine.planning.admission.lock().await;
        engine
            .meta
            .execute(&Command::Undo(UndoCommand::Protect(volume.group, change)))
            .await?;
    }
    Ok(())
}

/// Its period begins with the last round, and includes the earlier period for as long as recovery points reach back to that.
fn record(catalogue: &Catalogue, volume: &VolumeRecord, now: u64) -> Rewrite {
    let round_unix_s: u64 = catalogue.last_round(volume.group).map_or(0, |own| own.created_unix_s);
    let recent: Option<Rewrite> = volume
        .policy
        .protection
        .rewrite
        .filter(|own| own.until_unix_s + POINTS_S >= now);
    Rewrite {
        from_unix_s: recent.map_or(round_unix_s, |own| own.from_unix_s.min(round_unix_s)),
        until_unix_s: now,
        next_snapshot: catalogue
            .cluster
            .as_ref()
            .map_or(0, |cluster| cluster.next_snapshot.get()),
    }
}
