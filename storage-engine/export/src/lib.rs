//! Reads volumes from one disk without an engine, also if the disk is damaged.
//!
//! The core's recovery must stop at the first sign of lost data, because its replicas will vote. This reader promises nothing to
//! anybody, so it goes on, and says what it could not read. It also applies the entries behind a replica's commit index: the replica
//! may have acknowledged them without learning that they were committed.
//!
//! | module | what it reads |
//! |---|---|
//! | `source` | blocks of one region, each of which may fail |
//! | `segments`, `frames` | where the log is, and its frames, with the gaps between them |
//! | `checkpoint` | anchors and tables |
//! | `replica`, `history` | a replica's checkpointed state and Raft log, and the effect of that log |
//! | `region` | all replicas of a region, from the best checkpoint that is left |
//! | `layer`, `image` | a volume or snapshot, 2 MiB at a time |
//!
//! No block map is ever in memory. What is kept are the entry headers of the log, whose length the engine bounds, and the page
//! locations of the one volume that is read.

#![forbid(unsafe_code)]

mod checkpoint;
mod frames;
mod history;
mod image;
mod layer;
mod region;
mod replica;
mod segments;
mod source;

pub use history::{History, Snapshot};
pub use image::{Image, Piece};
pub use layer::Loss;
pub use region::{Logged, Region};
pub use replica::Replica;
pub use source::{Device, NewerFormat};
