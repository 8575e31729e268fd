//! Benchmarks of the core without real disks, sockets or clocks.
//!
//! [`Instant`] connects three cores, so that a request costs only the cores' own CPU time. [`Solo`] runs one core on an
//! in-memory disk, to measure what it writes and what its startup costs.
#![forbid(unsafe_code)]
#![allow(
    clippy::unwrap_used,
    clippy::expect_used,
    clippy::panic,
    reason = "a benchmark stops at the first thing that is not as it must be"
)]

pub mod disk;
mod instant;
pub mod large;
pub mod pattern;
mod solo;
pub mod space;

pub use instant::{Instant, VOLUME_BLOCKS};
pub use solo::{Disk, DiskModel, Recovery, Solo, Work};
