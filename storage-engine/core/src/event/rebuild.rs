//! The administrator's limit on rebuilds, and the status of members that are catching up.

use std::num::NonZeroU64;

use cairn_api::ids::ReplicaId;

/// How fast replicas may be rebuilt. It never holds back a replica without which its volume has no quorum, nor a voter that can catch
/// up from the log.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum RebuildLimit {
    /// Rebuilds run as fast as the hardware and the clients' latency allow.
    #[default]
    Unlimited,
    /// The rate at which each disk may receive state transfers.
    BytesPerSecond(NonZeroU64),
    /// Leaders send no rebuild traffic.
    Paused,
}

/// A member that catches up, as its leader sees it.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Backlog {
    /// The member.
    pub replica: ReplicaId,
    /// The recent rate at which the member is sent data.
    pub bytes_per_s: u64,
    /// The estimated payload of the entries that the member lacks, or that follow the state which it is receiving.
    pub log_bytes: u64,
}
