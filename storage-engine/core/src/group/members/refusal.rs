//! Why a leader does not propose a change of the members.

use cairn_api::ids::ReplicaId;

use crate::membership::{InvalidChange, listed};

/// Why a membership change is refused. The reasons whose text ends with "ask again" are temporary.
#[derive(Debug, thiserror::Error)]
pub(in crate::group) enum ChangeRefusal {
    #[error(transparent)]
    Invalid(#[from] InvalidChange),
    #[error("replica {0} cannot take its own place")]
    SwapWithItself(ReplicaId),
    #[error("the leader is new and has not committed an entry of its own yet: ask again")]
    NewLeader,
    #[error("another change of the members is under way: ask again")]
    OtherChange,
    #[error("the leader is busy: ask again")]
    Busy,
    #[error("replica {0} leads the group: it hands leadership to replica {1} now; ask again")]
    HandsOver(ReplicaId, ReplicaId),
    #[error("replica {0} leads the group and no other voter can take over now: ask again")]
    NoSuccessor(ReplicaId),
    #[error(
        "without replica {replica} only {} of {left} voters would answer (silent: {}): bring those back first",
        .left - .silent.len(),
        listed(.silent)
    )]
    NoQuorum {
        replica: ReplicaId,
        left: usize,
        silent: Vec<ReplicaId>,
    },
    #[error("the voters that remain without replica {0} are being probed: ask again")]
    Probing(ReplicaId),
    #[error("replica {0} does not answer: it cannot be promoted")]
    Unreachable(ReplicaId),
    #[error("replica {0} has not caught up: it holds entries up to {1} of {2}; ask again")]
    Lagging(ReplicaId, u64, u64),
    #[error("replica {0} holds entries up to {1}, and the witness relies on those up to {2}: ask again")]
    NotMirrored(ReplicaId, u64, u64),
    #[error("the replicas differ: no member changes until the volume is salvaged from one of them")]
    ReplicasDiffer,
    #[error("the disk has only just started: ask again")]
    JustStarted,
    #[error("the replicas are being compared: ask again")]
    BeingCompared,
}
