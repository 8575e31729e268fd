//! The `cairn` command: formats disks, makes clusters, manages volumes, and runs a whole cluster in one directory.
#![forbid(unsafe_code)]

pub mod args;
mod claims;
mod commands;
mod context;
mod contexts;
mod dashboard;
#[cfg(target_os = "linux")]
mod dev;
mod diagnosis;
#[cfg(target_os = "linux")]
mod disk;
pub mod error;
mod kubectl;
mod look;
mod migrate;
mod output;
pub mod plugin;
mod preflight;
mod progress;
mod report;
pub mod views;

pub use commands::run;
