//! Fills a volume from its backup. One thread fetches on demand the chunks that clients wait for, and another copies everything in order.
//!
//! Only the sequential copy feeds the digest, and the restore completes only if that matches the manifest's. Its checkpoint is stored in a
//! label of the volume. To bound its memory, a process copies one volume at a time, and fetches on demand for at most three at a time.
//!
//! A salvage may lose what was restored. So a checkpoint and a link are bound to the volume's generation, and the copy starts over in a new one.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{LazyLock, Mutex, TryLockError};
use std::thread;
use std::time::{Duration, Instant};

use bytes::Bytes;
use cairn_api::control as api;
use cairn_api::notes::{RESTORE_DUE, RESTORING};
use cairn_backup_core::format::{BLOCK_BYTES, Id, Manifest, Run};
use cairn_backup_core::restore::{Checkpoint, Sink};
use cairn_backup_core::{Error, Index, Pin, Repository, Result};
use cairn_backup_store::now_unix_s;
use cairn_client::reports::RESTORE_STALLED_AFTER_S;
use serde::{Deserialize, Serialize};
use tokio::sync::Semaphore;

use super::link::Link;
use super::{is_whole, origin_of, release};
use crate::cluster::{Cluster, Progress, if_found};

/// The size of a write batch. One batch is written while the next is downloaded.
const BATCH_BYTES: usize = 4 << 20;
/// The interval between polls of another thread or an engine.
const PAUSE: Duration = Duration::from_millis(100);
/// The interval between attempts to take over a restore from another worker.
const STANDBY_PAUSE: Duration = Duration::from_secs(1);
/// How long to wait for the other replicas, once the first is fully restored.
const REPLICAS_TIME_MAX: Duration = Duration::from_secs(15);
/// The first delay before copying is retried after a corrupt object. It doubles each time.
const BACKOFF_MIN: Duration = Duration::from_secs(5);
const BACKOFF_MAX: Duration = Duration::from_secs(3600);
/// Each progress report is a catalogue command. Several may be missed before the restore counts as stalled.
const REPORT_PAUSE_S: u64 = 30;

static COPYING: Mutex<()> = Mutex::new(());
static FETCHING: Semaphore = Semaphore::const_new(3);
static INDEX: LazyLock<Index> = LazyLock::new(Index::default);

/// The value of [`RESTORING`]: the pin, the volume's id, the checkpoint, and the volume's generation. A stored label without the last is of generation 0.
#[derive(Serialize, Deserialize)]
struct Noted(
    Id,
    u64,
    Checkpoint,
    #[serde(default, skip_serializing_if = "is_zero")] u32,
);

const fn is_zero(generation: &u32) -> bool {
    *generation == 0
}

impl Noted {
    /// The saved checkpoint, if it is for this pin, volume and generation. A delayed worker may have labelled a newer
    /// volume of the same name.
    fn read(volume: &api::Volume, pin: Id) -> Option<Checkpoint> {
        let Self(held, volume_id, checkpoint, generation) =
            serde_json::from_str(RESTORING.text(&volume.labels)?).ok()?;
        ((held, volume_id, generation) == (pin, volume.volume_id, volume.generation)).then_some(checkpoint)
    }
}

/// What happens to clients' reads when the sequential copy meets a corrupt object.
#[derive(Clone, Copy, PartialEq, Eq)]
enum OnDamage {
    /// The job fails, and clients' reads wait for the next worker.
    End,
    /// Clients' reads are still served, and the copy is retried.
    Retry,
}

impl Cluster {
    /// Restores a volume's data from its backup. Returns when it is fully restored, by this worker or another.
    pub fn fill(&self, repository: &Repository, volume: &api::Volume, progress: Progress<'_>) -> Result<()> {
        self.fill_with(repository, volume, progress, OnDamage::End)
    }

