//! Drives a core over io_uring: its disk and all its data sockets, one thread per disk.
//!
//! The thread waits on one ring for disk completions, peers, frontends and control requests, hands them to the core as
//! events, and carries out the core's effects. All `unsafe` of the data path is here, each block with its reason.

mod aligned;
pub mod backing;
mod buddy;
mod buffers;
mod context;
mod counters;
mod decryptors;
mod discards;
pub mod disk;
mod disk_io;
mod disk_lock;
mod error;
mod event_loop;
mod extents;
mod files;
mod frames;
mod handle;
mod inbound;
pub mod libc_state;
mod links;
pub mod loops;
mod machine;
mod mailbox;
pub mod nvme;
mod opening;
mod operation;
mod read_only;
mod recognise;
mod regions;
mod shares;
mod socket;
mod streams;
mod tls;
mod tls_records;
mod uring;
mod wake;
mod watchdog;

pub use buffers::PAGE_BYTES;
pub use counters::{Counters, LinkCounters};
pub use error::{DiskError, Failure, HandleError, StartError};
pub use handle::{Config, MEMORY_DEFAULT, MEMORY_MAX, MEMORY_MIN, Observer, Reactor, ReactorHandle};
pub use links::Dialling;
pub use machine::Machine;
pub use mailbox::Callback;
pub use opening::{Opening, Successor};
pub use read_only::ReadOnlyDisk;
pub use socket::{enable_keepalive, has_peer_left};
pub use tls::LinkTls;
pub use uring::probe;
pub use watchdog::Pulse;
