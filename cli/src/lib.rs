//! The `cairn` command: formats disks, makes clusters, manages volumes, and runs a whole cluster in one directory.
#![forbid(unsafe_code)]

pub mod args;
mod cluster_state;
mod commands;
mod compat;
mod context;
mod contexts;
mod dashboard;
#[cfg(target_os = "linux")]
mod dev;
#[cfg(target_os = "linux")]
mod disk;
#[cfg(target_os = "linux")]
mod disk_export;
mod dispatch;
pub mod error;
mod kubernetes;
mod moments;
mod output;
mod preflight;
mod prices;
mod progress;
mod redact;
mod report;
mod views;

pub use dispatch::run;
pub use kubernetes::plugin;
