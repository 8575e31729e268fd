//! Releases disks that were removed from the cluster.
//!
//! A removed disk is closed, so that it can be unplugged or formatted while the engine runs. Its thread may also serve
//! clients of volumes on other disks, so closing waits until they have disconnected; new clients get another thread. An
//! engine's last disk stays open, since the engine needs one to serve at all. A replaced disk is forgotten only once it
//! is found missing. So is a lost one whose replicas are rebuilt, if another disk was configured or added under its path.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use cairn_api::ids::DiskId;
use cairn_catalogue::Catalogue;

use super::task::Task;
use crate::disks::added::{self, Added};
use crate::disks::{DiskSet, DiskView};
use crate::peers::convert;
use crate::state::Engine;

#[derive(Default)]
pub(super) struct DiskRelease;

impl Task for DiskRelease {
    const BUSY_PAUSE: Duration = Self::IDLE_PAUSE;
    const IDLE_PAUSE: Duration = Duration::from_secs(1);

    async fn pass(&mut self, engine: &Arc<Engine>) -> bool {
        let view: Arc<Catalogue> = engine.meta.view();
        let slots: Vec<DiskView> = engine.disks.views();
        let done = slots.iter().filter(|slot| slot.is_first()).filter_map(|slot| {
            slot.id()
                .or(slot.expected)
                .filter(|disk| is_done_with(&engine.disks, &view, slot, *disk))
        });
        for disk in Vec::from_iter(done.chain(superseded(engine, &view, &slots))) {
            if let Err(error) = release(engine, disk).await {
                tracing::warn!(%disk, %error, "a disk that was removed cannot be forgotten yet");
            }
        }
        false
    }
}

fn is_done_with(disks: &DiskSet, view: &Catalogue, slot: &DiskView, disk: DiskId) -> bool {
    if !view.is_out_for_good(disk) {
        return false;
    }
    let regions: Vec<DiskId> = convert::regions_of(view, disk);
    if slot.label.is_none() {
        return regions.iter().all(|region| view.is_out_for_good(*region));
    }
    let (own, others): (Vec<DiskView>, Vec<DiskView>) = disks.views().into_iter().partition(|slot| slot.is_of(disk));
    regions.iter().all(|region| view.is_taken_out(*region))
        && own
            .iter()
            .flat_map(|slot| &slot.thread)
            .all(|thread| thread.stats().streams == 0)
        && others.iter().any(|slot| slot.serving().is_some())
}

/// The added disks that are lost, rebuilt and absent, and whose path was given to one that serves, as after a format.
///
/// Paths are compared as they were given. A disk that only has the same device name after a reboot has replaced nothing, and the loss
/// must still be reported.
fn superseded(engine: &Engine, view: &Catalogue, slots: &[DiskView]) -> Vec<DiskId> {
    if view.replacements.values().all(|known| known.old_node != engine.node()) {
        return Vec::new();
    }
    let added: Vec<Added> = tokio::task::block_in_place(|| added::load(&engine.config.data_dir)).unwrap_or_default();
    let has_successor = |old: &Added| {
        let serving = slots
            .iter()
            .filter(|slot| slot.config.path == old.path)
            .filter_map(DiskView::serving);
        let is_configured: bool = engine.config.disks.iter().any(|own| own.path == old.path);
        serving
            .map(|(disk, _)| disk)
            .any(|disk| is_configured || added.iter().any(|new| new.id == disk && new.path == old.path))
    };
    let is_over = |old: &&Added| {
        convert::regions_of(view, old.id)
            .iter()
            .all(|region| view.is_removed(*region))
            && !slots.iter().any(|slot| slot.is_of(old.id))
            && has_successor(old)
    };
    added.iter().filter(is_over).map(|old| old.id).collect()
}

async fn release(engine: &Engine, disk: DiskId) -> std::io::Result<()> {
    let _one_at_a_time = engine.locks.adding().await;
    let data_dir: PathBuf = engine.config.data_dir.clone();
    tokio::task::spawn_blocking(move || added::forget(&data_dir, disk)).await??;
    let released: Vec<DiskView> = engine.disks.release(disk);
    released
        .iter()
        .filter_map(DiskView::id)
        .for_each(|region| engine.meta.detach(region));
    tokio::task::spawn_blocking(move || {
        released
            .iter()
            .flat_map(|slot| &slot.thread)
            .for_each(|thread| thread.join());
    });
    tracing::info!(%disk, "a disk that was removed is no longer this engine's");
    engine.signals.wake();
    Ok(())
}
