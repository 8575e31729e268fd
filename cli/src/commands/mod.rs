//! The implementations of the commands: one file for each noun, and one for cluster bootstrap.

pub(crate) mod access;
pub(crate) mod add;
pub(crate) mod attach;
pub(crate) mod backup;
pub(crate) mod bin;
pub(crate) mod cluster;
pub(crate) mod device;
pub(crate) mod disk;
pub(crate) mod disk_removal;
pub(crate) mod init;
pub(crate) mod iscsi;
pub(crate) mod key;
pub(crate) mod manual;
pub(crate) mod mount;
pub(crate) mod moves;
pub(crate) mod node;
pub(crate) mod replace;
pub(crate) mod replicas;
pub(crate) mod revert;
pub(crate) mod salvage;
pub(crate) mod scrub;
pub(crate) mod snapshot;
pub(crate) mod tenant;
pub(crate) mod usage;
pub(crate) mod volume;
mod wait;
pub(crate) mod watch;
