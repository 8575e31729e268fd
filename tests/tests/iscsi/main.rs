//! iSCSI initiators that nobody here wrote, on real clusters.
#![forbid(unsafe_code)]

mod access;
mod conformance;
mod full;
mod linux;
mod load;
mod portals;
mod qemu;
mod target;
