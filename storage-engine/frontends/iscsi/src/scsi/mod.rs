//! The SCSI disk: 512-byte logical and 4 KiB physical sectors, thin provisioning, and no volatile cache.

mod commands;
mod inquiry;
mod medium;
mod modes;
mod provisioning;
mod reports;
pub(crate) mod reservations;
mod sense;
mod step;

pub(crate) use commands::{Class, decode};
pub(crate) use sense::Sense;
pub(crate) use step::{Outcome, Request, Step, Then, bytes_of};

pub(crate) const SECTOR_BYTES: u64 = 512;
