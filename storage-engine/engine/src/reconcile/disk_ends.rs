//! Releases disks that were removed from the cluster.
//!
//! A removed disk is closed, so that it can be unplugged or formatted while the engine runs. Its thread may also serve
//! clients of volumes on other disks, so closing waits until they have disconnected; new clients get another thread. An
//! engine's last disk stays open, since the engine needs one to serve at all. A replaced disk is forgotten only once it
//! is found missing. So is a lost one whose replicas are rebuilt, if another disk was configured or added at its path.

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
                .filter(|disk| is_done_with(&engine.disks, &view, slot, *disk) || is_superseded(engine, &view, slot))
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

/// Whether this is a lost, missing disk whose place was given to another one, as when it was formatted. A disk that merely got its
/// name from the kernel does not count, since the loss would then no longer be reported.
fn is_superseded(engine: &Engine, view: &Catalogue, slot: &DiskView) -> bool {
    let is_rebuilt = |disk: &DiskId| {
        convert::regions_of(view, *disk)
            .iter()
            .all(|region| view.is_removed(*region))
    };
    let Some(disk) = slot.expected.filter(|disk| view.is_removed(*disk)).filter(is_rebuilt) else {
        return false;
    };
    let serving: Vec<DiskView> = Vec::from_iter(engine.disks.views().into_iter().filter(|own| own.serving().is_some()));
    tokio::task::block_in_place(|| {
        let Ok(place) = slot.config.path.canonicalize() else {
            return false;
        };
        let is_there = |path: &PathBuf| path.canonicalize().is_ok_and(|own| own == place);
        let added: Vec<memory::Added> = memory::load(&engine.config.data_dir).unwrap_or_default();
        let others = added.iter().filter(|other| other.id != disk).map(|other| &other.path);
        let configured = engine.config.disks.iter().map(|other| &other.path);
        others.chain(configured).any(is_there) && serving.iter().any(|own| is_there(&own.config.path))
    })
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
