//! The catalogue's sled database: a write-behind copy, maintained by a thread of its own.
//!
//! No acknowledged command depends on it. The Raft log has a snapshot of the catalogue and every command since, and an engine outside the
//! meta group fetches the catalogue from the others. So if the directory fails (a full filesystem, a hung device), the state machine
//! continues in memory. Writes never block it, and it waits for a flush for at most 5 seconds.
//!
//! # Recovery from a failed write
//! After a failed write, sled refuses everything until it is reopened, and may block its callers forever. So the thread drops the handle
//! and ignores all writes until it receives the *whole* catalogue, which replaces the stored one in one transaction. The state machine
//! resends that periodically until it succeeds. It sends incremental changes only after a whole catalogue and without gaps, and the thread
//! writes a change only if it wrote everything before it. So the database always contains the catalogue as of one log index.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{Receiver, RecvTimeoutError, SyncSender, sync_channel};
use std::sync::{Arc, Mutex};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use cairn_catalogue::{Catalogue, codec};

use super::copy::CopyWriter;
use super::fsync::Media;
use super::store::{KEY_APPLIED, KEY_FORMER, StoreError, write};
use crate::mutex::locked;

/// The sled tree of the state machine's records.
const TREE_STATE: &str = "meta";
/// The sled tree in which an engine outside the meta group keeps its copy of the catalogue.
const TREE_COPY: &str = "copy";
/// sled's page cache in bytes: the catalogue is small and kept in memory besides.
const CACHE_BYTES: u64 = 8 << 20;
/// The length of the write queue. If it overflows, the whole catalogue is written later instead.
const JOBS_MAX: usize = 4096;
/// How long the state machine waits for a write to become durable.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(5);
/// How long after a batch the thread flushes, unless somebody asks earlier. sled takes batches without touching its files, so only a flush
/// stores them, or shows that the files hang.
const FLUSH_DELAY: Duration = Duration::from_millis(500);

/// The open sled database and its trees.
#[derive(Debug)]
pub(super) struct Files {
    database: sled::Db,
    pub(super) state: sled::Tree,
    pub(super) copy: sled::Tree,
    copy_writer: CopyWriter,
    media: Media,
}

impl Files {
    /// Opens the database at `path`, making it if it is not there.
    pub(super) fn open(path: &Path) -> Result<Self, StoreError> {
        let fail = |source| StoreError::database(path, source);
        let database = sled::Config::new()
            .path(path)
            .cache_capacity(CACHE_BYTES)
            .flush_every_ms(None)
            .open()
            .map_err(fail)?;
        Ok(Self {
            state: database.open_tree(TREE_STATE).map_err(fail)?,
            copy: database.open_tree(TREE_COPY).map_err(fail)?,
            copy_writer: CopyWriter::default(),
            media: Media::open(path).map_err(|error| fail(sled::Error::Io(error)))?,
            database,
        })
    }

    /// Opens and reads the database. A corrupt one is moved aside, and replaced by an empty one.
    pub(super) fn open_or_renew<T>(
        path: &Path,
        read: impl Fn(&Self) -> Result<T, StoreError>,
    ) -> Result<(Self, T), StoreError> {
        let open = || {
            let files = Self::open(path)?;
            let found = read(&files)?;
            Ok((files, found))
        };
        // sled panics on some kinds of corruption.
        let problem = match catch_unwind(AssertUnwindSafe(open)) {
            Ok(Err(error)) if StoreError::is_damage(&error) => error.to_string(),
            Ok(result) => return result,
            Err(_) => "it cannot be read".to_owned(),
        };
        let mut aside = path.as_os_str().to_owned();
        aside.push(".damaged");
        let aside = PathBuf::from(aside);
        let moved = match std::fs::remove_dir_all(&aside) {
            Err(error) if error.kind() != std::io::ErrorKind::NotFound => Err(error),
            _ => std::fs::rename(path, &aside),
        };
        moved.map_err(|error| StoreError::database(path, sled::Error::Io(error)))?;
        tracing::warn!(
            problem, aside = %aside.display(),
            "the catalogue's database is corrupt and was moved aside; it is rebuilt from the log, or from the other engines"
        );
        open()
    }

    fn put_batch(&self, batch: &sled::Batch) -> sled::Result<()> {
        let put = self.state.transaction(|tree| {
            tree.apply_batch(batch)?;
            Ok::<(), sled::transaction::ConflictableTransactionError<std::convert::Infallible>>(())
        });
        put.map_err(|error| match error {
            sled::transaction::TransactionError::Storage(source) => source,
            sled::transaction::TransactionError::Abort(never) => match never {},
        })
    }

    fn put_copy(&mut self, copy: &Arc<Catalogue>) -> sled::Result<()> {
        self.copy_writer.write(&self.copy, copy)?;
        self.flush()
    }

