//! Probation of a node identity that was adopted from the machine's disks, until a catalogue confirms it.
//!
//! The disks may have been moved here from a node that still exists. So the engine neither registers nor bootstraps a
//! cluster until a catalogue shows that no node with another name has the identity. If one has, the engine discards the
//! identity and exits, and next starts as a new node. A file in the data directory keeps the probation across restarts.

use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};

use tokio::sync::Notify;

use crate::files::replace_file;

const FILE: &str = "unconfirmed";
/// The files that determine the engine's identity, in the order of removal. A disk or gateway file that stayed would
/// restore it.
const IDENTITY_FILES: [&str; 4] = ["disks.toml", "gateway.disk", "node.toml", FILE];

/// Tracks whether an identity that was taken from the disks is still unconfirmed.
pub struct Probation {
    data_dir: PathBuf,
    is_on: AtomicBool,
    /// Notified when the identity is discarded.
    disowned: Notify,
}

impl Probation {
    pub(crate) fn load(data_dir: &Path) -> Self {
        Self {
            data_dir: data_dir.to_owned(),
            is_on: AtomicBool::new(data_dir.join(FILE).exists()),
            disowned: Notify::new(),
        }
    }

    pub(crate) fn is_on(&self) -> bool {
        self.is_on.load(Ordering::Acquire)
    }

    /// Starts the probation. This must be durable before the identity is adopted.
    pub(crate) fn begin(&self) -> std::io::Result<()> {
        self.is_on.store(true, Ordering::Release);
        replace_file(&self.data_dir.join(FILE), "")
    }

    pub(crate) fn confirm(&self) -> std::io::Result<()> {
        self.remove(FILE)?;
        self.is_on.store(false, Ordering::Release);
        Ok(())
    }

    /// Removes the identity's files. The probation stays on until this process exits.
    pub(crate) fn disown(&self) -> std::io::Result<()> {
        IDENTITY_FILES.iter().try_for_each(|file| self.remove(file))?;
        self.disowned.notify_one();
        Ok(())
    }

    fn remove(&self, file: &str) -> std::io::Result<()> {
        match std::fs::remove_file(self.data_dir.join(file)) {
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
            result => result,
        }
    }

    /// Waits until the identity is discarded.
    pub(crate) async fn disowned(&self) {
        self.disowned.notified().await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::disks::gateway;
    use crate::identity::{self, Identity};

    #[test]
    fn doubt_outlives_a_restart_and_a_wrong_identity_does_not() {
        let directory = tempfile::tempdir().unwrap();
        let data_dir: &Path = directory.path();
        Probation::load(data_dir).begin().unwrap();
        assert!(Probation::load(data_dir).is_on());
        Probation::load(data_dir).confirm().unwrap();
        let probation: Probation = Probation::load(data_dir);
        assert!(!probation.is_on());

        probation.begin().unwrap();
        let taken: Identity = identity::choose(None, &[]).unwrap().0;
        identity::save(data_dir, &taken).unwrap();
        std::fs::write(gateway::path(data_dir), "").unwrap();
        probation.disown().unwrap();
        assert!(probation.is_on());
        assert_eq!(std::fs::read_dir(data_dir).unwrap().count(), 0);
    }
}
