//! Backup targets: [`BucketStore`]s and [`Directory`]s, and the [`probe`] that tests whether one is safe to use.
//! The engine's key services use the buckets' HTTP client too, through [`AwsCall`] and [`DirectCall`].
//!
//! A bucket's requests run on a tokio runtime that the caller provides, and a directory's under a [`Watchdog`]. Both fail once they have
//! made no progress for the store's timeout. A target's calls block, so they must not be made on the runtime's threads.
#![forbid(unsafe_code)]

mod bucket;
mod directory;
mod filesystem;
#[cfg(unix)]
mod modes;
mod pieces;
mod probe;
mod task;
mod unproven;
mod watchdog;

pub use bucket::{AwsCall, Bucket, BucketStore, Credentials, DirectCall, HttpError, Identity, Provider, aws_domain};
pub use directory::Directory;
pub use filesystem::Filesystem;
pub use probe::{Contents, contents, creation_mark, probe};
pub use task::{now_unix_s, random, spawn};
pub use unproven::Unproven;
pub use watchdog::Watchdog;
