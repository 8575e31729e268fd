//! Space management of a disk: what each segment is used for, and what is garbage. `docs/internals/collection.md` has the full argument,
//! and each module states its own invariants.

pub(crate) mod anchors;
pub(crate) mod checkpointed;
pub(crate) mod device_discards;
pub(crate) mod discarded;
pub(crate) mod head;
pub(crate) mod ledger;
pub(crate) mod live;
pub(crate) mod retired;
pub(crate) mod segments;
pub(crate) mod shortages;
pub(crate) mod status;
pub(crate) mod stretch;
pub(crate) mod tails;
pub(crate) mod waiters;
mod window;
pub(crate) mod writers;
