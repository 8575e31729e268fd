//! Deadlines for calls to a filesystem that may hang, such as a file server that has gone.
//!
//! Such a call cannot be cancelled. So each request has a thread of its own, for which neither a runtime nor the process's exit waits,
//! and its caller stops waiting once it has made no progress for the timeout. The call that hangs may still take effect later, as may a
//! request that a bucket has not answered. But the request ends at its next step: others may have completed or undone its work since.
//!
//! Each directory has its own [`THREADS_MAX`] threads, so one that hangs takes nothing from another. While one of its requests is overdue,
//! new ones fail at once: a job's cleanup costs no second timeout, and nobody queues behind it. After [`REFUSAL_TIME`] requests are tried
//! again, since the directory may have been mounted again while the old call stays stuck.

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::mpsc::{self, Receiver, RecvTimeoutError};
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use cairn_backup_core::{Error, Pending, Result};

/// The most requests that run in one directory: those that a few jobs keep in flight.
const THREADS_MAX: usize = 64;
/// For how long an overdue request makes new ones fail.
const REFUSAL_TIME: Duration = Duration::from_secs(60);

/// The progress of the running requests of each directory.
type Running = BTreeMap<PathBuf, Vec<Progress>>;

static RUNNING: Mutex<Running> = Mutex::new(BTreeMap::new());
static ENDED: Condvar = Condvar::new();

fn locked<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

/// The progress of one request.
#[derive(Clone)]
pub(crate) struct Progress(Arc<Mutex<Steps>>);

struct Steps {
    last: Instant,
    /// The caller has been told that the request has failed.
    is_abandoned: bool,
}

impl Progress {
    pub(crate) fn start() -> Self {
        Self(Arc::new(Mutex::new(Steps {
            last: Instant::now(),
            is_abandoned: false,
        })))
    }

    /// Notes that a step has ended, and fails if no other may follow.
    pub(crate) fn note(&self) -> io::Result<()> {
        let mut steps: MutexGuard<'_, Steps> = locked(&self.0);
        steps.last = Instant::now();
        match steps.is_abandoned {
            true => Err(io::ErrorKind::TimedOut.into()),
            false => Ok(()),
        }
    }

    pub(crate) fn abandon(&self) {
        locked(&self.0).is_abandoned = true;
    }

    fn age(&self) -> Duration {
        locked(&self.0).last.elapsed()
    }
}

/// One of a directory's threads, which is free again when this is dropped.
struct Slot(PathBuf, Progress);

impl Drop for Slot {
    fn drop(&mut self) {
        let mut running: MutexGuard<'_, Running> = locked(&RUNNING);
        if let Some(own) = running.get_mut(&self.0) {
            own.retain(|other| !Arc::ptr_eq(&other.0, &self.1.0));
            if own.is_empty() {
                running.remove(&self.0);
            }
        }
        ENDED.notify_all();
    }
}

/// Runs the filesystem calls for one path, and fails those that hang.
#[derive(Clone, Debug)]
pub struct Watchdog {
    path: PathBuf,
    timeout: Duration,
}

impl Watchdog {
    /// A watchdog for requests to `path` that may make no progress for `timeout`.
    pub fn new(path: &Path, timeout: Duration) -> Self {
        Self {
            path: path.to_owned(),
            timeout,
        }
    }

    pub(crate) fn path(&self) -> &Path {
        &self.path
    }

