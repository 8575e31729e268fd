//! The meta group: the catalogue of the cluster ([`cairn_catalogue`]), replicated by the same Raft as every volume.
//!
//! [`store`] is the catalogue as applied here, [`database`] what is kept of it in sled, [`group`] the way a command takes from a proposer through
//! the log to its verdict, [`log`] how that log is kept short.

mod database;
pub mod group;
pub mod log;
pub mod store;

#[cfg(test)]
mod tests;
