//! iSCSI initiators that nobody here wrote, on real clusters.
#![forbid(unsafe_code)]

mod access;
mod conformance;
mod linux;
mod load;
mod qemu;
mod target;
