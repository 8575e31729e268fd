//! The catalogue's state machine: applied in memory, and persisted in [`super::database`]. The records that a command changes are written
//! in one transaction with the applied index. After a crash the database is therefore consistent at one index, and the log replays the
//! rest.
//!
//! The database may lose its last writes in a crash, be wiped, or refuse writes because its filesystem is full. The log is then replayed
//! from the index found here or, if it was compacted beyond that, from the snapshot that it contains ([`cairn_catalogue::compaction`]). A command
//! is acknowledged because it is in the log, never because it is in sled.

use std::path::Path;
use std::sync::Arc;
use std::sync::Mutex;
use std::sync::atomic::AtomicBool;
use std::time::{Duration, Instant};

use bytes::Bytes;
use cairn_api::ids::{GroupId, LogIndex, SnapshotId};
use cairn_catalogue::codec::{self, CodecError};
use cairn_catalogue::compaction::{CompactionPoint, Reader, Step};
use cairn_catalogue::journal::Journal;
use cairn_catalogue::{Catalogue, Change, Outcome, Refusal, carry_out, decide};

use super::database::{Database, Files, Whole};
use crate::mutex::locked;

pub(super) const KEY_APPLIED: &[u8] = b"applied";
/// The key prefix of catalogues that a salvage has replaced. A revision follows it.
pub(super) const KEY_FORMER: &[u8] = b"former";
pub(super) const KEY_CLUSTER: &[u8] = b"cluster";
const PREFIX_ACCOUNT: u8 = b't';
const PREFIX_NODE: u8 = b'n';
const PREFIX_VOLUME: u8 = b'v';
const PREFIX_REPLACEMENT: u8 = b'r';
const PREFIX_SNAPSHOT: u8 = b's';
/// The pause between two attempts to write what could not be written.
pub(super) const RETRY_PAUSE: Duration = Duration::from_secs(10);

/// Why the store cannot be used.
#[derive(Debug, thiserror::Error)]
#[allow(missing_docs, reason = "each message describes its case")]
pub enum StoreError {
    #[error("the catalogue's database {path}: {source}")]
    Database { path: String, source: sled::Error },
    #[error(
        "the catalogue's database {path} holds a record that cannot be read ({source}); move the directory away and \
         start again: the catalogue is rebuilt from the log"
    )]
    Record { path: String, source: CodecError },
    /// An engine that skipped an undecodable command would diverge from those that can read it.
    #[error(
        "command {index} of the meta group's log cannot be read ({source}): start an engine of the version that the rest \
         of the cluster runs"
    )]
    Command { index: LogIndex, source: CodecError },
}

impl StoreError {
    pub(super) fn database(path: &Path, source: sled::Error) -> Self {
        Self::Database {
            path: path.display().to_string(),
            source,
        }
    }

    /// Whether the filesystem is full, or its quota is exceeded.
    fn is_out_of_space(&self) -> bool {
        use std::io::ErrorKind::{QuotaExceeded, StorageFull};
        let Self::Database { source, .. } = self else {
            return false;
        };
        matches!(source, sled::Error::Io(error) if matches!(error.kind(), StorageFull | QuotaExceeded))
    }

    /// Whether the files are corrupt, as opposed to a failure of the machine or a lock of another process.
    pub(super) fn is_damage(&self) -> bool {
        use std::io::ErrorKind::{InvalidData, InvalidInput, UnexpectedEof};
        match self {
            Self::Database { source, .. } => match source {
                sled::Error::Io(error) => matches!(error.kind(), InvalidData | InvalidInput | UnexpectedEof),
                _ => true,
            },
            Self::Record { .. } => true,
            Self::Command { .. } => false,
        }
    }
}

/// The result of applying a command of the log.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Applied {
    /// The id of the proposal, by which its proposer waits for the result.
    pub request: u64,
    /// The command's outcome, or why the catalogue refused it.
    pub verdict: Result<Outcome, Refusal>,
}

/// The catalogue's state machine, with its database.
#[derive(Debug)]
pub struct Store {
    database: Database,
    catalogue: Catalogue,
    reader: Reader,
    pub(super) journal: Arc<Mutex<Journal>>,
    copy: Option<Arc<Catalogue>>,
    /// When the last full rewrite of the database was attempted.
    renewed: Option<Instant>,
}

/// What a database holds: the state machine's catalogue, and the copy that was kept last.
type Found = (Catalogue, Option<Arc<Catalogue>>);

