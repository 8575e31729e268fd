//! The messages of `proto/meta.proto`. Those that need no validation are used as records directly.

#![allow(
    missing_docs,
    unreachable_pub,
    unused_qualifications,
    clippy::all,
    clippy::pedantic,
    reason = "generated from proto/meta.proto"
)]

include!("codec/generated/cairn.meta.v1.rs");

// The generator does not derive `Eq` for messages with maps or lists of messages.
impl Eq for BackupReport {}
impl Eq for Backups {}
impl Eq for Meters {}
impl Eq for Month {}
impl Eq for Quota {}
impl Eq for Rewrite {}
impl Eq for Sample {}
