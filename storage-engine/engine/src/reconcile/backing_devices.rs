//! Watches the devices and files beneath the disks: a disk is expanded with its device, and a missing one is opened
//! when it is back.
//!
//! A disk is expanded only to a size that two consecutive polls have found, so not in steps while a file is being
//! appended to. A disk that was copied to its path ([`added::searched_on`]) is left to the administrator: the copy may
//! be partial, and opening it would make the original count as rolled back. Any other is tried at each poll, since its
//! filesystem may be read-only at first.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{Seek, SeekFrom};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant};

use cairn_api::ids::DiskId;
use cairn_api::units::has_grown;
use cairn_reactor::backing::is_being_written;
use tokio::task::JoinHandle;

use super::task::Task;
use crate::disks::directory::{Mount, Space};
use crate::disks::{DiskBackend, DiskError, DiskState, DiskView, added, growth};
use crate::state::Engine;
use crate::tasks::spawn_boxed;

/// The last problem of each disk that was logged.
type Problems = BTreeMap<DiskId, DiskError>;

/// The last poll of the devices, with its start time. No other poll begins while it hangs on a device.
#[derive(Default)]
pub(super) struct BackingWatch(Option<(Instant, JoinHandle<Problems>)>);

impl Task for BackingWatch {
    const BUSY_PAUSE: Duration = Self::IDLE_PAUSE;
    const IDLE_PAUSE: Duration = Duration::from_secs(5);

    async fn pass(&mut self, engine: &Arc<Engine>) -> bool {
        let known: Problems = match self
            .0
            .take_if(|(at, poll)| poll.is_finished() && at.elapsed() >= Self::IDLE_PAUSE)
        {
            Some((_, poll)) => poll.await.unwrap_or_default(),
            None if self.0.is_some() => return false,
            None => Problems::new(),
        };
        self.0 = Some((Instant::now(), spawn_boxed(poll(Arc::clone(engine), known))));
        false
    }
}

async fn poll(engine: Arc<Engine>, known: Problems) -> Problems {
    let mut problems = Problems::new();
    let is_sound = |slot: &DiskView| slot.is_first() && !slot.is_gateway() && slot.unresponsive_for().is_none();
    for slot in engine.disks.views().into_iter().filter(is_sound) {
        let (disk, result, what) = match (slot.serving(), slot.expected) {
            (Some((disk, _)), _) => (
                disk,
                follow_size(&engine, disk, &slot).await,
                "the disk cannot grow with its device",
            ),
            (None, Some(disk)) => (
                disk,
                reopen(&engine, disk, &slot).await,
                "a missing disk is back, and cannot be opened",
            ),
            (None, None) => continue,
        };
        if let Err(error) = result {
            if known.get(&disk) != Some(&error) {
                tracing::warn!(%disk, %error, "{what}");
            }
            problems.insert(disk, error);
        }
    }
    problems
}

async fn follow_size(engine: &Engine, disk: DiskId, slot: &DiskView) -> Result<(), DiskError> {
    let path: PathBuf = slot.config.path.clone();
    let measure = move || {
        let filesystem: Option<Space> = path.is_file().then(|| Space::of(&path).ok()).flatten();
        (
            File::open(&path).and_then(|mut file| file.seek(SeekFrom::End(0))).ok(),
            filesystem,
        )
    };
    let (size_bytes, filesystem): (Option<u64>, Option<Space>) =
        tokio::task::spawn_blocking(measure).await.unwrap_or_default();
    let regions: Vec<DiskView> = engine.disks.regions_of(disk);
    let formatted: u64 = regions
        .iter()
        .flat_map(|region| &region.label)
        .map(|label| label.size_bytes)
        .sum();
    let grown: Option<u64> = size_bytes.filter(|bytes| has_grown(formatted, *bytes));
    engine.disks.update(disk, |region| {
        (region.grown_to_bytes, region.filesystem_bytes) = (grown, filesystem.map(|space| space.size_bytes));
    });
    let Some(size_bytes) = grown.filter(|_| grown == slot.grown_to_bytes && !engine.signals.is_draining()) else {
        return Ok(());
    };
    growth::grow(&engine.disks, disk, slot.config.path.clone(), size_bytes).await?;
    engine.signals.wake();
    Ok(())
}

async fn reopen(engine: &Arc<Engine>, disk: DiskId, slot: &DiskView) -> Result<(), DiskError> {
    let (backend, path): (Arc<dyn DiskBackend>, PathBuf) = (engine.disks.backend(), slot.config.path.clone());
    let examine = move || {
        // The mount is read first, so that one that appears during this poll is found by the next.
        let mount: Option<Mount> = added::searched_on(backend.as_ref(), &path);
        let is_covered = || !path.is_file() && added::is_covered(backend.as_ref(), &path);
        if mount.is_none() || !path.exists() || path.is_dir() || is_being_written(&path) || is_covered() {
            return Ok((mount, false));
        }
        let label = backend.peek(&path);
        label.map(|label| (mount, label.is_some_and(|label| label.disk == disk)))
    };
    let Ok(examined) = tokio::task::spawn_blocking(examine).await else {
        return Ok(());
    };
    if let Ok((mount, false)) = examined {
        engine.disks.update_missing(disk, |slot| slot.absent_on = mount);
    }
    if !matches!(examined, Ok((_, true))) {
        let (engine, slot): (Arc<Engine>, DiskView) = (Arc::clone(engine), slot.clone());
        drop(tokio::task::spawn_blocking(move || added::follow_device(&engine.disks, disk, &slot)).await);
    }
    let (mount, is_it): (Option<Mount>, bool) = examined?;
    if !is_it || mount == slot.absent_on {
        return Ok(());
    }
    let _one_at_a_time = engine.locks.adding().await;
    if engine.meta.view().is_out_for_good(disk) || engine.signals.is_draining() {
        return Ok(());
    }
    let opened = tokio::task::block_in_place(|| engine.disks.add(&slot.config).and_then(|_| engine.start_disks()));
    opened.inspect_err(|error| {
        let fail = |slot: &mut DiskView| slot.state = DiskState::Failed(error.to_string());
        engine.disks.update_missing(disk, fail);
    })?;
    tracing::info!(%disk, path = %slot.config.path.display(), "a missing disk is back");
    engine.signals.wake();
    Ok(())
}