impl Store {
    /// Opens the database at `path`, making it if it is not there.
    #[cfg(test)]
    pub fn open(path: &Path) -> Result<Self, StoreError> {
        let files = Files::open(path)?;
        let found = read(path, &files)?;
        Self::start(path, Ok(files), found)
    }

    /// Opens or creates the database at `path`. A corrupt one is moved aside, and on a full filesystem the store runs
    /// in memory. The log, or the other engines, supply what is missing.
    pub fn open_or_renew(path: &Path) -> Result<Self, StoreError> {
        match Files::open_or_renew(path, |files| read(path, files)) {
            Ok((files, found)) => Self::start(path, Ok(files), found),
            Err(error) if error.is_out_of_space() => Self::start(path, Err(error), Found::default()),
            Err(error) => Err(error),
        }
    }

    fn start(path: &Path, files: Result<Files, StoreError>, (catalogue, copy): Found) -> Result<Self, StoreError> {
        let database = Database::start(path, files);
        Ok(Self {
            database: database.map_err(|error| StoreError::database(path, sled::Error::Io(error)))?,
            reader: Reader::new(catalogue.applied),
            journal: Arc::default(),
            catalogue,
            copy,
            renewed: None,
        })
    }

    /// The catalogue as applied.
    pub fn catalogue(&self) -> &Catalogue {
        &self.catalogue
    }

    /// Reports that the log was compacted up to this index. A catalogue that is behind it waits for the next snapshot.
    pub fn skip(&mut self, upto: LogIndex) {
        self.reader.skip(upto);
    }

    /// Where the log may be compacted, by what was applied since the start.
    pub fn compaction_point(&self) -> Option<CompactionPoint> {
        self.reader.compaction_point()
    }

    /// Applies the entry at `index`, and gives the verdict if it is a command. Below the applied index nothing happens: it was applied before.
    ///
    /// What the catalogue refuses is applied too: it moves the index on. Only a command that this version cannot read is an error.
    pub fn apply(&mut self, index: LogIndex, data: &Bytes) -> Result<Option<Applied>, StoreError> {
        match self.reader.take(index, data) {
            Step::Wait => {}
            Step::Apply => return self.apply_command(index, data).map(Some),
            Step::Pass => self.carry_out(index, &[]),
            Step::Restore { state, commands } => {
                self.catalogue =
                    codec::decode_catalogue(&state).map_err(|source| StoreError::Command { index, source })?;
                tracing::info!(as_of = %self.catalogue.applied, "the catalogue is restored from the state in its log");
                self.rewrite_database();
                for (at, command) in commands {
                    self.apply_command(at, &command)?;
                }
                self.carry_out(index, &[]);
            }
        }
        Ok(None)
    }

    fn apply_command(&mut self, index: LogIndex, data: &[u8]) -> Result<Applied, StoreError> {
        let (request, command) = codec::decode_command(data).map_err(|source| StoreError::Command { index, source })?;
        let (verdict, changes) = match decide(&self.catalogue, &command) {
            Ok((outcome, changes)) => (Ok(outcome), changes),
            Err(refusal) => (Err(refusal), Vec::new()),
        };
        self.carry_out(index, &changes);
        Ok(Applied { request, verdict })
    }

    fn carry_out(&mut self, index: LogIndex, changes: &[Change]) {
        let mut batch = sled::Batch::default();
        changes
            .iter()
            .for_each(|change| write(&mut batch, &self.catalogue, change));
        batch.insert(KEY_APPLIED, &index.get().to_be_bytes());
        self.database.put(batch);
        locked(&self.journal).note(self.catalogue.applied, index, changes);
        carry_out(&mut self.catalogue, index, changes);
    }

    /// Stores a catalogue fetched from another engine, for an engine outside the meta group.
    pub fn keep_copy(&mut self, catalogue: Arc<Catalogue>) {
        self.copy = Some(Arc::clone(&catalogue));
        self.database.put_copy(catalogue);
    }

    /// Keeps for good a catalogue that a salvage replaces: it may have the only key of a volume that the salvage did not know.
    pub(super) fn keep_former(&mut self, catalogue: Arc<Catalogue>) {
        if catalogue.cluster.is_some() {
            self.database.put_former(catalogue);
        }
    }

