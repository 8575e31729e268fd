//! Enforces `nbd.connections_max`. Only a client that is admitted and opens an export counts, so idle connections lock nobody out.

use std::io;
use std::sync::Arc;

use cairn_listener::descriptors::Claim;

use crate::state::Engine;

/// The cap on NBD sessions, over all listeners.
pub(super) struct Sessions {
    claim: Claim,
    /// Has one more reference for each [`Opening`].
    opening: Arc<()>,
}

/// Counts a client from its request for an export until a disk's thread does.
pub(super) struct Opening {
    _counted: Arc<()>,
}

impl Sessions {
    pub(super) fn new(wanted: usize) -> Self {
        let claim = Claim::for_sessions(wanted);
        if claim.granted() < wanted {
            tracing::warn!(
                wanted,
                connections_max = claim.granted(),
                "this process may open fewer files than twice `nbd.connections_max`, and takes fewer clients: raise its hard limit \
                 (LimitNOFILE= of the service, or the container runtime's)"
            );
        }
        Self {
            claim,
            opening: Arc::default(),
        }
    }

    /// Fails if the cap is reached.
    pub(super) fn begin(&self, engine: &Engine) -> io::Result<Opening> {
        let counted: Arc<()> = Arc::clone(&self.opening);
        let (opening, cap): (usize, usize) = (Arc::strong_count(&counted) - 1, self.claim.granted());
        let disks = engine.disks.serving();
        let served: u64 = disks.iter().map(|(_, thread)| thread.stats().streams).sum();
        if served + opening as u64 > cap as u64 {
            return Err(io::Error::other(format!("{cap} connections are open already")));
        }
        Ok(Opening { _counted: counted })
    }
}
