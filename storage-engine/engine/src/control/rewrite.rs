//! The transition by which a copy begins to replace a volume's content. It runs on the meta leader.
//!
//! Workers of every release take a partial snapshot before they write, in a round and in a release. That request gets here first.
//! Snapshots are taken in the order of their ids. So one that was admitted before the transition precedes the partial one, and has none
//! of the writes. One that is asked for later waits until the round's own snapshot has an id, which is after the last write.

use std::sync::Arc;

use cairn_api::history::POINTS_S;
use cairn_api::state::Access;
use cairn_catalogue::{Catalogue, Command, Gap, Protection, Rewrite, SharingChange, UndoCommand, VolumeRecord};
use cairn_core::event::{Account, Standing};
use tonic::Status;

use super::sharing;
use crate::clock::now_unix_s;
use crate::peers::{lookup, standing, volume_state};
use crate::state::Engine;

/// The most gaps in a volume's history that are recorded separately: enough for several failovers in a day.
const GAPS_MAX: usize = 8;

/// Ends the volume's connections, and its export or shared attachments, whose clients would return with stale caches. Then records the rewrite.
pub(super) async fn begin(engine: &Arc<Engine>, name: &str) -> Result<(), Status> {
    let catalogue: Arc<Catalogue> = engine.meta.barrier().await?;
    let volume: &VolumeRecord = lookup::volume(&catalogue, name)?;
    // A worker that was paused may ask after a promotion, and cannot write then.
    if volume_state::current(engine, &catalogue, volume).await?.access != Access::Fenced {
        return Ok(());
    }
    if standing::is_kept(engine, &catalogue) {
        end_connections(engine, volume).await?;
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
    let change = Protection {
        rewrite: Some(record(&catalogue, volume, now_unix_s())),
        ..Protection::default()
    };
    let _turn = engine.planning.lock_admission().await;
    engine
        .meta
        .execute(&Command::Undo(UndoCommand::Protect(volume.group, change)))
        .await?;
    Ok(())
}

/// Nobody reads a fenced volume, so a connection of the fence's own epoch has seen nothing yet.
async fn end_connections(engine: &Engine, volume: &VolumeRecord) -> Result<(), Status> {
    let account: Account = standing::account(engine, volume, None).await?;
    if !account.is_rewriting {
        return Ok(());
    }
    let bounds = Standing {
        rewritten_at: account.epoch,
        ..Standing::default()
    };
    standing::record(engine, volume, bounds).await
}

/// The volume's record of rewrites, with a new gap in its history. The gap begins at the last round, after which the
/// other cluster's clients may have written.
fn record(catalogue: &Catalogue, volume: &VolumeRecord, now: u64) -> Rewrite {
    let earlier: Rewrite = volume.policy.protection.rewrite.clone().unwrap_or_default();
    let gap = Gap {
        from_unix_s: catalogue.last_round(volume.group).map_or(0, |own| own.created_unix_s),
        until_unix_s: now,
    };
    Rewrite {
        gaps: with_gap(earlier.gaps, gap),
        next_snapshot: catalogue
            .cluster
            .as_ref()
            .map_or(0, |cluster| cluster.next_snapshot.get()),
    }
}

/// Adds a gap, and merges the two closest ones if there are too many. Merging only refuses more reverts, and keeps the
/// long periods in which the volume was a primary.
fn with_gap(mut gaps: Vec<Gap>, new: Gap) -> Vec<Gap> {
    gaps.retain(|gap| gap.until_unix_s + POINTS_S >= new.until_unix_s);
    gaps.push(new);
    let closest: Option<usize> =
        (1..gaps.len()).min_by_key(|&at| gaps[at].from_unix_s.saturating_sub(gaps[at - 1].until_unix_s));
    if let Some(at) = closest.filter(|_| gaps.len() > GAPS_MAX) {
        let later: Gap = gaps.remove(at);
        gaps[at - 1] = Gap {
            from_unix_s: later.from_unix_s.min(gaps[at - 1].from_unix_s),
            until_unix_s: later.until_unix_s.max(gaps[at - 1].until_unix_s),
        };
    }
    gaps
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_time_as_a_primary_outlasts_any_number_of_rounds() {
        let round = |minute: u64| Gap {
            from_unix_s: minute * 60 + 2,
            until_unix_s: minute * 60 + 60,
        };
        let gaps: Vec<Gap> = (0..100).chain(200..900).map(round).fold(Vec::new(), with_gap);
        assert_eq!(gaps.len(), GAPS_MAX);
        for minute in 0..900 {
            let is_in_gap: bool = gaps
                .iter()
                .any(|gap| (gap.from_unix_s..gap.until_unix_s).contains(&(minute * 60 + 30)));
            assert_eq!(is_in_gap, !(100..200).contains(&minute), "{minute}");
        }
    }
}