    /// The catalogues that salvages have replaced in the database at `path`, which must not be open.
    pub(crate) fn former(path: &Path) -> Result<Vec<Catalogue>, StoreError> {
        let files: Files = Files::open(path)?;
        let stored = files.copy.scan_prefix(KEY_FORMER).values().flatten();
        Ok(stored
            .filter_map(|bytes| codec::decode_catalogue(&bytes).ok())
            .collect())
    }

    /// The copy that was kept last.
    pub fn copy(&self) -> Option<Arc<Catalogue>> {
        self.copy.clone()
    }

    /// Waits until all writes are durable, or the wait times out.
    pub fn flush(&mut self) {
        self.database.flush();
    }

    /// Whether the database has, or will have, all that was applied.
    pub fn is_written(&mut self) -> bool {
        self.database.is_complete()
    }

    /// The shared flag that is set while some of the catalogue is only in memory.
    pub(super) fn is_behind(&self) -> Arc<AtomicBool> {
        Arc::clone(&self.database.is_behind)
    }

    /// Rewrites the whole database if a write has failed, at most once per [`RETRY_PAUSE`].
    pub fn catch_up(&mut self) {
        let is_due = self.renewed.is_none_or(|renewed| renewed.elapsed() >= RETRY_PAUSE);
        if !self.is_written() && is_due && !self.database.is_hung() {
            self.renewed = Some(Instant::now());
            self.rewrite_database();
        }
    }

    fn rewrite_database(&mut self) {
        self.database.put_whole(Whole {
            state: self.catalogue.clone(),
            copy: self.copy.clone(),
        });
    }
}

fn read(path: &Path, files: &Files) -> Result<Found, StoreError> {
    let refuse = |source| StoreError::Record {
        path: path.display().to_string(),
        source,
    };
    let mut catalogue = Catalogue::default();
    for item in files.state.iter() {
        let (key, value) = item.map_err(|source| StoreError::database(path, source))?;
        read_record(&mut catalogue, &key, &value).map_err(refuse)?;
    }
    Ok((catalogue, super::copy::read(&files.copy).map(Arc::new)))
}

fn read_record(catalogue: &mut Catalogue, key: &[u8], value: &[u8]) -> Result<(), CodecError> {
    match (key.first(), key) {
        (_, KEY_APPLIED) => {
            let bytes: [u8; 8] = value.try_into().map_err(|_| CodecError::Field("applied"))?;
            catalogue.applied = LogIndex(u64::from_be_bytes(bytes));
        }
        (_, KEY_CLUSTER) => catalogue.cluster = Some(codec::decode_cluster(value)?),
        (Some(&PREFIX_ACCOUNT), _) => catalogue.accounts.set(codec::decode_account(value)?),
        (Some(&PREFIX_NODE), _) => {
            let node = codec::decode_node(value)?;
            catalogue.nodes.insert(node.id, node);
        }
        (Some(&PREFIX_VOLUME), _) => {
            let volume = codec::decode_volume(value)?;
            catalogue.volumes.insert(volume.group, volume);
        }
        (Some(&PREFIX_REPLACEMENT), _) => {
            let replacement = codec::decode_replacement(value)?;
            catalogue.replacements.insert(replacement.old, replacement);
        }
        (Some(&PREFIX_SNAPSHOT), _) => {
            let snapshot = codec::decode_snapshot(value)?;
            catalogue.snapshots.insert((snapshot.group, snapshot.id), snapshot);
        }
        _ => return Err(CodecError::Field("a key")),
    }
    Ok(())
}

pub(super) fn write(batch: &mut sled::Batch, before: &Catalogue, change: &Change) {
    let volume_key = |group: GroupId| key(PREFIX_VOLUME, &group.get().to_be_bytes());
    match change {
        Change::Cluster(cluster) => batch.insert(KEY_CLUSTER, codec::encode_cluster(cluster)),
        Change::Node(node) => batch.insert(key(PREFIX_NODE, &node.id.to_bytes()), codec::encode_node(node)),
        Change::ForgetNode(node) => batch.remove(key(PREFIX_NODE, &node.to_bytes())),
        Change::Volume(volume) => batch.insert(volume_key(volume.group), codec::encode_volume(volume)),
        Change::Forget(group) => {
            batch.remove(volume_key(*group));
            for snapshot in before.snapshots_of(*group) {
                batch.remove(snapshot_key(*group, snapshot.id));
            }
        }
        Change::Snapshot(snapshot) => batch.insert(
            snapshot_key(snapshot.group, snapshot.id),
            codec::encode_snapshot(snapshot),
        ),
        Change::ForgetSnapshot(group, snapshot) => batch.remove(snapshot_key(*group, *snapshot)),
        Change::Account(account) => match codec::encode_account(account) {
            Some(bytes) => batch.insert(key(PREFIX_ACCOUNT, account.key().as_bytes()), bytes),
            None => batch.remove(key(PREFIX_ACCOUNT, account.key().as_bytes())),
        },
        Change::KeepDisk(disk) => batch.remove(key(PREFIX_REPLACEMENT, &disk.to_bytes())),
        Change::Replacement(replacement) => batch.insert(
            key(PREFIX_REPLACEMENT, &replacement.old.to_bytes()),
            codec::encode_replacement(replacement),
        ),
    }
}

