//! Repositories of backups, over a [`Store`] that somebody else brings: no clock, socket, file or randomness is in here.
//!
//! | modules | what they are |
//! |---|---|
//! | [`mod@format`] | names and bytes of objects |
//! | [`Repository`], `sessions`, `holds` | what there is, and who is writing or restoring |
//! | `layers`, `index`, `fetch` | where a backup's blocks are, and reading them |
//! | [`backup`], [`restore`], [`collect`], `scrub` | the jobs |
//!
//! `docs/internals/backup-format.md` has the format, and [`collect`] the argument why jobs need no locks.
#![forbid(unsafe_code)]

pub mod backup;
pub mod collect;
mod error;
mod fetch;
pub mod format;
mod holds;
mod index;
mod layers;
mod mutation;
mod repository;
pub mod restore;
mod scrub;
mod sessions;
pub mod store;
#[cfg(test)]
mod tests;

pub use error::{Error, Result};
pub use holds::Hold;
pub use index::Index;
pub use repository::{Listed, Repository};
pub use store::{Pending, Store};