    /// Like [`Self::fill`], but with a corrupt backup it keeps serving the intact blocks until the volume is deleted.
    pub fn fill_or_serve(&self, repository: &Repository, volume: &api::Volume, progress: Progress<'_>) -> Result<()> {
        self.fill_with(repository, volume, progress, OnDamage::Retry)
    }

    fn fill_with(
        &self,
        repository: &Repository,
        volume: &api::Volume,
        progress: Progress<'_>,
        on_damage: OnDamage,
    ) -> Result<()> {
        if volume.asleep {
            return self.fill_with(repository, &self.wake(&volume.name)?, progress, on_damage);
        }
        let pin: Pin = origin_of(volume)
            .ok_or_else(|| Error::Conflict(format!("volume '{}' was not restored from a backup", volume.name)))?;
        let job = Job {
            cluster: self,
            repository,
            volume,
            manifest: repository.pinned(&pin)?,
            pin,
            is_over: AtomicBool::new(false),
            reported_unix_s: AtomicU64::new(0),
            on_damage,
        };
        let filled: Result<()> = job.run(progress);
        // Release the pin if the restore is done, or if a new link confirms that the volume is permanently deleted.
        if (filled.is_ok() && job.is_needless())
            || (matches!(filled, Err(Error::NotFound(_)))
                && matches!(
                    Link::new(self, volume, volume.generation, false).wait(),
                    Err(Error::NotFound(_))
                ))
        {
            release(repository, &job.pin);
        }
        filled
    }
}

struct Job<'a> {
    cluster: &'a Cluster,
    repository: &'a Repository,
    volume: &'a api::Volume,
    pin: Pin,
    manifest: Manifest,
    /// One of the two threads has ended.
    is_over: AtomicBool,
    reported_unix_s: AtomicU64,
    on_damage: OnDamage,
}

