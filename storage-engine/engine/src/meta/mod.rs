//! The meta group: the cluster's catalogue ([`cairn_catalogue`]), replicated by the same Raft implementation as every volume.
//!
//! [`store`] is the local state machine, [`database`] persists it in sled, [`group`] takes a command from its proposal to its result, and
//! [`log`] compacts the log.

mod copy;
mod database;
mod fsync;
pub mod group;
pub mod log;
pub mod store;

#[cfg(test)]
mod tests;
