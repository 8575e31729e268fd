//! Offline export: reads volumes from one disk without an engine, even if the disk is corrupt.
//!
//! The core's recovery must stop at the first sign of data loss, because its replicas will vote. This reader takes no
//! part in Raft, so it continues, and reports what it could not read. It also applies the entries after a replica's
//! commit index: the replica may have acknowledged them without learning that they were committed.
//!
//! | module | what it reads |
//! |---|---|
//! | `source` | blocks of one region, each of which may fail |
//! | `segments`, `frames` | the log's location and its frames, with the gaps between them |
//! | `checkpoint` | anchors and tables |
//! | `replica`, `history` | a replica's checkpointed state and Raft log, and the effect of that log |
//! | `region` | all replicas of a region, from the best surviving checkpoint |
//! | `layer`, `image` | a volume or snapshot, 2 MiB at a time |
//!
//! No complete block map is ever in memory. Only the log's entry headers are, whose number the engine bounds, and the
//! page locations of the volume that is being read.

#![forbid(unsafe_code)]

mod checkpoint;
mod frames;
mod geometry;
mod history;
mod image;
mod layer;
mod region;
mod replica;
mod segments;
mod source;

pub use geometry::derive_superblock;
pub use history::History;
pub use image::{Image, Piece};
pub use layer::Loss;
pub use region::{Logged, Region};
pub use replica::{Replica, Snapshot};
pub use source::{Device, NewerFormat};
