//! This engine's record of which process has each disk open, and the decision whether another process may open it.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering};

use cairn_api::control::{OpenStage, OpenVerdict};
use cairn_api::ids::DiskId;
use serde::{Deserialize, Serialize};

use crate::file_worker::FileWorker;
use crate::files::replace_file;
use crate::mutex::locked;

/// The file in the data directory with each disk's last incarnation.
const FILE: &str = "openings.toml";
/// How long the engine waits for the file to be written: less than another engine waits for its answer.
const WRITE_TIMEOUT: std::time::Duration = std::time::Duration::from_secs(1);

/// A process's request to open a disk, and the stage that it has reached.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(crate) struct Opening {
    pub(crate) incarnation: u64,
    /// The random number of the requesting process; 0 if the request is from before this engine's start.
    pub(crate) process: u64,
    pub(crate) address: String,
    pub(crate) stage: OpenStage,
}

#[derive(Default, Serialize, Deserialize)]
struct KeptOpenings {
    /// The last incarnation of each disk that has written to it.
    #[serde(default)]
    written: BTreeMap<DiskId, u64>,
}

/// This engine's record of which process has each disk open.
pub struct Openings {
    /// A random number that identifies this process. It changes with each restart.
    process: u64,
    path: PathBuf,
    known: Mutex<BTreeMap<DiskId, Opening>>,
    /// The last incarnation of each disk that has written to it.
    written: Mutex<BTreeMap<DiskId, u64>>,
    /// Whether the last write of the file has failed.
    is_unwritten: AtomicBool,
    worker: FileWorker,
}

impl Openings {
    /// Loads the record from the data directory. An unreadable file is discarded with a warning, since it only guards
    /// against accidents.
    pub fn load(data_dir: &Path) -> Self {
        let path = data_dir.join(FILE);
        let file = match std::fs::read_to_string(&path) {
            Ok(text) => toml::from_str::<KeptOpenings>(&text).map_err(|error| error.to_string()),
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => Ok(KeptOpenings::default()),
            Err(error) => Err(error.to_string()),
        };
        let file = file.unwrap_or_else(|problem| {
            tracing::warn!(path = %path.display(), problem, "discarding the record of how often disks were opened");
            KeptOpenings::default()
        });
        Self {
            process: uuid::Uuid::new_v4().as_u64_pair().0.max(1),
            path,
            known: Mutex::default(),
            written: Mutex::new(file.written),
            is_unwritten: AtomicBool::new(false),
            worker: FileWorker::start(),
        }
    }

    /// The last request to open the disk that this engine has seen.
    pub(crate) fn known(&self, disk: DiskId) -> Option<Opening> {
        locked(&self.known).get(&disk).cloned()
    }

    /// Compare-and-swap: records `new` if the disk's last request is still `seen`, and returns whether it did.
    pub(crate) fn note(&self, disk: DiskId, seen: Option<&Opening>, new: Opening) -> bool {
        let mut known = locked(&self.known);
        let is_unchanged = known.get(&disk) == seen;
        if is_unchanged {
            known.insert(disk, new);
        }
        is_unchanged
    }

    /// The disk's last incarnation that has written something; 0 for none.
    pub(crate) fn last_written(&self, disk: DiskId) -> u64 {
        locked(&self.written).get(&disk).copied().unwrap_or(0)
    }

    /// Records that an incarnation has written to the disk, so that the next opening must have a higher one.
    pub(crate) fn keep(&self, disk: DiskId, incarnation: u64) {
        let mut written = locked(&self.written);
        let last = written.entry(disk).or_default();
        if incarnation <= *last {
            return;
        }
        *last = incarnation;
        self.write(&written);
    }

    /// Retries a failed write of the file, as after the data directory was full.
    pub(crate) fn write_again(&self) {
        if self.is_unwritten.load(Ordering::Relaxed) && !self.worker.is_stuck() {
            self.write(&locked(&self.written));
        }
    }

    /// Writes the file, and only logs a failure. The file detects a rolled-back disk after all engines were restarted,
    /// and until then every engine has the record in memory.
    fn write(&self, written: &BTreeMap<DiskId, u64>) {
        let file = KeptOpenings {
            written: written.clone(),
        };
        let path: PathBuf = self.path.clone();
        let kept = self.worker.run(WRITE_TIMEOUT, move || {
            replace_file(&path, &toml::to_string(&file).map_err(std::io::Error::other)?)
        });
        let kept: std::io::Result<()> = kept.unwrap_or_else(|error| Err(std::io::Error::other(error)));
        let was_unwritten = self.is_unwritten.swap(kept.is_err(), Ordering::Relaxed);
        if let Err(error) = kept.as_ref()
            && !was_unwritten
        {
            tracing::warn!(path = %self.path.display(), %error, "cannot keep how often disks were opened: this is tried again");
        }
    }

