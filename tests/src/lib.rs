//! Real clusters of real processes, and the clients that put them to the test.
//!
//! The suites in `tests/` and the commands in `xtask` share this crate. Of Cairn's own crates it links only the one that
//! judges histories: it sees an engine as a user does, through its binary, its configuration file, its sockets and `/proc`.
#![forbid(unsafe_code)]

pub mod binaries;
pub mod browser;
pub mod cgroup;
pub mod chaos;
pub mod cluster;
pub mod command;
pub mod config;
pub mod controller;
pub mod debian;
pub mod engine;
pub mod files;
pub mod fio;
pub mod forge;
pub mod freezer;
pub mod go;
mod http;
pub mod image;
pub mod keys;
pub mod ledger;
mod lines;
pub mod load;
pub mod manual;
pub mod metrics;
pub mod nbd;
pub mod net;
pub mod node;
pub mod ports;
pub mod previous;
pub mod procfs;
pub mod prometheus;
pub mod rot;
pub mod s3;
pub mod samples;
pub mod schema;
pub mod share;
pub mod small;
pub mod stalls;
pub mod stopwatch;
pub mod trace;
pub mod verify;
pub mod vm;
pub mod wait;

pub use binaries::Binaries;
pub use cluster::{Cluster, ClusterOptions, MIB};
pub use command::{Running, Tool};
pub use controller::Controller;
pub use engine::Engine;
pub use node::Node;
pub use stopwatch::Stopwatch;
