//! A thread that writes small files, so that a `data_dir` that hangs costs its caller one bounded wait and nothing more.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::mpsc::{SyncSender, sync_channel};
use std::time::Duration;

/// Jobs that may wait. Further ones are dropped.
const JOBS_MAX: usize = 1024;

type Job = Box<dyn FnOnce() + Send>;

/// The handle of the thread, which ends when this is dropped and all jobs are done.
#[derive(Debug)]
pub(crate) struct FileWorker {
    jobs: SyncSender<Job>,
    /// The number of jobs that have timed out and are still running.
    overdue: Arc<AtomicU64>,
}

/// Why a job has no result.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub(crate) enum Unanswered {
    /// The job is queued, and runs as soon as the filesystem responds.
    #[error("its filesystem does not answer")]
    Queued,
    /// The queue was full, so the job never runs.
    #[error("its filesystem has not answered for a long time")]
    Dropped,
}

/// Counts a job as overdue until this guard is dropped.
struct Overdue(Arc<AtomicU64>);

impl Drop for Overdue {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::Relaxed);
    }
}

impl FileWorker {
    pub(crate) fn start() -> Self {
        let (jobs, receiver) = sync_channel::<Job>(JOBS_MAX);
        let thread = std::thread::Builder::new().name("cairn-files".to_owned());
        if let Err(error) = thread.spawn(move || receiver.into_iter().for_each(|job| job())) {
            tracing::error!(%error, "cannot start the thread that writes files");
        }
        Self {
            jobs,
            overdue: Arc::default(),
        }
    }

    /// Whether a job has exceeded its caller's timeout, and still runs.
    pub(crate) fn is_stuck(&self) -> bool {
        self.overdue.load(Ordering::Relaxed) > 0
    }

    /// Runs a job after all earlier ones. Waits for its result, unless the thread is stuck.
    pub(crate) fn run<T: Send + 'static>(
        &self,
        timeout: Duration,
        job: impl FnOnce() -> T + Send + 'static,
    ) -> Result<T, Unanswered> {
        let (done, result) = sync_channel(1);
        let was_stuck: bool = self.is_stuck();
        // The caller may have stopped waiting.
        let sent = self.jobs.try_send(Box::new(move || drop(done.send(job()))));
        sent.map_err(|_| Unanswered::Dropped)?;
        if was_stuck {
            return Err(Unanswered::Queued);
        }
        result.recv_timeout(timeout).map_err(|_| {
            self.overdue.fetch_add(1, Ordering::Relaxed);
            let overdue = Overdue(Arc::clone(&self.overdue));
            drop(self.jobs.try_send(Box::new(move || drop(overdue))));
            Unanswered::Queued
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const FOREVER: Duration = Duration::from_secs(3600);

    #[test]
    fn only_the_first_caller_waits_for_a_job_that_hangs_and_no_job_is_lost() {
        let worker: FileWorker = FileWorker::start();
        let ((release, held), (tell, told)) = (sync_channel::<()>(1), sync_channel::<u32>(1));
        assert_eq!(worker.run(Duration::ZERO, move || held.recv()), Err(Unanswered::Queued));
        assert_eq!(worker.run(FOREVER, move || tell.send(7)), Err(Unanswered::Queued));
        release.send(()).unwrap();
        assert_eq!(told.recv(), Ok(7));
        assert_eq!(worker.run(FOREVER, || 8), Ok(8));
    }
}
