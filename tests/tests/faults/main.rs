//! Engines killed, stopped, terminated and started again while a client writes: no acknowledged block may be lost, and
//! no client that talks to a living engine may see an error.
#![forbid(unsafe_code)]

mod buffers;
mod catalogue;
mod copies;
mod corrupt_disk;
mod count;
mod dialling;
mod differences;
mod directories;
mod durable;
mod election;
mod failing_disk;
mod failovers;
mod faulty_disk;
mod hung;
mod isolated;
mod kill;
mod large;
mod leaderless;
mod life;
mod lost;
mod lost_blocks;
mod lost_files;
mod maintenance;
mod moved;
mod overcommit;
mod pause;
mod promises;
mod read_errors;
mod regions;
mod relay;
mod replace;
mod restart;
mod returns;
mod salvage;
mod salvaged_clones;
mod scene;
mod scrub;
mod witness;
