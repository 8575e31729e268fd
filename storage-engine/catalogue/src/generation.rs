//! Generations of the meta group: each `cairn cluster salvage` begins one ([`crate::salvage`]).
//!
//! A generation has a Raft log of its own, whose indices start again. All numbers of the catalogue jump by [`STRIDE`] instead: its
//! revision, and the ids of new volumes, replicas and snapshots. So every comparison of revisions prefers the later generation, and no id
//! is given twice, whatever the lost members had given out. The stride is decimal so that people can still read the numbers.
//!
//! Two parts of a cluster may each be salvaged without knowing of the other. Their founders then differ, and so do their generations
//! ([`next`]). Neither catalogue descends from the other, so neither replaces the other or knows anything of its volumes.

use cairn_api::ids::{LogIndex, NodeId};
use cairn_core::event::GroupSpec;

/// The gap between the ids and revisions of two generations: more than a cluster uses in its lifetime.
pub const STRIDE: u64 = 10_000_000_000;

/// The number of generations from which a salvage picks one, by the id of its founding node.
const FOUNDERS: u64 = 10_000;

/// A generation above `last`, for this founder. Node ids are random, so one pair of founders in 10,000 gets the same.
pub fn next(last: u64, founder: NodeId) -> u64 {
    let place = |sum: u64, byte: u8| (sum * 256 + u64::from(byte)) % FOUNDERS;
    (last / FOUNDERS + 1) * FOUNDERS + founder.to_bytes().into_iter().fold(0, place)
}

/// The generation in which an id or a revision was assigned.
pub const fn of(number: u64) -> u64 {
    number / STRIDE
}

/// The generation that a replica of the meta group belongs to: that of its first members.
pub fn of_meta_group(spec: &GroupSpec) -> u64 {
    of(spec.replica_last().get())
}

/// The revision of the catalogue that a generation starts with. An entry's revision is this plus its index.
pub const fn first_revision(generation: u64) -> LogIndex {
    LogIndex(generation * STRIDE)
}

/// The index of a revision in its generation's log; 0 while the generation is only planned.
pub const fn index_of(revision: LogIndex) -> LogIndex {
    LogIndex(revision.0 % STRIDE)
}
