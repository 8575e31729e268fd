//! Which mounts one file server may serve.
//!
//! The engines detach the server whenever they fence a mount, so an admission holds for the rest of this server's life. Only a mount's
//! first connection therefore needs the catalogue.

use std::collections::BTreeSet;
use std::sync::{Mutex, MutexGuard, PoisonError};

use cairn_api::control::AdmitMountRequest;
use tonic::Status;

use crate::engine::{Client, Engines};

/// The mounts, by node and generation, that a file server has admitted. Must be created after the volume was attached.
#[derive(Debug, Default)]
pub(super) struct Admissions(Mutex<BTreeSet<(String, u64)>>);

impl Admissions {
    fn known(&self) -> MutexGuard<'_, BTreeSet<(String, u64)>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Whether the mount may be served, which is false if it is fenced. Asks the engines only the first time.
    pub(super) async fn admit(&self, engines: &Engines, mount: AdmitMountRequest) -> Result<bool, Status> {
        let key: (String, u64) = (mount.node.clone(), mount.generation);
        if self.known().contains(&key) {
            return Ok(true);
        }
        let is_admitted: bool = engines.call(mount, Client::admit_mount).await?.admitted;
        self.known().extend(is_admitted.then_some(key));
        Ok(is_admitted)
    }
}
