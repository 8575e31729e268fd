//! Backup targets: [`S3`] buckets and [`Directory`]s, and the [`probe`] that tests whether one is safe to use.
//!
//! Requests run on a tokio runtime that the caller provides. Calls block, so they must not be made on that runtime's threads.
#![forbid(unsafe_code)]

mod directory;
mod probe;
mod s3;
mod task;
mod unproven;

pub use directory::Directory;
pub use probe::{Contents, contents, probe};
pub use s3::{Bucket, Credentials, S3};
pub use task::{now_unix_s, random, spawn};
pub use unproven::Unproven;
