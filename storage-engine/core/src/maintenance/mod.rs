//! A disk's incremental background work: checkpoints, garbage collection, scrubbing, flattening clones, and merging deleted snapshots.

pub(crate) mod checkpoint;
pub(crate) mod collect;
pub(crate) mod flatten;
pub(crate) mod growth;
pub(crate) mod lost;
pub(crate) mod merge;
pub(crate) mod revert;
pub(crate) mod scrub;
