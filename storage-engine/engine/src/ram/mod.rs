//! Sizes the block map caches: how much memory the engine may use, and what each disk or region gets of it.

mod allowance;
mod cgroup;
mod shares;

pub(crate) use allowance::Allowance;
pub(crate) use shares::{BASE_BYTES, LEAST_BYTES, Region, divide, needed_bytes};