impl Job<'_> {
    fn run(&self, progress: Progress<'_>) -> Result<()> {
        let title = format!("restoring {}", self.volume.name);
        let progress = |done: u64| progress(&title, done, self.manifest.data_bytes());
        while let Some((generation, checkpoint)) = self.checkpoint()? {
            progress(checkpoint.bytes);
            match self.work(generation, &progress) {
                Ok(()) => self.await_whole(generation)?,
                Err(Error::Conflict(_)) => thread::sleep(STANDBY_PAUSE),
                failed => return failed,
            }
        }
        Ok(())
    }

    /// The volume's generation, and the restore's checkpoint in that generation. `None` once it is fully restored.
    fn checkpoint(&self) -> Result<Option<(u32, Checkpoint)>> {
        let now: api::Volume = self.cluster.volume(&self.volume.name)?;
        if now.volume_id != self.volume.volume_id {
            return Err(Error::NotFound(format!(
                "volume '{}' was deleted while it was restored",
                now.name
            )));
        }
        Ok((!is_whole(&now)).then(|| (now.generation, Noted::read(&now, self.pin.id).unwrap_or_default())))
    }

    /// Whether every replica is fully restored. A salvage from a lagging replica would need the backup again, so the
    /// pin otherwise stays until a garbage collection finds that replica complete.
    fn is_needless(&self) -> bool {
        let is_needed = |now: api::Volume| {
            now.volume_id == self.volume.volume_id && now.origin.is_some_and(|origin| origin.still_needed)
        };
        let begun = Instant::now();
        loop {
            match if_found(self.cluster.volume(&self.volume.name)).map(|now| now.is_some_and(is_needed)) {
                Ok(false) => return true,
                Ok(true) if begun.elapsed() < REPLICAS_TIME_MAX => thread::sleep(PAUSE),
                _ => return false,
            }
        }
    }

    /// Postpones the time at which the diagnosis calls this restore stalled.
    fn report_progress(&self) {
        let now_s: u64 = now_unix_s();
        if now_s.abs_diff(self.reported_unix_s.load(Ordering::Relaxed)) >= REPORT_PAUSE_S {
            let due_s: u64 = now_s + RESTORE_STALLED_AFTER_S;
            self.cluster.report(&self.volume.name, RESTORE_DUE.set(&due_s));
            self.reported_unix_s.store(now_unix_s(), Ordering::Relaxed);
        }
    }

    /// Waits until the volume is reported fully restored, or until a salvage, which may have undone the last step.
    fn await_whole(&self, generation: u32) -> Result<()> {
        self.cluster.persist(|| match self.checkpoint()? {
            Some((now, _)) if now != generation => Ok(()),
            Some(_) => Err(Error::Unavailable(format!(
                "no engine has reported that volume '{}' is fully restored",
                self.volume.name
            ))),
            None => self
                .cluster
                .label(&self.volume.name, [RESTORING.clear(), RESTORE_DUE.clear()]),
        })
    }

    fn work(&self, generation: u32, progress: &dyn Fn(u64)) -> Result<()> {
        let mut link = Link::new(self.cluster, self.volume, generation, true);
        link.wait()?;
        self.is_over.store(false, Ordering::SeqCst);
        // The result of the thread that ends first.
        let end = |result: Result<()>| (!self.is_over.swap(true, Ordering::SeqCst)).then_some(result);
        thread::scope(|scope| {
            let serving = scope.spawn(|| end(self.serve(link)));
            let copied: Option<Result<()>> = end(self.copy_with_retries(progress));
            copied
                .or_else(|| serving.join().ok().flatten())
                .unwrap_or_else(|| self.check_running())
        })
    }

    fn check_running(&self) -> Result<()> {
        match self.is_over.load(Ordering::SeqCst) {
            true => Err(Error::Failed("the restore was interrupted".to_owned())),
            false => Ok(()),
        }
    }

    fn serve(&self, mut link: Link<'_>) -> Result<()> {
        loop {
            self.check_running()?;
            let wanted: Vec<u64> = link
                .ask(api::RestoreRequest {
                    wait: true,
                    ..Default::default()
                })?
                .wanted_chunks;
            if wanted.is_empty() {
                // The engine long-polls, except for a fully restored volume, where this avoids a busy loop.
                thread::sleep(PAUSE / 20);
                continue;
            }
            let _turn = self.cluster.runtime.block_on(FETCHING.acquire());
            self.fetch(&mut link, &wanted)?;
        }
    }

    fn fetch(&self, link: &mut Link<'_>, chunks: &[u64]) -> Result<()> {
        match INDEX.read(self.repository, &self.manifest, chunks) {
            Err(Error::Damaged { .. }) if chunks.len() > 1 => {
                chunks.chunks(1).try_for_each(|chunk| self.fetch(link, chunk))
            }
            Err(Error::Damaged { .. }) => {
                self.repository.check_presence()?;
                link.ask(api::RestoreRequest {
                    lost_chunks: chunks.to_vec(),
                    ..Default::default()
                })
                .map(drop)
            }
            read => {
                self.cluster
                    .mark_lost(self.volume, None, &self.manifest.lost.within(chunks))?;
                link.supply(read?);
                link.wait().map(drop)
            }
        }
    }

    fn copy_with_retries(&self, progress: &dyn Fn(u64)) -> Result<()> {
        let (mut due, mut rest): (Instant, Duration) = (Instant::now(), BACKOFF_MIN);
        loop {
            self.check_running()?;
            let turn = (Instant::now() >= due).then(|| COPYING.try_lock());
            if matches!(turn, None | Some(Err(TryLockError::WouldBlock))) {
                // Waiting behind another volume is no stall, but backing off after corruption is.
                if turn.is_some() {
                    self.report_progress();
                }
                thread::sleep(PAUSE);
                continue;
            }
            match self.copy(progress) {
                Err(error @ Error::Damaged { .. }) if self.on_damage == OnDamage::Retry => {
                    tracing::warn!(volume = self.volume.name, %error, ?rest, "a restore is stalled; retrying");
                    (due, rest) = (Instant::now() + rest, (rest * 2).min(BACKOFF_MAX));
                }
                copied => return copied,
            }
        }
    }

    fn copy(&self, progress: &dyn Fn(u64)) -> Result<()> {
        let Some((generation, from)) = self.checkpoint()? else {
            return Ok(());
        };
        // Mark after reading the generation: if a salvage undoes the marks, the link refuses to complete the restore.
        self.cluster.mark_lost(self.volume, None, &self.manifest.lost)?;
        let link = Link::new(self.cluster, self.volume, generation, false);
        let mut writer = Writer {
            job: self,
            generation,
            link,
            batch: Vec::new(),
            batch_bytes: 0,
            done_bytes: from.bytes,
            progress,
        };
        self.repository
            .restore(&self.pin.backup, &self.manifest, from, &mut writer)?;
        writer.complete(u64::MAX)
    }
}

