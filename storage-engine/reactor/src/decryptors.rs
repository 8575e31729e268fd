//! A thread pool that decrypts the data of frontends' reads, so that the disk's thread can continue.
//!
//! Decrypting a MiB takes nearly as much CPU time as everything else that the disk's thread does for it. The threads start with the
//! first read that is offloaded, and end with the disk's thread. With only one CPU there are none, and the disk's thread decrypts.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::{Arc, Mutex, PoisonError, mpsc};
use std::thread::JoinHandle;

use cairn_api::block::{BlockError, BlockReply, Tag as RequestTag};
use cairn_core::event::{Decryption, DeviceId};

use crate::mailbox::{Mailbox, Request};

/// The most decryption threads for one disk. Together they decrypt faster than most disks read.
const THREADS_MAX: usize = 4;

/// A read to decrypt, and the frontend request that it answers.
struct Job {
    device: DeviceId,
    tag: RequestTag,
    read: Decryption,
}

/// The threads that decrypt read data for one disk's thread.
pub(crate) struct Decryptors {
    mailbox: Arc<Mailbox>,
    /// The size of the pool: one less than the number of CPUs, and at most [`THREADS_MAX`].
    threads_max: usize,
    pool: Option<Pool>,
}

/// Threads that take jobs from one queue.
struct Pool {
    /// The job queue. It is dropped to make the threads exit.
    jobs: Option<mpsc::Sender<Job>>,
    threads: Vec<JoinHandle<()>>,
}

impl Decryptors {
    /// Creates a pool that posts its results to `mailbox`. No thread is started yet.
    pub(crate) fn new(mailbox: Arc<Mailbox>) -> Self {
        let cpus = std::thread::available_parallelism().map_or(1, std::num::NonZero::get);
        Self {
            mailbox,
            threads_max: (cpus - 1).min(THREADS_MAX),
            pool: None,
        }
    }

    /// Queues a read for decryption. If there is no thread to take it, decrypts it here and returns the result.
    pub(crate) fn decrypt(
        &mut self,
        device: DeviceId,
        tag: RequestTag,
        read: Decryption,
    ) -> Option<Result<BlockReply, BlockError>> {
        let job = Job { device, tag, read };
        let (mailbox, threads_max) = (&self.mailbox, self.threads_max);
        let pool = self.pool.get_or_insert_with(|| Pool::start(mailbox, threads_max));
        let refused = match &pool.jobs {
            Some(jobs) => jobs.send(job).err().map(|mpsc::SendError(job)| job),
            None => Some(job),
        };
        refused.map(|job| job.read.finish())
    }
}

impl Pool {
    /// Starts the threads. If none starts, the receiver is dropped, so sending fails and the caller decrypts.
    fn start(mailbox: &Arc<Mailbox>, threads_max: usize) -> Self {
        let (jobs, queue) = mpsc::channel();
        let queue = Arc::new(Mutex::new(queue));
        let start = |_| {
            let (mailbox, queue) = (Arc::clone(mailbox), Arc::clone(&queue));
            let thread = std::thread::Builder::new().name("cairn-decrypt".to_owned());
            let started = thread.spawn(move || work(&mailbox, &queue));
            started
                .inspect_err(
                    |error| tracing::warn!(%error, "the disk's thread decrypts itself: no other can be started"),
                )
                .ok()
        };
        Self {
            jobs: Some(jobs),
            threads: (0..threads_max).map_while(start).collect(),
        }
    }
}

impl Drop for Pool {
    fn drop(&mut self) {
        self.jobs = None;
        for thread in self.threads.drain(..) {
            // The thread cannot have panicked, because it catches panics in its jobs.
            let _ = thread.join();
        }
    }
}

/// Decrypts jobs until the queue is closed.
fn work(mailbox: &Mailbox, queue: &Mutex<mpsc::Receiver<Job>>) {
    loop {
        // The thread that holds the lock waits for the next job, and the others wait for the lock.
        let job = queue.lock().unwrap_or_else(PoisonError::into_inner).recv();
        let Ok(Job { device, tag, read }) = job else { return };
        let result = catch_unwind(AssertUnwindSafe(|| read.finish())).unwrap_or_else(|_| {
            let reason = "what was read could not be decrypted: the engine's log says why";
            Err(BlockError::Io(reason.to_owned()))
        });
        // Posting fails only if the disk's thread has ended, and then its clients are gone too.
        let _ = mailbox.post(Request::Decrypted { device, tag, result });
    }
}
