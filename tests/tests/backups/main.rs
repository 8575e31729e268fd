//! Backups of real volumes in a real S3 server and in directories, by the commands that people type.
#![forbid(unsafe_code)]

mod gate;
mod kills;
mod locks;
mod refusals;
mod stored;
mod user;
