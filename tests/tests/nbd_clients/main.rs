//! NBD third-party clients, on a real cluster of three engines; and a few that break the rules.
#![forbid(unsafe_code)]

mod copy;
mod fencing;
mod fio;
mod grow;
mod handover;
mod huge_pages;
mod info;
mod libnbd;
mod memory;
mod paging;
mod protocol;
mod qemu;
mod shared;
mod tls;
