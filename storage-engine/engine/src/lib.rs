//! The storage daemon, one per node. It reads the configuration, opens the disks and drives a core on each, takes part in the meta group
//! that replicates the catalogue, serves the control API, accepts peers and NBD clients, and reports its health.
//!
//! The table starts with the lowest layer; each module imports only those above it.
//!
//! | modules | what they are |
//! |---|---|
//! | `clock`, `files`, `ram`, `sockets`, [`audit`], [`metrics`], [`keys`], [`config`] | what needs no disk and no cluster |
//! | [`relay`] | a separate process that serves the engine's clients while it restarts |
//! | [`disks`] | a thread with a core for each disk |
//! | [`meta`], [`identity`], [`devices`] | the catalogue's group and store; the engine's identity; device discovery |
//! | [`export`] | `cairn disk export`: reads a volume from a disk that no engine uses |
//! | [`state`] | the state that all tasks share |
//! | [`peers`] | calls between engines |
//! | `access` | authentication and authorisation |
//! | [`reconcile`] | cluster membership and background reconciliation |
//! | [`control`] | the control API's handlers |
//! | [`listen`], [`daemon`] | the listeners, and the wiring |
#![forbid(unsafe_code)]

mod access;
pub mod args;
pub mod audit;
pub mod certificate;
pub mod check;
mod clock;
pub mod config;
pub mod control;
pub mod daemon;
pub mod devices;
pub mod disks;
pub mod export;
mod file_worker;
mod files;
pub mod identity;
pub mod keys;
pub mod limits;
pub mod listen;
pub mod logs;
pub mod meta;
pub mod metrics;
mod mutex;
pub mod peers;
mod ram;
pub mod reconcile;
pub mod relay;
mod sockets;
pub mod state;
mod tasks;
mod text;

#[cfg(test)]
mod fakes;
#[cfg(test)]
mod tests;