    /// Runs `work` on the path.
    ///
    /// # Errors
    /// [`Error::Unavailable`] if it has not ended within the timeout.
    pub fn run<T: Send + 'static>(&self, work: impl FnOnce(&Path) -> T + Send + 'static) -> Result<T> {
        self.begin(move |path, _| Ok(work(path))).wait()
    }

    /// Starts a request, as soon as the directory has a free thread.
    pub(crate) fn begin<T: Send + 'static>(
        &self,
        work: impl FnOnce(&Path, &Progress) -> Result<T> + Send + 'static,
    ) -> Pending<T> {
        let (sender, receiver) = mpsc::channel::<Result<T>>();
        let begun: Result<Progress> = self.slot().and_then(|slot| {
            let progress: Progress = slot.1.clone();
            let thread = std::thread::Builder::new().name("cairn-directory".to_owned());
            let started = thread.spawn(move || {
                let result: Result<T> = work(&slot.0, &slot.1);
                drop(slot);
                // The caller may have stopped waiting.
                let _ = sender.send(result);
            });
            started.map_err(|error| Error::Unavailable(format!("cannot start a thread: {error}")))?;
            Ok(progress)
        });
        let watchdog: Self = self.clone();
        Pending::new(move || watchdog.wait(&begun?, &receiver))
    }

    /// Waits for a free thread for as long as the running requests make progress.
    fn slot(&self) -> Result<Slot> {
        let mut running: MutexGuard<'_, Running> = locked(&RUNNING);
        loop {
            let own: &mut Vec<Progress> = running.entry(self.path.clone()).or_default();
            let overdue: Vec<Duration> = own
                .iter()
                .filter_map(|one| one.age().checked_sub(self.timeout))
                .collect();
            if overdue.len() >= THREADS_MAX || overdue.iter().any(|time| *time < REFUSAL_TIME) {
                return Err(self.hung());
            }
            if own.len() < THREADS_MAX {
                let progress = Progress::start();
                own.push(progress.clone());
                return Ok(Slot(self.path.clone(), progress));
            }
            let left = own.iter().filter_map(|one| self.timeout.checked_sub(one.age()));
            let pause: Duration = left.min().unwrap_or_default();
            running = ENDED
                .wait_timeout(running, pause)
                .unwrap_or_else(PoisonError::into_inner)
                .0;
        }
    }

    fn wait<T>(&self, progress: &Progress, receiver: &Receiver<Result<T>>) -> Result<T> {
        loop {
            match receiver.recv_timeout(self.timeout.saturating_sub(progress.age())) {
                Ok(result) => return result,
                Err(RecvTimeoutError::Timeout) if progress.age() < self.timeout => {}
                Err(RecvTimeoutError::Timeout) => {
                    progress.abandon();
                    return Err(self.hung());
                }
                Err(RecvTimeoutError::Disconnected) => {
                    return Err(Error::Failed(format!(
                        "a request to {} has panicked",
                        self.path.display()
                    )));
                }
            }
        }
    }

    fn hung(&self) -> Error {
        Error::Unavailable(format!(
            "{} has not answered for {:?}: check its disk, or its file server and mount",
            self.path.display(),
            self.timeout
        ))
    }
}

#[cfg(test)]
mod tests {
    use std::sync::RwLock;

    use super::*;

    const LONG: Duration = Duration::from_secs(3600);

    fn threads(path: &str) -> usize {
        locked(&RUNNING).get(Path::new(path)).map_or(0, Vec::len)
    }

    #[test]
    fn a_hung_directory_has_a_bounded_number_of_threads_stops_no_other_and_recovers() {
        static GATE: RwLock<()> = RwLock::new(());
        let closed = GATE.write().unwrap();
        let hang = |_: &Path, _: &Progress| Ok(GATE.read().is_ok());
        let slow = Watchdog::new(Path::new("hung"), LONG);
        let stuck: Vec<Pending<bool>> = (0..THREADS_MAX).map(|_| slow.begin(hang)).collect();
        let hasty = Watchdog::new(Path::new("hung"), Duration::from_millis(1));
        for _ in 0..THREADS_MAX {
            assert!(matches!(hasty.begin(hang).wait(), Err(Error::Unavailable(_))));
        }
        assert_eq!(threads("hung"), THREADS_MAX);
        assert_eq!(Watchdog::new(Path::new("other"), LONG).run(|_| 7), Ok(7));
        drop(closed);
        assert!(stuck.into_iter().all(|request| request.wait() == Ok(true)));
        assert_eq!(threads("hung"), 0);
        assert_eq!(slow.run(|_| 7), Ok(7));
    }

    #[test]
    fn a_request_that_hangs_fails_and_takes_no_further_step() {
        let (release, released) = mpsc::channel::<()>();
        let (report, reported) = mpsc::channel::<bool>();
        let watchdog = Watchdog::new(Path::new("late"), Duration::from_millis(1));
        let request = watchdog.begin(move |_, progress| {
            released.recv().unwrap();
            Ok(report.send(progress.note().is_ok()).is_ok())
        });
        assert!(matches!(request.wait(), Err(Error::Unavailable(_))));
        assert_eq!(threads("late"), 1);
        release.send(()).unwrap();
        assert_eq!(reported.recv(), Ok(false));
    }
}
