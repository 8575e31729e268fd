//! Why the planner cannot change a group's members, and why admission control rejects a request. Users see these messages.

use cairn_api::ids::DiskId;
use cairn_api::units::ByteSize;

use crate::change::Refusal;

/// Why a witness cannot move.
pub(super) const SINGLE_REPLICA: &str =
    "the volume needs its second replica first: until then the witness holds the second copy";

/// Why a group cannot gain, lose or move a member now. `in_pool` is a phrase such as " in pool 'fast'", or empty for
/// any pool.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[allow(missing_docs, reason = "each message describes its case and its fields")]
pub enum Blocked {
    #[error(transparent)]
    Refused(#[from] Refusal),
    #[error("the volume has no quorum, which is needed to build a new replica: bring its nodes back")]
    NoQuorum,
    #[error("{}", SINGLE_REPLICA)]
    SingleReplica,
    #[error("its replicas differ: see `cairn runbook ReplicasDiffer`")]
    ReplicasDiffer,
    #[error("no other node has a healthy disk with free space{in_pool}: add one")]
    NoNode { in_pool: String },
    #[error("the only other node with free space{in_pool} is {node}, which has the volume's witness: add a node")]
    OnlyWitnessNode { in_pool: String, node: String },
    #[error("only {node} can take it, and the volume's witness stays there until {until}")]
    WitnessStays { node: String, until: &'static str },
    #[error(
        "only {node} can take it, and the witness there has the writes that the replica needs if it returns: bring it \
         back, add a node, or run `{command}` if it is permanently lost"
    )]
    MayReturn { node: String, command: String },
    #[error(
        "the disks that could take it still hold a removed replica of it: wait until that is deleted, or add a node"
    )]
    NotDroppedYet,
    #[error(
        "the disks that could take it hold its fenced replicas, and rebuilds are paused: export those replicas (`cairn runbook \
         FencedReplicasKept`), then run `cairn cluster rebuilds --resume`"
    )]
    FencedReplicasKept,
    #[error("the nodes in question are drained, or have no healthy disk{in_pool}: return one, or add one")]
    Drained { in_pool: String },
    #[error("it still reads from volume '{volume}', which has to be rebuilt first")]
    SourceNotRebuilt { volume: String },
    #[error("no further node in its zones ({zones}) has a disk{in_pool}: add one")]
    NoNodeInZones { zones: String, in_pool: String },
    #[error("its spread is strict, and no further {domain} has a disk{in_pool}: add one")]
    StrictSpread { domain: String, in_pool: String },
    #[error(
        "no disk that could take it has {needed} free{reserve}, after other unfinished work: add a disk, or free up space"
    )]
    NoSpace { needed: ByteSize, reserve: &'static str },
    #[error("there is no disk")]
    NoDisk,
    #[error("{0}")]
    QuorumLoss(String),
    #[error("too few of the other replicas are up to date")]
    TooFewUpToDate,
}

/// A replica that has to move, and cannot.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[error("the replica of {group} on {node} has to move, since {reason}, but {why}{remedy}")]
pub struct Unmet {
    pub(super) group: String,
    pub(super) node: String,
    pub(super) reason: &'static str,
    pub(super) why: Box<Blocked>,
    pub(super) remedy: String,
}

/// Why admission control rejects a request.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[allow(missing_docs, reason = "each message describes its case and its fields")]
pub enum Rejection {
    #[error(transparent)]
    Refused(#[from] Refusal),
    #[error(transparent)]
    Blocked(#[from] Blocked),
    #[error(transparent)]
    Unmet(#[from] Unmet),
    #[error("it is being deleted")]
    BeingDeleted,
    #[error("the cluster has no such node")]
    NoSuchNode,
    #[error(
        "a clone of '{volume}' copies up to {needed} on the disks of its source, and disk {disk} of node {node} has {free} free, of \
         which {owed} is reserved for unfinished work, and keeps a tenth to spare: free up space, or move the \
         source to larger disks"
    )]
    NoSpaceForClone {
        volume: String,
        needed: ByteSize,
        disk: String,
        node: String,
        free: ByteSize,
        owed: ByteSize,
    },
    #[error("it writes {needed}, and disk {disk} of node {node} has {free} free: free up space first")]
    NoSpaceForWrites {
        needed: ByteSize,
        disk: String,
        node: String,
        free: ByteSize,
    },
    #[error(
        "it writes {needed} while a replica is missing, and may use {usable} of the witness on node {node}: bring that replica back, \
         enlarge the witness's disk, or accept a single copy with `--witness-full alone`"
    )]
    NoSpaceOnWitness {
        needed: ByteSize,
        node: String,
        usable: ByteSize,
    },
    #[error(
        "it would write to disk {disk} of node {node}, which is failing: wait until that is evacuated, or add a disk that can take its replicas"
    )]
    FailingDisk { disk: String, node: String },
    #[error("not every replica of {group} can move to pool '{pool}', since {why}")]
    NoPlaceInPool {
        group: String,
        pool: String,
        why: Box<Blocked>,
    },
    #[error("node {node} is being retired: choose another disk, or run `cairn node return {node}`")]
    NodeRetiring { node: String },
    #[error("disk {disk} is being removed: choose another disk, or run `cairn disk remove {disk} --cancel`")]
    DiskLeaving { disk: DiskId },
    #[error("node {node} is outside the zones of volume '{volume}': choose a disk in {zones}")]
    OutsideZones {
        node: String,
        volume: String,
        zones: String,
    },
    #[error(
        "the spread of volume '{volume}' is strict, and it would stop without the {domain} of node {node}: choose a disk of another {domain}"
    )]
    StrictSpread {
        volume: String,
        domain: String,
        node: String,
    },
    #[error(
        "disk {disk} is in pool '{pool}', and volume '{volume}' belongs in pool '{wanted}': choose a disk of that pool, or run `cairn volume move {volume} --pool {pool}`"
    )]
    WrongPool {
        disk: DiskId,
        pool: String,
        volume: String,
        wanted: String,
    },
    #[error("its replicas are on {nodes}")]
    NoReplicaThere { nodes: String },
    #[error("{node} has a replica of it already")]
    HasReplica { node: String },
    #[error(
        "{node} has its witness: move that to another node first, with --from {node}. A replica takes the place of the \
         witness only if it is lost, or its node is retired or its disk removed, and then automatically"
    )]
    HasWitness { node: String },
    #[error("the replica is on {node} already, which has no other disk for it: name another node with --to")]
    NoOtherDisk { node: String },
}
