//! Releases disks that were removed from the cluster.
//!
//! A removed disk is closed, so that it can be unplugged or formatted while the engine runs. Its thread may also serve
//! clients of volumes on other disks, so closing waits until they have disconnected; new clients get another thread. An
//! engine's last disk stays open, since the engine needs one to serve at all. A replaced disk is forgotten only once it
//! is found missing.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use cairn_api::ids::DiskId;
use cairn_catalogue::Catalogue;

use super::watch::Task;
use crate::disks::DiskSet;
use crate::disks::{DiskView, memory};
use crate::peers::convert;
use crate::state::Engine;

/// The background task.
#[derive(Default)]
pub(super) struct DiskEnds;

impl Task for DiskEnds {
    const BUSY_PAUSE: Duration = Self::IDLE_PAUSE;
    const IDLE_PAUSE: Duration = Duration::from_secs(1);

    async fn pass(&mut self, engine: &Arc<Engine>) -> bool {
        let view: Arc<Catalogue> = engine.meta.view();
        for slot in engine.disks.views().iter().filter(|slot| slot.is_first()) {
            if let Some(disk) = slot
                .id()
                .or(slot.expected)
                .filter(|disk| is_done_with(&engine.disks, &view, slot, *disk))
                && let Err(error) = release(engine, disk).await
            {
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

async fn release(engine: &Engine, disk: DiskId) -> std::io::Result<()> {
    let _one_at_a_time = engine.locks.adding().await;
    let data_dir: PathBuf = engine.config.data_dir.clone();
    tokio::task::spawn_blocking(move || memory::forget(&data_dir, disk)).await??;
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
