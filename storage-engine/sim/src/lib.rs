//! Deterministic simulation testing: a whole cluster of real cores in one thread, driven by a seed.
//!
//! Disks, network and clocks are simulated ([`cluster`]), and the replies to clients are checked for consistency ([`cairn_history`]).
#![forbid(unsafe_code)]
#![allow(
    clippy::unwrap_used,
    clippy::expect_used,
    clippy::panic,
    clippy::print_stderr,
    missing_docs,
    reason = "a simulator stops at the first thing that is not as it must be"
)]

mod aim;
pub mod atlas;
pub mod campaign;
pub mod capped;
pub mod check;
pub mod cluster;
pub mod coverage;
pub mod disk;
mod invariants;
pub mod mutant;
pub mod network;
pub mod node;
pub mod rows;
pub mod run;
pub mod scenario;
pub mod shrink;
pub mod trace;
pub mod trials;
pub mod wire;
pub mod workload;
