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
use super::media::Media;
use super::store::{KEY_APPLIED, KEY_FORMER, StoreError, write};
use crate::mutex::locked;

/// The state machine's tree.
const TREE_STATE: &str = "meta";
/// What an engine outside the meta group keeps over a restart.
const TREE_COPY: &str = "copy";
/// sled's page cache in bytes: the catalogue is small and kept in memory besides.
const CACHE_BYTES: u64 = 8 << 20;
/// Writes that may wait. Behind more of them the whole catalogue is sent later.
const JOBS_MAX: usize = 4096;
/// How long somebody waits for what has to be on the media before the next step.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(5);
/// How long after a batch the thread flushes, unless somebody asks earlier. sled takes batches without touching its files, so only a flush
/// stores them, or shows that the files hang.
const FLUSH_DELAY: Duration = Duration::from_millis(500);

/// The files, open.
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

    /// As [`Self::open`], and reads it. A database that is damaged is put aside, and an empty one takes its place.
    pub(super) fn open_or_renew<T>(
        path: &Path,
        read: impl Fn(&Self) -> Result<T, StoreError>,
    ) -> Result<(Self, T), StoreError> {
        let open = || {
            let files = Self::open(path)?;
            let found = read(&files)?;
            Ok((files, found))
        };
        // sled takes some kinds of damage for a defect of its own, and panics.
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

    /// Returns when everything is on the media.
    pub(super) fn flush(&mut self) -> sled::Result<()> {
        self.database.flush()?;
        self.media.sync().map_err(sled::Error::Io)
    }
}

/// Everything that is to be in the database.
#[derive(Debug)]
pub(super) struct Whole {
    /// The state machine's catalogue.
    pub(super) state: Catalogue,
    /// Somebody else's, of an engine outside the meta group.
    pub(super) copy: Option<Arc<Catalogue>>,
}

enum Job {
    Batch(sled::Batch),
    Copy(Arc<Catalogue>),
    Former(Arc<Catalogue>),
    Whole(Box<Whole>),
    Flush,
}

/// A job, and who waits for its end.
type Order = (Job, Option<SyncSender<()>>);

/// Since when the thread has been at its present job.
type BusySince = Arc<Mutex<Option<Instant>>>;

/// The way to the thread; dropped, it waits for its end, unless it hangs.
#[derive(Debug)]
pub(super) struct Database {
    jobs: Option<SyncSender<Order>>,
    thread: Option<JoinHandle<()>>,
    has_failed: Arc<AtomicBool>,
    busy_since: BusySince,
    /// Whether everything was sent since the last whole catalogue.
    is_complete: bool,
    /// Whether something is not in the database and waits for the next whole catalogue, for whoever watches the engine.
    pub(super) is_behind: Arc<AtomicBool>,
}

impl Database {
    /// Goes on with files that were opened, or without any for now.
    pub(super) fn start(path: &Path, files: Result<Files, StoreError>) -> std::io::Result<Self> {
        let (jobs, receiver) = sync_channel(JOBS_MAX);
        let has_failed = Arc::new(AtomicBool::new(false));
        let is_behind = Arc::new(AtomicBool::new(false));
        let busy_since: BusySince = BusySince::default();
        let mut writer = Writer {
            busy_since: Arc::clone(&busy_since),
            path: path.to_owned(),
            files: None,
            has_failed: Arc::clone(&has_failed),
            is_behind: Arc::clone(&is_behind),
            is_told: false,
            flush_at: None,
        };
        match files {
            Ok(files) => writer.files = Some(files),
            Err(error) => writer.give_up(&error.to_string()),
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

    /// Whether all that was sent is written, or will be as far as is known.
    pub(super) fn is_complete(&mut self) -> bool {
        if self.is_complete && self.is_hung() {
            tracing::warn!("data_dir does not answer: the engine continues with the catalogue that it has in memory");
            self.is_complete = false;
        }
        self.is_complete &= !self.has_failed.load(Ordering::Acquire);
        self.is_behind.fetch_or(!self.is_complete, Ordering::Relaxed);
        self.is_complete
    }

    /// Whether the thread has been at one job for longer than anybody waits.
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

    /// Changes of the state, as one step.
    pub(super) fn put(&mut self, batch: sled::Batch) {
        if self.is_complete() {
            self.send(Job::Batch(batch), None);
        }
    }

    /// Another copy; when this returns it is on the media, if that can be.
    pub(super) fn put_copy(&mut self, copy: Arc<Catalogue>) {
        self.wait_for(Job::Copy(copy));
    }

    /// As [`Self::put_copy`], for one that no later one replaces.
    pub(super) fn put_former(&mut self, former: Arc<Catalogue>) {
        self.wait_for(Job::Former(former));
    }

    /// Waits until everything is on the media, if that can be.
    pub(super) fn flush(&mut self) {
        self.wait_for(Job::Flush);
    }

    fn wait_for(&mut self, job: Job) {
        let (done, receiver) = sync_channel(1);
        if self.is_complete() && self.send(job, Some(done)) {
            // Whoever waits in vain goes on: the thread has told why, or will.
            let _ = receiver.recv_timeout(FLUSH_TIMEOUT);
        }
    }

    /// Everything anew, in the place of what is there.
    pub(super) fn put_whole(&mut self, whole: Whole) {
        self.has_failed.store(false, Ordering::Release);
        self.send(Job::Whole(Box::new(whole)), None);
    }
}

impl Drop for Database {
    fn drop(&mut self) {
        drop(self.jobs.take());
        if let Some(thread) = self.thread.take().filter(|_| !self.is_hung()) {
            // Its jobs do not panic: what sled does is caught.
            let _ = thread.join();
        }
    }
}

struct Writer {
    busy_since: BusySince,
    path: PathBuf,
    /// None after a write that failed.
    files: Option<Files>,
    has_failed: Arc<AtomicBool>,
    is_behind: Arc<AtomicBool>,
    /// Whether somebody was told that it has failed.
    is_told: bool,
    /// When the batches are flushed that no flush has followed.
    flush_at: Option<Instant>,
}

impl Writer {
    /// The next job, or a flush if one is due. `None` once nobody sends any more.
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
                Ok(Err(error)) => self.give_up(&error.to_string()),
                Err(_) => self.give_up(&format!("the catalogue's database {} has failed", self.path.display())),
            }
            if let Some(done) = done {
                // It may have stopped waiting.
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
            if std::mem::take(&mut self.is_told) {
                tracing::info!(path = %self.path.display(), "the catalogue is written to its database again");
            }
            return Ok(());
        }
        // Without files, something in front of this was not written.
        let Some(files) = &mut self.files else { return Ok(()) };
        let written: sled::Result<()> = match job {
            Job::Batch(batch) => files.put_batch(&batch),
            Job::Copy(copy) => files.put_copy(&copy),
            Job::Former(former) => files.put_former(&former),
            Job::Flush | Job::Whole(_) => files.copy_writer.compact(&files.copy).and_then(|()| files.flush()),
        };
        written.map_err(fail)
    }

    fn give_up(&mut self, problem: &str) {
        self.has_failed.store(true, Ordering::Release);
        self.is_behind.store(true, Ordering::Relaxed);
        if let Some(files) = self.files.take() {
            // That may take for ever.
            std::thread::spawn(move || drop(files));
        }
        if !std::mem::replace(&mut self.is_told, true) {
            tracing::warn!(
                problem,
                "the catalogue cannot be written to data_dir: the engine continues with what it has in memory, and tries again. Free up space there"
            );
        }
    }
}
