//! The vocabulary every other crate shares: identifiers, units, what a block device does, and the control API.
#![forbid(unsafe_code)]

pub mod agent;
pub mod block;
pub mod claims;
pub mod client;
#[cfg(feature = "grpc")]
pub mod control;
pub mod directory;
pub mod features;
pub mod freeze;
#[cfg(feature = "grpc")]
pub mod grpc;
pub mod history;
pub mod holder;
pub mod ids;
pub mod iscsi;
pub mod labels;
pub mod limits;
pub mod names;
pub mod notes;
pub mod quota;
pub mod reason;
#[cfg(test)]
mod reference_pages;
pub mod reserved;
pub mod spec;
#[cfg(feature = "grpc")]
pub mod state;
pub mod status;
pub mod units;
pub mod volume_device;
