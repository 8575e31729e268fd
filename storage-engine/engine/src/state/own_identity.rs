//! This engine's node and cluster, as its data directory has them.

use std::path::PathBuf;
use std::sync::Mutex;
use std::time::Duration;

use crate::file_worker::FileWorker;
use crate::identity::{self, Identity, IdentityError};
use crate::mutex::locked;

/// How long the data directory may take to store the identity.
const IDENTITY_TIMEOUT: Duration = Duration::from_secs(10);

pub(crate) struct OwnIdentity {
    current: Mutex<Identity>,
    data_dir: PathBuf,
    files: FileWorker,
}

impl OwnIdentity {
    pub(super) fn new(identity: Identity, data_dir: PathBuf) -> Self {
        Self {
            current: Mutex::new(identity),
            data_dir,
            files: FileWorker::start(),
        }
    }

    pub(crate) fn get(&self) -> Identity {
        *locked(&self.current)
    }

    /// Changes the identity, after storing it durably.
    pub(crate) fn set(&self, identity: Identity) -> Result<(), IdentityError> {
        let data_dir: PathBuf = self.data_dir.clone();
        self.files
            .run(IDENTITY_TIMEOUT, move || identity::save(&data_dir, &identity))
            .map_err(|error| IdentityError::File {
                path: self.data_dir.clone(),
                source: std::io::Error::other(error),
            })??;
        *locked(&self.current) = identity;
        Ok(())
    }
}
