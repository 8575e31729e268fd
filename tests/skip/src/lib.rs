//! Rust's test harness counts a test that returns early as passed. One that returns through [`skip`] leaves a line in the output,
//! and `cargo xtask test` counts it as skipped.
#![forbid(unsafe_code)]

mod line;

pub use line::{skip, skipped};