    fn put_former(&mut self, former: &Catalogue) -> sled::Result<()> {
        let key: Vec<u8> = [KEY_FORMER, &former.applied.get().to_be_bytes()].concat();
        self.copy.insert(key, codec::encode_catalogue(former))?;
        self.flush()
    }

    fn put_whole(&mut self, whole: &Whole) -> sled::Result<()> {
        let mut batch = sled::Batch::default();
        for key in self.state.iter().keys() {
            batch.remove(key?);
        }
        let catalogue = &whole.state;
        cairn_catalogue::all_records(catalogue)
            .iter()
            .for_each(|change| write(&mut batch, catalogue, change));
        batch.insert(KEY_APPLIED, &catalogue.applied.get().to_be_bytes());
        self.put_batch(&batch)?;
        match &whole.copy {
            Some(copy) => self.put_copy(copy),
            None => self.flush(),
        }
    }

    /// Returns when all writes are durable.
    pub(super) fn flush(&mut self) -> sled::Result<()> {
        self.database.flush()?;
        self.media.sync().map_err(sled::Error::Io)
    }
}

/// The complete content of the database, for a full rewrite.
#[derive(Debug)]
pub(super) struct Whole {
    /// The state machine's catalogue.
    pub(super) state: Catalogue,
    /// The copy fetched from the meta leader, on an engine outside the meta group.
    pub(super) copy: Option<Arc<Catalogue>>,
}

enum Job {
    Batch(sled::Batch),
    Copy(Arc<Catalogue>),
    Former(Arc<Catalogue>),
    Whole(Box<Whole>),
    Flush,
}

/// A job, and the channel of the caller that waits for it, if any.
type Order = (Job, Option<SyncSender<()>>);

/// When the writer thread began its current job; `None` while it is idle.
type BusySince = Arc<Mutex<Option<Instant>>>;

/// The handle of the writer thread. Dropping it waits for the thread to end, unless that hangs.
#[derive(Debug)]
pub(super) struct Database {
    jobs: Option<SyncSender<Order>>,
    thread: Option<JoinHandle<()>>,
    has_failed: Arc<AtomicBool>,
    busy_since: BusySince,
    /// Whether every change since the last full rewrite was queued.
    is_complete: bool,
    /// Whether the database lacks changes until the next full rewrite. The metrics read this.
    pub(super) is_behind: Arc<AtomicBool>,
}

impl Database {
    /// Starts the writer thread. If `files` could not be opened, it waits for the next full rewrite.
    pub(super) fn start(path: &Path, files: Result<Files, StoreError>) -> std::io::Result<Self> {
        let (jobs, receiver) = sync_channel(JOBS_MAX);
        let has_failed = Arc::new(AtomicBool::new(false));
        let is_behind = Arc::new(AtomicBool::new(false));
        let busy_since = BusySince::default();
        let mut writer = Writer {
            busy_since: Arc::clone(&busy_since),
            path: path.to_owned(),
            files: None,
            has_failed: Arc::clone(&has_failed),
            is_behind: Arc::clone(&is_behind),
            is_logged: false,
            flush_at: None,
        };
        match files {
            Ok(files) => writer.files = Some(files),
            Err(error) => writer.fail(&error.to_string()),
        }
        let thread = std::thread::Builder::new()
            .name("cairn-catalogue".to_owned())
            .spawn(move || writer.run(&receiver))?;
        Ok(Self {
            jobs: Some(jobs),
            thread: Some(thread),
            has_failed,
            busy_since,
            is_complete: true,
            is_behind,
        })
    }

    /// Whether all changes so far are written or queued, as far as is known.
    pub(super) fn is_complete(&mut self) -> bool {
        if self.is_complete && self.is_hung() {
            tracing::warn!("data_dir does not answer: the engine continues with the catalogue that it has in memory");
            self.is_complete = false;
        }
        self.is_complete &= !self.has_failed.load(Ordering::Acquire);
        self.is_behind.fetch_or(!self.is_complete, Ordering::Relaxed);
        self.is_complete
    }

    /// Whether the current job has taken longer than [`FLUSH_TIMEOUT`].
    pub(super) fn is_hung(&self) -> bool {
        let since: Option<Instant> = *locked(&self.busy_since);
        since.is_some_and(|since| since.elapsed() >= FLUSH_TIMEOUT)
    }

    fn send(&mut self, job: Job, done: Option<SyncSender<()>>) -> bool {
        let jobs = self.jobs.as_ref();
        self.is_complete = jobs.is_some_and(|jobs| jobs.try_send((job, done)).is_ok());
        if !self.is_complete {
            self.is_behind.store(true, Ordering::Relaxed);
        }
        self.is_complete
    }

    /// Queues changes of the state as one transaction.
    pub(super) fn put(&mut self, batch: sled::Batch) {
        if self.is_complete() {
            self.send(Job::Batch(batch), None);
        }
    }

    /// Stores a fetched copy of the catalogue, and waits until it is durable or the wait times out.
    pub(super) fn put_copy(&mut self, copy: Arc<Catalogue>) {
        self.wait_for(Job::Copy(copy));
    }