    pub(crate) const fn process(&self) -> u64 {
        self.process
    }
}

/// Decides whether a process may open a disk, given the last known request, whether its process lives, and the last
/// written incarnation.
pub(crate) fn judge(asked: &Opening, known: Option<&Opening>, is_known_alive: bool, last_written: u64) -> OpenVerdict {
    let other = known.filter(|known| known.process != asked.process && is_known_alive);
    match other {
        Some(other) if other.stage != OpenStage::Ask => return OpenVerdict::Elsewhere,
        // Of two processes that have only asked, the one with the lower number goes first.
        Some(other) if asked.stage == OpenStage::Claim || other.process < asked.process => return OpenVerdict::Wait,
        _ => {}
    }
    let is_repeated = known.is_some_and(|known| known.process == asked.process);
    if !is_repeated && asked.incarnation <= last_written {
        return OpenVerdict::Forgotten;
    }
    // A claim must follow the same process's request. If another one came in between, it starts again.
    if asked.stage == OpenStage::Claim && !is_repeated {
        return OpenVerdict::Wait;
    }
    OpenVerdict::Granted
}

#[cfg(test)]
mod tests {
    use super::*;

    fn opening(process: u64, incarnation: u64, stage: OpenStage) -> Opening {
        Opening {
            incarnation,
            process,
            address: String::new(),
            stage,
        }
    }

    #[test]
    fn who_may_open_a_disk() {
        use OpenStage::{Ask, Claim, Written};
        use OpenVerdict::{Elsewhere, Forgotten, Granted, Wait};
        let cases = [
            // Nobody knows it, or whoever had it is dead.
            (opening(5, 1, Ask), None, false, 0, Granted),
            (opening(5, 4, Ask), Some(opening(3, 3, Written)), false, 3, Granted),
            // A crash before anything was durable: the same number again.
            (opening(5, 3, Ask), Some(opening(3, 3, Claim)), false, 2, Granted),
            // A copy beside its original, however often it was started.
            (opening(5, 9, Ask), Some(opening(3, 3, Written)), true, 3, Elsewhere),
            (opening(2, 3, Ask), Some(opening(3, 3, Claim)), true, 2, Elsewhere),
            // Two at once.
            (opening(5, 3, Ask), Some(opening(3, 3, Ask)), true, 2, Wait),
            (opening(2, 3, Ask), Some(opening(3, 3, Ask)), true, 2, Granted),
            (opening(3, 3, Claim), Some(opening(2, 3, Ask)), true, 2, Wait),
            (opening(3, 3, Claim), Some(opening(3, 3, Ask)), false, 2, Granted),
            (opening(3, 3, Claim), None, false, 2, Wait),
            // An older copy, with and without anybody who has seen the later one.
            (opening(5, 3, Ask), Some(opening(3, 3, Written)), false, 3, Forgotten),
            (opening(5, 2, Ask), None, false, 3, Forgotten),
        ];
        for (asked, known, is_alive, written, expected) in cases {
            let found = judge(&asked, known.as_ref(), is_alive, written);
            assert_eq!(found, expected, "{asked:?}, known {known:?}, alive {is_alive}");
        }
    }

    #[test]
    fn what_was_written_outlives_the_engine() {
        let directory = tempfile::tempdir().unwrap();
        let disk = DiskId::random();
        let openings = Openings::load(directory.path());
        openings.keep(disk, 7);
        openings.keep(disk, 6);
        assert_eq!(Openings::load(directory.path()).last_written(disk), 7);
        // A directory in the file's place takes nothing, as a full filesystem does not.
        let new = directory.path().join(format!("{FILE}.new"));
        std::fs::create_dir(&new).unwrap();
        openings.keep(disk, 8);
        assert_eq!(Openings::load(directory.path()).last_written(disk), 7);
        std::fs::remove_dir(&new).unwrap();
        openings.write_again();
        assert_eq!(Openings::load(directory.path()).last_written(disk), 8);
        std::fs::write(directory.path().join(FILE), "\u{0}garbage").unwrap();
        assert_eq!(Openings::load(directory.path()).last_written(disk), 0);
    }
}
