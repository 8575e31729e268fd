//! Integration tests of the NBD server, with our own client and with real ones.
#![allow(
    clippy::panic,
    clippy::print_stdout,
    clippy::unwrap_used,
    unreachable_pub,
    reason = "a test"
)]

mod common;
mod cuts;
mod negotiation;
mod properties;
mod real_clients;
mod tls;
mod transmission;
