//! What the programs behind `cargo xtask` share: paths, builds, packages, progress and tables.
#![forbid(unsafe_code)]
#![expect(clippy::print_stdout, reason = "the output of these commands is their purpose")]

pub mod apt;
pub mod cargo;
pub mod conda;
mod exit;
pub mod go;
mod hex;
mod paths;
pub mod product;
pub mod progress;
pub mod releases;
pub mod steps;
pub mod table;

pub use cairn_tests::binaries::caches;
pub use exit::{KillOnDrop, exit_code};
pub use hex::hex;
pub use paths::{entries, root, target_dir, write_json};
