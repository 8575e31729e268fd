//! Integration tests of the reactor, on real files, sockets and io_uring.
#![allow(
    clippy::cast_possible_truncation,
    clippy::expect_used,
    clippy::panic,
    clippy::print_stdout,
    clippy::unwrap_used,
    unreachable_pub,
    reason = "a test"
)]

mod common;
mod disk_io;
mod disks;
mod links;
mod opening;
mod refusal;
mod replicated;
mod shares;
mod streams;
