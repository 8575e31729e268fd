//! Backups of real volumes in a real S3 server and in directories, by the commands that people type.
#![forbid(unsafe_code)]

mod admission;
mod at_once;
mod copies;
mod csi;
mod csi_groups;
mod failovers;
mod gate;
mod hung;
mod identities;
mod kills;
#[path = "../watch/label.rs"]
mod label;
mod locks;
mod lost_blocks;
mod overlap;
mod policies;
#[path = "../../../csi-driver/src/protocol/mod.rs"]
mod protocol;
mod records;
mod refusals;
mod repair;
mod salvage;
mod settings;
mod sharing;
mod sites;
mod sleep;
mod states;
mod status;
mod stored;
mod stores;
mod tenants;
mod upkeep;
mod user;
mod waking;
