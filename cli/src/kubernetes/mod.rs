//! The command on Kubernetes: the `kubectl` plugin, volumes by the names of their PVCs, and migration of PVCs to Cairn.

pub(crate) mod branch;
pub(crate) mod claims;
pub(crate) mod kubectl;
pub(crate) mod migrate;
pub mod plugin;
mod request;
pub(crate) mod undelete;
pub(crate) mod undo;
mod wait;
