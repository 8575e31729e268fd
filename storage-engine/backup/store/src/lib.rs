//! Where backups are kept: [`S3`] buckets and [`Directory`]s, and the [`probe`] of whether one can be trusted with them.
//!
//! Requests run on a tokio runtime that is handed in. Callers block, and so must not be on one of its threads.
#![forbid(unsafe_code)]

mod directory;
mod probe;
mod s3;
mod task;

pub use directory::Directory;
pub use probe::{Contents, contents, probe};
pub use s3::{Bucket, Credentials, S3};
pub use task::{now_unix_s, random, spawn};
