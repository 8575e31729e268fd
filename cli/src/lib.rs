//! The `cairn` command: formats disks, makes clusters, manages volumes, and runs a whole cluster in one directory.
#![forbid(unsafe_code)]
#![cfg_attr(
    not(target_os = "linux"),
    expect(dead_code, reason = "some helpers serve only the commands that need Linux")
)]

pub mod args;
mod commands;
mod context;
mod contexts;
#[cfg(target_os = "linux")]
mod dev;
#[cfg(target_os = "linux")]
mod disk;
pub mod error;
mod kubectl;
mod migrate;
mod output;
pub mod plugin;
mod preflight;
mod progress;
pub mod views;

pub use commands::run;
