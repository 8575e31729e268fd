//! Releases disks that were removed from the cluster, and detects devices that were expanded.
//!
//! A removed disk is closed, so that it can be unplugged or formatted while the engine runs. Its thread may also serve
//! clients of volumes on other disks, so closing waits until they have disconnected; new clients get another thread. An
//! engine's last disk stays open, since the engine needs one to serve at all. A replaced disk is forgotten only once it
//! is found missing.

use std::fs::File;
use std::io::{Seek, SeekFrom};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant};

use cairn_api::ids::DiskId;
use cairn_catalogue::Catalogue;
use cairn_format::superblock::has_grown;
use tokio::task::JoinHandle;

use super::watch::Task;
use crate::disks::{DiskView, memory};
use crate::peers::convert;
use crate::state::Engine;

/// The pause between two looks at the devices' sizes.
const MEASURE_PAUSE: Duration = Duration::from_secs(5);

/// The background task's memory.
#[derive(Default)]
pub(super) struct DiskEnds {
    /// The last look at the sizes. No other begins while it hangs on a device.
    measuring: Option<(Instant, JoinHandle<()>)>,
}

impl Task for DiskEnds {
    const BUSY_PAUSE: Duration = Self::IDLE_PAUSE;
    const IDLE_PAUSE: Duration = Duration::from_secs(1);

    async fn pass(&mut self, engine: &Arc<Engine>) -> bool {
        let view: Arc<Catalogue> = engine.meta.view();
        for slot in engine.disks.views().iter().filter(|slot| slot.is_first()) {
            if let Some(disk) = slot
                .id()
                .or(slot.expected)
                .filter(|disk| is_done_with(engine, &view, slot, *disk))
                && let Err(error) = release(engine, disk).await
            {
                tracing::warn!(%disk, %error, "a disk that was removed cannot be forgotten yet");
            }
        }
        if self
            .measuring
            .as_ref()
            .is_none_or(|(at, task)| task.is_finished() && at.elapsed() >= MEASURE_PAUSE)
        {
            let engine: Arc<Engine> = Arc::clone(engine);
            self.measuring = Some((Instant::now(), tokio::task::spawn_blocking(move || measure(&engine))));
        }
        false
    }
}

fn is_done_with(engine: &Engine, view: &Catalogue, slot: &DiskView, disk: DiskId) -> bool {
    if !view.is_out_for_good(disk) {
        return false;
    }
    let regions: Vec<DiskId> = convert::regions_of(view, disk);
    if slot.label.is_none() {
        return regions.iter().all(|region| view.is_out_for_good(*region));
    }
    let (own, others): (Vec<DiskView>, Vec<DiskView>) =
        engine.disks.views().into_iter().partition(|slot| slot.is_of(disk));
    regions.iter().all(|region| view.is_taken_out(*region))
        && own
            .iter()
            .flat_map(|slot| &slot.thread)
            .all(|thread| thread.stats().streams == 0)
        && others.iter().any(|slot| slot.serving().is_some())
}

async fn release(engine: &Engine, disk: DiskId) -> std::io::Result<()> {
    let _one_at_a_time = engine.adding.lock().await;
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
    engine.wake.notify_one();
    Ok(())
}

fn measure(engine: &Engine) {
    let is_sound = |slot: &DiskView| slot.is_first() && !slot.is_gateway() && slot.unresponsive_for().is_none();
    for slot in engine.disks.views().into_iter().filter(is_sound) {
        let Some((disk, _)) = slot.serving() else { continue };
        let regions: Vec<DiskView> = engine.disks.regions_of(disk);
        let formatted: u64 = regions
            .iter()
            .flat_map(|region| &region.label)
            .map(|label| label.size_bytes)
            .sum();
        let size_bytes: Option<u64> = File::open(&slot.config.path)
            .and_then(|mut file| file.seek(SeekFrom::End(0)))
            .ok();
        let grown: Option<u64> = size_bytes.filter(|bytes| has_grown(formatted, *bytes));
        engine.disks.update(disk, |region| region.grown_to_bytes = grown);
    }
}
