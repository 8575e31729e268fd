//! The replicated volume as a state machine: Raft groups over one disk's segment log, their block maps, and the
//! gateways that serve volumes to frontends. No thread, clock, socket or file.
#![forbid(unsafe_code)]

pub mod capacity;
pub mod config;
mod disk;
pub mod event;
mod fair;
mod gateway;
mod group;
mod in_flight;
pub mod log;
mod machine;
mod maintenance;
pub mod map;
pub mod membership;
pub mod memory;
#[cfg(not(any(test, feature = "mutations")))]
mod mutation;
#[cfg(any(test, feature = "mutations"))]
pub mod mutation;
mod pace;
mod recovery;
mod ring;
pub mod time;

pub use disk::base::BASES_MAX;
pub use disk::latency::STALLED_AFTER;
pub use disk::links::congestion::Arrivals;
pub use disk::message_bytes;
pub use disk::repair::WRITE_BACKS_MAX;
pub use disk::send_queue::{SEND_BYTES_MAX, SendQueue};
pub use group::{BASE as LOG_BASE, ReplicaView, SNAPSHOTS_MAX};
pub use in_flight::Load;
pub use machine::{Core, LeaseStatus};
pub use maintenance::collect::COLLECTION_WRITES_MAX;
