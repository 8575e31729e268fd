//! The manual's commands without Kubernetes, typed into a shell as they are printed. Their outputs are compared with the pages.
#![forbid(unsafe_code)]

mod coverage;
mod differences;
mod local;
mod machine;
mod nodes;
mod site;
mod standalone;
mod volumes;
