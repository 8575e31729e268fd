//! A cache of client names. A volume's replicated state has only a digest of the attached client's name. The engine that the client
//! connected to remembers the name, and reports it with the volume's status. A named attachment outlasts a restart, so a file in the
//! data directory keeps the names too. Nothing waits for that file, and without it a client is shown by its id.

use std::collections::VecDeque;
use std::path::{Path, PathBuf};
use std::sync::Mutex;
use std::time::Duration;

use cairn_api::holder::Holder;

use crate::file_worker::FileWorker;
use crate::files::replace_file;
use crate::mutex::locked;

/// How many client names are remembered. The least recently used is evicted.
const NAMES_MAX: usize = 1024;

/// The names of the clients that have connected to this engine.
pub(crate) struct KnownClients {
    names: Mutex<VecDeque<String>>,
    file: PathBuf,
    writer: FileWorker,
}

impl KnownClients {
    pub(crate) fn load(data_dir: &Path) -> Self {
        let file: PathBuf = data_dir.join("clients");
        let text: String = std::fs::read_to_string(&file).unwrap_or_default();
        Self {
            names: Mutex::new(text.lines().take(NAMES_MAX).map(str::to_owned).collect()),
            file,
            writer: FileWorker::start(),
        }
    }

    /// Remembers a client's name, and saves the list in the background if the name is new.
    pub(crate) fn note(&self, name: &str) {
        let mut names = locked(&self.names);
        if names.back().is_some_and(|last| last == name) {
            return;
        }
        let is_new: bool = names.iter().all(|known| known != name);
        names.retain(|known| known != name);
        if names.len() >= NAMES_MAX {
            names.pop_front();
        }
        names.push_back(name.to_owned());
        if is_new {
            let (file, text): (PathBuf, String) = (self.file.clone(), names.make_contiguous().join("\n"));
            let _unawaited = self.writer.run(Duration::ZERO, move || {
                if let Err(error) = replace_file(&file, &text) {
                    tracing::debug!(%error, "the names of clients are not saved");
                }
            });
        }
    }

    /// The name of the client that a volume is attached to, if that client has connected to this engine.
    pub(crate) fn name_of(&self, holder: Holder) -> Option<String> {
        let client = holder.client()?;
        let names = locked(&self.names);
        names.iter().find(|name| client.is_called(name)).cloned()
    }
}

#[cfg(test)]
mod tests {
    use cairn_api::client::ClientId;

    use super::*;

    #[test]
    fn the_latest_clients_are_known_by_their_names() {
        let directory = tempfile::tempdir().unwrap();
        let known: KnownClients = KnownClients::load(directory.path());
        let holder = |name: &str| Holder::from(ClientId::new(name, 7).unwrap());
        known.note("db-1");
        assert_eq!(known.name_of(holder("db-1")).as_deref(), Some("db-1"));
        let (done, saved) = std::sync::mpsc::channel::<()>();
        let _unawaited = known.writer.run(Duration::ZERO, move || drop(done));
        saved.recv().unwrap_err();
        let restarted: KnownClients = KnownClients::load(directory.path());
        assert_eq!(restarted.name_of(holder("db-1")).as_deref(), Some("db-1"));
        assert_eq!(known.name_of(holder("db-2")), None);
        assert_eq!(known.name_of(cairn_api::ids::NodeId::random().into()), None);
        for number in 0..NAMES_MAX {
            known.note(&format!("other-{number}"));
        }
        assert_eq!(known.name_of(holder("db-1")), None);
    }
}
