//! The target against a scripted initiator and a disk in memory, which completes requests only when a test says so.
#![allow(clippy::unwrap_used, clippy::cast_possible_truncation, reason = "a test")]

mod arbitrary;
mod initiator;
mod load;
mod login;
mod ordering;
mod properties;
