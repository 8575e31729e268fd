//! Backup repositories on top of a [`Store`] that the caller provides. The crate has no clock, socket, file or randomness of its own.
//!
//! | modules | what they are |
//! |---|---|
//! | [`mod@format`] | the names and encodings of objects |
//! | [`Repository`], `sessions`, `pins` | the existing backups, and the backups and restores in progress |
//! | `headers`, `receipts`, `notes`, `sightings` | what is on record about the repository and about them |
//! | `choice`, `presence`, `evidence` | which backup is meant, whether its objects are there, and which objects may go |
//! | `layers`, `index`, `fetch` | locating and reading a backup's blocks |
//! | [`backup`], [`restore`], [`collect`], `scrub` | the jobs |
//! | [`replication`] | a standby of some volumes in another cluster |
//!
//! `docs/internals/backup-format.md` describes the format, and [`collect`] explains why jobs need no locks.
#![forbid(unsafe_code)]

pub mod backup;
mod choice;
pub mod collect;
mod error;
mod evidence;
mod fetch;
pub mod format;
mod headers;
mod index;
mod layers;
mod mutation;
mod notes;
mod pins;
mod presence;
mod receipts;
pub mod replication;
mod repository;
pub mod restore;
mod scrub;
mod sessions;
mod sightings;
pub mod store;
#[cfg(test)]
mod tests;

pub use choice::{Candidate, Filter, Matches};
pub use error::{Damage, Error, Result};
pub use index::Index;
pub use pins::Pin;
pub use repository::{Listed, Repository};
pub use sightings::IdleCheck;
pub use store::{Pending, Store};