    /// Like [`Self::put_copy`], for a catalogue from before a salvage, which no later copy replaces.
    pub(super) fn put_former(&mut self, former: Arc<Catalogue>) {
        self.wait_for(Job::Former(former));
    }

    /// Waits until all writes are durable, or the wait times out.
    pub(super) fn flush(&mut self) {
        self.wait_for(Job::Flush);
    }

    fn wait_for(&mut self, job: Job) {
        let (done, receiver) = sync_channel(1);
        if self.is_complete() && self.send(job, Some(done)) {
            // A timeout is ignored: the writer thread logs the cause.
            let _ = receiver.recv_timeout(FLUSH_TIMEOUT);
        }
    }

    /// Queues a full rewrite of the database.
    pub(super) fn put_whole(&mut self, whole: Whole) {
        self.has_failed.store(false, Ordering::Release);
        self.send(Job::Whole(Box::new(whole)), None);
    }
}

impl Drop for Database {
    fn drop(&mut self) {
        drop(self.jobs.take());
        if let Some(thread) = self.thread.take().filter(|_| !self.is_hung()) {
            // The thread does not panic, because it catches sled's panics.
            let _ = thread.join();
        }
    }
}

struct Writer {
    busy_since: BusySince,
    path: PathBuf,
    /// `None` after a failed write.
    files: Option<Files>,
    has_failed: Arc<AtomicBool>,
    is_behind: Arc<AtomicBool>,
    /// Whether the current failure has been logged.
    is_logged: bool,
    /// When the batches written since the last flush are due to be flushed.
    flush_at: Option<Instant>,
}

impl Writer {
    /// The next job, or a flush if one is due. `None` once the handle is dropped.
    fn next(&mut self, jobs: &Receiver<Order>) -> Option<Order> {
        let left: Option<Duration> = self.flush_at.map(|at| at.saturating_duration_since(Instant::now()));
        let order: Order = match left {
            None => jobs.recv().ok()?,
            Some(Duration::ZERO) => (Job::Flush, None),
            Some(left) => match jobs.recv_timeout(left) {
                Ok(order) => order,
                Err(RecvTimeoutError::Timeout | RecvTimeoutError::Disconnected) => (Job::Flush, None),
            },
        };
        // Every other job ends with a flush.
        self.flush_at =
            matches!(order.0, Job::Batch(_)).then(|| self.flush_at.unwrap_or_else(|| Instant::now() + FLUSH_DELAY));
        Some(order)
    }

    fn run(mut self, jobs: &Receiver<Order>) {
        while let Some((job, done)) = self.next(jobs) {
            *locked(&self.busy_since) = Some(Instant::now());
            let result = catch_unwind(AssertUnwindSafe(|| self.carry_out(job)));
            *locked(&self.busy_since) = None;
            match result {
                Ok(Ok(())) => {}
                Ok(Err(error)) => self.fail(&error.to_string()),
                Err(_) => self.fail(&format!("the catalogue's database {} has failed", self.path.display())),
            }
            if let Some(done) = done {
                // The caller may have stopped waiting.
                let _ = done.try_send(());
            }
        }
    }

    fn carry_out(&mut self, job: Job) -> Result<(), StoreError> {
        let fail = |source: sled::Error| StoreError::database(&self.path, source);
        if let Job::Whole(whole) = &job {
            let files = match self.files.take() {
                Some(files) => files,
                None => Files::open_or_renew(&self.path, |_| Ok(()))?.0,
            };
            self.files.insert(files).put_whole(whole).map_err(fail)?;
            self.is_behind.store(false, Ordering::Relaxed);
            if std::mem::take(&mut self.is_logged) {
                tracing::info!(path = %self.path.display(), "the catalogue is written to its database again");
            }
            return Ok(());
        }
        // Without files, an earlier write has failed, so this one is dropped until the next full rewrite.
        let Some(files) = &mut self.files else { return Ok(()) };
        let written: sled::Result<()> = match job {
            Job::Batch(batch) => files.put_batch(&batch),
            Job::Copy(copy) => files.put_copy(&copy),
            Job::Former(former) => files.put_former(&former),
            Job::Flush | Job::Whole(_) => files.copy_writer.compact(&files.copy).and_then(|()| files.flush()),
        };
        written.map_err(fail)
    }

    fn fail(&mut self, problem: &str) {
        self.has_failed.store(true, Ordering::Release);
        self.is_behind.store(true, Ordering::Relaxed);
        if let Some(files) = self.files.take() {
            // Closing a failed database may block forever, so another thread does it.
            std::thread::spawn(move || drop(files));
        }
        if !std::mem::replace(&mut self.is_logged, true) {
            tracing::warn!(
                problem,
                "the catalogue cannot be written to data_dir: the engine continues with what it has in memory, and tries again. Free up space there"
            );
        }
    }
}
