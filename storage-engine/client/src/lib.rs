//! The client library that the command line, the CSI driver and the operator share: calls to engines with failover and one deadline,
//! cluster bootstrap, the diagnosis of problems, and the list of a machine's block devices.
#![forbid(unsafe_code)]

mod attach;
pub mod bootstrap;
pub mod calls;
pub mod copies;
pub mod diagnosis;
pub mod disks;
mod engines;
mod failure;
pub mod joining;
pub mod nbd;
pub mod nbd_status;
pub mod problems;
pub mod regions;
pub mod reports;
pub mod revert;
pub mod settings;
pub mod sysfs;
pub mod tunnel;
mod waiting;
pub mod watch;
pub mod words;

pub use attach::attach_from;
pub use engines::{Client, Engines};
pub use engines::{NO_QUORUM, NODE_SILENT, is_broken};
pub use failure::{Failure, Kind, exit_code, report};
pub use waiting::{Pauses, Silence, Waiting};