struct Writer<'a> {
    job: &'a Job<'a>,
    generation: u32,
    link: Link<'a>,
    batch: Vec<(Run, Bytes)>,
    batch_bytes: usize,
    done_bytes: u64,
    progress: &'a dyn Fn(u64),
}

impl Writer<'_> {
    fn send(&mut self) -> Result<()> {
        self.job.check_running()?;
        self.link.wait()?;
        (self.progress)(self.done_bytes);
        self.done_bytes += std::mem::take(&mut self.batch_bytes) as u64;
        self.link.supply(std::mem::take(&mut self.batch));
        self.job.report_progress();
        Ok(())
    }

    /// Declares the blocks below `complete_blocks` restored. That is safe after pending writes, because an engine
    /// handles requests in order, and none after a failed one.
    fn complete(&mut self, complete_blocks: u64) -> Result<()> {
        self.link
            .ask(api::RestoreRequest {
                complete_blocks,
                ..Default::default()
            })
            .map(drop)
    }
}

impl Sink for Writer<'_> {
    fn write(&mut self, run: Run, data: Bytes) -> Result<()> {
        self.batch_bytes += data.len();
        self.batch.push((run, data));
        if self.batch_bytes >= BATCH_BYTES {
            self.send()
        } else {
            Ok(())
        }
    }

    fn checkpoint(&mut self, checkpoint: Checkpoint) -> Result<()> {
        let Job { pin, volume, .. } = self.job;
        self.send()?;
        // Keep the last block incomplete until the digest has been checked.
        self.complete(
            checkpoint
                .block()
                .min((pin.backup.size_bytes / BLOCK_BYTES).saturating_sub(1)),
        )?;
        let noted: String = serde_json::json!(Noted(pin.id, volume.volume_id, checkpoint, self.generation)).to_string();
        match self.job.cluster.label(&volume.name, [RESTORING.set(&noted)]) {
            // The volume has too many labels. Without the checkpoint, an interrupted restore merely starts over.
            Err(Error::Invalid(_)) => Ok(()),
            noted => noted,
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    #[test]
    fn a_checkpoint_counts_only_in_its_generation() {
        let (pin, checkpoint): (Id, Checkpoint) = (Id(Default::default()), Checkpoint::default());
        let counts = |label: &Value| {
            [0, 1, 2].map(|generation: u32| {
                let volume = api::Volume {
                    volume_id: 7,
                    generation,
                    labels: [RESTORING.set(&label.to_string())].into(),
                    ..Default::default()
                };
                Noted::read(&volume, pin).is_some()
            })
        };
        let released: Value = json!([pin, 7, checkpoint]);
        assert_eq!(json!(Noted(pin, 7, checkpoint, 0)), released);
        assert_eq!(counts(&released), [true, false, false]);
        assert_eq!(counts(&json!(Noted(pin, 7, checkpoint, 1))), [false, true, false]);
    }
}
