//! The threads that replicate one `VolumeCopy`, separate from backup jobs so that those cannot delay them.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::thread::JoinHandle;
use std::time::Duration;

use cairn_backup::replication::{CopyWorker, Phase, Replicator, Settings, Status, VolumeState};
use cairn_backup::{Error, Result};

const RETIRE_PAUSE: Duration = Duration::from_secs(15);

#[derive(Clone, Default)]
pub(super) struct Shared {
    /// The settings from the `VolumeCopy`'s spec, including the volumes of the selected PVCs.
    pub(super) wanted: Option<Settings>,
    pub(super) may_create: bool,
    pub(super) status: Option<Status>,
    pub(super) failure: Option<Error>,
}

/// The thread that replicates one copy. When this is dropped, the thread stops after its current step.
pub(super) struct Lane {
    state: Arc<(AtomicBool, Mutex<Shared>)>,
    thread: JoinHandle<()>,
    worker: Arc<CopyWorker>,
}

fn lock(shared: &Mutex<Shared>) -> MutexGuard<'_, Shared> {
    shared.lock().unwrap_or_else(PoisonError::into_inner)
}

impl Lane {
    pub(super) fn start(worker: CopyWorker, shared: Shared) -> Self {
        let state: Arc<(AtomicBool, Mutex<Shared>)> = Arc::new((AtomicBool::new(false), Mutex::new(shared)));
        let own: Arc<(AtomicBool, Mutex<Shared>)> = Arc::clone(&state);
        let worker: Arc<CopyWorker> = Arc::new(worker);
        let kept: Arc<CopyWorker> = Arc::clone(&worker);
        let thread: JoinHandle<()> = std::thread::spawn(move || {
            let prepare = || {
                let Shared { wanted, may_create, .. } = lock(&own.1).clone();
                wanted.map_or(Ok(()), |wanted| {
                    worker
                        .turn()
                        .and_then(|_turn| configure(worker.replicator(), wanted, may_create))
                })
            };
            worker.run(&own.0, prepare, |result, status| {
                let mut shared: MutexGuard<'_, Shared> = lock(&own.1);
                shared.failure = result.and(status.map(|status| shared.status = Some(status))).err();
            });
        });
        Self {
            state,
            thread,
            worker: kept,
        }
    }

    /// The name of the copy that this lane replicates.
    pub(super) fn name(&self) -> &str {
        &self.worker.replicator().journal.name
    }

    /// Winds the lane down after its `VolumeCopy` was deleted. Nobody will renew the leases, so `fenceAfter` is
    /// switched off first. An unreachable store or cluster is retried until the lane is dropped.
    pub(super) fn retire(&self) {
        self.shared().wanted = None;
        let (state, worker): (Arc<(AtomicBool, Mutex<Shared>)>, Arc<CopyWorker>) =
            (Arc::clone(&self.state), Arc::clone(&self.worker));
        std::thread::spawn(move || {
            let copy: Replicator<'_> = worker.replicator();
            let end_leases = || match copy.journal.last_role()? {
                Some(role) if role.phase_of(copy.site.id()) == Some(Phase::Primary) => {
                    if role.settings.fence_after_s > 0 {
                        let settings = Settings {
                            volumes: [].into(),
                            fence_after_s: 0,
                            ..role.settings
                        };
                        configure(copy, settings, false)?;
                    }
                    copy.guard().map(drop)
                }
                _ => Ok(()),
            };
            // The leases are ended twice, because a replication step that has just begun may undo the first attempt.
            let mut left: u8 = 2;
            while left > 0 && !state.0.load(Ordering::Relaxed) {
                let ended: Result<()> = end_leases().inspect_err(
                    |error| tracing::warn!(%error, copy = copy.journal.name, "fenceAfter may still be set"),
                );
                left -= u8::from(!matches!(ended, Err(Error::Unavailable(_))));
                std::thread::sleep(RETIRE_PAUSE);
            }
            state.0.store(true, Ordering::Relaxed);
        });
    }

    pub(super) fn shared(&self) -> MutexGuard<'_, Shared> {
        lock(&self.state.1)
    }

    pub(super) fn is_alive(&self) -> bool {
        !self.thread.is_finished()
    }
}

impl Drop for Lane {
    fn drop(&mut self) {
        self.state.0.store(true, Ordering::Relaxed);
    }
}

/// Creates the copy or updates its settings. A volume stays in the copy for as long as it exists, because a new primary
/// may not have its PVC yet.
fn configure(copy: Replicator<'_>, mut wanted: Settings, may_create: bool) -> Result<()> {
    match copy.journal.last_role()?.filter(|role| role.phase != Phase::Deleted) {
        None if may_create => copy.create(&wanted),
        Some(role) if role.phase_of(copy.site.id()) == Some(Phase::Primary) => {
            let mut present: usize = 0;
            for volume in &role.settings.volumes {
                if copy.site.state(volume)? != VolumeState::Outside {
                    wanted.volumes.insert(volume.clone());
                    present += 1;
                }
            }
            if wanted == role.settings && present == wanted.volumes.len() {
                return Ok(());
            }
            copy.configure(&wanted)
        }
        _ => Ok(()),
    }
}
