//! Engines to ask for the catalogue if it is lost here.

use std::sync::{Mutex, MutexGuard};

use crate::mutex::locked;

/// How many senders of probes are remembered. One that knows the leader is enough.
const ASKERS_MAX: usize = 8;

pub(crate) struct Hints {
    seeds: Vec<String>,
    /// The control addresses of the engines that have probed this one, the latest last.
    askers: Mutex<Vec<String>>,
}

impl Hints {
    pub(super) fn new(seeds: Vec<String>) -> Self {
        Self {
            seeds,
            askers: Mutex::default(),
        }
    }

    /// Remembers an engine that has probed this one.
    pub(crate) fn note(&self, address: &str) {
        let mut askers: MutexGuard<'_, Vec<String>> = locked(&self.askers);
        askers.retain(|known| known != address);
        if askers.len() >= ASKERS_MAX {
            askers.remove(0);
        }
        askers.push(address.to_owned());
    }

    /// The configured seeds, and then the engines that have probed this one, the latest first.
    pub(crate) fn addresses(&self) -> Vec<String> {
        let askers: MutexGuard<'_, Vec<String>> = locked(&self.askers);
        self.seeds.iter().chain(askers.iter().rev()).cloned().collect()
    }
}
