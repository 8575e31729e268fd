//! What an administrator sets and sees of rebuilds.

use std::num::NonZeroU64;

use cairn_api::ids::ReplicaId;

/// How fast replicas may be rebuilt. It never holds back a replica without which its volume has no quorum, nor a voter that can catch
/// up from the log.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum RebuildLimit {
    /// As fast as the hardware and the clients' latency allow.
    #[default]
    Unlimited,
    /// What one disk receives of state transfers.
    BytesPerSecond(NonZeroU64),
    /// Leaders send nothing.
    Paused,
}

/// A member that catches up, as its leader sees it.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Backlog {
    /// The member.
    pub replica: ReplicaId,
    /// What it has been sent lately.
    pub bytes_per_s: u64,
    /// An estimate of the payload in the entries that it lacks. During a state transfer, those that follow the state.
    pub log_bytes: u64,
}
