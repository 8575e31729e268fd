//! Test data for clients to write, and a consistency checker for the replies that they get.
//!
//! It links none of the code under test, so simulated and real clusters go through the same checks.
#![forbid(unsafe_code)]
#![allow(
    clippy::unwrap_used,
    clippy::expect_used,
    clippy::panic,
    missing_docs,
    reason = "a check stops at the first thing that is not as it must be"
)]

pub mod bulk;
pub mod content;
pub mod register;
pub mod rng;
