//! Integration tests of the core on a deterministic cluster, with simulated disks, links and clocks.
//!
//! See `cairn_sim::cluster` for what is simulated, and `cairn_history::register` for what is checked.
#![allow(
    clippy::unwrap_used,
    clippy::expect_used,
    clippy::panic,
    clippy::cast_possible_truncation,
    clippy::print_stderr,
    unreachable_pub,
    missing_docs,
    reason = "a test"
)]

mod admission;
mod background;
mod bad_sectors;
mod catch_up;
mod catch_up_state;
mod checkpoints;
mod clones;
mod collection_damage;
mod common;
mod comparison;
mod congestion;
mod cut;
mod damage;
mod determinism;
mod disk_growth;
mod encryption;
mod export;
mod failover;
mod fairness;
mod fencing;
mod flow;
mod full_disk;
mod grow;
mod guards;
mod hibernation;
mod hung;
mod incremental;
mod io;
mod lease;
mod ledger;
mod limits;
mod logged_transfer;
mod long_transfer;
mod lost_blocks;
mod machines;
mod members;
mod order;
mod pace;
mod paging;
mod points;
mod promise;
mod recorded_loss;
mod renewal;
mod repair;
mod restore;
mod scrub;
mod scsi;
mod seeds;
mod soak;
mod sole_voter;
mod space;
mod standing;
mod takeover;
mod together;
mod uncommitted;
mod witness_wait;
mod witnesses;
mod zones;

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;