fn snapshot_key(group: GroupId, snapshot: SnapshotId) -> Vec<u8> {
    let numbers = [group.get().to_be_bytes(), snapshot.get().to_be_bytes()];
    key(PREFIX_SNAPSHOT, &numbers.concat())
}

fn key(prefix: u8, id: &[u8]) -> Vec<u8> {
    [&[prefix][..], id].concat()
}

#[cfg(test)]
mod tests {
    use std::path::PathBuf;

    use super::*;
    use cairn_catalogue::Command;
    use cairn_catalogue::samples::{found, record, sample};

    #[test]
    fn a_database_with_garbage_in_any_of_its_files_is_put_aside() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("catalogue");
        let fill = || {
            let mut store = Store::open_or_renew(&path).unwrap();
            store.keep_copy(Arc::new(sample(3)));
        };
        let files = || {
            let entries = std::fs::read_dir(&path).unwrap().map(|entry| entry.unwrap().path());
            let mut files: Vec<PathBuf> = entries.filter(|path| path.is_file()).collect();
            files.sort();
            files
        };
        fill();
        for number in 0..files().len() {
            fill();
            let Some(file) = files().get(number).cloned() else {
                continue;
            };
            let length = std::fs::metadata(&file).unwrap().len().max(64);
            let garbage: Vec<u8> = (0..length)
                .map(|place| (place * 7919 % 251).to_le_bytes()[0] | 1)
                .collect();
            std::fs::write(&file, garbage).unwrap();
            let mut store = reopen(&path);
            assert_eq!(store.catalogue(), &Catalogue::default(), "{}", file.display());
            store.keep_copy(Arc::new(sample(1)));
            drop(store);
            let store = reopen(&path);
            assert_eq!(store.copy().as_deref(), Some(&sample(1)), "{}", file.display());
        }
    }

    /// sled releases its lock only some time after the database is dropped.
    fn reopen(path: &Path) -> Store {
        let deadline: Instant = Instant::now() + Duration::from_secs(60);
        let is_locked = || std::fs::File::open(path.join("db")).is_ok_and(|file| file.try_lock().is_err());
        while is_locked() && Instant::now() < deadline {
            std::thread::sleep(Duration::from_millis(10));
        }
        Store::open_or_renew(path).unwrap()
    }

    fn apply(store: &mut Store, index: u64, command: &Command) {
        let data = codec::encode_command(index, command);
        let applied = store.apply(LogIndex(index), &data.into()).unwrap().unwrap();
        applied.verdict.unwrap();
    }

    #[test]
    fn a_full_filesystem_blocks_nothing_and_is_caught_up_once_it_has_space() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("catalogue");
        std::fs::create_dir(&path).unwrap();
        // Every write to this file fails with `ENOSPC`.
        let file = path.join("db");
        std::os::unix::fs::symlink("/dev/full", &file).unwrap();
        let mut store = Store::open_or_renew(&path).unwrap();
        apply(&mut store, 1, &found(3));
        store.keep_copy(Arc::new(sample(2)));
        assert!(!store.is_written());
        apply(&mut store, 2, &Command::RegisterNode(record(4)));
        store.rewrite_database();
        store.flush();
        assert!(!store.is_written(), "there is no room yet");
        std::fs::remove_file(&file).unwrap();
        store.rewrite_database();
        apply(&mut store, 3, &Command::RegisterNode(record(5)));
        store.flush();
        assert!(store.is_written());
        let expected = store.catalogue().clone();
        assert_eq!((expected.applied, expected.nodes.len()), (LogIndex(3), 5));
        drop(store);
        let store = reopen(&path);
        assert_eq!(
            (store.catalogue(), store.copy()),
            (&expected, Some(Arc::new(sample(2))))
        );
    }
}
